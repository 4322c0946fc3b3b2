//! Chooses the entries to delete from a full log: first those of floods, and then the oldest of the largest accounts.
//!
//! An *account* is a user, a `via` and a class of actions. Equal shares would let one user flush the others by creating
//! many users. So shares go by seniority: accounts are ranked by their oldest entry, and a share depends only on the
//! rank. All shares together never exceed the log, however many accounts follow. A full log always has an account above
//! its share, and no other loses entries.
//!
//! Shares alone would let a flood displace its account's earlier entries, and whatever others have beyond their shares.
//! A *series* is an account's entries with the same action and kind of item. A *flood* is a day on which a series is
//! large. The latest flood gives way first, because the earlier entries were there before the log ran out of space.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashSet, VecDeque};

/// This many accounts share the first half of the log.
const SENIOR_ACCOUNTS: i64 = 8;
/// Trimming reads the whole log, so it leaves space for many entries.
const TRIMMED_PERCENT: i64 = 90;
/// If cutting floods reaches this size, no other entry is deleted just to leave more space.
const TOLERATED_PERCENT: i64 = 98;
/// A series is a flood if it takes more than this part of the log in one day.
const FLOOD_PERCENT: i64 = 2;
/// The first entries of a flood stay, up to this fraction of the log. They may have been ordinary work.
const FLOOD_START_DIVISOR: i64 = 400;

/// What trimming knows of an entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntrySize {
    pub(crate) id: i64,
    /// The id of its account's oldest entry.
    pub(crate) account: i64,
    /// The id of its series' oldest entry.
    pub(crate) series: i64,
    /// Days since 1970.
    pub(crate) day: i64,
    pub(crate) bytes: i64,
}

/// The ids of the entries to delete.
pub(crate) struct Deletions {
    pub(crate) of_floods: Vec<i64>,
    pub(crate) oldest: Vec<i64>,
    /// The size of the log without them.
    pub(crate) remaining_bytes: i64,
}

/// Chooses what to delete from a log that exceeds `limit` bytes. `entries` are ordered by id.
pub(crate) fn choose_deletions(entries: &[EntrySize], limit: i64) -> Deletions {
    let capacity = limit * TRIMMED_PERCENT / 100;
    let mut usage = LogUsage::new(entries, capacity);
    let of_floods = cut_floods(entries, limit, &mut usage);
    let mut oldest = Vec::new();
    if usage.total > limit * TOLERATED_PERCENT / 100 {
        let deleted: HashSet<_> = of_floods.iter().collect();
        let remaining = entries.iter().filter(|entry| !deleted.contains(&entry.id));
        oldest = cut_oldest(remaining, capacity, &mut usage);
    }
    Deletions { of_floods, oldest, remaining_bytes: usage.total }
}

/// The bytes of the entries that are not chosen yet.
struct LogUsage {
    total: i64,
    /// By how much each account exceeds its share.
    excess: BTreeMap<i64, i64>,
}

impl LogUsage {
    fn new(entries: &[EntrySize], capacity: i64) -> Self {
        let mut excess = BTreeMap::new();
        for entry in entries {
            *excess.entry(entry.account).or_default() += entry.bytes;
        }
        for (rank, bytes) in excess.values_mut().enumerate() {
            *bytes -= share(capacity, rank);
        }
        Self { total: entries.iter().map(|entry| entry.bytes).sum(), excess }
    }

    fn remove(&mut self, entry: &EntrySize) {
        self.total -= entry.bytes;
        *self.excess.entry(entry.account).or_default() -= entry.bytes;
    }
}

/// The sum over all ranks from 0 approaches `capacity`.
fn share(capacity: i64, rank: usize) -> i64 {
    let position = SENIOR_ACCOUNTS + rank as i64;
    capacity * SENIOR_ACCOUNTS / (position * (position + 1))
}

/// Returns the floods in the order in which they give way. The series whose last flood began latest comes first. Within
/// a series, the oldest day comes first, so that a client that is always busy keeps its recent entries.
fn find_floods(entries: &[EntrySize], limit: i64) -> Vec<Vec<&EntrySize>> {
    let mut days = BTreeMap::<_, Vec<_>>::new();
    for entry in entries {
        days.entry((entry.series, entry.day)).or_default().push(entry);
    }
    let mut floods: Vec<_> = days.into_values().collect();
    floods.retain(|day| day.iter().map(|entry| entry.bytes).sum::<i64>() > limit * FLOOD_PERCENT / 100);
    floods.sort_by_key(|flood| flood[0].id);
    let latest_starts: BTreeMap<_, _> = floods.iter().map(|flood| (flood[0].series, flood[0].id)).collect();
    floods.sort_by_key(|flood| Reverse(latest_starts[&flood[0].series]));
    floods
}

