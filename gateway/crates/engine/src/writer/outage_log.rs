//! Decides when to log that the store rejects writes, and that it accepts them again.
//!
//! A nearly full store alternates between the two many times a second, because small writes and deletions still
//! succeed. So the lines are rate-limited, in pairs. An outage that lasts is logged once the limit allows it.

use std::time::{Duration, Instant};

use tidegate_base::telemetry::LogThrottle;

const MAX_OUTAGES_PER_WINDOW: u32 = 5;
const WINDOW: Duration = Duration::from_secs(300);

pub(super) struct OutageLog {
    throttle: LogThrottle,
    /// Whether the last line says that the store rejects writes.
    is_outage_logged: bool,
}

impl OutageLog {
    pub(super) fn new() -> Self {
        Self { throttle: LogThrottle::with_window(MAX_OUTAGES_PER_WINDOW, WINDOW), is_outage_logged: false }
    }

    /// If this rejected write is to be logged, returns how many the rate limit has suppressed before it.
    pub(super) fn record_rejection(&mut self, now: Instant) -> Option<u64> {
        if self.is_outage_logged {
            return None;
        }
        let suppressed = self.throttle.try_pass(now)?;
        self.is_outage_logged = true;
        Some(suppressed)
    }

    /// Returns whether the recovery is to be logged.
    pub(super) fn record_recovery(&mut self) -> bool {
        std::mem::take(&mut self.is_outage_logged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suppressed_outage_is_logged_once_if_it_lasts() {
        let mut log = OutageLog::new();
        let start = Instant::now();
        for _ in 0..MAX_OUTAGES_PER_WINDOW {
            assert_eq!(log.record_rejection(start), Some(0));
            assert!(log.record_recovery());
        }
        assert_eq!(log.record_rejection(start), None);
        assert!(!log.record_recovery());
        assert_eq!(log.record_rejection(start + WINDOW / 2), None);
        assert_eq!(log.record_rejection(start + WINDOW), Some(2));
        assert_eq!(log.record_rejection(start + WINDOW * 2), None);
        assert!(log.record_recovery());
    }
}
