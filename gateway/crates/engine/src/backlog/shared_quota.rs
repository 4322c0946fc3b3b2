//! The limit on the backlogs of all persistent topics together.
//!
//! Backlogs may use three quarters of the space that other data leaves in the store. That space is divided by max-min
//! fairness: small topics keep what they have, and the largest ones get equal shares of the rest. A topic at its share
//! is full, and its own `onFull` policy applies. So no topic deletes the messages of another one.
//!
//! A topic above its share stops growing, but keeps its size, so an upgrade or a lower `store.max_bytes` deletes
//! nothing by itself. The exception is `delete-oldest`: history is never refused then, so backlogs must give way to it.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tidegate_store::{StoreFill, estimate_table_bytes};

use super::topic_log::TopicLog;
use super::topic_registry::TopicRegistry;

/// A tiny store must still hold a few large messages.
const MIN_LIMIT: u64 = 4 << 20;
/// Other data counts up to this percentage of the store, so that topics keep working in a store that is nearly full.
/// With `delete-oldest`, backlogs shrink to keep the store below it.
const NEARLY_FULL_PERCENT: u64 = 95;
/// The shares are computed again after this time, or once this part of the limit has been appended.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
const UPDATE_AFTER_LIMIT_DIVISOR: u64 = 32;

/// Decides when the shares are computed, and passes them to the topics.
pub(super) struct SharedQuota {
    yields_to_history: bool,
    next_update_at: Instant,
    bytes_until_update: u64,
}

impl SharedQuota {
    pub(super) fn new(yields_to_history: bool) -> Self {
        Self { yields_to_history, next_update_at: Instant::now(), bytes_until_update: 0 }
    }

    pub(super) fn record_append(&mut self, bytes: u64) {
        self.bytes_until_update = self.bytes_until_update.saturating_sub(bytes);
    }

    pub(super) fn is_due(&self) -> bool {
        self.bytes_until_update == 0 || self.next_update_at <= Instant::now()
    }

    pub(super) fn update(&mut self, registry: &TopicRegistry, store: StoreFill) {
        let mut topics = registry.all();
        topics.retain(|topic| !topic.key().non_persistent);
        let sizes: Vec<u64> = topics.iter().map(|topic| topic.log().disk_bytes()).collect();
        registry.0.last_disk_bytes.store(sizes.iter().sum(), Ordering::Relaxed);
        let shares = Shares::new(sizes, store, self.yields_to_history);
        for topic in topics {
            let mut log = topic.log();
            log.shared_quota_bytes = shares.quota_for(log.bytes, log.disk_bytes());
        }
        self.next_update_at = Instant::now() + UPDATE_INTERVAL;
        self.bytes_until_update = shares.limit / UPDATE_AFTER_LIMIT_DIVISOR;
    }
}

impl TopicLog {
    fn disk_bytes(&self) -> u64 {
        estimate_table_bytes(self.messages, self.bytes)
    }
}

impl TopicRegistry {
    /// The estimated disk space of all backlogs. It includes the messages of a removed consumer until their rows are
    /// deleted, because the shares are not updated before then.
    pub fn disk_bytes(&self) -> u64 {
        let topics = self.all();
        let persistent = topics.iter().filter(|topic| !topic.key().non_persistent);
        let current: u64 = persistent.map(|topic| topic.log().disk_bytes()).sum();
        current.max(self.0.last_disk_bytes.load(Ordering::Relaxed))
    }
}

/// The division of the store's space at one moment. All fields are bytes on disk.
struct Shares {
    /// What all backlogs together may grow to.
    limit: u64,
    /// No topic grows beyond this size.
    grow_to: u64,
    /// A larger topic must shrink to this size, which is at least `grow_to`.
    shrink_to: u64,
}

impl Shares {
    fn new(mut sizes: Vec<u64>, store: StoreFill, yields_to_history: bool) -> Self {
        sizes.sort_unstable();
        let nearly_full = store.max_bytes / 100 * NEARLY_FULL_PERCENT;
        let other_bytes = store.used_bytes.saturating_sub(sizes.iter().sum()).min(nearly_full);
        let limit = ((store.max_bytes - other_bytes) / 4 * 3).max(MIN_LIMIT);
        let max_total = limit.max(nearly_full - other_bytes);
        let shrink_to = if yields_to_history { largest_share(&sizes, max_total) } else { u64::MAX };
        Self { limit, grow_to: largest_share(&sizes, limit), shrink_to }
    }

    /// The quota of a topic whose messages have `bytes`, and take `disk_bytes`.
    fn quota_for(&self, bytes: u64, disk_bytes: u64) -> u64 {
        let allowed = disk_bytes.clamp(self.grow_to, self.shrink_to);
        // A quota counts only the messages themselves.
        let scaled = (u128::from(allowed) * u128::from(bytes)).checked_div(disk_bytes.into());
        scaled.map_or(allowed, |quota| u64::try_from(quota).unwrap_or(u64::MAX))
    }
}

/// The size that the largest topics may have, if all of the ascending `sizes` must fit into `total`.
fn largest_share(sizes: &[u64], total: u64) -> u64 {
    let mut remaining = total;
    let mut share = total;
    for (index, size) in sizes.iter().enumerate() {
        share = remaining / (sizes.len() - index) as u64;
        if *size >= share {
            break;
        }
        remaining -= size;
    }
    share
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MB: u64 = 1_000_000;

    /// The quotas in MB of topics with these sizes, in a store of 1,000 MB that has `other` MB of other data.
    fn quotas<const N: usize>(sizes: [u64; N], other: u64, yields_to_history: bool) -> [u64; N] {
        let store = StoreFill { used_bytes: (sizes.iter().sum::<u64>() + other) * MB, max_bytes: 1_000 * MB };
        let sizes = sizes.map(|size| size * MB);
        let shares = Shares::new(sizes.into(), store, yields_to_history);
        sizes.map(|size| shares.quota_for(size, size) / MB)
    }

    #[test]
    fn largest_topics_stop_growing_and_keep_their_size() {
        assert_eq!(quotas([0], 0, false), [750]);
        assert_eq!(quotas([0, 100, 200], 200, false), [500, 500, 500]);
        assert_eq!(quotas([20, 300, 400], 200, false), [290, 300, 400]);
        assert_eq!(quotas([0, 10], 990, false), [37, 37], "topics work in a store that other data has filled");
    }

    #[test]
    fn backlogs_give_way_only_to_history_that_cannot_be_refused() {
        assert_eq!(quotas([10, 190], 800, false), [140, 190]);
        assert_eq!(quotas([10, 190], 800, true), [140, 140]);
        assert_eq!(quotas([800], 100, true), [800], "`delete-oldest` alone leaves a store up to 90 % full");
    }

    #[test]
    fn quota_leaves_out_the_overhead_of_rows() {
        let shares = Shares { limit: 1_000, grow_to: 1_000, shrink_to: u64::MAX };
        assert_eq!([shares.quota_for(100, 200), shares.quota_for(900, 1_800)], [500, 900]);
    }

    proptest! {
        #[test]
        fn shares_fit_and_are_fair(mut sizes in prop::collection::vec(0..1_000_u64, 1..20), total in 0..20_000_u64) {
            sizes.sort_unstable();
            let share = largest_share(&sizes, total);
            prop_assert!(sizes.iter().map(|size| share.min(*size)).sum::<u64>() <= total);
            prop_assert!(share >= total / sizes.len() as u64);
            prop_assert!(share <= largest_share(&sizes, total + 1), "`Shares::quota_for` relies on this");
        }
    }
}
