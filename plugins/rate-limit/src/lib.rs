//! Passes a message if enough time separates it from the last message that passed for the same source.
//!
//! The filter uses the timestamps in the messages, not a clock, so the same messages always get the same verdicts.
//! Messages without a timestamp pass, and by default so do alarms.
//!
//! [`RateLimit`] is plain Rust and also runs natively. On wasm32, the `component` module exports it for the `filter`
//! world.

#[cfg(target_arch = "wasm32")]
mod component;
mod time;

use serde::Deserialize;

/// The maximum interval, in seconds: one year.
const MAX_SECONDS: f64 = 366.0 * 86400.0;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase", expecting = "a JSON object")]
struct Settings {
    seconds: f64,
    #[serde(default)]
    limit_alarms: bool,
}

/// The filter.
#[derive(Debug)]
pub struct RateLimit {
    interval_ms: i64,
    limit_alarms: bool,
}

impl RateLimit {
    /// Parses the settings: `{"seconds": number, "limitAlarms": boolean (default: false)}`.
    ///
    /// # Errors
    /// Returns a message for the user if the settings are invalid.
    pub fn parse(settings: &str) -> Result<Self, String> {
        let Settings { seconds, limit_alarms } = kit::settings(settings)?;
        if !(seconds > 0.0 && seconds <= MAX_SECONDS) {
            return Err(format!("`seconds` must be more than 0 and at most {MAX_SECONDS}"));
        }
        Ok(Self { interval_ms: (seconds * 1000.0) as i64, limit_alarms })
    }

    /// Whether messages of this API pass without counting.
    #[must_use]
    pub fn exempts(&self, api: Option<&str>) -> bool {
        kit::is_states(api) || (kit::is_alarm(api) && !self.limit_alarms)
    }

    /// Returns whether the message passes, and updates `last`, the time of its source's last message that passed.
    pub fn passes(&self, last: &mut Option<i64>, time: Option<&str>) -> bool {
        let Some(time) = time.and_then(time::parse) else {
            return true;
        };
        // Use the absolute difference, so that a device whose clock was set back is not blocked until it catches up.
        let passes = last.is_none_or(|last| (time - last).abs() >= self.interval_ms);
        if passes {
            *last = Some(time);
        }
        passes
    }
}
