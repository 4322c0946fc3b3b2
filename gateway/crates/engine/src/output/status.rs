//! The delivery status of an output.

use parking_lot::Mutex;

/// Updated by the delivery loop, and shared with the API.
#[derive(Debug, Default)]
pub struct OutputStatus(Mutex<FailureStreak>);

/// The failures since the last successful delivery.
#[derive(Clone, Debug, Default)]
pub struct FailureStreak {
    /// Number of failed attempts.
    pub attempts: u32,
    /// Time of the first failure, in ms since the epoch.
    pub since_ms: Option<i64>,
    /// The reason for the latest failure. Contains no secrets.
    pub last_error: Option<String>,
}

impl OutputStatus {
    /// Returns the failures since the last successful delivery.
    #[must_use]
    pub fn failures(&self) -> FailureStreak {
        self.0.lock().clone()
    }

    /// Records a failure, and returns the number of failures in the streak.
    pub fn record_failure(&self, reason: &str, now_ms: i64) -> u32 {
        let mut streak = self.0.lock();
        streak.attempts = streak.attempts.saturating_add(1);
        streak.last_error = Some(reason.to_owned());
        streak.since_ms.get_or_insert(now_ms);
        streak.attempts
    }

    /// Ends the streak, and returns its number of failures.
    pub fn clear(&self) -> u32 {
        std::mem::take(&mut *self.0.lock()).attempts
    }
}
