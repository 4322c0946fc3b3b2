//! The entries that a full list of dead letters drops.
//!
//! If history has an entry's record, only that is remembered, as a gap of the kind [`GapKind::Refused`]. Sending such
//! messages again makes sense once the receiver takes dead letters, so a successful retry requests the refill.

use tidegate_base::message::RecordRef;
use tidegate_store::Statement;

use crate::backlog::{GapKind, HistoryGap, ReplayReceiver, TopicKey};
use crate::losses::{Loss, LossReason};

/// Beyond this many dropped entries of one list, further ones are lost. Each takes up to 20 bytes on disk.
const MAX_REMEMBERED: u64 = 1_000_000;

/// An entry that has to leave its list.
pub(super) struct DroppedLetter {
    pub(super) refused_ms: i64,
    pub(super) record: Option<RecordRef>,
}

/// The part of a receiver's gap that still grows.
#[derive(Clone, Default)]
pub(super) struct Overflow(HistoryGap);

impl Overflow {
    /// Adds the statements that remember the entries, and returns those that cannot be refilled. `receiver` is `None`
    /// for a non-persistent topic, and `dropped_before` counts the entries that the list has dropped earlier.
    pub(super) fn add<'a>(
        &mut self,
        receiver: Option<&ReplayReceiver>,
        dropped_before: u64,
        letters: &'a [DroppedLetter],
        statements: &mut Vec<Statement>,
    ) -> Vec<&'a DroppedLetter> {
        let Some(receiver) = receiver.filter(|_| dropped_before < MAX_REMEMBERED) else {
            return letters.iter().collect();
        };
        let messages_before = self.0.messages;
        let mut lost = Vec::new();
        for letter in letters {
            match letter.record.filter(|record| record.id != RecordRef::TIMER_ID) {
                Some(record) => self.0.add(record, 0, letter.refused_ms),
                None => lost.push(letter),
            }
        }
        if self.0.messages > messages_before {
            // The row of an earlier run must not be overwritten.
            if messages_before == 0 {
                statements.push(GapKind::Refused.seal_statement(receiver.id));
            }
            self.0.save(receiver.id, GapKind::Refused, statements);
        }
        lost
    }
}

/// The loss of these entries, with the times of their refusals.
pub(super) fn loss_of(topic: &TopicKey, consumer: &str, letters: &[&DroppedLetter]) -> Option<Loss> {
    let times = || letters.iter().map(|letter| letter.refused_ms);
    let period = times().min()?..=times().max()?;
    Some(Loss::of_consumer(topic, consumer, LossReason::DeadLettersFull, letters.len() as u64, period))
}
