//! Tracks which connection holds each client id. A newer connection takes over from an older one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::codec::{Reason, ReasonCode};

/// How long to wait for the older connection to end.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(10);

/// The ids in use. Cheap to clone.
#[derive(Clone, Default)]
pub struct ClientIds(Arc<Mutex<HashMap<Box<str>, LeaseSignals>>>);

#[derive(Clone, Default)]
struct LeaseSignals {
    taken_over: CancellationToken,
    released: CancellationToken,
}

/// A connection's exclusive hold on its client id, released on drop.
pub struct ClientIdLease {
    ids: ClientIds,
    id: Box<str>,
    signals: LeaseSignals,
}

impl ClientIds {
    /// Whether a connection holds `id`.
    pub(super) fn is_held(&self, id: &str) -> bool {
        self.0.lock().contains_key(id)
    }

    /// Acquires `id`, first disconnecting its current holder. The caller must prefix `id` with its scope, such as the
    /// tenant.
    ///
    /// # Errors
    /// Fails if the current holder does not release the id in time.
    pub(super) async fn acquire(&self, id: &str) -> Result<ClientIdLease, Reason> {
        let acquire = async {
            loop {
                let signals = {
                    let mut ids = self.0.lock();
                    match ids.get(id) {
                        Some(signals) => signals.clone(),
                        None => {
                            let signals = LeaseSignals::default();
                            ids.insert(id.into(), signals.clone());
                            return ClientIdLease { ids: self.clone(), id: id.into(), signals };
                        }
                    }
                };
                signals.taken_over.cancel();
                signals.released.cancelled().await;
            }
        };
        let timeout_reason = "another connection has this client id and did not close in time";
        timeout(TAKEOVER_TIMEOUT, acquire).await.map_err(|_| Reason::new(ReasonCode::ServerUnavailable, timeout_reason))
    }
}

impl ClientIdLease {
    /// The client id with its scope.
    pub(super) fn id(&self) -> &str {
        &self.id
    }

    /// Resolves when a newer connection requests the id.
    pub(super) async fn taken_over(&self) {
        self.signals.taken_over.cancelled().await;
    }
}

impl Drop for ClientIdLease {
    fn drop(&mut self) {
        self.ids.0.lock().remove(&self.id);
        self.signals.released.cancel();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[tokio::test]
    async fn takeover_waits_for_the_older_connection() {
        let ids = ClientIds::default();
        let first = ids.acquire("edge/a").await.unwrap();
        let _other = ids.acquire("edge/b").await.unwrap();
        let second = tokio::spawn({
            let ids = ids.clone();
            async move { ids.acquire("edge/a").await.map(drop) }
        });
        first.taken_over().await;
        assert!(!second.is_finished(), "the second connection waits for the first to release the id");
        drop(first);
        second.await.unwrap().unwrap();
        assert_eq!(ids.0.lock().len(), 1, "released ids are removed");
    }
}
