//! Schedules the polls of all units, one after the other, and tracks which units are online.
//!
//! A poll that is overdue is skipped, not queued. A dead unit is polled with a backoff, and all dead units together
//! take at most half of the bus's time from the others.
//!
//! Polls fall on whole seconds, which all drivers share, because the gateway needs much less CPU time for polls that are
//! due together. RTU polls do not, because those of two inputs would collide on the bus behind a transparent converter.

use std::mem;

use crate::gaps::{Misses, ReadHistory};
use crate::message::Poll;
use crate::profile::{Profile, Target};
use crate::request::{Block, Failure, ReadResult, Request};
use crate::wit::Step;

/// One is not enough, because frames get lost, and some units ignore requests for addresses that they lack.
const UNANSWERED_READS_OF_DEAD_UNIT: usize = 2;
/// Likewise, a unit that answers only with errors is offline after the second such poll.
const EMPTY_POLLS_OF_FAILED_UNIT: u32 = 2;
/// Keeps a step far below the gateway's limit on messages. Further units follow after the next attempt to connect.
const MAX_UNREACHABLE_MESSAGES: usize = 64;
const UNREACHABLE: &str = "no answer yet, since the equipment could not be reached";
const MAX_BACKOFF_MS: u64 = 30_000;
const MAX_PROBLEMS: usize = 32;
/// Polls fall on multiples of the first of these that divides their interval.
const GRIDS_MS: [u64; 6] = [1_000, 500, 250, 200, 100, 50];

#[derive(Debug)]
struct TargetState {
    target: Target,
    due_at: u64,
    /// Whether the unit answers, even if only with exceptions.
    is_answering: bool,
    /// The number of polls since the last one that had values. `None` before the first poll.
    empty_polls: Option<u32>,
    history: ReadHistory,
    /// Zero if the last poll was answered.
    backoff_ms: u64,
    problems: Vec<String>,
}

#[derive(Debug)]
struct ActivePoll {
    target: usize,
    started_at: u64,
    done: Vec<ReadResult>,
}

#[derive(Debug)]
pub(crate) struct Polls {
    states: Vec<TargetState>,
    timeout_ms: u64,
    is_rtu: bool,
    active: Option<ActivePoll>,
    /// The next request of the active poll.
    prepared: Option<Request>,
    dead_units_wait_until: u64,
    /// Whether the gateway has shown an outage since the last connection.
    was_unreachable: bool,
    problems_changed: bool,
}

impl Polls {
    pub(crate) fn new(targets: Vec<Target>, timeout_ms: u64) -> Self {
        Self {
            states: targets.into_iter().map(TargetState::new).collect(),
            timeout_ms,
            is_rtu: false,
            active: None,
            prepared: None,
            dead_units_wait_until: 0,
            was_unreachable: false,
            problems_changed: false,
        }
    }

    /// Polls all units at once after an outage, and otherwise only one that has just lost a request. Units keep their
    /// order, so that one that breaks the connection does not starve those after it.
    pub(crate) fn open(&mut self, now: u64, is_rtu: bool) {
        self.is_rtu = is_rtu;
        let is_first = self.states.iter().all(|state| state.due_at == 0);
        let was_unreachable = mem::take(&mut self.was_unreachable);
        for state in &mut self.states {
            if is_first {
                // The clock has started on a shared second, before this instance.
                state.due_at = now;
            }
            if was_unreachable || (state.is_answering && state.backoff_ms > 0) {
                state.due_at = state.due_at.min(now);
            }
        }
        self.problems_changed = true;
    }

    /// Fails the polls that are due during an outage.
    pub(crate) fn fail_unreachable(&mut self, profile: &impl Profile, now: u64, step: &mut Step) {
        self.was_unreachable = true;
        for state in &mut self.states {
            state.is_answering = false;
            state.problems = vec![UNREACHABLE.to_owned()];
        }
        let mut due: Vec<_> = self.states.iter_mut().enumerate().filter(|(_, state)| state.due_at <= now).collect();
        due.sort_by_key(|(_, state)| state.due_at);
        for (target, state) in due.into_iter().take(MAX_UNREACHABLE_MESSAGES) {
            state.due_at = now + state.target.interval_ms;
            let misses = state.record_reads(&[], false);
            step.messages.push(state.to_poll(Some(false), profile.context(target), Vec::new(), misses).to_message());
        }
    }

