//! The packet ids of messages that a client has to acknowledge.

use std::collections::VecDeque;

use super::session::Receipt;

/// Ids that rest before one of them is used again, so that a client that acknowledges twice does not acknowledge another message.
const RESTING: usize = 256;

/// The ids in use, from 1 on, and what each stands for. As large as the most that were ever in use at a time.
#[derive(Default)]
pub(super) struct PacketIds {
    receipts: Vec<Option<Receipt>>,
    /// Ids that are free, the one that rests longest first.
    free: VecDeque<u16>,
}

impl PacketIds {
    /// How many are in use.
    pub(super) fn len(&self) -> usize {
        self.receipts.len() - self.free.len()
    }

    /// An id for a message. `None` if all are in use.
    pub(super) fn take(&mut self, receipt: Receipt) -> Option<u16> {
        let next = u16::try_from(self.receipts.len() + 1).ok();
        if self.free.len() > RESTING || next.is_none() {
            let id = self.free.pop_front()?;
            self.receipts[usize::from(id) - 1] = Some(receipt);
            return Some(id);
        }
        self.receipts.push(Some(receipt));
        next
    }

    /// The client has acknowledged a message; `None` if none has the id.
    pub(super) fn release(&mut self, id: u16) -> Option<Receipt> {
        let receipt = self.receipts.get_mut(usize::from(id).checked_sub(1)?)?.take()?;
        self.free.push_back(id);
        Some(receipt)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn an_id_is_used_again_after_a_rest() {
        let mut ids = PacketIds::default();
        assert_eq!((ids.take((0, 10)), ids.take((0, 11)), ids.len()), (Some(1), Some(2), 2));
        assert_eq!((ids.release(1), ids.release(1), ids.release(0), ids.release(3)), (Some((0, 10)), None, None, None));
        assert_eq!((ids.take((0, 12)), ids.len()), (Some(3), 2), "1 rests");
        for number in 0..1_000 {
            let id = ids.take((0, number)).unwrap();
            assert_eq!(ids.release(id), Some((0, number)));
        }
        assert_eq!((ids.len(), ids.receipts.len()), (2, 2 + RESTING + 1));
    }

    #[test]
    fn all_ids_can_be_in_use_but_none_twice() {
        let mut ids = PacketIds::default();
        let mut taken: Vec<u16> = (0..u64::from(u16::MAX)).filter_map(|number| ids.take((0, number))).collect();
        taken.sort_unstable();
        taken.dedup();
        assert_eq!((taken.len(), taken.first(), taken.last()), (65_535, Some(&1), Some(&u16::MAX)));
        assert_eq!(ids.take((1, 0)), None);
        assert_eq!(ids.release(700), Some((0, 699)));
        assert_eq!(ids.take((1, 1)), Some(700));
    }
}
