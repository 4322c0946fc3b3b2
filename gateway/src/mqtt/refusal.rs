//! Refused connections: CONNACK return codes and logging.

use std::borrow::Cow;
use std::sync::LazyLock;
use std::time::Instant;

use crate::access::ClientConnection;
use crate::base::telemetry::LogThrottle;

/// Limits the log lines about refused clients and subscriptions.
pub(super) static REFUSAL_LOG_THROTTLE: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(20));

/// The reason why a connection is refused.
#[derive(Debug)]
pub struct ConnectRefusal {
    /// The return code sent to the client.
    pub code: RefusalCode,
    /// The explanation for the log. MQTT 3.1.1 cannot send it to the client.
    pub reason: Cow<'static, str>,
}

/// The CONNACK return codes of MQTT 3.1.1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalCode {
    /// The protocol version is not supported.
    Version = 1,
    /// The client id is rejected.
    ClientId = 2,
    /// The server is temporarily unavailable.
    Unavailable = 3,
    /// The user name or the password is wrong.
    Credentials = 4,
    /// The client is not authorized.
    NotAuthorized = 5,
}

impl ConnectRefusal {
    /// Creates a refusal.
    pub fn new(code: RefusalCode, reason: impl Into<Cow<'static, str>>) -> Self {
        Self { code, reason: reason.into() }
    }
}

/// Logs why a client could not connect. `client` is empty if its id is not known.
pub(super) fn log_refusal(client: &str, peer: &ClientConnection, reason: &str) {
    if let Some(suppressed) = REFUSAL_LOG_THROTTLE.try_pass(Instant::now()) {
        tracing::warn!(client, address = %peer, %reason, suppressed, "an MQTT client was refused");
    }
}
