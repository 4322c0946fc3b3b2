//! Rate limiting for log lines that clients can trigger.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Allows a fixed number of log lines per time window, and counts the suppressed ones.
pub struct LogThrottle {
    max_lines: u32,
    window: Duration,
    state: Mutex<ThrottleWindow>,
}

struct ThrottleWindow {
    started_at: Instant,
    passed_count: u32,
    suppressed_count: u64,
}

impl LogThrottle {
    /// Creates a throttle with a window of one second.
    pub fn new(lines_per_second: u32) -> Self {
        Self::with_window(lines_per_second, Duration::from_secs(1))
    }

    /// Allows `max_lines` in each `window`. The first window starts now.
    pub fn with_window(max_lines: u32, window: Duration) -> Self {
        let state = ThrottleWindow { started_at: Instant::now(), passed_count: 0, suppressed_count: 0 };
        Self { max_lines, window, state: Mutex::new(state) }
    }

    /// Returns `None` if this line must be suppressed. Otherwise returns how many lines were suppressed since the last
    /// allowed one.
    pub fn try_pass(&self, now: Instant) -> Option<u64> {
        let mut state = self.state.lock();
        if now.saturating_duration_since(state.started_at) >= self.window {
            (state.started_at, state.passed_count) = (now, 0);
        }
        if state.passed_count >= self.max_lines {
            state.suppressed_count += 1;
            return None;
        }
        state.passed_count += 1;
        Some(std::mem::take(&mut state.suppressed_count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_lines_per_second() {
        let throttle = LogThrottle::new(2);
        let start = Instant::now();
        let passed: Vec<_> = (0..5).map(|_| throttle.try_pass(start)).collect();
        assert_eq!(passed, [Some(0), Some(0), None, None, None]);
        assert_eq!(throttle.try_pass(start + Duration::from_secs(2)), Some(3));
        assert_eq!(throttle.try_pass(start + Duration::from_secs(2)), Some(0));
    }
}
