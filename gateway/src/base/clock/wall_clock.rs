//! Derives the gateway's wall-clock time from the system clock, which may not be set yet.
//!
//! Many edge devices have no real-time clock. Their system clock starts in 1970, or at the build date of their
//! software, until it is set over the network. Until then, the gateway continues from the time when it last ran.

use super::jumps::ClockJumps;
use super::wrong_dates::WrongDates;

/// Differences up to this size are routine clock corrections, not jumps.
pub(super) const JUMP_THRESHOLD_MS: i64 = 5_000;
/// The maximum delay between storing data and saving a clock checkpoint.
pub(super) const CHECKPOINT_INTERVAL_MS: i64 = 60_000;
/// The longest plausible downtime. A longer gap between two runs is treated as a forward jump.
pub const MAX_DOWNTIME_MS: i64 = 30 * 86_400_000;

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
    pub(super) jumps: ClockJumps,
    pub(super) wrong_dates: WrongDates,
    /// Whether all jumps have been saved in a checkpoint.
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
            jumps: ClockJumps::default(),
            wrong_dates: WrongDates::default(),
            is_saved: true,
        }
    }

    /// Restores the time at startup. The previous run ended at `last_ms`, or up to [`CHECKPOINT_INTERVAL_MS`] later;
    /// `None` means that this is the first run. `is_confirmed` returns whether there is independent evidence that the
    /// system clock is correct.
    pub(super) fn resume(
        &mut self,
        last_ms: Option<i64>,
        reading: SystemClockReading,
        is_confirmed: impl FnOnce() -> bool,
    ) {
        let SystemClockReading { shown_ms, monotonic_ms } = reading;
        let is_early = last_ms.is_some_and(|last_ms| shown_ms + CHECKPOINT_INTERVAL_MS < last_ms);
        if shown_ms < self.earliest_ms || (is_early && !is_confirmed()) {
            let now_ms =
                last_ms.map_or(self.earliest_ms, |last_ms| (last_ms + CHECKPOINT_INTERVAL_MS).max(self.earliest_ms));
            (self.is_unset, self.offset_ms) = (true, now_ms - monotonic_ms);
        } else if let Some(downtime_ms) = last_ms.map(|last_ms| shown_ms - last_ms)
            && !(-CHECKPOINT_INTERVAL_MS..=MAX_DOWNTIME_MS).contains(&downtime_ms)
        {
            self.record_jump(downtime_ms, shown_ms);
        }
    }

    /// Applies a new reading and returns the wall-clock time in ms since the epoch.
    pub(super) fn now_ms(&mut self, SystemClockReading { shown_ms, monotonic_ms }: SystemClockReading) -> i64 {
        let system_offset_ms = shown_ms - monotonic_ms;
        let was_adjusted = system_offset_ms.abs_diff(self.system_offset_ms) > JUMP_THRESHOLD_MS.unsigned_abs();
        self.system_offset_ms = system_offset_ms;
        if shown_ms < self.earliest_ms {
            self.is_unset = true;
        } else if was_adjusted {
            self.is_unset = false;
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

    fn record_jump(&mut self, by_ms: i64, now_ms: i64) {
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

    #[test]
    fn unset_clock_continues_from_the_last_run() {
        for (shown, last, start_ms) in [
            (0, None, RELEASE),
            (0, Some(NOW), NOW + CHECKPOINT_INTERVAL_MS),
            (RELEASE + HOUR, Some(NOW), NOW + CHECKPOINT_INTERVAL_MS),
            (0, Some(RELEASE - YEAR), RELEASE),
        ] {
            let mut clock = WallClock::new(reading_at(shown, 5), RELEASE);
            clock.resume(last, reading_at(shown, 5), || false);
            assert_eq!(clock.now_ms(reading_at(shown + HOUR, 5 + HOUR)), start_ms + HOUR);
            assert_eq!(clock.jumps, ClockJumps::default());
            let now = start_ms + 10 * HOUR;
            assert_eq!(clock.now_ms(reading_at(now, 5 + 2 * HOUR)), now, "the system clock has been set");
            assert_eq!(clock.jumps.forward_jump_ms(now, HOUR), 8 * HOUR);
            assert!(!clock.is_saved);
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
            clock.resume(Some(NOW), reading_at(shown, 0), || is_confirmed);
            assert_eq!(clock.now_ms(reading_at(shown + HOUR, HOUR)), shown + HOUR);
            assert_eq!(clock.jumps.forward_jump_ms(shown + HOUR, 2 * HOUR), jump);
        }
    }

    #[test]
    fn wrong_year_can_be_corrected_while_stopped() {
        let mut clock = WallClock::new(reading_at(NOW, 0), RELEASE);
        clock.now_ms(reading_at(NOW + 4 * YEAR, 0));
        clock.resume(Some(NOW + 4 * YEAR), reading_at(NOW + HOUR, 0), || true);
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
}
