//! Allocates packet ids for outgoing QoS 1 messages, unless their session assigns one.
//!
//! A client that acknowledges after processing can send a PUBACK on a later connection, and a second one for the
//! redelivery. Neither may acknowledge another message, so:
//!
//! - An unacknowledged message keeps its id for the client's next connection (`registry.rs`).
//! - New ids are assigned in a cycle, which that connection continues.
//! - Each run of the gateway takes new ids from another range, because a crash loses the ids that were in use.

mod registry;

use tidegate_base::fast_hash::{FastHashMap, FastHashSet};
use tidegate_base::random::random;

pub(super) use self::registry::PacketIdRegistry;
use super::message::MAX_SESSION_PACKET_ID;
use super::session::{DeliveryTag, UNTRACKED};

const RANGE_COUNT: u16 = 3;
/// More than twice the largest `consumer.window`, so an id is not reused while its redelivery may still be answered.
const RANGE_LEN: u16 = (u16::MAX - MAX_SESSION_PACKET_ID) / RANGE_COUNT;

/// What a client's next connection must know about the ids of its last one.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SuspendedIds {
    /// The position of the next new id within the range.
    next_offset: u16,
    unacknowledged: Vec<(u16, DeliveryTag)>,
}

impl SuspendedIds {
    /// The start is random, in case the client has ids of this range that the gateway has forgotten.
    fn new(unacknowledged: Vec<(u16, DeliveryTag)>) -> Self {
        Self { next_offset: u16::from_be_bytes(random()) % RANGE_LEN, unacknowledged }
    }
}

/// The id of an outgoing message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct AllocatedId {
    pub(super) packet_id: u16,
    /// Whether the message had this id on an earlier connection.
    pub(super) is_resent: bool,
}

/// The packet ids of one connection.
pub(super) struct PacketIds {
    first_id: u16,
    next_offset: u16,
    in_flight: FastHashMap<u16, DeliveryTag>,
    /// The ids that messages had on earlier connections. An entry counts only while its id is in `reserved`.
    earlier_ids: FastHashMap<DeliveryTag, u16>,
    reserved: FastHashSet<u16>,
}

impl PacketIds {
    fn resume(range: u16, SuspendedIds { next_offset, unacknowledged }: SuspendedIds) -> Self {
        Self {
            first_id: MAX_SESSION_PACKET_ID + 1 + range * RANGE_LEN,
            next_offset,
            in_flight: FastHashMap::default(),
            earlier_ids: unacknowledged.iter().map(|(id, tag)| (*tag, *id)).collect(),
            reserved: unacknowledged.iter().map(|(id, _)| *id).collect(),
        }
    }

    /// Frees all ids at the end of the connection. Returns `None` if the client has acknowledged everything.
    fn suspend(&mut self) -> Option<SuspendedIds> {
        let in_flight = std::mem::take(&mut self.in_flight);
        let reserved = std::mem::take(&mut self.reserved);
        let earlier_ids = std::mem::take(&mut self.earlier_ids);
        if in_flight.is_empty() && reserved.is_empty() {
            return None;
        }
        let not_resent = earlier_ids.into_iter().map(|(tag, id)| (id, tag)).filter(|(id, _)| reserved.contains(id));
        let unacknowledged = not_resent.chain(in_flight).filter(|(_, tag)| *tag != UNTRACKED).collect();
        Some(SuspendedIds { next_offset: self.next_offset, unacknowledged })
    }

    /// The number of messages in flight on this connection.
    pub(super) fn len(&self) -> usize {
        self.in_flight.len()
    }

    /// The number of ids that wait for the redelivery of their messages.
    pub(super) fn reserved_count(&self) -> usize {
        self.reserved.len()
    }

    /// Allocates an id for a message. Returns `None` if all are in use.
    pub(super) fn allocate(&mut self, tag: DeliveryTag) -> Option<AllocatedId> {
        let earlier_id = self.earlier_ids.remove(&tag).filter(|id| self.reserved.remove(id));
        let packet_id = earlier_id.or_else(|| self.next_free_id())?;
        self.in_flight.insert(packet_id, tag);
        Some(AllocatedId { packet_id, is_resent: earlier_id.is_some() })
    }

    fn next_free_id(&mut self) -> Option<u16> {
        while self.in_flight.len() < RANGE_LEN.into() {
            let id = self.first_id + self.next_offset;
            self.next_offset = (self.next_offset + 1) % RANGE_LEN;
            // A reserved id is skipped only once, because its message may have expired or gone to another client.
            let was_reserved = self.reserved.remove(&id);
            if !was_reserved && !self.in_flight.contains_key(&id) {
                return Some(id);
            }
        }
        None
    }

    /// Frees an acknowledged id and returns its delivery tag, or `None` if no message in flight has the id.
    pub(super) fn release(&mut self, id: u16) -> Option<DeliveryTag> {
        self.in_flight.remove(&id)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeSet;

    use super::*;

    fn new_ids(range: u16) -> PacketIds {
        PacketIds::resume(range, SuspendedIds::new(Vec::new()))
    }

    fn send(ids: &mut PacketIds, message: u64) -> u16 {
        ids.allocate((1, message)).unwrap().packet_id
    }

    #[test]
    fn a_message_keeps_its_id_until_it_is_acknowledged() {
        let mut ids = new_ids(0);
        let [first, second, third] = [1, 2, 3].map(|message| send(&mut ids, message));
        assert_eq!([first, first].map(|id| ids.release(id)), [Some((1, 1)), None]);
        // The second connection ends before it has sent anything.
        let mut ids = PacketIds::resume(0, ids.suspend().unwrap());
        let mut ids = PacketIds::resume(0, ids.suspend().unwrap());
        assert_eq!((ids.len(), ids.release(second)), (0, None));
        assert_eq!(ids.allocate((1, 3)), Some(AllocatedId { packet_id: third, is_resent: true }));
        let fourth = ids.allocate((1, 4)).unwrap();
        assert!(!fourth.is_resent && ![first, second, third].contains(&fourth.packet_id));
        assert_eq!(ids.allocate((1, 2)), Some(AllocatedId { packet_id: second, is_resent: true }));
        for id in [second, third, fourth.packet_id] {
            ids.release(id).unwrap();
        }
        assert_eq!(ids.suspend(), None);
    }

    #[test]
    fn an_id_whose_message_never_returns_is_free_after_two_cycles() {
        let mut ids = new_ids(0);
        let abandoned = send(&mut ids, 0);
        let mut ids = PacketIds::resume(0, ids.suspend().unwrap());
        let reused_by = (1..).find(|message| {
            let id = send(&mut ids, *message);
            ids.release(id);
            id == abandoned
        });
        assert_eq!(reused_by, Some(2 * u64::from(RANGE_LEN) - 1));
        assert!(!ids.allocate((1, 0)).unwrap().is_resent);
    }

    #[test]
    fn ranges_can_be_exhausted_and_do_not_overlap() {
        let mut allocated = BTreeSet::new();
        for range in 0..RANGE_COUNT {
            let mut ids = new_ids(range);
            let in_range: Vec<u16> = (0..RANGE_LEN).map(|message| send(&mut ids, message.into())).collect();
            assert_eq!(ids.allocate((2, 0)), None);
            ids.release(in_range[700]);
            assert_eq!(send(&mut ids, u64::MAX), in_range[700]);
            allocated.extend(in_range);
        }
        assert_eq!(allocated.len(), usize::from(RANGE_COUNT * RANGE_LEN));
        assert!(allocated.first() > Some(&MAX_SESSION_PACKET_ID));
    }
}
