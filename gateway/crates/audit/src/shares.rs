//! Chooses the entries to delete from a full log. An *account* is a user, a `via` and a class of actions.
//!
//! Equal shares would let one user flush the others by creating many users. So shares go by seniority: accounts are
//! ranked by their oldest entry, and a share depends only on the rank. All shares together never exceed the log,
//! however many accounts follow. A full log always has an account above its share, and no other loses entries.

use std::collections::{BTreeMap, BinaryHeap, VecDeque};

/// This many accounts share the first half of the log.
const SENIOR_ACCOUNTS: i64 = 8;

/// The id of an entry, the id of its account's oldest entry, and its size.
pub(crate) type EntrySize = (i64, i64, i64);

/// The sum over all ranks from 0 approaches `capacity`.
fn share(capacity: i64, rank: usize) -> i64 {
    let position = SENIOR_ACCOUNTS + rank as i64;
    capacity * SENIOR_ACCOUNTS / (position * (position + 1))
}

/// Returns the ids to delete so that the rest fits into `capacity` bytes. `entries` are ordered by id.
pub(crate) fn choose_deletions(entries: &[EntrySize], capacity: i64) -> Vec<i64> {
    let mut accounts = BTreeMap::<i64, VecDeque<(i64, i64)>>::new();
    for &(id, account, bytes) in entries {
        accounts.entry(account).or_default().push_back((id, bytes));
    }
    let mut accounts: Vec<_> = accounts.into_values().collect();
    let mut total = 0;
    let mut by_excess = BinaryHeap::new();
    for (rank, entries) in accounts.iter().enumerate() {
        let used: i64 = entries.iter().map(|(_, bytes)| bytes).sum();
        total += used;
        by_excess.push((used - share(capacity, rank), rank));
    }
    let mut deletions = Vec::new();
    while total > capacity
        && let Some((excess, rank)) = by_excess.pop()
        && let Some((id, bytes)) = accounts[rank].pop_front()
    {
        deletions.push(id);
        total -= bytes;
        by_excess.push((excess - bytes, rank));
    }
    deletions
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CAPACITY: i64 = 9_000;

    #[test]
    fn an_account_may_use_what_others_leave_and_loses_its_oldest_entries() {
        let entries = [(1, 1, 2_000), (2, 2, 3_000), (3, 2, 3_000), (4, 2, 3_000)];
        assert!(choose_deletions(&entries[..3], CAPACITY).is_empty());
        assert_eq!(choose_deletions(&entries, CAPACITY), [2]);
    }

    proptest! {
        #[test]
        fn later_accounts_cannot_flush_earlier_ones(flood in prop::collection::vec((3..400_i64, 1..300_i64), 0..400)) {
            let mut entries = vec![(1, 1, 1_000), (2, 2, 800)];
            entries.extend((3..).zip(flood).map(|(id, (account, bytes))| (id, account, bytes)));
            let deletions = choose_deletions(&entries, CAPACITY);
            prop_assert!(deletions.iter().all(|id| *id > 2));
            entries.retain(|(id, ..)| !deletions.contains(id));
            prop_assert!(entries.iter().map(|(.., bytes)| bytes).sum::<i64>() <= CAPACITY);
        }
    }
}
