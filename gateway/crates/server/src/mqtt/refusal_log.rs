//! Logs refused connections, and keeps them for the status.

use std::sync::LazyLock;
use std::time::Instant;

use tidegate_base::telemetry::LogThrottle;

use super::session::MqttLogin;
use crate::access::ClientConnection;
use crate::access::refusal_history::LoginFailure;
use crate::http::refused_logins::{ClaimedUser, RefusedLogins};

/// Limits the log lines about refused clients and subscriptions.
pub(super) static REFUSAL_LOG_THROTTLE: LazyLock<LogThrottle> = LazyLock::new(|| LogThrottle::new(20));

/// Reports why a client's CONNECT was refused.
pub(super) fn report_refused_login(refused_logins: &RefusedLogins, login: &MqttLogin, reason: &str) {
    let user = login.claimed_user(refused_logins);
    log_refusal(login.sent_client_id(), user.name.as_deref(), &login.peer, reason);
    refused_logins.record(&login.peer, user, login.sent_client_id(), reason);
}

/// Reports why a client did not get as far as a valid CONNECT.
pub(super) fn report_failed_handshake(
    refused_logins: &RefusedLogins,
    peer: &ClientConnection,
    failure: LoginFailure,
    reason: &str,
) {
    log_refusal("", None, peer, reason);
    refused_logins.record_failure(peer, failure, ClaimedUser::default(), "", reason);
}

fn log_refusal(client: &str, user: Option<&str>, peer: &ClientConnection, reason: &str) {
    if let Some(suppressed) = REFUSAL_LOG_THROTTLE.try_pass(Instant::now()) {
        let client = &client[..client.floor_char_boundary(256)];
        tracing::warn!(client, user, address = %peer, %reason, suppressed, "an MQTT client was refused");
    }
}
