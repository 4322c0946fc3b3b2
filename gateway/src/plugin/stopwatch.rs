//! Measures and limits the CPU time of guests. Wall time is not used for limits, because on a busy machine it would
//! interrupt healthy plugins.
//!
//! Reading a thread's CPU clock takes as long as filtering several messages, while reading the wall clock is almost
//! free. So calls shorter than [`WALL_CLOCK_THRESHOLD`] are charged their wall time, which is never less than their CPU
//! time. Only longer calls read the CPU clock.

use std::cell::Cell;
use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_gettime};

/// Shorter spans are charged their wall time, even if the thread was preempted.
const BRIEF: Duration = Duration::from_micros(100);
/// How long a reading of the CPU clock is reused. Unmeasured work since the reading may be charged to the next
/// stopwatch.
const SLACK: Duration = Duration::from_millis(1);

thread_local! {
    /// The time and value of the last reading of this thread's CPU clock, plus the time that stopwatches have measured
    /// since.
    static LAST: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
}

/// Measures the CPU time of this thread.
#[derive(Clone, Copy)]
pub(super) struct Stopwatch {
    pub(super) started: Instant,
    /// The thread's CPU time at the start, as far as it is known.
    used: Duration,
}

impl Stopwatch {
    /// Starts with a fresh reading of the CPU clock.
    pub(super) fn start() -> Self {
        let started = Instant::now();
        Self { started, used: read(started) }
    }

    /// Reuses a recent reading if there is one. May then overcount by up to [`MAX_READING_AGE`], but never exceeds the
    /// wall time.
    pub(super) fn start_cheaply() -> Self {
        let started = Instant::now();
        let last = LAST.get().filter(|(time, _)| started.duration_since(*time) < SLACK);
        Self { started, used: last.map_or_else(|| read(started), |(_, used)| used) }
    }

    /// The CPU time since the start.
    pub(super) fn shows(&self) -> Duration {
        self.shows_at(Instant::now())
    }

    /// Returns the CPU time up to `now`, and makes sure that it is not charged to the next stopwatch too.
    pub(super) fn stop(self, now: Instant) -> Duration {
        let shown = self.shows_at(now);
        if let Some((time, used)) = LAST.get().filter(|(time, _)| *time <= self.started) {
            LAST.set(Some((time, used + shown)));
        }
        shown
    }

    fn shows_at(&self, now: Instant) -> Duration {
        let passed = now.duration_since(self.started);
        if passed < BRIEF { passed } else { passed.min(read(now).saturating_sub(self.used)) }
    }
}

fn read(now: Instant) -> Duration {
    let used = clock();
    LAST.set(Some((now, used)));
    used
}

fn clock() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)
        .map(Duration::from)
        .expect("invariant: every thread has a clock of its own")
}

/// The CPU time that a call may use.
pub(super) struct Budget {
    watch: Stopwatch,
    time: Duration,
}

impl Budget {
    pub(super) fn new(watch: Stopwatch, time: Duration) -> Self {
        Self { watch, time: time + SLACK }
    }

    /// Returns `None` once the budget is used up.
    pub(super) fn left(&self) -> Option<Duration> {
        self.time.checked_sub(self.watch.shows()).filter(|left| !left.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    fn work(time: Duration) {
        let end = clock() + time;
        while clock() < end {}
    }

    #[test]
    fn only_time_of_the_processor_counts() {
        let (watch, budget) = (Stopwatch::start(), Budget::new(Stopwatch::start_cheaply(), Duration::from_millis(10)));
        thread::sleep(Duration::from_millis(30));
        let shown = watch.shows();
        assert!(shown < Duration::from_millis(5), "{shown:?}");
        assert!(budget.left() > Some(Duration::from_millis(5)));
        work(Duration::from_millis(12));
        let shown = watch.shows();
        assert!(shown >= Duration::from_millis(12), "{shown:?}");
        assert_eq!(budget.left(), None);
    }

    #[test]
    fn what_is_brief_counts_for_as_long_as_it_took() {
        let watch = Stopwatch::start_cheaply();
        let at = |passed| watch.shows_at(watch.started + passed);
        assert_eq!([at(Duration::ZERO), at(BRIEF / 2)], [Duration::ZERO, BRIEF / 2]);
        // A long span is charged its CPU time, not its wall time.
        assert!(at(Duration::from_secs(3600)) < Duration::from_secs(1));
    }

    #[test]
    fn a_start_is_exact_or_cheap() {
        let same = || Stopwatch::start().used == Stopwatch::start_cheaply().used;
        assert!((0..1000).any(|_| same()), "a cached start never reused the reading");
        let watch = Stopwatch::start();
        work(BRIEF);
        assert!(Stopwatch::start().used >= watch.used + BRIEF);
    }

    #[test]
    fn what_was_done_before_a_cheap_start_counts_little_and_never_more_than_has_passed() {
        for before in [SLACK / 4, SLACK * 4] {
            Stopwatch::start();
            work(before);
            let watch = Stopwatch::start_cheaply();
            work(BRIEF * 2);
            let shown = watch.shows();
            assert!(shown >= BRIEF * 2 && shown <= watch.started.elapsed(), "{shown:?} after {before:?}");
            thread::sleep(SLACK * 8);
            let shown = watch.shows();
            assert!(shown < SLACK * 3, "{shown:?} after {before:?}");
        }
    }

    #[test]
    fn nothing_counts_twice() {
        Stopwatch::start();
        for _ in 0..10 {
            let watch = Stopwatch::start_cheaply();
            work(BRIEF / 2);
            watch.stop(Instant::now());
        }
        let watch = Stopwatch::start_cheaply();
        thread::sleep(SLACK * 2);
        let shown = watch.shows();
        assert!(shown < BRIEF * 3, "{shown:?}");
    }
}
