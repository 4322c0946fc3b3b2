//! The true time, and the gateway's idea of it. It mirrors `base/clock/` and the backlog clock.

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use tidegate_base::clock::MAX_DOWNTIME_MS;
use tokio::time::Instant;

pub(super) const SECOND_MS: i64 = 1_000;
pub(super) const MINUTE_MS: i64 = 60 * SECOND_MS;
pub(super) const HOUR_MS: i64 = 60 * MINUTE_MS;
pub(super) const DAY_MS: i64 = 24 * HOUR_MS;

pub(super) struct SimulatedClock {
    /// It also serves as the gateway's monotonic clock.
    pub(super) true_ms: i64,
    /// How far the gateway's clock is ahead.
    pub(super) error_ms: i64,
    pub(super) is_trusted: bool,
    /// The sum of the jumps that the gateway has noticed.
    pub(super) jumps_ms: i64,
    /// The gateway's time when it last stopped, and whether it trusted that.
    stopped: (i64, bool),
    origin: (Instant, i64),
}

impl SimulatedClock {
    pub(super) fn new(true_ms: i64) -> Self {
        let origin = (Instant::now(), true_ms);
        Self { true_ms, error_ms: 0, is_trusted: true, jumps_ms: 0, stopped: (true_ms, true), origin }
    }

    pub(super) fn wall_ms(&self) -> i64 {
        self.true_ms + self.error_ms
    }

    pub(super) fn instant(&self) -> Instant {
        self.origin.0 + Duration::from_millis(self.true_ms.abs_diff(self.origin.1))
    }

    /// The network sets the clock of a running gateway, rightly or wrongly.
    pub(super) fn set_error(&mut self, error_ms: i64) {
        self.jumps_ms += error_ms - self.error_ms;
        self.error_ms = error_ms;
        self.is_trusted = true;
    }

    pub(super) fn stop(&mut self) {
        self.stopped = (self.wall_ms(), self.is_trusted);
    }

    pub(super) fn boot_with_true_time(&mut self) {
        self.error_ms = 0;
        self.is_trusted = true;
    }

    /// The time was saved `age_ms` before the gateway stopped.
    pub(super) fn boot_with_saved_time(&mut self, age_ms: i64) {
        self.error_ms = self.stopped.0 - age_ms - self.true_ms;
        self.is_trusted = false;
    }

    /// Decides whether the gap between two runs is downtime or a jump.
    pub(super) fn resume(&mut self) {
        let (stopped_ms, was_trusted) = self.stopped;
        let gap_ms = self.wall_ms() - stopped_ms;
        let max_downtime_ms = if was_trusted { MAX_DOWNTIME_MS } else { MINUTE_MS };
        if !(0..=max_downtime_ms).contains(&gap_ms) {
            self.jumps_ms += gap_ms;
        }
    }
}

/// The local time as milliseconds since 1970. It stands still in the hour that daylight saving repeats.
pub(super) fn local_ms(zone: &TimeZone, time_ms: i64) -> i64 {
    let offset_ms = |ms| i64::from(zone.to_offset(Timestamp::from_millisecond(ms).unwrap()).seconds()) * SECOND_MS;
    let local_ms = time_ms + offset_ms(time_ms);
    let is_repeated = offset_ms(time_ms - HOUR_MS) > offset_ms(time_ms);
    if is_repeated { local_ms - local_ms % HOUR_MS + HOUR_MS - 1 } else { local_ms }
}