    pub(crate) fn poll_soon(&mut self, target: usize, now: u64) {
        let state = &mut self.states[target];
        state.due_at = state.due_at.min(now);
    }

    /// Returns the unit id of a target that answers. A unit with a fault may need a write to recover.
    pub(crate) fn online_unit(&self, target: usize) -> Option<u8> {
        let state = &self.states[target];
        state.is_answering.then_some(state.target.unit)
    }

    pub(crate) fn are_all_dead(&self) -> bool {
        self.active.is_none() && self.states.iter().all(|state| state.backoff_ms > 0)
    }

    /// Returns the time and the target of the next poll.
    pub(crate) fn next_due(&self) -> Option<(u64, usize)> {
        let due_at = |state: &TargetState| match state.backoff_ms {
            0 => state.due_at,
            _ => state.due_at.max(self.dead_units_wait_until),
        };
        let (target, state) = self.states.iter().enumerate().min_by_key(|(_, state)| (due_at(state), state.due_at))?;
        Some((due_at(state), target))
    }

    pub(crate) fn next_request(&mut self, profile: &mut impl Profile, now: u64) -> Option<Request> {
        while self.active.is_none() {
            let (_, target) = self.next_due().filter(|(due_at, _)| *due_at <= now)?;
            let state = &mut self.states[target];
            state.schedule_next(now, self.is_rtu);
            if let Some(span) = profile.next_read(target, &[]) {
                self.prepared = Some(Request::read(state.target.unit, span));
                self.active = Some(ActivePoll { target, started_at: now, done: Vec::new() });
            }
        }
        self.prepared.take()
    }

    pub(crate) fn complete(&mut self, profile: &mut impl Profile, read: ReadResult, now: u64, step: &mut Step) {
        let Some(poll) = &mut self.active else { return };
        poll.done.push(read);
        let unanswered_reads = poll.done.iter().rev().map_while(unanswered).count();
        if unanswered_reads < UNANSWERED_READS_OF_DEAD_UNIT
            && let Some(span) = profile.next_read(poll.target, &poll.done)
        {
            self.prepared = Some(Request::read(self.states[poll.target].target.unit, span));
        } else {
            self.finish(profile, now, step);
        }
    }

    /// Ends the active poll, and reports what it has read.
    pub(crate) fn finish(&mut self, profile: &impl Profile, now: u64, step: &mut Step) {
        let Some(poll) = self.active.take() else { return };
        self.prepared = None;
        let failures: Option<Vec<Failure>> = poll.done.iter().map(unanswered).collect();
        let state = &mut self.states[poll.target];
        let problems = match failures.as_deref() {
            Some([.., failure]) => {
                state.is_answering &= state.backoff_ms == 0 && poll.done.len() < UNANSWERED_READS_OF_DEAD_UNIT;
                self.back_off(&poll, now);
                vec![failure.to_string()]
            }
            _ => {
                state.is_answering = true;
                state.backoff_ms = 0;
                profile.problems(poll.target, &poll.done)
            }
        };
        let state = &mut self.states[poll.target];
        self.problems_changed |= state.problems != problems;
        state.problems = problems;
        let misses = state.record_reads(&poll.done, profile.has_values(poll.target, &poll.done));
        let is_single_loss = state.is_answering && failures.is_some();
        if is_single_loss {
            return;
        }
        let is_online = self.check_device(poll.target, now);
        let context = profile.context(poll.target);
        step.messages.push(self.states[poll.target].to_poll(is_online, context, poll.done, misses).to_message());
    }

