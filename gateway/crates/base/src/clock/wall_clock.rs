//! Derives the gateway's wall-clock time from the system clock, which may not be set yet.
//!
//! Many edge devices have no real-time clock. Their system clock starts in 1970, or at the build date of their
//! software, until it is set over the network. Until then, the gateway continues from the time when it last ran.
//! Others, such as a Raspberry Pi, start with the time of their last shutdown, which looks plausible but is behind.
//!
//! In both cases the gateway's time is an estimate. The gap between an estimate and the time of the next start is not
//! downtime: it may be the correction of the clock.

use std::ops::Range;

use super::jumps::ClockJumps;
use super::wrong_dates::WrongDates;

/// Differences up to this size are routine clock corrections, not jumps.
pub(super) const JUMP_THRESHOLD_MS: i64 = 5_000;
/// The maximum delay between storing data and saving a clock checkpoint.
pub(super) const CHECKPOINT_INTERVAL_MS: i64 = 60_000;
/// The longest plausible downtime. A longer gap between two runs is treated as a forward jump.
pub const MAX_DOWNTIME_MS: i64 = 30 * 86_400_000;
/// A gateway that starts within this time after the boot may run before the network has set the clock.
const EARLY_BOOT_MS: i64 = 600_000;
/// How far the time that a system saves for its next boot can be ahead of the gateway's last checkpoint.
const SAVED_TIME_LEAD_MS: i64 = 2 * 3_600_000;

/// How the previous run ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastRun {
    /// The run ended at this time, or up to [`CHECKPOINT_INTERVAL_MS`] later.
    pub(super) time_ms: i64,
    pub(super) is_estimate: bool,
}

/// What the system knows about its clock at startup.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClockEvidence {
    /// The network or a real-time clock confirms the system time.
    pub(super) is_confirmed: bool,
    /// The time since the system booted, if it is known.
    pub(super) uptime_ms: Option<i64>,
}

impl ClockEvidence {
    /// Whether the system has just booted, with a clock that seems to have stood still since `last_ms`.
    fn suggests_saved_time(self, shown_ms: i64, last_ms: i64) -> bool {
        let Some(uptime_ms) = self.uptime_ms else { return false };
        let power_off_ms = shown_ms - uptime_ms - last_ms;
        !self.is_confirmed
            && uptime_ms < EARLY_BOOT_MS
            && (-CHECKPOINT_INTERVAL_MS..=SAVED_TIME_LEAD_MS).contains(&power_off_ms)
    }
}

/// Simultaneous readings of the system clock and the monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct SystemClockReading {
    /// The time that the system clock shows, in ms since the epoch.
    pub(super) shown_ms: i64,
    /// Monotonic time, in ms since an arbitrary moment in this process.
    pub(super) monotonic_ms: i64,
}

#[derive(Debug)]
pub(super) struct WallClock {
    /// A system clock that shows an earlier time than this is not set.
    earliest_ms: i64,
    /// The gateway's wall-clock time minus the monotonic time.
    offset_ms: i64,
    /// The system time minus the monotonic time, at the last reading.
    system_offset_ms: i64,
    /// Whether the system clock is not set yet.
    pub(super) is_unset: bool,
    /// Whether the time may be behind, because the system clock is not set or continues from a saved time.
    pub(super) is_estimate: bool,
    pub(super) jumps: ClockJumps,
    pub(super) wrong_dates: WrongDates,
    /// The times that the clock showed before it was set back.
    pub(super) revoked_times: Range<i64>,
    /// Whether all jumps, and `is_estimate`, have been saved in a checkpoint.
    pub(super) is_saved: bool,
}

impl WallClock {
    /// Creates a wall clock that follows the system clock.
    pub(super) fn new(reading: SystemClockReading, earliest_ms: i64) -> Self {
        let offset_ms = reading.shown_ms - reading.monotonic_ms;
        Self {
            earliest_ms,
            offset_ms,
            system_offset_ms: offset_ms,
            is_unset: false,
            is_estimate: false,
            jumps: ClockJumps::default(),
            wrong_dates: WrongDates::default(),
            revoked_times: 0..0,
            is_saved: true,
        }
    }

