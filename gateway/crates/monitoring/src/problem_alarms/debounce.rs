//! Decides when a problem has lasted long enough to be reported, and when it is over.
//!
//! The backoff for a flapping problem delays its end and never its beginning. So the last message on the phone may
//! report a problem that is gone, but it does not deny one that exists.

use std::collections::{BTreeMap, BTreeSet};

use tidegate_base::time::timestamps::HOUR_MS;

use super::problem::SiteProblem;

/// A device that reboots or reconnects is back within this time.
const RAISE_DELAY_MS: i64 = 30_000;
/// How long a problem must be gone to be over, the first time.
const FIRST_CLEAR_DELAY_MS: i64 = 60_000;
/// Each return of a problem multiplies that delay.
const CLEAR_DELAY_FACTOR: i64 = 4;
const MAX_CLEAR_DELAY_MS: i64 = 4 * HOUR_MS;
/// A problem that has been gone for this long starts with the first delay again.
const FORGET_DELAY_MS: i64 = 6 * HOUR_MS;

/// The problems that are present or were recently active. All times are monotonic.
#[derive(Default)]
pub(super) struct ProblemDebouncer(BTreeMap<SiteProblem, ProblemHistory>);

#[derive(Default)]
struct ProblemHistory {
    /// Whether the last check found the problem.
    is_present: bool,
    /// When `is_present` last changed.
    changed_ms: i64,
    /// Whether the problem deserves an alarm.
    is_active: bool,
    /// `None` until the problem has been active.
    clear_delay_ms: Option<i64>,
}

impl ProblemHistory {
    fn activate(&mut self) {
        let longer = self.clear_delay_ms.map(|ms| MAX_CLEAR_DELAY_MS.min(ms * CLEAR_DELAY_FACTOR));
        self.clear_delay_ms = Some(longer.unwrap_or(FIRST_CLEAR_DELAY_MS));
        self.is_active = true;
    }

    fn observe(&mut self, is_present: bool, raise_delay_ms: i64, now_ms: i64) {
        if is_present != self.is_present {
            self.is_present = is_present;
            self.changed_ms = now_ms;
        }
        let elapsed_ms = now_ms - self.changed_ms;
        if is_present && !self.is_active && elapsed_ms >= raise_delay_ms {
            self.activate();
        }
        if !is_present && self.clear_delay_ms.is_some_and(|delay_ms| elapsed_ms >= delay_ms) {
            self.is_active = false;
        }
    }

    fn is_needed(&self, now_ms: i64) -> bool {
        self.is_present || (self.clear_delay_ms.is_some() && now_ms - self.changed_ms < FORGET_DELAY_MS)
    }
}

impl ProblemDebouncer {
    /// Adds a problem that had an alarm before the restart.
    pub(super) fn restore(&mut self, problem: SiteProblem, now_ms: i64) {
        let mut history = ProblemHistory { changed_ms: now_ms, ..ProblemHistory::default() };
        history.activate();
        self.0.insert(problem, history);
    }

    /// Records the result of a check.
    pub(super) fn observe(&mut self, present: &BTreeSet<SiteProblem>, now_ms: i64) {
        for problem in present {
            if !self.0.contains_key(problem) {
                self.0.insert(problem.clone(), ProblemHistory::default());
            }
        }
        for (problem, history) in &mut self.0 {
            let raise_delay_ms = if problem.cause.is_urgent() { 0 } else { RAISE_DELAY_MS };
            history.observe(present.contains(problem), raise_delay_ms, now_ms);
        }
        self.0.retain(|_, history| history.is_needed(now_ms));
    }

    /// Whether a problem has begun and is not over, although the last check may not have found it.
    pub(super) fn is_active(&self, problem: &SiteProblem) -> bool {
        self.0.get(problem).is_some_and(|history| history.is_active)
    }

    /// The active problems that the last check found.
    pub(super) fn current(&self) -> impl Iterator<Item = &SiteProblem> {
        self.0.iter().filter(|(_, history)| history.is_active && history.is_present).map(|(problem, _)| problem)
    }
}
