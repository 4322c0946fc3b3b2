//! The stored record of which messages a consumer has acknowledged.

use tidegate_base::fast_hash::FastHashMap;

use super::source_slot::Slot;

/// Once a cursor has this many holes, it lists further messages by their slot. The cursor is written with each commit,
/// so it must stay small however many messages wait behind one that is retried.
const MAX_HOLES: usize = 1_000;

/// The durable position of a consumer in its topic: everything below `hi` is acknowledged, except the holes and the
/// messages of lagging slots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// One above the highest acknowledged id, or the id at which the consumer started.
    pub(crate) hi: u64,
    /// Unacknowledged ids below `hi`, in ascending order.
    pub(crate) holes: Vec<u64>,
    /// No message of these slots is acknowledged from the given id on, which is below `hi` and above the slot's holes.
    pub(crate) lagging: FastHashMap<Slot, u64>,
}

impl Cursor {
    /// A cursor that needs every message from `hi` on.
    #[must_use]
    pub(crate) fn starting_at(hi: u64) -> Self {
        Self { hi, holes: Vec::new(), lagging: FastHashMap::default() }
    }

    /// Whether the consumer still needs message `id` of its topic.
    #[must_use]
    pub(crate) fn needs(&self, id: u64, slot: Slot) -> bool {
        id >= self.hi || self.is_lagging(id, slot) || self.holes.binary_search(&id).is_ok()
    }

    fn is_lagging(&self, id: u64, slot: Slot) -> bool {
        self.lagging.get(&slot).is_some_and(|first| id >= *first)
    }

    /// Whether everything below `hi` is acknowledged.
    pub(crate) fn is_in_order(&self) -> bool {
        self.holes.is_empty() && self.lagging.is_empty()
    }

    /// Below this id, the consumer needs only the holes.
    pub(crate) fn first_unlisted(&self) -> u64 {
        self.lagging.values().copied().min().unwrap_or(self.hi)
    }

    /// Returns the cursor after the topic has dropped all messages below `below`.
    #[must_use]
    pub(crate) fn skip_below(&self, below: u64) -> Self {
        if below >= self.hi {
            return Self::starting_at(below);
        }
        let holes = self.holes.iter().copied().filter(|id| *id >= below).collect();
        let lagging = self.lagging.iter().map(|(slot, first)| (*slot, below.max(*first))).collect();
        Self { hi: self.hi, holes, lagging }
    }

    /// Acknowledges `messages`, which must be ascending and still needed. `between` lists the topic's messages in a
    /// half-open range of ids.
    pub(crate) fn acknowledge<I>(&mut self, messages: &[(u64, Slot)], between: impl Fn(u64, u64) -> I)
    where
        I: Iterator<Item = (u64, Slot)>,
    {
        let Some(&(highest, _)) = messages.last() else { return };
        let is_acknowledged = |id: u64| messages.binary_search_by_key(&id, |(id, _)| *id).is_ok();
        self.holes.retain(|id| !is_acknowledged(*id));
        let hi = self.hi.max(highest + 1);
        for (id, slot) in between(self.hi, hi).filter(|(id, _)| !is_acknowledged(*id)) {
            if self.holes.len() < MAX_HOLES && !self.lagging.contains_key(&slot) {
                self.holes.push(id);
            } else {
                self.lagging.entry(slot).or_insert(id);
            }
        }
        self.hi = hi;
        for &(id, slot) in messages {
            if let Some(&first) = self.lagging.get(&slot).filter(|first| **first <= id) {
                let slot_ids = between(first, hi).filter(|(_, other)| *other == slot).map(|(id, _)| id);
                self.advance_slot(slot, id, slot_ids);
            }
        }
    }