    /// Restores the time at startup. `last_run` is `None` at the first start.
    pub(super) fn resume(&mut self, last_run: Option<LastRun>, reading: SystemClockReading, evidence: ClockEvidence) {
        let SystemClockReading { shown_ms, monotonic_ms } = reading;
        let is_early = last_run.is_some_and(|last| shown_ms + CHECKPOINT_INTERVAL_MS < last.time_ms);
        if shown_ms < self.earliest_ms || (is_early && !evidence.is_confirmed) {
            let after_last_run_ms = last_run.map_or(i64::MIN, |last| last.time_ms + CHECKPOINT_INTERVAL_MS);
            self.offset_ms = after_last_run_ms.max(self.earliest_ms) - monotonic_ms;
            self.is_unset = true;
            self.set_estimate(true);
            return;
        }
        let Some(last) = last_run else { return };
        let gap_ms = shown_ms - last.time_ms;
        let max_downtime_ms = if last.is_estimate { CHECKPOINT_INTERVAL_MS } else { MAX_DOWNTIME_MS };
        if !(-CHECKPOINT_INTERVAL_MS..=max_downtime_ms).contains(&gap_ms) {
            self.record_jump(gap_ms, shown_ms);
        }
        // A quick restart of the gateway does not make its clock any better.
        let is_still_estimate = last.is_estimate && gap_ms <= CHECKPOINT_INTERVAL_MS && !evidence.is_confirmed;
        self.set_estimate(is_still_estimate || evidence.suggests_saved_time(shown_ms, last.time_ms));
    }

    pub(super) fn set_estimate(&mut self, is_estimate: bool) {
        if self.is_estimate != is_estimate {
            self.is_estimate = is_estimate;
            self.is_saved = false;
        }
    }

    /// Applies a new reading and returns the wall-clock time in ms since the epoch.
    pub(super) fn now_ms(&mut self, SystemClockReading { shown_ms, monotonic_ms }: SystemClockReading) -> i64 {
        let system_offset_ms = shown_ms - monotonic_ms;
        let was_adjusted = system_offset_ms.abs_diff(self.system_offset_ms) > JUMP_THRESHOLD_MS.unsigned_abs();
        self.system_offset_ms = system_offset_ms;
        if shown_ms < self.earliest_ms {
            self.is_unset = true;
            self.set_estimate(true);
        } else if was_adjusted {
            self.is_unset = false;
            self.set_estimate(false);
        }
        if !self.is_unset {
            let by_ms = system_offset_ms - self.offset_ms;
            self.offset_ms = system_offset_ms;
            if by_ms.abs() > JUMP_THRESHOLD_MS {
                self.record_jump(by_ms, shown_ms);
            }
        }
        let now_ms = self.offset_ms + monotonic_ms;
        if self.is_unset {
            self.wrong_dates.add(shown_ms, now_ms);
        }
        now_ms
    }

    fn revoke_times(&mut self, back_ms: i64, now_ms: i64) {
        // A jump is noticed a little later, and one between two runs is only known from the last checkpoint.
        let mut start_ms = self.jumps.last_target_ms(back_ms - CHECKPOINT_INTERVAL_MS).unwrap_or(now_ms);
        start_ms -= CHECKPOINT_INTERVAL_MS;
        let mut end_ms = now_ms + back_ms + CHECKPOINT_INTERVAL_MS;
        if self.revoked_times.end > now_ms {
            start_ms = start_ms.min(self.revoked_times.start);
            end_ms = end_ms.max(self.revoked_times.end);
        }
        self.revoked_times = start_ms..end_ms;
    }