/// A flood is cut at once, because a small rest would count as ordinary entries from then on. It keeps its first
/// entries, its last one, and as many recent ones as its account's share has space for.
fn cut_floods(entries: &[EntrySize], limit: i64, usage: &mut LogUsage) -> Vec<i64> {
    let mut deletions = Vec::new();
    for flood in find_floods(entries, limit) {
        if usage.total <= limit * TOLERATED_PERCENT / 100 {
            break;
        }
        let mut start_bytes = 0;
        for entry in &flood[..flood.len() - 1] {
            if start_bytes <= limit / FLOOD_START_DIVISOR {
                start_bytes += entry.bytes;
            } else if usage.excess[&entry.account] > 0 {
                deletions.push(entry.id);
                usage.remove(entry);
            }
        }
    }
    deletions
}

/// Takes the oldest entry of the account that is furthest above its share, until the rest fits into `capacity`.
fn cut_oldest<'a>(entries: impl Iterator<Item = &'a EntrySize>, capacity: i64, usage: &mut LogUsage) -> Vec<i64> {
    let mut accounts = BTreeMap::<i64, VecDeque<_>>::new();
    for entry in entries {
        accounts.entry(entry.account).or_default().push_back(entry);
    }
    let mut by_excess: BinaryHeap<_> = usage.excess.iter().map(|(account, excess)| (*excess, *account)).collect();
    let mut deletions = Vec::new();
    while usage.total > capacity
        && let Some((_, account)) = by_excess.pop()
        && let Some(entry) = accounts.get_mut(&account).and_then(VecDeque::pop_front)
    {
        deletions.push(entry.id);
        usage.remove(entry);
        by_excess.push((usage.excess[&account], account));
    }
    deletions
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LIMIT: i64 = 100_000;

    /// A log that is trimmed whenever it exceeds [`LIMIT`].
    #[derive(Default)]
    struct TestLog {
        entries: Vec<EntrySize>,
        last_id: i64,
    }

    impl TestLog {
        /// Lower numbers of accounts are senior.
        fn add(&mut self, account: i64, series: i64, day: i64, bytes: i64) {
            self.last_id += 1;
            self.entries.push(EntrySize { id: self.last_id, account, series: account * 100 + series, day, bytes });
            if self.bytes() > LIMIT {
                let Deletions { of_floods, oldest, remaining_bytes } = choose_deletions(&self.entries, LIMIT);
                self.entries.retain(|entry| !of_floods.contains(&entry.id) && !oldest.contains(&entry.id));
                assert_eq!(self.bytes(), remaining_bytes);
                assert!(remaining_bytes < LIMIT);
            }
        }

        fn bytes(&self) -> i64 {
            self.entries.iter().map(|entry| entry.bytes).sum()
        }

        fn has_all(&self, mut ids: impl Iterator<Item = i64>) -> bool {
            ids.all(|id| self.entries.iter().any(|entry| entry.id == id))
        }
    }

    #[test]
    fn an_account_may_use_what_others_leave_and_loses_its_oldest_entries() {
        let mut log = TestLog::default();
        log.add(1, 0, 0, 1_000);
        for day in 0..99 {
            log.add(2, 0, day, 1_000);
        }
        assert!(log.has_all(1..=100));
        log.add(2, 0, 99, 1_000);
        assert_eq!(log.entries.iter().map(|entry| entry.id).take(2).collect::<Vec<_>>(), [1, 13]);
    }

    #[test]
    fn a_flood_displaces_no_entries_of_an_account_that_is_above_its_share() {
        // The earlier entries are spread over many days, or are a flood themselves.
        for days_apart in [1, 0] {
            let mut log = TestLog::default();
            for index in 0..80 {
                log.add(1, 0, index * days_apart, 1_000);
            }
            for _ in 0..1_000 {
                log.add(2, 0, 80 * days_apart, 400);
            }
            assert!(log.has_all((1..=81).chain([log.last_id])), "{days_apart}");
        }
    }

    #[test]
    fn a_flood_displaces_no_earlier_entries_of_its_own_account() {
        let mut log = TestLog::default();
        for day in 0..50 {
            log.add(1, 0, day, 1_000);
        }
        log.add(1, 1, 50, 8_000);
        for _ in 0..100 {
            log.add(1, 0, 50, 8_000);
        }
        assert!(log.has_all(1..=52));
    }

    #[test]
    fn a_busy_client_keeps_its_recent_entries_and_leaves_others_their_share() {
        let mut log = TestLog::default();
        for index in 0..1_000 {
            log.add(1, 0, index / 50, 400);
        }
        for _ in 0..15 {
            log.add(2, 0, 19, 400);
        }
        for _ in 0..100 {
            log.add(1, 0, 19, 400);
        }
        assert!(log.has_all(951..=log.last_id));
    }

    proptest! {
        #[test]
        fn later_accounts_cannot_flush_earlier_ones(
            flood in prop::collection::vec((3..400_i64, 1..3_000_i64), 0..400),
        ) {
            let mut log = TestLog::default();
            log.add(1, 0, 0, 10_000);
            log.add(2, 0, 0, 8_000);
            for (account, bytes) in flood {
                log.add(account, 0, 0, bytes);
            }
            prop_assert!(log.has_all(1..=2));
        }
    }
}
