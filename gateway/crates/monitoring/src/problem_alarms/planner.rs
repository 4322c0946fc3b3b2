//! Decides which alarms of a tenant to raise, update and clear. It does no I/O, and is given the monotonic time.
//!
//! Each change of an alarm is a message on somebody's phone, so it costs a token from a bucket. Changes are not queued:
//! the planner compares the problems with the alarms, so a problem that comes and goes without a token sends nothing.
//! Problems that cannot have an alarm of their own share the *summary* alarm.

use std::collections::{BTreeMap, BTreeSet};

use super::debounce::ProblemDebouncer;
use super::problem::{AlarmSubject, Cause, ProblemKind, SiteProblem};

/// The size of the token bucket.
const MAX_TOKENS: i64 = 12;
const TOKEN_INTERVAL_MS: i64 = 5 * 60_000;
/// If more subjects get a problem of one kind at once, they go into the summary.
const MAX_SEPARATE_AT_ONCE: usize = 3;
/// Only new problems may use the last tokens.
const RESERVED_TOKENS: i64 = MAX_SEPARATE_AT_ONCE as i64;
/// Without the summary. This also limits the messages when the setting is turned off.
const MAX_OPEN_ALARMS: usize = 20;

/// The open alarms of a tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct OpenAlarms {
    pub(super) causes: BTreeMap<AlarmSubject, BTreeSet<Cause>>,
    /// The problems that the summary stands for, if it is open. They are not stored, so after a restart it has none.
    pub(super) summary: Option<BTreeSet<SiteProblem>>,
}

