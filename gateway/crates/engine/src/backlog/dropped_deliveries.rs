//! Messages that a topic has dropped after a connection claimed them.
//!
//! The commit that drops messages counts all of them as lost that the stored cursor still needs. But a slow client has
//! hundreds of those in flight, or has just acknowledged them. They are remembered here, so that the record of losses
//! and the gap message do not count what the client has.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::missed_messages::MissReason;
use crate::consumer::{ConsumerGroup, MemberId, Slot};

/// Beyond this, the oldest deliveries are forgotten, and stay counted as lost.
const MAX_DELIVERIES: usize = 10_000;

/// The dropped deliveries of a connected consumer.
#[derive(Default)]
pub(super) struct DroppedDeliveries {
    by_id: BTreeMap<u64, DroppedDelivery>,
    /// The id of the newest gap that a client has acknowledged. No further gap counts the messages up to it.
    acknowledged_gap: u64,
}

#[derive(Clone, Copy)]
enum DroppedDelivery {
    InFlight(MemberId, MissReason),
    Acknowledged,
    /// The body was deleted before the connection could read it.
    Unsent,
}

impl DroppedDeliveries {
    fn insert(&mut self, id: u64, delivery: DroppedDelivery) {
        self.by_id.insert(id, delivery);
        if self.by_id.len() > MAX_DELIVERIES {
            self.by_id.pop_first();
        }
    }

    /// Remembers those of the dropped, ascending `messages` that the group has sent. Returns how many are acknowledged.
    pub(super) fn record(
        &mut self,
        messages: impl Iterator<Item = (u64, Slot)>,
        group: &ConsumerGroup,
        reason: MissReason,
    ) -> u64 {
        let mut acknowledged = 0;
        for (id, slot) in messages.take_while(|(id, _)| *id < group.next_id()) {
            if self.by_id.contains_key(&id) {
                continue;
            }
            if let Some(member) = group.receiver_of(id) {
                self.insert(id, DroppedDelivery::InFlight(member, reason));
            } else if !group.needs(id, slot) {
                self.insert(id, DroppedDelivery::Acknowledged);
                acknowledged += 1;
            }
        }
        acknowledged
    }

    pub(super) fn mark_unsent(&mut self, id: u64) {
        self.insert(id, DroppedDelivery::Unsent);
    }

    /// Takes an acknowledgement. If it is the first one for a dropped message, returns why that was counted as lost.
    pub(super) fn acknowledge(&mut self, member: MemberId, id: u64) -> Option<MissReason> {
        let delivery = self.by_id.get_mut(&id)?;
        let DroppedDelivery::InFlight(owner, reason) = *delivery else { return None };
        (owner == member).then(|| {
            *delivery = DroppedDelivery::Acknowledged;
            reason
        })
    }

    pub(super) fn acknowledge_gap(&mut self, id: u64) {
        self.acknowledged_gap = self.acknowledged_gap.max(id);
    }

    /// How many of the messages that a gap replaces are acknowledged, or were sent to `reader` ahead of the gap.
    pub(super) fn count_received(&self, ids: RangeInclusive<u64>, reader: Option<MemberId>) -> u64 {
        let is_received = |(id, delivery): &(&u64, &DroppedDelivery)| match delivery {
            _ if **id <= self.acknowledged_gap => false,
            DroppedDelivery::InFlight(member, _) => Some(*member) == reader,
            DroppedDelivery::Acknowledged => true,
            DroppedDelivery::Unsent => false,
        };
        self.by_id.range(ids).filter(is_received).count() as u64
    }
}
