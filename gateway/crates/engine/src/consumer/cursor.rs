//! The stored record of which messages a consumer has acknowledged.

/// The durable position of a consumer in its topic: everything below `hi` is acknowledged, except the holes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// One above the highest acknowledged id, or the id at which the consumer started.
    pub(crate) hi: u64,
    /// Unacknowledged ids below `hi`, in ascending order. The group's look-ahead limits their number.
    pub(crate) holes: Vec<u64>,
}

impl Cursor {
    /// A cursor that needs every message from `hi` on.
    #[must_use]
    pub(crate) fn starting_at(hi: u64) -> Self {
        Self { hi, holes: Vec::new() }
    }

    /// Whether the consumer still needs message `id` of its topic.
    #[must_use]
    pub(crate) fn needs(&self, id: u64) -> bool {
        id >= self.hi || self.holes.binary_search(&id).is_ok()
    }

    /// Returns the cursor after the topic has dropped all messages below `below`.
    #[must_use]
    pub(crate) fn skip_below(&self, below: u64) -> Self {
        let holes = self.holes.iter().copied().filter(|id| *id >= below).collect();
        Self { hi: self.hi.max(below), holes }
    }

    /// Returns the cursor after acknowledging `ids`, which must be ascending and still needed. `between` lists the
    /// topic's ids in a half-open range.
    #[must_use]
    pub(crate) fn acknowledge<I>(&self, ids: &[u64], between: impl FnOnce(u64, u64) -> I) -> Self
    where
        I: Iterator<Item = u64>,
    {
        let Some(&highest) = ids.last() else { return self.clone() };
        let is_acknowledged = |id: &u64| ids.binary_search(id).is_ok();
        let mut holes: Vec<u64> = self.holes.iter().copied().filter(|id| !is_acknowledged(id)).collect();
        let hi = self.hi.max(highest + 1);
        holes.extend(between(self.hi, hi).filter(|id| !is_acknowledged(id)));
        Self { hi, holes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acknowledge(cursor: &Cursor, ids: &[u64], topic: &[u64]) -> Cursor {
        cursor.acknowledge(ids, |from, to| topic.iter().copied().filter(move |id| (from..to).contains(id)))
    }

    #[test]
    fn acknowledging_in_order_leaves_no_holes() {
        let topic = [3, 7, 8];
        let cursor = acknowledge(&Cursor::starting_at(2), &[3, 7], &topic);
        assert_eq!(cursor, Cursor { hi: 8, holes: vec![] });
    }

    #[test]
    fn out_of_order_acks_leave_holes_until_filled() {
        let topic = [3, 7, 8, 9];
        let cursor = acknowledge(&Cursor::starting_at(2), &[8], &topic);
        assert_eq!(cursor, Cursor { hi: 9, holes: vec![3, 7] });
        assert!(cursor.needs(3) && !cursor.needs(8) && cursor.needs(9));
        assert_eq!(acknowledge(&cursor, &[3, 9], &topic), Cursor { hi: 10, holes: vec![7] });
    }

    #[test]
    fn dropped_messages_are_not_holes() {
        let cursor = Cursor { hi: 5, holes: vec![1, 3] };
        assert_eq!(cursor.skip_below(3), Cursor { hi: 5, holes: vec![3] });
        assert_eq!(cursor.skip_below(7), Cursor { hi: 7, holes: vec![] });
    }
}
