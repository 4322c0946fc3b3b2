//! Why a client gets no session.

use std::borrow::Cow;
use std::sync::LazyLock;
use std::time::Instant;

use crate::access::ClientConnection;
use crate::base::telemetry::Throttle;

/// Limits the log lines about refused clients and subscriptions.
pub(super) static REFUSING: LazyLock<Throttle> = LazyLock::new(|| Throttle::new(20));

/// Why a client is not let in.
#[derive(Debug)]
pub struct Refusal {
    /// What the client is told.
    pub code: RefusalCode,
    /// What the log says, since MQTT 3.1.1 has no words for it.
    pub reason: Cow<'static, str>,
}

/// The return codes of MQTT 3.1.1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalCode {
    /// The protocol is none that is spoken here.
    Version = 1,
    /// The client id cannot be used.
    ClientId = 2,
    /// Not now.
    Unavailable = 3,
    /// The user name or the password is wrong.
    Credentials = 4,
    /// The client may not do this.
    NotAuthorized = 5,
}

impl Refusal {
    /// A refusal with its reason.
    pub fn new(code: RefusalCode, reason: impl Into<Cow<'static, str>>) -> Self {
        Self { code, reason: reason.into() }
    }
}

/// Logs why a client could not connect. `client` is empty if its id is not known.
pub(super) fn log_refusal(client: &str, peer: &ClientConnection, reason: &str) {
    if let Some(suppressed) = REFUSING.pass(Instant::now()) {
        tracing::warn!(client, address = %peer, %reason, suppressed, "an MQTT client was refused");
    }
}
