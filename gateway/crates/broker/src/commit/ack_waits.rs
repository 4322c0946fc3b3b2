//! Decides whether a live message needs the disk, or the PUBACKs of its persistent receivers are enough.
//!
//! A message waits here for [`ACK_TIMEOUT`], and is then taken out to be stored. Its receipt stays, because the PUBACKs
//! may still arrive before the commit ends. This module does no I/O, and callers pass in the time.

use std::collections::hash_map::Entry;
use std::time::Duration;

use tidegate_base::fast_hash::FastHashMap;
use tokio::time::Instant;

/// Enough for a round trip over Wi-Fi, and less than a flush of an SD card.
const ACK_TIMEOUT: Duration = Duration::from_millis(20);
/// How many late PUBACKs a slow session must send before it is waited for again. Each further timeout doubles it.
const MIN_BACKOFF_ACKS: u16 = 8;
const MAX_BACKOFF_ACKS: u16 = 4_096;
/// The table does not shrink below the usual window of a publisher, whose next burst would only grow it again.
const KEPT_CAPACITY: usize = 256;

/// Whether it is worth waiting for a session's PUBACKs.
///
/// On a fast disk, a message is stored before even a prompt client has answered. So a slow session cannot always prove
/// that it has recovered, and must be tried again. One that never acknowledges is never tried again.
#[derive(Default)]
pub(crate) struct AckPace {
    acks_until_retry: u16,
    backoff_acks: u16,
}

impl AckPace {
    pub(crate) fn is_prompt(&self) -> bool {
        self.acks_until_retry == 0
    }

    pub(crate) fn record_timeout(&mut self) {
        // The timeouts of one burst count once.
        if self.is_prompt() {
            self.backoff_acks = (2 * self.backoff_acks).clamp(MIN_BACKOFF_ACKS, MAX_BACKOFF_ACKS);
            self.acks_until_retry = self.backoff_acks;
        }
    }

    pub(crate) fn record_ack(&mut self, is_in_time: bool) {
        if is_in_time {
            *self = Self::default();
        } else {
            self.acks_until_retry = self.acks_until_retry.saturating_sub(1);
        }
    }
}

struct AckWait<M, R> {
    missing_acks: usize,
    needs_commit: bool,
    deadline: Instant,
    /// `None` once it has been taken out to be stored.
    message: Option<M>,
    receipt: R,
}

/// What follows from a PUBACK.
pub(crate) enum AckOutcome<M, R> {
    Waiting,
    /// The receipt is complete. The message is returned unless it has been taken.
    Confirmed(Option<M>, R),
    /// All receivers have the message, but its receipt must wait for a commit.
    NeedsCommit(M),
}

/// The messages `M` whose receipts `R` their receivers can complete, by message id.
pub(crate) struct AckWaits<M, R> {
    waits: FastHashMap<i64, AckWait<M, R>>,
    /// No message is overdue before this time. PUBACKs do not move it, so steady traffic sets one timer per timeout.
    next_check_at: Option<Instant>,
}

impl<M, R> Default for AckWaits<M, R> {
    fn default() -> Self {
        Self { waits: FastHashMap::default(), next_check_at: None }
    }
}

impl<M, R> AckWaits<M, R> {
    /// When to call [`AckWaits::take_overdue`].
    pub(crate) fn next_check_at(&self) -> Option<Instant> {
        self.next_check_at
    }

    /// Starts a wait. `message` is `None` if the caller stores it right away.
    pub(crate) fn insert(&mut self, id: i64, missing_acks: usize, message: Option<M>, receipt: R, now: Instant) {
        let deadline = now + ACK_TIMEOUT;
        if message.is_some() {
            self.next_check_at.get_or_insert(deadline);
        }
        self.waits.insert(id, AckWait { missing_acks, needs_commit: false, deadline, message, receipt });
    }

    /// Counts one receiver's PUBACK, and also returns whether it was in time. With `needs_commit`, the PUBACKs alone
    /// will not complete the receipt.
    pub(crate) fn acknowledge(&mut self, id: i64, needs_commit: bool, now: Instant) -> (AckOutcome<M, R>, bool) {
        let Entry::Occupied(mut entry) = self.waits.entry(id) else { return (AckOutcome::Waiting, false) };
        let wait = entry.get_mut();
        let is_in_time = now < wait.deadline;
        wait.missing_acks -= 1;
        wait.needs_commit |= needs_commit;
        let outcome = if wait.missing_acks > 0 {
            AckOutcome::Waiting
        } else if wait.needs_commit {
            wait.message.take().map_or(AckOutcome::Waiting, AckOutcome::NeedsCommit)
        } else {
            let wait = entry.remove();
            AckOutcome::Confirmed(wait.message, wait.receipt)
        };
        (outcome, is_in_time)
    }

