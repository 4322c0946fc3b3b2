//! Derives the gateway's wall-clock time from the system clock, which may not be set yet.
//!
//! Many edge devices have no real-time clock. Their system clock starts in 1970, or at the build date of their
//! software, until it is set over the network. Until then, the gateway continues from the time when it last ran.

use super::jumps::Jumps;
use super::wrong_dates::WrongDates;

/// Differences up to this size are routine clock corrections, not jumps.
pub(super) const JUMP_MS: i64 = 5_000;
/// The maximum delay between storing data and saving a clock checkpoint.
pub(super) const NOTE_MS: i64 = 60_000;
/// The longest plausible downtime. A longer gap between two runs is treated as a forward jump.
pub const LONGEST_OFF_MS: i64 = 30 * 86_400_000;

/// Simultaneous readings of the system clock and the monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    /// The time that the system clock shows, in ms since the epoch.
    pub(super) shown_ms: i64,
    /// Monotonic time, in ms since an arbitrary moment in this process.
    pub(super) running_ms: i64,
}

#[derive(Debug)]
pub(super) struct Setting {
    /// A system clock that shows an earlier time than this is not set.
    earliest_ms: i64,
    /// The gateway's wall-clock time minus the monotonic time.
    lead_ms: i64,
    /// The system time minus the monotonic time, at the last reading.
    shown_lead_ms: i64,
    /// Whether the system clock is not set yet.
    pub(super) is_unset: bool,
    pub(super) jumps: Jumps,
    pub(super) wrong_dates: WrongDates,
    /// Whether all jumps have been saved in a checkpoint.
    pub(super) is_noted: bool,
}

impl Setting {
    /// Creates a wall clock that follows the system clock.
    pub(super) fn new(reading: Reading, earliest_ms: i64) -> Self {
        let lead_ms = reading.shown_ms - reading.running_ms;
        Self {
            earliest_ms,
            lead_ms,
            shown_lead_ms: lead_ms,
            is_unset: false,
            jumps: Jumps::default(),
            wrong_dates: WrongDates::default(),
            is_noted: true,
        }
    }

    /// Restores the time at startup. The previous run ended at `last_ms`, or up to [`CHECKPOINT_INTERVAL_MS`] later;
    /// `None` means that this is the first run. `is_confirmed` returns whether there is independent evidence that the
    /// system clock is correct.
    pub(super) fn resume(&mut self, last_ms: Option<i64>, reading: Reading, is_confirmed: impl FnOnce() -> bool) {
        let Reading { shown_ms, running_ms } = reading;
        let is_early = last_ms.is_some_and(|last_ms| shown_ms + NOTE_MS < last_ms);
        if shown_ms < self.earliest_ms || (is_early && !is_confirmed()) {
            let now_ms = last_ms.map_or(self.earliest_ms, |last_ms| (last_ms + NOTE_MS).max(self.earliest_ms));
            (self.is_unset, self.lead_ms) = (true, now_ms - running_ms);
        } else if let Some(off_ms) = last_ms.map(|last_ms| shown_ms - last_ms)
            && !(-NOTE_MS..=LONGEST_OFF_MS).contains(&off_ms)
        {
            self.jump(off_ms, shown_ms);
        }
    }

    /// Applies a new reading and returns the wall-clock time in ms since the epoch.
    pub(super) fn now_ms(&mut self, Reading { shown_ms, running_ms }: Reading) -> i64 {
        let shown_lead_ms = shown_ms - running_ms;
        let was_set = shown_lead_ms.abs_diff(self.shown_lead_ms) > JUMP_MS.unsigned_abs();
        self.shown_lead_ms = shown_lead_ms;
        if shown_ms < self.earliest_ms {
            self.is_unset = true;
        } else if was_set {
            self.is_unset = false;
        }
        if !self.is_unset {
            let by_ms = shown_lead_ms - self.lead_ms;
            self.lead_ms = shown_lead_ms;
            if by_ms.abs() > JUMP_MS {
                self.jump(by_ms, shown_ms);
            }
        }
        let now_ms = self.lead_ms + running_ms;
        if self.is_unset {
            self.wrong_dates.add(shown_ms, now_ms);
        }
        now_ms
    }

