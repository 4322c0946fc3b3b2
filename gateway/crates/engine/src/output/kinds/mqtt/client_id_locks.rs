//! Allows one connection per fixed client id and broker. A second one would make the broker close the first.
//!
//! Consumers with equal options share a connection anyway. The lock is for a consumer whose options were just changed,
//! and for two consumers that were given the same id with different options.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_client::mqtt::broker_uri::BrokerLogin;

/// Held while a connection with the id is open.
pub(super) type ClientIdLock = tokio::sync::Mutex<()>;

/// The locks that are in use, by broker and client id.
#[derive(Default)]
pub(super) struct ClientIdLocks(Mutex<HashMap<(RemoteEndpoint, String), Weak<ClientIdLock>>>);

impl ClientIdLocks {
    /// The lock for the login's client id, if it has a fixed one.
    pub(super) fn get(&self, login: &BrokerLogin) -> Option<Arc<ClientIdLock>> {
        let endpoint = RemoteEndpoint { host: login.endpoint.host.to_ascii_lowercase(), ..login.endpoint };
        let key = (endpoint, login.options.client_id.clone()?);
        let mut locks = self.0.lock();
        Some(locks.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = Arc::default();
            locks.insert(key, Arc::downgrade(&lock));
            lock
        }))
    }
}