    pub(crate) fn has_message(&self, id: i64) -> bool {
        self.waits.get(&id).is_some_and(|wait| wait.message.is_some())
    }

    /// Takes a message that must be stored before its deadline.
    pub(crate) fn take_message(&mut self, id: i64) -> Option<M> {
        self.waits.get_mut(&id)?.message.take()
    }

    /// Takes the messages that have waited in vain, in the order of their ids.
    pub(crate) fn take_overdue(&mut self, now: Instant) -> Vec<(i64, M)> {
        if self.next_check_at.is_none_or(|check_at| now < check_at) {
            return Vec::new();
        }
        let expired = self.waits.iter_mut().filter(|(_, wait)| wait.deadline <= now);
        let mut overdue: Vec<_> = expired.filter_map(|(id, wait)| Some((*id, wait.message.take()?))).collect();
        overdue.sort_unstable_by_key(|(id, _)| *id);
        let remaining = self.waits.values().filter(|wait| wait.message.is_some());
        self.next_check_at = remaining.map(|wait| wait.deadline).min();
        // Each check visits the whole capacity.
        self.waits.shrink_to(KEPT_CAPACITY.max(4 * self.waits.len()));
        overdue
    }

    /// Ends a wait after its message's commit. Returns `None` if the PUBACKs were faster.
    pub(crate) fn take_receipt(&mut self, id: i64) -> Option<R> {
        self.waits.remove(&id).map(|wait| wait.receipt)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    struct ModelMessage {
        missing_acks: usize,
        deadline: Instant,
        needs_commit: bool,
        is_taken: bool,
        is_committed: bool,
        completions: usize,
    }

    proptest! {
        #[test]
        fn a_receipt_completes_once_after_all_pubacks_or_a_timely_commit(
            steps in prop::collection::vec((0..7u8, 0..60usize), 0..200),
        ) {
            let mut waits = AckWaits::<(), ()>::default();
            let mut messages = Vec::<ModelMessage>::new();
            let mut now = Instant::now();
            for (step, number) in steps {
                let id = messages.len().saturating_sub(1 + number % 4);
                match (step, messages.get_mut(id)) {
                    (0, _) => {
                        let missing_acks = 1 + number % 3;
                        let is_taken = number % 5 == 0;
                        waits.insert(messages.len() as i64, missing_acks, (!is_taken).then_some(()), (), now);
                        messages.push(ModelMessage {
                            missing_acks,
                            deadline: now + ACK_TIMEOUT,
                            needs_commit: false,
                            is_taken,
                            is_committed: false,
                            completions: 0,
                        });
                    }
                    (1 | 2, Some(message)) if message.missing_acks > 0 => {
                        message.missing_acks -= 1;
                        let needs_commit = number % 7 == 0;
                        message.needs_commit |= needs_commit;
                        let (outcome, is_in_time) = waits.acknowledge(id as i64, needs_commit, now);
                        match outcome {
                            AckOutcome::Waiting => {}
                            AckOutcome::NeedsCommit(()) => message.is_taken = true,
                            AckOutcome::Confirmed(unstored, ()) => {
                                prop_assert_eq!(unstored.is_none(), message.is_taken);
                                message.completions += 1;
                            }
                        }
                        prop_assert_eq!(is_in_time, now < message.deadline && !message.is_committed);
                    }
                    (3, Some(message)) => message.is_taken |= waits.take_message(id as i64).is_some(),
                    (4, Some(message)) if message.is_taken => {
                        message.is_committed = true;
                        message.completions += usize::from(waits.take_receipt(id as i64).is_some());
                    }
                    _ => {
                        now += Duration::from_millis(number as u64 / 4);
                        let mut expected = Vec::new();
                        for (id, message) in messages.iter_mut().enumerate() {
                            if !message.is_taken && message.missing_acks > 0 && message.deadline <= now {
                                message.is_taken = true;
                                expected.push((id as i64, ()));
                            }
                        }
                        prop_assert_eq!(waits.take_overdue(now), expected);
                    }
                }
                for message in &messages {
                    let is_safe = (message.missing_acks == 0 && !message.needs_commit) || message.is_committed;
                    prop_assert_eq!(message.completions, usize::from(is_safe));
                    let has_timer = waits.next_check_at().is_some_and(|check_at| check_at <= message.deadline);
                    prop_assert!(is_safe || message.is_taken || has_timer);
                }
            }
        }
    }

    #[test]
    fn a_slow_session_is_waited_for_ever_more_rarely_until_it_answers_in_time() {
        let mut pace = AckPace::default();
        let mut waited_for = Vec::new();
        for message in 0..200 {
            if pace.is_prompt() {
                waited_for.push(message);
            }
            pace.record_timeout();
            pace.record_ack(false);
        }
        assert_eq!(waited_for, [0, 8, 24, 56, 120]);
        pace.record_ack(true);
        assert!(pace.is_prompt());
    }
}
