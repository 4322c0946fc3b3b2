//! Classifies connection errors as transient or fatal, and computes the backoff between reconnects.

use std::time::Duration;

use hyper::StatusCode;
use tokio_tungstenite::tungstenite;
use tokio_tungstenite::tungstenite::error::ProtocolError;

use crate::base::outgoing_connections::root_cause;
use crate::base::random::random_fraction;

/// The delay after the first failure. Each further failure multiplies it by 1.5.
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
pub(crate) const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// Why a connection failed or was lost.
#[derive(Debug)]
pub(crate) enum Setback {
    /// A retry may succeed.
    Passing(String),
    /// Retrying cannot help.
    Final(anyhow::Error),
}

impl From<super::Error> for Setback {
    fn from(error: super::Error) -> Self {
        if error.is_transient() { Self::Passing(error.to_string()) } else { Self::Final(error.into()) }
    }
}

impl From<tungstenite::Error> for Setback {
    fn from(error: tungstenite::Error) -> Self {
        match error {
            tungstenite::Error::Http(response) => upgrade_refused(response.status()),
            tungstenite::Error::Protocol(ProtocolError::HandshakeIncomplete) => Self::Passing(
                "the connection was closed without a response; does the URL name the port for HTTP?".to_owned(),
            ),
            error => Self::Passing(format!("the connection is lost: {}", root_cause(&error))),
        }
    }
}

impl From<Setback> for anyhow::Error {
    fn from(setback: Setback) -> Self {
        match setback {
            Setback::Passing(reason) => Self::msg(reason),
            Setback::Final(error) => error,
        }
    }
}

/// Exponential backoff for consecutive connection failures.
#[derive(Debug, Default)]
pub(crate) struct Pauses {
    failures: u32,
}

impl Pauses {
    /// Whether no attempt has failed yet.
    pub(crate) fn is_first(&self) -> bool {
        self.failures == 0
    }

    /// Records a failure and returns the delay before the next attempt.
    pub(crate) fn next(&mut self) -> Duration {
        let pause = pause(self.failures, random_fraction());
        self.failures = self.failures.saturating_add(1);
        pause
    }
}

/// Jitter shortens the delay by up to half, so that many clients do not reconnect at the same moment.
fn pause(failures: u32, chance: f64) -> Duration {
    const STEEPEST: u32 = 20; // INITIAL_BACKOFF * 1.5^20 already exceeds MAX_BACKOFF.
    let factor = 1.5_f64.powi(failures.min(STEEPEST).cast_signed());
    SHORTEST_PAUSE.mul_f64(factor).min(LONGEST_PAUSE).mul_f64(1.0 - chance / 2.0)
}

/// Classifies a refused WebSocket upgrade. The token was just issued, so 401 means that the gateway has changed its key
/// since.
fn upgrade_refused(status: StatusCode) -> Setback {
    match status.as_u16() {
        401 => Setback::Passing("the gateway rejected the token (401); requesting a new one".to_owned()),
        409 => Setback::Passing("another client of this consumer is connected (409)".to_owned()),
        _ if super::is_transient(status) => Setback::Passing(format!("the gateway refused the connection ({status})")),
        _ => Setback::Final(anyhow::anyhow!("the gateway refused the connection ({status})")),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_refused_upgrade_is_final_only_when_waiting_cannot_help() {
        for (status, passing) in
            [(401, true), (409, true), (429, true), (500, true), (503, true), (403, false), (404, false)]
        {
            let setback = upgrade_refused(StatusCode::from_u16(status).unwrap());
            assert_eq!(matches!(setback, Setback::Passing(_)), passing, "{status}");
        }
    }
    #[test]
    fn pauses_grow_from_a_tenth_of_a_second_to_thirty_and_are_spread_over_a_half() {
        for (failures, seconds) in [(0, 0.1), (1, 0.15), (2, 0.225), (14, 29.193), (15, 30.0), (u32::MAX, 30.0)] {
            let (longest, shortest) = (pause(failures, 0.0), pause(failures, 1.0));
            assert!((longest.as_secs_f64() - seconds).abs() < 0.001, "{failures}: {longest:?}");
            assert!((shortest.as_secs_f64() - seconds / 2.0).abs() < 0.001, "{failures}: {shortest:?}");
        }
    }
}
