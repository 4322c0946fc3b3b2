//! The backoff of a client that stays connected.

use std::time::Duration;

use tidegate_base::config::OutgoingConfig;
use tidegate_base::random::random_fraction;
use tokio::time::Instant;

use crate::failure::ClientFailure;

/// Only a connection that lasts this long resets the backoff, because a broker may close each one after the login.
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// Counts consecutive failures.
pub struct Reconnection {
    max_backoff: Duration,
    attempts: u32,
    last_reason: String,
}

impl Reconnection {
    /// Starts without failures. `push.retry_seconds` caps the backoff.
    pub fn new(settings: &OutgoingConfig) -> Self {
        Self { max_backoff: Duration::from_secs(settings.retry_seconds), attempts: 0, last_reason: String::new() }
    }

    /// Call this when a connection has ended.
    pub fn record_connection(&mut self, opened_at: Instant) {
        if opened_at.elapsed() >= STABLE_AFTER {
            self.attempts = 0;
            self.last_reason.clear();
        }
    }

    /// Whether the failure differs from the previous one, and so should be logged.
    pub fn is_new(&self, failure: &ClientFailure) -> bool {
        self.last_reason != failure.reason
    }

    /// Returns the delay before the next attempt.
    pub fn record_failure(&mut self, failure: &ClientFailure) -> Duration {
        self.attempts = self.attempts.saturating_add(1);
        self.last_reason.clone_from(&failure.reason);
        failure.backoff(self.attempts, self.max_backoff, random_fraction())
    }
}