    fn jump(&mut self, by_ms: i64, now_ms: i64) {
        self.jumps.add(by_ms, now_ms);
        self.wrong_dates.jump(by_ms);
        self.is_noted = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;
    const YEAR: i64 = 8_760 * HOUR;
    const RELEASE: i64 = 50 * YEAR;
    const NOW: i64 = 51 * YEAR;

    fn at(shown_ms: i64, running_ms: i64) -> Reading {
        Reading { shown_ms, running_ms }
    }

    #[test]
    fn a_clock_that_is_not_set_goes_on_from_the_last_run_until_it_is() {
        for (shown, last, begins) in [
            (0, None, RELEASE),
            (0, Some(NOW), NOW + NOTE_MS),
            (RELEASE + HOUR, Some(NOW), NOW + NOTE_MS),
            (0, Some(RELEASE - YEAR), RELEASE),
        ] {
            let mut setting = Setting::new(at(shown, 5), RELEASE);
            setting.resume(last, at(shown, 5), || false);
            assert_eq!(setting.now_ms(at(shown + HOUR, 5 + HOUR)), begins + HOUR);
            assert_eq!(setting.jumps, Jumps::default());
            let now = begins + 10 * HOUR;
            assert_eq!(setting.now_ms(at(now, 5 + 2 * HOUR)), now, "the system clock has been set");
            assert_eq!(setting.jumps.forward_ms(now, HOUR), 8 * HOUR);
            assert!(!setting.is_noted);
            assert_eq!(setting.now_ms(at(now + HOUR, 5 + 3 * HOUR)), now + HOUR);
        }
    }

    #[test]
    fn a_start_follows_a_clock_that_went_on_while_the_box_was_off() {
        for (shown, is_confirmed, jump) in [
            (NOW - NOTE_MS, false, 0),
            (NOW - YEAR / 2, true, 0),
            (NOW + LONGEST_OFF_MS, false, 0),
            (NOW + 10 * YEAR, false, 10 * YEAR),
        ] {
            let mut setting = Setting::new(at(shown, 0), RELEASE);
            setting.resume(Some(NOW), at(shown, 0), || is_confirmed);
            assert_eq!(setting.now_ms(at(shown + HOUR, HOUR)), shown + HOUR);
            assert_eq!(setting.jumps.forward_ms(shown + HOUR, 2 * HOUR), jump);
        }
    }

    #[test]
    fn a_wrong_year_may_be_corrected_while_the_gateway_is_stopped() {
        let mut setting = Setting::new(at(NOW, 0), RELEASE);
        setting.now_ms(at(NOW + 4 * YEAR, 0));
        setting.resume(Some(NOW + 4 * YEAR), at(NOW + HOUR, 0), || true);
        assert_eq!(setting.jumps.forward_ms(NOW + HOUR, YEAR), HOUR);
    }

    #[test]
    fn a_clock_that_falls_back_to_1970_is_not_followed_and_any_other_is() {
        let mut setting = Setting::new(at(NOW, 0), RELEASE);
        assert_eq!(setting.now_ms(at(HOUR, HOUR)), NOW + HOUR);
        assert_eq!(setting.now_ms(at(2 * HOUR, 2 * HOUR)), NOW + 2 * HOUR);
        assert_eq!(setting.now_ms(at(NOW + 3 * HOUR, 3 * HOUR)), NOW + 3 * HOUR);
        assert_eq!(setting.jumps, Jumps::default(), "no jump is recorded");
        assert_eq!(setting.now_ms(at(NOW + 4 * YEAR, 3 * HOUR)), NOW + 4 * YEAR);
        assert_eq!(setting.now_ms(at(NOW - HOUR, 3 * HOUR)), NOW - HOUR, "a wrong year is corrected");
        assert_eq!(setting.jumps, Jumps::default());
    }

    #[test]
    fn small_corrections_are_followed_and_are_no_jumps() {
        let mut setting = Setting::new(at(NOW, 0), RELEASE);
        for nth in 1..100 {
            assert_eq!(setting.now_ms(at(NOW + nth * (HOUR + JUMP_MS), nth * HOUR)), NOW + nth * (HOUR + JUMP_MS));
        }
        assert_eq!(setting.jumps, Jumps::default());
    }
}
