//! Lets the polls of many drivers share one slot in a worker's queue.
//!
//! Drivers with the same interval fall due together, because calls cost much less on a thread that is awake and has
//! their code in its caches. As separate jobs, they would fill the queue, and a rule or a command would wait for all of
//! them. The batch yields to such work after a time slice.
//!
//! Each call keeps its own limits and replies at once, so one that hangs or fails affects no earlier one.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

const MIN_TIME_SLICE: Duration = Duration::from_millis(1);

/// The jobs that wait for the next time slice. Each input has at most one for its driver and one for its decoder.
pub(crate) struct PollBatch<J>(Mutex<PollBatchState<J>>);

struct PollBatchState<J> {
    jobs: VecDeque<J>,
    /// `None` unless the batch is in the worker's queue or running.
    queued_at: Option<Instant>,
}

impl<J> PollBatch<J> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(PollBatchState { jobs: VecDeque::new(), queued_at: None }))
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.0.lock().queued_at.is_none()
    }

    /// Adds a job. Returns whether the caller must queue the batch.
    pub(crate) fn join(&self, job: J, now: Instant) -> bool {
        let mut state = self.0.lock();
        state.jobs.push_back(job);
        let is_first = state.queued_at.is_none();
        state.queued_at.get_or_insert(now);
        is_first
    }

    /// Runs the waiting jobs for one time slice. Returns whether the caller must queue the batch again.
    pub(crate) fn run(&self, now: impl Fn() -> Instant, mut run_job: impl FnMut(J)) -> bool {
        let started = now();
        let mut state = self.0.lock();
        // With a fixed slice, slow plugins on the same thread would starve the drivers.
        let waited = started - state.queued_at.unwrap_or(started);
        let deadline = started + waited.max(MIN_TIME_SLICE);
        for _ in 0..state.jobs.len() {
            let Some(job) = state.jobs.pop_front() else { break };
            MutexGuard::unlocked(&mut state, || run_job(job));
            if now() >= deadline {
                break;
            }
        }
        let has_more = !state.jobs.is_empty();
        state.queued_at = has_more.then(now);
        has_more
    }

    /// Drops the waiting jobs, once the worker has ended.
    pub(crate) fn cancel(&self) {
        let mut state = self.0.lock();
        state.jobs.clear();
        state.queued_at = None;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_batch_runs_for_a_slice_or_as_long_as_it_has_waited() {
        for (waited_ms, job_micros, jobs_per_slice) in [(0, 1, 100), (0, 100, 10), (0, 50_000, 1), (5, 100, 50)] {
            let clock = Cell::new(Instant::now());
            let batch = PollBatch::new();
            for job in 0..100 {
                assert_eq!(batch.join(job, clock.get()), job == 0);
            }
            let mut done = Vec::new();
            for expected in (jobs_per_slice..=100).step_by(jobs_per_slice) {
                clock.set(clock.get() + Duration::from_millis(waited_ms));
                let run_job = |job| {
                    done.push(job);
                    clock.set(clock.get() + Duration::from_micros(job_micros));
                };
                assert_eq!(batch.run(|| clock.get(), run_job), expected < 100);
                assert_eq!(done, Vec::from_iter(0..expected));
            }
            assert!(batch.is_idle());
        }
    }

    #[test]
    fn a_driver_that_calls_again_at_once_does_not_prolong_the_batch() {
        let now = Instant::now();
        let batch = PollBatch::new();
        batch.join("first", now);
        let run_job = |job| {
            assert_eq!(job, "first");
            assert!(!batch.join("second", now));
        };
        assert!(batch.run(|| now, run_job));
    }
}
