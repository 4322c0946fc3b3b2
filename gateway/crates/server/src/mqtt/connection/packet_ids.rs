//! Allocates packet ids for outgoing QoS 1 messages, unless their session assigns one.

use std::collections::VecDeque;

use crate::mqtt::message::MAX_SESSION_PACKET_ID;
use crate::mqtt::session::DeliveryTag;

/// An id is reused only when more than this many are free, so that a duplicate PUBACK does not acknowledge a different
/// message.
const REUSE_DISTANCE: usize = 256;
const FIRST_ID: u16 = MAX_SESSION_PACKET_ID + 1;

/// Maps the ids in use to their delivery tags. It grows to the peak number in use and does not shrink.
#[derive(Default)]
pub(super) struct PacketIds {
    tags: Vec<Option<DeliveryTag>>,
    /// Free ids, least recently used first.
    free: VecDeque<u16>,
}

impl PacketIds {
    /// The number of ids in use.
    pub(super) fn len(&self) -> usize {
        self.tags.len() - self.free.len()
    }

    /// Allocates an id for a message. Returns `None` if all are in use.
    pub(super) fn allocate(&mut self, tag: DeliveryTag) -> Option<u16> {
        let next = u16::try_from(self.tags.len() + usize::from(FIRST_ID)).ok();
        if self.free.len() > REUSE_DISTANCE || next.is_none() {
            let id = self.free.pop_front()?;
            self.tags[usize::from(id - FIRST_ID)] = Some(tag);
            return Some(id);
        }
        self.tags.push(Some(tag));
        next
    }

    /// Frees an acknowledged id and returns its delivery tag, or `None` if the id is not in use.
    pub(super) fn release(&mut self, id: u16) -> Option<DeliveryTag> {
        let tag = self.tags.get_mut(usize::from(id.checked_sub(FIRST_ID)?))?.take()?;
        self.free.push_back(id);
        Some(tag)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn ids_are_not_reused_immediately() {
        let mut ids = PacketIds::default();
        assert_eq!((ids.allocate((0, 10)), ids.allocate((0, 11)), ids.len()), (Some(FIRST_ID), Some(FIRST_ID + 1), 2));
        assert_eq!([FIRST_ID, FIRST_ID, 0, FIRST_ID + 2].map(|id| ids.release(id)), [Some((0, 10)), None, None, None]);
        assert_eq!((ids.allocate((0, 12)), ids.len()), (Some(FIRST_ID + 2), 2), "the first id is not reused yet");
        for number in 0..1_000 {
            let id = ids.allocate((0, number)).unwrap();
            assert_eq!(ids.release(id), Some((0, number)));
        }
        assert_eq!((ids.len(), ids.tags.len()), (2, 2 + REUSE_DISTANCE + 1));
    }

    #[test]
    fn all_ids_can_be_allocated_without_duplicates() {
        let mut ids = PacketIds::default();
        let mut allocated: Vec<u16> = (0..u64::from(u16::MAX)).filter_map(|number| ids.allocate((0, number))).collect();
        allocated.sort_unstable();
        allocated.dedup();
        assert_eq!((allocated.len(), allocated.first(), allocated.last()), (61_439, Some(&FIRST_ID), Some(&u16::MAX)));
        assert_eq!(ids.allocate((1, 0)), None);
        assert_eq!(ids.release(FIRST_ID + 700), Some((0, 700)));
        assert_eq!(ids.allocate((1, 1)), Some(FIRST_ID + 700));
    }
}