    /// Moves a lagging slot past `acknowledged`. `slot_ids` are its messages that were lagging so far.
    fn advance_slot(&mut self, slot: Slot, acknowledged: u64, slot_ids: impl Iterator<Item = u64>) {
        for id in slot_ids {
            if id > acknowledged {
                self.lagging.insert(slot, id);
                return;
            }
            // Only a pipelined client acknowledges a source out of order, so its window limits these holes.
            if id < acknowledged {
                self.holes.insert(self.holes.partition_point(|hole| *hole < id), id);
            }
        }
        self.lagging.remove(&slot);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// The slot of a message is the last digit of its id.
    fn message(id: u64) -> (u64, Slot) {
        (id, (id % 10) as Slot)
    }

    fn acknowledge(cursor: &mut Cursor, ids: &[u64], topic: &[u64]) {
        let between = |from, to| {
            let position = |id: u64| topic.partition_point(|other| *other < id);
            topic[position(from)..position(to)].iter().copied().map(message)
        };
        cursor.acknowledge(&Vec::from_iter(ids.iter().copied().map(message)), between);
    }

    fn with_holes(hi: u64, holes: &[u64]) -> Cursor {
        Cursor { holes: holes.to_vec(), ..Cursor::starting_at(hi) }
    }

    #[test]
    fn acknowledging_in_order_leaves_no_holes() {
        let mut cursor = Cursor::starting_at(2);
        acknowledge(&mut cursor, &[3, 7], &[3, 7, 8]);
        assert_eq!(cursor, Cursor::starting_at(8));
    }

    #[test]
    fn out_of_order_acks_leave_holes_until_filled() {
        let topic = [3, 7, 8, 9];
        let mut cursor = Cursor::starting_at(2);
        acknowledge(&mut cursor, &[8], &topic);
        assert_eq!(cursor, with_holes(9, &[3, 7]));
        assert!(cursor.needs(3, 3) && !cursor.needs(8, 8) && cursor.needs(9, 9));
        acknowledge(&mut cursor, &[3, 9], &topic);
        assert_eq!(cursor, with_holes(10, &[7]));
    }

    #[test]
    fn dropped_messages_are_not_holes() {
        let cursor = with_holes(5, &[1, 3]);
        assert_eq!(cursor.skip_below(3), with_holes(5, &[3]));
        assert_eq!(cursor.skip_below(7), Cursor::starting_at(7));
    }

    #[test]
    fn a_source_that_falls_behind_takes_one_entry() {
        let topic = Vec::from_iter(0..50_000);
        let mut cursor = Cursor::starting_at(0);
        let (blocked, others): (Vec<u64>, Vec<u64>) = topic.iter().partition(|id| **id % 10 == 3);
        others.chunks(100).for_each(|ids| acknowledge(&mut cursor, ids, &topic));
        assert_eq!((cursor.holes.len(), cursor.lagging.len()), (MAX_HOLES, 1));
        assert!(blocked.iter().all(|id| cursor.needs(*id, 3)));
        blocked.chunks(100).for_each(|ids| acknowledge(&mut cursor, ids, &topic));
        assert_eq!(cursor, Cursor::starting_at(50_000));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(100))]

        #[test]
        fn needs_exactly_the_unacknowledged_messages(
            steps in prop::collection::vec((prop::collection::btree_set(990_u64..1_100, 0..12), 0_u64..1_050), 1..30),
        ) {
            let topic = Vec::from_iter(0..1_100);
            let mut needed = BTreeSet::from_iter(topic.iter().copied());
            let mut cursor = Cursor::starting_at(0);
            for (ids, below) in steps {
                let ids: Vec<u64> = ids.into_iter().filter(|id| needed.remove(id)).collect();
                acknowledge(&mut cursor, &ids, &topic);
                if ids.is_empty() {
                    cursor = cursor.skip_below(below);
                    needed.retain(|id| *id >= below);
                }
                prop_assert!(cursor.holes.is_sorted_by(|left, right| left < right));
                prop_assert!(cursor.holes.iter().all(|id| !cursor.is_lagging(*id, message(*id).1)));
                prop_assert!(topic.iter().filter(|id| cursor.needs(**id, message(**id).1)).eq(&needed));
            }
        }
    }
}
