//! A set of numbers, stored as ranges.

use std::ops::{Range, Sub};

use serde::{Deserialize, Serialize};

/// The ranges are ascending and not empty, and no two of them touch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeSet<T>(Vec<(T, T)>);

impl<T: Copy + Ord + Sub<Output = T>> RangeSet<T> {
    /// Adds the numbers of a range.
    pub fn insert(&mut self, Range { start, end }: Range<T>) {
        if start >= end {
            return;
        }
        let first = self.0.partition_point(|(_, other_end)| *other_end < start);
        let after = self.0.partition_point(|(other_start, _)| *other_start <= end);
        if first == after {
            self.0.insert(first, (start, end));
        } else {
            self.0[first] = (start.min(self.0[first].0), end.max(self.0[after - 1].1));
            self.0.drain(first + 1..after);
        }
    }

    /// Adds the numbers of another set.
    pub fn insert_all(&mut self, other: &Self) {
        for range in other.iter() {
            self.insert(range);
        }
    }

    /// Whether the set has this number.
    pub fn contains(&self, number: T) -> bool {
        let index = self.0.partition_point(|(_, end)| *end <= number);
        self.0.get(index).is_some_and(|(start, _)| *start <= number)
    }

    /// The ranges, in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Range<T>> + ExactSizeIterator {
        self.0.iter().map(|(start, end)| *start..*end)
    }

    /// Joins the closest neighbours, with the numbers between them, until at most `limit` ranges are left.
    pub(super) fn coarsen(&mut self, limit: usize) {
        while self.0.len() > limit
            && let Some(index) = (1..self.0.len()).min_by_key(|index| self.0[*index].0 - self.0[index - 1].1)
        {
            self.0[index - 1].1 = self.0.remove(index).1;
        }
    }
}

impl<T: Copy + Ord + Sub<Output = T>> FromIterator<Range<T>> for RangeSet<T> {
    fn from_iter<I: IntoIterator<Item = Range<T>>>(ranges: I) -> Self {
        let mut set = Self(Vec::new());
        for range in ranges {
            set.insert(range);
        }
        set
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn set_has_exactly_the_inserted_numbers(ranges in prop::collection::vec((0..60_u64, 0..8_u64), 0..20)) {
            let ranges: Vec<_> = ranges.into_iter().map(|(start, length)| start..start + length).collect();
            let set: RangeSet<u64> = ranges.iter().cloned().collect();
            let mut coarse = set.clone();
            coarse.coarsen(3);
            prop_assert!(set.0.windows(2).all(|pair| pair[0].1 < pair[1].0));
            prop_assert_eq!(coarse.0.len(), set.0.len().min(3));
            for number in 0..70 {
                prop_assert_eq!(set.contains(number), ranges.iter().any(|range| range.contains(&number)));
                prop_assert!(coarse.contains(number) || !set.contains(number));
            }
        }
    }
}