    /// Returns whether the device is online after a poll, or `None` until all its targets have failed. If this one has
    /// just stopped delivering values, the others are polled at once, because their last polls may be old.
    fn check_device(&mut self, target: usize, now: u64) -> Option<bool> {
        let empty_polls = self.states[target].empty_polls?;
        if empty_polls == 0 {
            return Some(true);
        }
        let device = self.states[target].target.device.clone();
        let mut is_online = Some(false);
        for (index, state) in self.states.iter_mut().enumerate() {
            if state.target.device != device || state.has_failed() {
                continue;
            }
            is_online = None;
            let is_in_doubt = empty_polls <= EMPTY_POLLS_OF_FAILED_UNIT || state.empty_polls != Some(0);
            if index != target && is_in_doubt {
                state.due_at = state.due_at.min(now);
            }
        }
        is_online
    }

    fn back_off(&mut self, poll: &ActivePoll, now: u64) {
        let state = &mut self.states[poll.target];
        state.backoff_ms = (2 * state.backoff_ms.max(self.timeout_ms)).min(MAX_BACKOFF_MS);
        state.due_at = state.due_at.max(now + state.backoff_ms);
        if !self.are_all_dead() {
            // An RTU line stays blocked for another timeout.
            let blocked_until = now + self.timeout_ms;
            self.dead_units_wait_until = blocked_until + (blocked_until - poll.started_at);
        }
    }

    /// Returns the problems of all units, if they have changed.
    pub(crate) fn take_problems(&mut self) -> Option<Vec<String>> {
        if !mem::take(&mut self.problems_changed) {
            return None;
        }
        let problems = self.states.iter().flat_map(|TargetState { target, problems, .. }| {
            problems.iter().map(|problem| format!("unit {} ({}): {problem}", target.unit, target.device))
        });
        let mut problems: Vec<_> = problems.take(MAX_PROBLEMS).collect();
        let count: usize = self.states.iter().map(|state| state.problems.len()).sum();
        if count > MAX_PROBLEMS {
            problems.pop();
            problems.push(format!("and {} more problems", count - problems.len()));
        }
        Some(problems)
    }
}

impl TargetState {
    fn new(target: Target) -> Self {
        Self {
            target,
            due_at: 0,
            is_answering: false,
            empty_polls: None,
            history: ReadHistory::default(),
            backoff_ms: 0,
            problems: Vec::new(),
        }
    }

    fn schedule_next(&mut self, now: u64, is_rtu: bool) {
        let interval_ms = self.target.interval_ms;
        // Counting from the planned time avoids drift, unless that would put two polls close together.
        let is_on_time = now - self.due_at <= interval_ms / 2;
        self.due_at = interval_ms + if is_on_time { self.due_at } else { now };
        if !is_rtu && let Some(grid_ms) = GRIDS_MS.into_iter().find(|grid_ms| interval_ms.is_multiple_of(*grid_ms)) {
            let earliest = (self.due_at - grid_ms / 2).max(now + interval_ms / 2);
            self.due_at = earliest.next_multiple_of(grid_ms);
        }
    }

    fn has_failed(&self) -> bool {
        self.empty_polls.is_some_and(|count| count >= EMPTY_POLLS_OF_FAILED_UNIT || !self.is_answering)
    }

    fn record_reads(&mut self, done: &[ReadResult], has_values: bool) -> Misses {
        // The first poll decides by itself.
        let empty_polls = self.empty_polls.map_or(EMPTY_POLLS_OF_FAILED_UNIT, |count| count.saturating_add(1));
        self.empty_polls = Some(if has_values { 0 } else { empty_polls });
        self.history.add_poll(done, has_values)
    }

    fn to_poll(&self, is_online: Option<bool>, context: Vec<u8>, done: Vec<ReadResult>, misses: Misses) -> Poll {
        let to_block = |read: ReadResult| Some(Block { span: read.span, bytes: read.result.ok()? });
        let blocks = done.into_iter().filter_map(to_block).collect();
        let Target { unit, device, .. } = self.target.clone();
        Poll { unit, device, is_online, context, blocks, misses }
    }
}

fn unanswered(read: &ReadResult) -> Option<Failure> {
    read.result.as_ref().err().copied().filter(|failure| failure.is_unanswered())
}
