//! Allocates packet ids for outgoing QoS 1 messages.

use std::collections::VecDeque;

use super::session::DeliveryTag;

/// An id is reused only when more than this many are free, so that a duplicate PUBACK does not acknowledge a different
/// message.
const REUSE_DISTANCE: usize = 256;

/// Maps the ids in use, starting at 1, to their delivery tags. It grows to the peak number in use and does not shrink.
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
        let next = u16::try_from(self.tags.len() + 1).ok();
        if self.free.len() > REUSE_DISTANCE || next.is_none() {
            let id = self.free.pop_front()?;
            self.tags[usize::from(id) - 1] = Some(tag);
            return Some(id);
        }
        self.tags.push(Some(tag));
        next
    }

    /// Frees an acknowledged id and returns its delivery tag, or `None` if the id is not in use.
    pub(super) fn release(&mut self, id: u16) -> Option<DeliveryTag> {
        let tag = self.tags.get_mut(usize::from(id).checked_sub(1)?)?.take()?;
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
        assert_eq!((ids.allocate((0, 10)), ids.allocate((0, 11)), ids.len()), (Some(1), Some(2), 2));
        assert_eq!((ids.release(1), ids.release(1), ids.release(0), ids.release(3)), (Some((0, 10)), None, None, None));
        assert_eq!((ids.allocate((0, 12)), ids.len()), (Some(3), 2), "id 1 is not reused yet");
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
        assert_eq!((allocated.len(), allocated.first(), allocated.last()), (65_535, Some(&1), Some(&u16::MAX)));
        assert_eq!(ids.allocate((1, 0)), None);
        assert_eq!(ids.release(700), Some((0, 699)));
        assert_eq!(ids.allocate((1, 1)), Some(700));
    }
}
