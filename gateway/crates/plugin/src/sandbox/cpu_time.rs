//! Measures and limits the CPU time of guests. Wall time is not used for limits, because on a busy machine it would
//! interrupt healthy plugins.
//!
//! Reading a thread's CPU clock takes as long as filtering several messages, while reading the wall clock is almost
//! free. So calls shorter than [`WALL_CLOCK_THRESHOLD`] are charged their wall time, which is never less than their CPU
//! time. Only longer calls read the CPU clock.

use std::cell::Cell;
use std::time::{Duration, Instant};

use tidegate_base::process::cpu_clock::thread_cpu_time;

/// Shorter spans are charged their wall time, even if the thread was preempted.
const WALL_CLOCK_THRESHOLD: Duration = Duration::from_micros(100);
/// How long a reading of the CPU clock is reused. Unmeasured work since the reading may be charged to the next
/// stopwatch.
const MAX_READING_AGE: Duration = Duration::from_millis(1);

thread_local! {
    /// The time and value of the last reading of this thread's CPU clock, plus the time that stopwatches have measured
    /// since.
    static LAST_READING: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
    /// The CPU time that this thread has spent in [`without_charge`].
    static UNCHARGED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Runs work that is another use's cost, so that it does not count for the call that this thread is making.
pub(crate) fn without_charge(work: impl FnOnce()) {
    let before = thread_cpu_time();
    work();
    UNCHARGED.set(UNCHARGED.get() + thread_cpu_time().saturating_sub(before));
}

/// Measures the CPU time of this thread.
#[derive(Clone, Copy)]
pub(crate) struct CpuStopwatch {
    pub(crate) started: Instant,
    /// The thread's CPU time at the start, as far as it is known.
    cpu_time: Duration,
}

impl CpuStopwatch {
    /// Starts with a fresh reading of the CPU clock.
    pub(crate) fn start() -> Self {
        let started = Instant::now();
        Self { started, cpu_time: read_and_cache(started) }
    }

    /// Reuses a recent reading if there is one. May then overcount by up to [`MAX_READING_AGE`], but never exceeds the
    /// wall time.
    pub(crate) fn start_cached() -> Self {
        let started = Instant::now();
        let last = LAST_READING.get().filter(|(read_at, _)| started.duration_since(*read_at) < MAX_READING_AGE);
        Self { started, cpu_time: last.map_or_else(|| read_and_cache(started), |(_, cpu_time)| cpu_time) }
    }

    /// The CPU time since the start.
    pub(crate) fn elapsed(&self) -> Duration {
        self.elapsed_at(Instant::now())
    }

    /// Returns the CPU time up to `now`, and makes sure that it is not charged to the next stopwatch too.
    pub(crate) fn stop(self, now: Instant) -> Duration {
        let measured = self.elapsed_at(now);
        if let Some((read_at, cpu_time)) = LAST_READING.get().filter(|(read_at, _)| *read_at <= self.started) {
            LAST_READING.set(Some((read_at, cpu_time + measured)));
        }
        measured
    }

    /// The CPU time from the start up to `now`.
    pub(crate) fn elapsed_at(&self, now: Instant) -> Duration {
        let wall_time = now.duration_since(self.started);
        if wall_time < WALL_CLOCK_THRESHOLD {
            wall_time
        } else {
            wall_time.min(read_and_cache(now).saturating_sub(self.cpu_time))
        }
    }
}

fn read_and_cache(now: Instant) -> Duration {
    let cpu_time = thread_cpu_time().saturating_sub(UNCHARGED.get());
    LAST_READING.set(Some((now, cpu_time)));
    cpu_time
}

/// The CPU time that a call may use.
pub(crate) struct CpuBudget {
    stopwatch: CpuStopwatch,
    limit: Duration,
}

impl CpuBudget {
    pub(crate) fn new(stopwatch: CpuStopwatch, limit: Duration) -> Self {
        Self { stopwatch, limit: limit + MAX_READING_AGE }
    }

    pub(crate) fn extend(&mut self, time: Duration) {
        self.limit += time;
    }

    /// Returns `None` once the budget is used up.
    pub(crate) fn remaining(&self) -> Option<Duration> {
        self.limit.checked_sub(self.stopwatch.elapsed()).filter(|left| !left.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    fn burn_cpu(time: Duration) {
        let end = thread_cpu_time() + time;
        while thread_cpu_time() < end {}
    }

    #[test]
    fn only_cpu_time_counts() {
        let (stopwatch, budget) =
            (CpuStopwatch::start(), CpuBudget::new(CpuStopwatch::start_cached(), Duration::from_millis(10)));
        thread::sleep(Duration::from_millis(30));
        let measured = stopwatch.elapsed();
        assert!(measured < Duration::from_millis(5), "{measured:?}");
        assert!(budget.remaining() > Some(Duration::from_millis(5)));
        burn_cpu(Duration::from_millis(12));
        let measured = stopwatch.elapsed();
        assert!(measured >= Duration::from_millis(12), "{measured:?}");
        assert_eq!(budget.remaining(), None);
    }

    #[test]
    fn work_for_another_use_does_not_count() {
        let budget = CpuBudget::new(CpuStopwatch::start(), Duration::from_millis(10));
        without_charge(|| burn_cpu(Duration::from_millis(12)));
        assert!(budget.remaining() > Some(Duration::from_millis(5)));
        burn_cpu(Duration::from_millis(12));
        assert_eq!(budget.remaining(), None);
    }

    #[test]
    fn short_spans_count_wall_time() {
        let stopwatch = CpuStopwatch::start_cached();
        let elapsed_after = |wall_time| stopwatch.elapsed_at(stopwatch.started + wall_time);
        assert_eq!(
            [elapsed_after(Duration::ZERO), elapsed_after(WALL_CLOCK_THRESHOLD / 2)],
            [Duration::ZERO, WALL_CLOCK_THRESHOLD / 2]
        );
        // A long span is charged its CPU time, not its wall time.
        assert!(elapsed_after(Duration::from_secs(3600)) < Duration::from_secs(1));
    }

    #[test]
    fn start_is_exact_or_cached() {
        let reuses_reading = || CpuStopwatch::start().cpu_time == CpuStopwatch::start_cached().cpu_time;
        assert!((0..1000).any(|_| reuses_reading()), "a cached start never reused the reading");
        let stopwatch = CpuStopwatch::start();
        burn_cpu(WALL_CLOCK_THRESHOLD);
        assert!(CpuStopwatch::start().cpu_time >= stopwatch.cpu_time + WALL_CLOCK_THRESHOLD);
    }

    #[test]
    fn cached_start_has_a_bounded_error() {
        for before in [MAX_READING_AGE / 4, MAX_READING_AGE * 4] {
            CpuStopwatch::start();
            burn_cpu(before);
            let stopwatch = CpuStopwatch::start_cached();
            burn_cpu(WALL_CLOCK_THRESHOLD * 2);
            let measured = stopwatch.elapsed();
            assert!(
                measured >= WALL_CLOCK_THRESHOLD * 2 && measured <= stopwatch.started.elapsed(),
                "{measured:?} after {before:?}"
            );
            thread::sleep(MAX_READING_AGE * 8);
            let measured = stopwatch.elapsed();
            assert!(measured < MAX_READING_AGE * 3, "{measured:?} after {before:?}");
        }
    }

    #[test]
    fn nothing_counts_twice() {
        CpuStopwatch::start();
        for _ in 0..10 {
            let stopwatch = CpuStopwatch::start_cached();
            burn_cpu(WALL_CLOCK_THRESHOLD / 2);
            stopwatch.stop(Instant::now());
        }
        let stopwatch = CpuStopwatch::start_cached();
        thread::sleep(MAX_READING_AGE * 2);
        let measured = stopwatch.elapsed();
        assert!(measured < WALL_CLOCK_THRESHOLD * 3, "{measured:?}");
    }
}
