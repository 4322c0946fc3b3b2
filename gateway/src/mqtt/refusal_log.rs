//! Logs refused connections.

use std::sync::LazyLock;
use std::time::Instant;

use crate::access::ClientConnection;
use crate::base::telemetry::LogThrottle;

/// Limits the log lines about refused clients and subscriptions.
pub(super) static REFUSAL_LOG_THROTTLE: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(20));

/// Logs why a client could not connect. `client` is empty if its id is not known.
pub(super) fn log_refusal(client: &str, peer: &ClientConnection, reason: &str) {
    if let Some(suppressed) = REFUSAL_LOG_THROTTLE.try_pass(Instant::now()) {
        let client = &client[..client.floor_char_boundary(256)];
        tracing::warn!(client, address = %peer, %reason, suppressed, "an MQTT client was refused");
    }
}
