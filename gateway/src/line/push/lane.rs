//! What push consumers of all protocols share. A [`PushNotifier`] renders a stored message as an [`OutgoingMessage`], a
//! [`PushTransport`] sends it, and a [`PushFailure`] determines the backoff before the next attempt.

use std::borrow::Cow;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::endpoint::Endpoint;
use crate::store::Statement;

/// Upper bound of the backoff after the first failure.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LEAST_PAUSE: Duration = Duration::from_millis(50);

/// A message to push, independent of the protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Parcel {
    /// Metadata, sent as HTTP headers or inside the MQTT payload.
    pub headers: Vec<(Cow<'static, str>, String)>,
    /// The media type of the body.
    pub media_type: &'static str,
    pub body: Bytes,
}

/// The current settings for delivering to an endpoint.
#[derive(Clone)]
pub(crate) struct Terms {
    /// Sends the messages.
    pub lane: Arc<dyn Lane>,
    /// For logs.
    pub endpoint: Endpoint,
    /// Minimum delay after a failure.
    pub cooldown: Duration,
    /// Drop a message after the endpoint has refused it this many times. `None` retries forever.
    pub refusals: Option<u32>,
}

/// Renders the messages of one consumer, and is informed of each attempt's result.
pub(crate) trait Notifier: Send + Sync {
    /// The current options, read again for each attempt. `None` pauses delivery until they change.
    fn terms(&self) -> Option<Terms>;

    /// Resolves when the options may have changed.
    fn changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(pending())
    }

    /// Renders message `id`. `None` skips the message.
    fn parcel<'a>(&'a self, id: u64, stored: &'a Bytes) -> BoxFuture<'a, Result<Option<Parcel>, Failure>>;

    /// Called with the result of each attempt.
    fn attempted(&self, _outcome: &Result<(), Failure>) {}

    /// A statement that stores the recorded results. It is committed with the acknowledgement, if there is one.
    fn row(&self) -> Option<Statement> {
        None
    }
}

/// Sends one consumer's messages to its endpoint.
pub(crate) trait Lane: Send + Sync {
    /// Limit on messages in flight.
    fn window(&self) -> usize;

    /// Sends a message. Messages are ordered by the calls of this method. The future resolves when the message is
    /// delivered.
    fn send(&self, parcel: Parcel) -> BoxFuture<'static, Result<(), Failure>>;
}

/// Why an attempt failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    /// The category, which is also a metric label.
    pub kind: FailureKind,
    /// A description for operators. Contains no secrets.
    pub reason: String,
    /// The delay that the endpoint requested.
    pub retry_after: Option<Duration>,
    /// Whether the endpoint rejects this message in particular.
    pub is_of_message: bool,
}

impl Failure {
    /// Creates a failure without a requested delay.
    pub(crate) fn new(kind: FailureKind, reason: impl Into<String>) -> Self {
        Self { kind, reason: reason.into(), retry_after: None, is_of_message: false }
    }

    /// Sets whether the failure is caused by this message in particular.
    pub(crate) fn of_message(self, is_of_message: bool) -> Self {
        Self { is_of_message, ..self }
    }

    /// The endpoint did not respond within `waited`.
    pub(super) fn late(waited: Duration) -> Self {
        Self::new(FailureKind::Timeout, format!("no response within {} s", waited.as_secs_f64()))
    }

    /// The delay after `attempts` consecutive failures: exponential backoff with full jitter, so that consumers that
    /// failed together do not retry together. A permanent failure waits at least half of `max_backoff`. `jitter` is a
    /// random number from 0 to 1.
    pub(super) fn pause(&self, attempts: u32, longest: Duration, chance: f64) -> Duration {
        let pause = if self.kind.is_lasting() {
            longest.mul_f64(0.5 + chance / 2.0)
        } else {
            let bound = FIRST_PAUSE.saturating_mul(1 << attempts.saturating_sub(1).min(20)).min(longest);
            bound.mul_f64(chance).max(LEAST_PAUSE)
        };
        self.retry_after.map_or(pause, |asked| pause.max(asked + FIRST_PAUSE.mul_f64(chance)))
    }
}

/// The category of a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// The endpoint rejected the message, the credentials or the address.
    Refused,
    /// The endpoint is overloaded or has an internal error.
    Unavailable,
    /// The endpoint did not respond in time.
    Timeout,
    /// The connection could not be opened, or broke.
    Unreachable,
    /// The settings do not allow connections to the address.
    Forbidden,
}

impl FailureKind {
    /// The value of the label `outcome`.
    #[must_use]
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Unavailable => "unavailable",
            Self::Timeout => "timeout",
            Self::Unreachable => "unreachable",
            Self::Forbidden => "forbidden",
        }
    }

    /// Whether the failure persists until somebody changes a configuration.
    #[must_use]
    pub(crate) fn is_lasting(self) -> bool {
        matches!(self, Self::Refused | Self::Forbidden)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONGEST: Duration = Duration::from_secs(60);

    fn after(attempts: u32, kind: FailureKind, asked: Option<u64>, chance: f64) -> u128 {
        let failure = Failure { retry_after: asked.map(Duration::from_secs), ..Failure::new(kind, "") };
        failure.pause(attempts, LONGEST, chance).as_millis()
    }

    #[test]
    fn pauses_grow_up_to_the_longest_and_lie_anywhere_below() {
        let unavailable = |attempts, chance| after(attempts, FailureKind::Unavailable, None, chance);
        let bounds = [1, 2, 3, 7, 8, 9, u32::MAX].map(|attempts| unavailable(attempts, 1.0));
        assert_eq!(bounds, [500, 1_000, 2_000, 32_000, 60_000, 60_000, 60_000]);
        assert_eq!([0.0, 0.5].map(|chance| unavailable(8, chance)), [50, 30_000]);
    }

    #[test]
    fn what_only_a_change_can_mend_is_tried_seldom() {
        for kind in [FailureKind::Refused, FailureKind::Forbidden] {
            assert_eq!([0.0, 1.0].map(|chance| after(1, kind, None, chance)), [30_000, 60_000]);
        }
    }

    #[test]
    fn an_endpoint_that_asks_for_a_pause_gets_it() {
        assert_eq!(after(1, FailureKind::Unavailable, Some(10), 0.5), 10_250);
        assert_eq!(after(1, FailureKind::Unavailable, Some(600), 0.0), 600_000);
        assert_eq!(after(8, FailureKind::Unavailable, Some(1), 1.0), 60_000);
        assert_eq!(after(1, FailureKind::Refused, Some(1), 0.0), 30_000);
    }
}