    fn record_jump(&mut self, by_ms: i64, now_ms: i64) {
        if by_ms < 0 {
            self.revoke_times(-by_ms, now_ms);
        }
        self.jumps.add(by_ms, now_ms);
        self.wrong_dates.shift(by_ms);
        self.is_saved = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;
    const YEAR: i64 = 8_760 * HOUR;
    const RELEASE: i64 = 50 * YEAR;
    const NOW: i64 = 51 * YEAR;

    fn reading_at(shown_ms: i64, monotonic_ms: i64) -> SystemClockReading {
        SystemClockReading { shown_ms, monotonic_ms }
    }

    fn ended_at(time_ms: i64) -> LastRun {
        LastRun { time_ms, is_estimate: false }
    }

    fn evidence(is_confirmed: bool) -> ClockEvidence {
        ClockEvidence { is_confirmed, uptime_ms: None }
    }

    #[test]
    fn unset_clock_continues_from_the_last_run() {
        for (shown, last, start_ms) in [
            (0, None, RELEASE),
            (0, Some(NOW), NOW + CHECKPOINT_INTERVAL_MS),
            (RELEASE + HOUR, Some(NOW), NOW + CHECKPOINT_INTERVAL_MS),
            (0, Some(RELEASE - YEAR), RELEASE),
        ] {
            let mut clock = WallClock::new(reading_at(shown, 5), RELEASE);
            clock.resume(last.map(ended_at), reading_at(shown, 5), evidence(false));
            assert!(clock.is_estimate);
            assert_eq!(clock.now_ms(reading_at(shown + HOUR, 5 + HOUR)), start_ms + HOUR);
            assert_eq!(clock.jumps, ClockJumps::default());
            let now = start_ms + 10 * HOUR;
            assert_eq!(clock.now_ms(reading_at(now, 5 + 2 * HOUR)), now, "the system clock has been set");
            assert_eq!(clock.jumps.forward_jump_ms(now, HOUR), 8 * HOUR);
            assert!(!clock.is_saved && !clock.is_estimate);
            assert_eq!(clock.now_ms(reading_at(now + HOUR, 5 + 3 * HOUR)), now + HOUR);
        }
    }

    #[test]
    fn startup_follows_a_clock_that_kept_running() {
        for (shown, is_confirmed, jump) in [
            (NOW - CHECKPOINT_INTERVAL_MS, false, 0),
            (NOW - YEAR / 2, true, 0),
            (NOW + MAX_DOWNTIME_MS, false, 0),
            (NOW + 10 * YEAR, false, 10 * YEAR),
        ] {
            let mut clock = WallClock::new(reading_at(shown, 0), RELEASE);
            clock.resume(Some(ended_at(NOW)), reading_at(shown, 0), evidence(is_confirmed));
            assert_eq!(clock.now_ms(reading_at(shown + HOUR, HOUR)), shown + HOUR);
            assert_eq!(clock.jumps.forward_jump_ms(shown + HOUR, 2 * HOUR), jump);
        }
    }

    #[test]
    fn wrong_year_can_be_corrected_while_stopped() {
        let mut clock = WallClock::new(reading_at(NOW, 0), RELEASE);
        clock.now_ms(reading_at(NOW + 4 * YEAR, 0));
        clock.resume(Some(ended_at(NOW + 4 * YEAR)), reading_at(NOW + HOUR, 0), evidence(true));
        assert_eq!(clock.jumps.forward_jump_ms(NOW + HOUR, YEAR), HOUR);
    }

    #[test]
    fn follows_every_change_except_a_reset_to_1970() {
        let mut clock = WallClock::new(reading_at(NOW, 0), RELEASE);
        assert_eq!(clock.now_ms(reading_at(HOUR, HOUR)), NOW + HOUR);
        assert_eq!(clock.now_ms(reading_at(2 * HOUR, 2 * HOUR)), NOW + 2 * HOUR);
        assert_eq!(clock.now_ms(reading_at(NOW + 3 * HOUR, 3 * HOUR)), NOW + 3 * HOUR);
        assert_eq!(clock.jumps, ClockJumps::default(), "no jump is recorded");
        assert_eq!(clock.now_ms(reading_at(NOW + 4 * YEAR, 3 * HOUR)), NOW + 4 * YEAR);
        assert_eq!(clock.now_ms(reading_at(NOW - HOUR, 3 * HOUR)), NOW - HOUR, "a wrong year is corrected");
        assert_eq!(clock.jumps, ClockJumps::default());
    }

    #[test]
    fn small_corrections_are_not_jumps() {
        let mut clock = WallClock::new(reading_at(NOW, 0), RELEASE);
        for nth in 1..100 {
            assert_eq!(
                clock.now_ms(reading_at(NOW + nth * (HOUR + JUMP_THRESHOLD_MS), nth * HOUR)),
                NOW + nth * (HOUR + JUMP_THRESHOLD_MS)
            );
        }
        assert_eq!(clock.jumps, ClockJumps::default());
    }

    #[test]
    fn gap_after_an_estimate_is_a_jump() {
        for (gap, jump, is_estimate) in [(240 * HOUR, 240 * HOUR, false), (HOUR, HOUR, false), (2_000, 0, true)] {
            let reading = reading_at(NOW + gap, 0);
            let mut clock = WallClock::new(reading, RELEASE);
            clock.resume(Some(LastRun { time_ms: NOW, is_estimate: true }), reading, evidence(false));
            assert_eq!((clock.jumps.forward_jump_ms(NOW + gap, HOUR), clock.is_estimate), (jump, is_estimate));
        }
    }

    #[test]
    fn boot_with_the_time_of_the_last_shutdown_is_an_estimate() {
        for (gap, uptime, is_confirmed, is_estimate) in [
            (40_000, 30_000, false, true),
            (HOUR, 30_000, false, true),
            (40_000, 30_000, true, false),
            // The clock kept running while the power was off.
            (24 * HOUR, 30_000, false, false),
            // Only the gateway was restarted.
            (2_000, 300_000, false, false),
            (2 * HOUR, HOUR, false, false),
        ] {
            let reading = reading_at(NOW + gap, 0);
            let mut clock = WallClock::new(reading, RELEASE);
            clock.resume(Some(ended_at(NOW)), reading, ClockEvidence { is_confirmed, uptime_ms: Some(uptime) });
            assert_eq!(clock.is_estimate, is_estimate, "{gap} ms after the last run, {uptime} ms after the boot");
            clock.now_ms(reading_at(NOW + 240 * HOUR, 0));
            assert!(!clock.is_estimate, "the network has set the clock");
        }
    }
}
