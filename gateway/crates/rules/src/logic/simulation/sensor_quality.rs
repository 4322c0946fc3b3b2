//! Sensors that go offline or die, and a model of the table of current values that notices it.
//!
//! The model uses the real functions, on the true time. It survives restarts and restores.

use tidegate_core::current_values::cadence::{MAX_READINGS, MIN_SILENCE_MS, TimedNumber, max_silence_ms};
use tidegate_core::current_values::presence::Presence;

use super::clock::{MINUTE_MS, SECOND_MS};

/// How long the values of an offline device stay good, as the manual promises.
const GRACE_MS: i64 = 2 * MINUTE_MS;
const MARGIN_MS: i64 = 5 * SECOND_MS;
/// Before a sensor dies, it reports at this interval until its earlier pauses no longer count.
pub(super) const LAST_INTERVAL_MS: i64 = 2 * SECOND_MS;
const LAST_READINGS_MS: i64 = (MAX_READINGS as i64 + 10) * LAST_INTERVAL_MS;

/// What an observer can say about a sensor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SensorHealth {
    /// The gateway must not take its value for stale.
    #[default]
    Sound,
    Doubtful,
    /// The gateway must have taken its value for stale.
    Lost,
}

#[derive(Default)]
pub(super) struct SensorQuality {
    /// When the gateway has to have noticed the sensor's fault, until it gets another reading.
    lost_ms: Option<i64>,
    /// From when it may have, until it stores another reading.
    doubtful_ms: Option<i64>,
    /// The sensor reports at [`LAST_INTERVAL_MS`] until then, and no more afterwards.
    pub(super) death_ms: Option<i64>,
    returned_ms: i64,
    pub(super) health: SensorHealth,
    presence: Presence,
    stored: Vec<TimedNumber>,
    /// What the job that looks for silent sensors has found for the last reading.
    max_silence_ms: Option<i64>,
    is_searched: bool,
    /// Whether the rules in memory have been told that the value is stale.
    pub(super) is_reported: bool,
}

impl SensorQuality {
    /// A sensor that soon went offline again would seem to sleep.
    pub(super) fn can_fail(&self, now_ms: i64) -> bool {
        self.doubtful_ms.is_none() && !self.stored.is_empty() && now_ms - self.returned_ms > 6 * MINUTE_MS
    }

    pub(super) fn is_failing(&self) -> bool {
        self.doubtful_ms.is_some() || self.health != SensorHealth::Sound || self.is_reported
    }

    pub(super) fn go_offline(&mut self, now_ms: i64) {
        self.presence.add(now_ms, false);
        self.doubtful_ms = Some(now_ms + GRACE_MS - MARGIN_MS);
        self.lost_ms = Some(now_ms + GRACE_MS + MARGIN_MS);
    }

    /// Returns when the gateway has to have noticed the death.
    pub(super) fn plan_death(&mut self, now_ms: i64) -> i64 {
        let death_ms = now_ms + LAST_READINGS_MS;
        self.death_ms = Some(death_ms);
        self.doubtful_ms = Some(death_ms + MIN_SILENCE_MS - MARGIN_MS);
        *self.lost_ms.insert(death_ms + MIN_SILENCE_MS + MARGIN_MS)
    }

    /// A reading has reached the gateway. It comes with the report that the sensor is online.
    pub(super) fn note_reading(&mut self, value: f64, is_stored: bool, now_ms: i64) {
        let is_dying = self.death_ms.is_some();
        self.lost_ms.take_if(|_| !is_dying);
        if is_stored {
            if self.doubtful_ms.take_if(|_| !is_dying).is_some() {
                self.returned_ms = now_ms;
            }
            self.presence.add(now_ms, true);
            self.stored.push((now_ms, value));
            self.max_silence_ms = None;
            self.is_searched = false;
        }
    }

    /// `running_ms` is for how long the gateway has been storing readings.
    pub(super) fn search(&mut self, running_ms: i64, now_ms: i64) {
        let Some((last_ms, _)) = self.stored.last() else { return };
        if !self.is_searched && running_ms.min(now_ms - last_ms) >= MIN_SILENCE_MS {
            self.max_silence_ms = max_silence_ms(&self.stored);
            self.is_searched = true;
        }
    }

    pub(super) fn is_stale(&self, now_ms: i64) -> bool {
        let is_silent = self.stored.last().zip(self.max_silence_ms).is_some_and(|(last, ms)| now_ms - last.0 > ms);
        is_silent || self.presence.offline_since_ms().is_some_and(|ms| now_ms - ms > self.presence.grace_ms())
    }

    /// The gateway need not notice anything new while its store fails.
    pub(super) fn observed_health(&self, is_regular: bool, is_storing: bool, now_ms: i64) -> SensorHealth {
        let has_passed = |time_ms: Option<i64>| time_ms.is_some_and(|time_ms| time_ms <= now_ms);
        let missed_ms = self.stored.last().map(|(last_ms, _)| last_ms + MIN_SILENCE_MS - MARGIN_MS);
        if has_passed(self.lost_ms) && (is_storing || self.health == SensorHealth::Lost) {
            SensorHealth::Lost
        } else if has_passed(self.doubtful_ms) || (is_regular && has_passed(missed_ms)) {
            SensorHealth::Doubtful
        } else {
            SensorHealth::Sound
        }
    }
}
