//! Classifies connection errors as transient or fatal, and computes the backoff between reconnects.

use std::time::Duration;

use hyper::StatusCode;
use tidegate_base::net::backoff::{ExponentialBackoff, equal_jitter};
use tidegate_base::net::connection_errors::root_cause;
use tidegate_base::random::random_fraction;
use tokio_tungstenite::tungstenite;
use tokio_tungstenite::tungstenite::error::ProtocolError;

pub(crate) const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// The delays between reconnects, before jitter.
pub(crate) const RECONNECT_BACKOFF: ExponentialBackoff =
    ExponentialBackoff::new(Duration::from_millis(100), MAX_BACKOFF).with_factor(1.5);

/// Why a connection failed or was lost.
#[derive(Debug)]
pub(crate) enum ConnectError {
    /// A retry may succeed.
    Transient(String),
    /// Retrying cannot help.
    Fatal(anyhow::Error),
}

impl From<super::Error> for ConnectError {
    fn from(error: super::Error) -> Self {
        if error.is_transient() { Self::Transient(error.to_string()) } else { Self::Fatal(error.into()) }
    }
}

impl From<tungstenite::Error> for ConnectError {
    fn from(error: tungstenite::Error) -> Self {
        match error {
            tungstenite::Error::Http(response) => upgrade_error(response.status()),
            tungstenite::Error::Protocol(ProtocolError::HandshakeIncomplete) => Self::Transient(
                "the connection was closed without a response; check that the URL uses the HTTP port".to_owned(),
            ),
            error => Self::Transient(format!("connection lost: {}", root_cause(&error))),
        }
    }
}

impl From<ConnectError> for anyhow::Error {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::Transient(reason) => Self::msg(reason),
            ConnectError::Fatal(error) => error,
        }
    }
}

/// Records a failure and returns the delay before the next attempt. Jitter shortens it by up to half, so that many
/// clients do not reconnect at the same moment.
pub(crate) fn next_delay(backoff: &mut ExponentialBackoff) -> Duration {
    let delay = equal_jitter(backoff.delay(), random_fraction());
    backoff.grow();
    delay
}

/// Classifies a refused WebSocket upgrade. The token was just issued, so 401 means that the gateway has changed its
/// signing key.
fn upgrade_error(status: StatusCode) -> ConnectError {
    match status.as_u16() {
        401 => ConnectError::Transient("the gateway rejected the token (401); requesting a new one".to_owned()),
        409 => ConnectError::Transient("another client of this consumer is connected (409)".to_owned()),
        _ if super::is_transient(status) => {
            ConnectError::Transient(format!("the gateway refused the connection ({status})"))
        }
        _ => ConnectError::Fatal(anyhow::anyhow!("the gateway refused the connection ({status})")),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn refused_upgrade_is_fatal_unless_a_retry_can_help() {
        for (status, transient) in
            [(401, true), (409, true), (429, true), (500, true), (503, true), (403, false), (404, false)]
        {
            let error = upgrade_error(StatusCode::from_u16(status).unwrap());
            assert_eq!(matches!(error, ConnectError::Transient(_)), transient, "{status}");
        }
    }
    #[test]
    fn backoff_grows_to_the_maximum_with_jitter() {
        for (failures, seconds) in [(0, 0.1), (1, 0.15), (2, 0.225), (14, 29.193), (15, 30.0), (u32::MAX, 30.0)] {
            let [min, max] = [0.0, 1.0].map(|jitter| equal_jitter(RECONNECT_BACKOFF.delay_after(failures), jitter));
            assert!((max.as_secs_f64() - seconds).abs() < 0.001, "{failures}: {max:?}");
            assert!((min.as_secs_f64() - seconds / 2.0).abs() < 0.001, "{failures}: {min:?}");
        }
    }
}