impl OpenAlarms {
    pub(super) fn reports(&self, problem: &SiteProblem) -> bool {
        self.causes.get(&problem.subject).is_some_and(|causes| causes.contains(&problem.cause))
            || self.summary.as_ref().is_some_and(|summary| summary.contains(problem))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AlarmChange {
    /// Raises the alarm of a subject, or updates it.
    Put(AlarmSubject, BTreeSet<Cause>),
    Clear(AlarmSubject),
    /// Raises the summary, or updates it. `earlier` is the number of problems that it already has.
    PutSummary {
        added: Vec<SiteProblem>,
        earlier: usize,
    },
    ClearSummary,
}

pub(super) struct AlarmPlanner {
    problems: ProblemDebouncer,
    open: OpenAlarms,
    tokens: i64,
    /// When the last token was added.
    refilled_ms: i64,
}

impl AlarmPlanner {
    pub(super) fn new(open: OpenAlarms, now_ms: i64) -> Self {
        let mut problems = ProblemDebouncer::default();
        for (subject, causes) in &open.causes {
            for cause in causes {
                problems.restore(SiteProblem { subject: subject.clone(), cause: cause.clone() }, now_ms);
            }
        }
        Self { problems, open, tokens: MAX_TOKENS, refilled_ms: now_ms }
    }

    pub(super) fn open_alarms(&self) -> &OpenAlarms {
        &self.open
    }

    /// Forgets the alarms that are not among the `stored` ones. Their problems then count as unreported.
    pub(super) fn retain_open(&mut self, stored: &OpenAlarms) {
        self.open.causes.retain(|subject, _| stored.causes.contains_key(subject));
        self.open.summary.take_if(|_| stored.summary.is_none());
    }

    /// Records the result of a check. `blocked_outputs` are the outputs of alarms, if none of them can deliver.
    pub(super) fn observe(
        &mut self,
        mut present: BTreeSet<SiteProblem>,
        blocked_outputs: &BTreeSet<AlarmSubject>,
        now_ms: i64,
    ) {
        // An output's own alarm would only wait in its queue, and could make it fail again.
        present.retain(|problem| !blocked_outputs.contains(&problem.subject) || self.open.reports(problem));
        // Nothing is known about the values of an offline device, so their problems are not over.
        for (subject, causes) in &self.open.causes {
            let problem = |cause: &Cause| SiteProblem { subject: subject.clone(), cause: cause.clone() };
            if present.contains(&problem(&Cause::Offline)) {
                present.extend(causes.iter().map(problem));
            }
        }
        self.problems.observe(&present, now_ms);
        if let Some(summary) = &mut self.open.summary {
            summary.retain(|problem| self.problems.is_active(problem));
        }
        if blocked_outputs.is_empty() {
            let added = (now_ms - self.refilled_ms) / TOKEN_INTERVAL_MS;
            self.tokens = MAX_TOKENS.min(self.tokens + added);
            self.refilled_ms += added * TOKEN_INTERVAL_MS;
        } else {
            // Without new tokens, the queues get at most one bucket of messages. One token is due after the outage.
            self.refilled_ms = now_ms - TOKEN_INTERVAL_MS;
        }
    }

    /// Returns the most urgent change that is allowed now. Call [`Self::confirm`] once it is stored.
    pub(super) fn next_change(&self) -> Option<AlarmChange> {
        let unreported: Vec<_> = self.problems.current().filter(|problem| !self.open.reports(problem)).collect();
        if self.tokens > 0 && !unreported.is_empty() {
            Some(self.plan_raise(unreported))
        } else if self.tokens > RESERVED_TOKENS {
            self.plan_clear()
        } else {
            None
        }
    }

    /// Like [`Self::next_change`], for the time after a start in which other problems may still end by themselves.
    pub(super) fn next_urgent_change(&self) -> Option<AlarmChange> {
        let mut unreported = self.problems.current().filter(|problem| !self.open.reports(problem));
        let urgent = unreported.find(|problem| problem.cause.is_urgent()).filter(|_| self.tokens > 0)?;
        Some(self.plan_raise(vec![urgent]))
    }

    /// Returns the next change that turning the setting off needs.
    pub(super) fn next_clearing(&self) -> Option<AlarmChange> {
        let own = self.open.causes.keys().next().cloned().map(AlarmChange::Clear);
        own.or_else(|| self.open.summary.is_some().then_some(AlarmChange::ClearSummary))
    }

    pub(super) fn confirm(&mut self, change: AlarmChange) {
        self.tokens = 0.max(self.tokens - 1);
        match change {
            AlarmChange::Put(subject, causes) => {
                if let Some(summary) = &mut self.open.summary {
                    summary.retain(|problem| problem.subject != subject || !causes.contains(&problem.cause));
                }
                self.open.causes.insert(subject, causes);
            }
            AlarmChange::Clear(subject) => {
                self.open.causes.remove(&subject);
            }
            AlarmChange::PutSummary { added, .. } => self.open.summary.get_or_insert_default().extend(added),
            AlarmChange::ClearSummary => self.open.summary = None,
        }
    }

    fn plan_raise(&self, unreported: Vec<&SiteProblem>) -> AlarmChange {
        let mut by_kind = BTreeMap::<ProblemKind, BTreeSet<&AlarmSubject>>::new();
        for problem in &unreported {
            by_kind.entry(problem.cause.kind()).or_default().insert(&problem.subject);
        }
        // The last token must cover all problems.
        let has_token = self.tokens > 1 || unreported.iter().all(|problem| problem.subject == unreported[0].subject);
        let has_capacity =
            |subject: &AlarmSubject| self.open.causes.len() < MAX_OPEN_ALARMS || self.open.causes.contains_key(subject);
        let mut few = by_kind.into_values().filter(|subjects| subjects.len() <= MAX_SEPARATE_AT_ONCE).flatten();
        if has_token && let Some(subject) = few.find(|subject| has_capacity(subject)) {
            let own = self.problems.current().filter(|problem| problem.subject == *subject);
            return AlarmChange::Put(subject.clone(), own.map(|problem| problem.cause.clone()).collect());
        }
        let earlier = self.open.summary.as_ref().map_or(0, BTreeSet::len);
        AlarmChange::PutSummary { added: unreported.into_iter().cloned().collect(), earlier }
    }

    /// Finds an alarm that reports something that is over.
    fn plan_clear(&self) -> Option<AlarmChange> {
        for (subject, causes) in &self.open.causes {
            let mut remaining = causes.clone();
            remaining.retain(|cause| {
                self.problems.is_active(&SiteProblem { subject: subject.clone(), cause: cause.clone() })
            });
            if remaining.is_empty() {
                return Some(AlarmChange::Clear(subject.clone()));
            }
            if remaining != *causes {
                return Some(AlarmChange::Put(subject.clone(), remaining));
            }
        }
        // The last few subjects of a summary get their own alarms, so that one dead device does not keep it open.
        let subjects: BTreeSet<_> = self.open.summary.as_ref()?.iter().map(|problem| &problem.subject).collect();
        let capacity = MAX_OPEN_ALARMS.saturating_sub(self.open.causes.len());
        (subjects.len() <= MAX_SEPARATE_AT_ONCE.min(capacity)).then_some(AlarmChange::ClearSummary)
    }
}
