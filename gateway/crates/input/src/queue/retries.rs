//! Decides when an input decodes its held messages again, and which of them.
//!
//! A message that was set aside is not retried on a timer, because the same decoder would fail on it forever. It is
//! retried when the input changes or a user asks for it, and after a change to the inventory if its device was unknown.

use std::time::Duration;

use tidegate_base::net::backoff::ExponentialBackoff;
use tokio::time::Instant;

use super::held::{HeldEntry, HoldCause};
use super::state::QueueState;
use crate::worker::batch::BatchKind;
use crate::worker::late_results::DeviceUpdateTimes;

/// The delay before held messages are retried. It doubles after each pass that changes nothing.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);

/// What became of an input's held messages.
#[derive(Clone, Copy, Default)]
pub struct ReleaseOutcome {
    /// How many succeeded this time.
    pub decoded: u64,
    /// How many were discarded.
    pub dropped: u64,
    /// How many remain.
    pub held: usize,
}

/// The messages that a pass decodes. Those that block or wait are always included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PassScope {
    sets_aside: bool,
    includes_unknown_devices: bool,
    includes_faults: bool,
    /// Messages after this one that have failed did so during the pass.
    last_seq: u64,
}

impl PassScope {
    pub(crate) fn all(state: &QueueState) -> Self {
        let last_seq = state.last_seq;
        Self { sets_aside: state.sets_aside, includes_unknown_devices: true, includes_faults: true, last_seq }
    }

    pub(crate) fn includes(&self, seq: u64, entry: &HeldEntry) -> bool {
        let is_set_aside = self.sets_aside || entry.is_overtaken;
        match entry.cause {
            HoldCause::NotTried => true,
            _ if seq > self.last_seq => false,
            HoldCause::UnknownDevice => !is_set_aside || self.includes_unknown_devices,
            HoldCause::Fault => !is_set_aside || self.includes_faults,
        }
    }
}

/// One pass over the held messages, oldest first. Its batches alternate with those of new messages.
pub(crate) struct ReleasePass {
    pub(crate) kind: BatchKind,
    pub(crate) scope: PassScope,
    /// The last message that the pass has dealt with.
    pub(crate) after: u64,
    pub(crate) batch_messages: usize,
    pub(crate) update_times: DeviceUpdateTimes,
    pub(crate) outcome: ReleaseOutcome,
}

impl ReleasePass {
    pub(crate) fn new(kind: BatchKind, scope: PassScope) -> Self {
        Self {
            kind,
            scope,
            after: 0,
            // With `hold`, the first message usually fails again, which makes those behind it pointless to decode.
            batch_messages: if scope.sets_aside { usize::MAX } else { 1 },
            update_times: DeviceUpdateTimes::default(),
            outcome: ReleaseOutcome::default(),
        }
    }

    /// How many messages the pass has removed.
    pub(crate) fn progress(&self) -> u64 {
        self.outcome.decoded + self.outcome.dropped
    }
}

/// When the next automatic pass starts.
pub(crate) struct RetrySchedule {
    /// `None` while nothing can be retried.
    due: Option<Instant>,
    backoff: ExponentialBackoff,
    has_input_changed: bool,
    /// The revision of the inventory at the start of the last pass.
    inventory_revision: Option<u64>,
}

impl RetrySchedule {
    pub(crate) fn new(max_backoff: Duration) -> Self {
        Self {
            due: Some(Instant::now()),
            backoff: ExponentialBackoff::new(INITIAL_BACKOFF, max_backoff),
            has_input_changed: false,
            inventory_revision: None,
        }
    }

    pub(crate) fn on_input_changed(&mut self, now: Instant) {
        self.has_input_changed = true;
        self.backoff.reset();
        self.due = Some(now);
    }

    /// Call this when the message that blocked a source may be gone.
    pub(crate) fn on_eviction(&mut self, now: Instant) {
        self.due = self.due.map(|due| due.min(now + INITIAL_BACKOFF));
    }

    /// When the next pass should start, if any message could profit from it.
    pub(crate) fn next_pass_at(&mut self, state: &QueueState, now: Instant) -> Option<Instant> {
        let held = state.held();
        let is_useful = held.len() > held.count_set_aside(state.sets_aside)
            || held.count(HoldCause::UnknownDevice) > 0
            || (self.has_input_changed && held.len() > 0);
        if is_useful {
            self.due.get_or_insert(now + INITIAL_BACKOFF);
        } else {
            self.due = None;
            self.backoff.reset();
            self.has_input_changed = false;
        }
        self.due
    }

    /// Returns the scope of the pass that is due, unless it would be empty.
    pub(crate) fn start_pass(
        &mut self,
        state: &QueueState,
        inventory_revision: u64,
        now: Instant,
    ) -> Option<PassScope> {
        if self.next_pass_at(state, now)? > now {
            return None;
        }
        let has_inventory_changed = self.inventory_revision.replace(inventory_revision) != Some(inventory_revision);
        let includes_faults = std::mem::take(&mut self.has_input_changed);
        let includes_unknown_devices = includes_faults || has_inventory_changed;
        if !includes_unknown_devices && state.held().len() == state.held().count_set_aside(state.sets_aside) {
            self.due = Some(now + self.backoff.delay());
            return None;
        }
        Some(PassScope { includes_faults, includes_unknown_devices, ..PassScope::all(state) })
    }

    pub(crate) fn finish_pass(&mut self, has_progressed: bool, now: Instant) {
        if has_progressed {
            self.backoff.reset();
        } else {
            self.backoff.grow();
        }
        self.due = Some(now + self.backoff.delay());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::fair_share::Origin;
    use crate::worker::devices::UNKNOWN_DEVICE;

    /// How often a message with this error is retried in an hour in which the inventory changes once.
    fn retries_in_an_hour(error: Option<&str>, sets_aside: bool, has_input_changed: bool) -> usize {
        let entry = HeldEntry::new(Origin::default(), 100, error);
        let mut state = QueueState::default();
        state.sets_aside = sets_aside;
        state.last_seq = 1;
        state.insert_held(1, entry);
        let mut schedule = RetrySchedule::new(Duration::from_secs(300));
        let start = Instant::now();
        if has_input_changed {
            schedule.on_input_changed(start);
        }
        let mut retries = 0;
        for second in 0..3_600 {
            let now = start + Duration::from_secs(second);
            if let Some(scope) = schedule.start_pass(&state, second / 1_800, now) {
                retries += usize::from(scope.includes(1, &entry));
                schedule.finish_pass(false, now);
            }
        }
        retries
    }

    #[test]
    fn a_message_that_was_set_aside_is_retried_only_after_a_change() {
        assert_eq!(retries_in_an_hour(Some("cut off"), true, false), 0);
        assert_eq!(retries_in_an_hour(Some("cut off"), true, true), 1);
        assert_eq!(retries_in_an_hour(Some(UNKNOWN_DEVICE), true, false), 2);
    }

    #[test]
    fn messages_that_block_or_wait_are_retried_with_backoff() {
        assert_eq!(retries_in_an_hour(Some("cut off"), false, false), 19);
        assert_eq!(retries_in_an_hour(None, true, false), 19);
    }
}
