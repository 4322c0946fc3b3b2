//! The limit on the backlogs of all persistent topics together.
//!
//! Backlogs may use three quarters of the space that other data leaves in the store. That space is divided by max-min
//! fairness: small topics keep what they have, and the largest ones get equal shares of the rest. A topic at its share
//! is full, and its own `onFull` policy applies. So no topic deletes the messages of another one.
//!
//! A forgotten topic takes no part in that division, so it costs no other topic's share. Forgotten topics divide what the
//! others leave.
//!
//! A topic above its share stops growing, but keeps its size until the store is nearly full, so an upgrade deletes
//! nothing by itself. Then Tidegate's own topics shrink to make space for history, the forgotten ones first. With
//! `delete-oldest`, history is never refused, so Cumulocity's topics give way to it too.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tidegate_base::time::timestamps::DAY_MS;
use tidegate_store::{StoreFill, estimate_table_bytes};

use super::first_consumer::TEMPORARY_MARKER;
use super::topic::Topic;
use super::topic_log::TopicLog;
use super::topic_registry::TopicRegistry;
use super::topic_settings::QueueOrigin;

/// A tiny store must still hold a few large messages.
const MIN_LIMIT: u64 = 4 << 20;
/// Tidegate's own topics have no quota, so their minimum must not be more than this part of the store.
const MIN_LIMIT_STORE_DIVISOR: u64 = 8;
/// Forgotten topics always get this part of the limit, so that a new subscription can keep messages.
const FORGOTTEN_LIMIT_DIVISOR: u64 = 16;
/// A topic is forgotten if none of its consumers is connected, or has acknowledged a message within this time.
const FORGOTTEN_AFTER_MS: i64 = 7 * DAY_MS;
/// Other data counts up to this percentage of the store, so that topics keep working in a store that is nearly full.
/// Backlogs shrink to keep the store below it.
const NEARLY_FULL_PERCENT: u64 = 95;
/// The shares are computed again after this time, or once the store has grown by this part of the limit.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
const UPDATE_AFTER_LIMIT_DIVISOR: u64 = 32;
/// A commit with more messages than this part of the limit might not fit into the store.
const COMMIT_LIMIT_DIVISOR: u64 = 8;
/// How much all topics together shrink in one commit, so that producers do not wait for a large deletion.
const SHRINK_STEP_BYTES: u64 = 1 << 20;

/// Decides when the shares are computed, and passes them to the topics.
pub(super) struct SharedQuota {
    deletes_oldest: bool,
    next_update_at: Instant,
    bytes_until_update: u64,
    /// Each of many empty topics could grow to the whole limit. So beyond this size, a commit stores no more refillable
    /// messages for topics that nobody reads.
    pub(super) commit_limit: u64,
    /// The topics that the last update has found too large, until a batch takes them.
    pub(super) oversized: Vec<Arc<Topic>>,
}

impl SharedQuota {
    pub(super) fn new(deletes_oldest: bool) -> Self {
        Self {
            deletes_oldest,
            next_update_at: Instant::now(),
            bytes_until_update: 0,
            commit_limit: u64::MAX,
            oversized: Vec::new(),
        }
    }

    pub(super) fn record_growth(&mut self, bytes: u64) {
        self.bytes_until_update = self.bytes_until_update.saturating_sub(bytes);
    }

    pub(super) fn make_due(&mut self) {
        self.bytes_until_update = 0;
    }

    pub(super) fn is_due(&self) -> bool {
        self.bytes_until_update == 0 || self.next_update_at <= Instant::now()
    }

    /// `disk_capacity` is the size at which the store fills its disk.
    pub(super) fn update(&mut self, registry: &TopicRegistry, store: StoreFill, disk_capacity: u64) {
        let now_ms = registry.wall_ms();
        let topics = registry.persistent();
        let measure = |topic: &Arc<Topic>| {
            let log = topic.log();
            (log.share_class(now_ms), log.disk_bytes())
        };
        let sizes: Vec<_> = topics.iter().map(measure).collect();
        registry.0.last_disk_bytes.store(sizes.iter().map(|(_, bytes)| bytes).sum(), Ordering::Relaxed);
        registry.0.last_yielding_bytes.store(yielding_bytes(&topics), Ordering::Relaxed);
        let division = Division::new(&sizes, store, disk_capacity, self.deletes_oldest);
        self.oversized.clear();
        for (topic, (class, _)) in topics.iter().zip(sizes) {
            let mut log = topic.log();
            log.shared_quota_bytes = division.shares(class).quota_for(log.bytes, log.disk_bytes());
            if log.bytes > log.shared_quota_bytes && log.policy.yields_space() {
                self.oversized.push(topic.clone());
            }
        }
        for topic in &self.oversized {
            let step = SHRINK_STEP_BYTES.div_ceil(self.oversized.len() as u64);
            let mut log = topic.log();
            log.shared_quota_bytes = log.shared_quota_bytes.max(log.bytes.saturating_sub(step));
        }
        self.next_update_at = Instant::now() + UPDATE_INTERVAL;
        self.bytes_until_update = division.tidegate.limit / UPDATE_AFTER_LIMIT_DIVISOR;
        self.commit_limit = division.tidegate.limit / COMMIT_LIMIT_DIVISOR;
    }
}

impl TopicLog {
    fn disk_bytes(&self) -> u64 {
        estimate_table_bytes(self.messages, self.bytes)
    }

    fn share_class(&self, now_ms: i64) -> ShareClass {
        let mut durable = self.consumers.iter().filter(|(name, _)| !name.contains(TEMPORARY_MARKER)).peekable();
        let is_forgotten = durable.peek().is_some()
            && durable.all(|(_, consumer)| {
                consumer.connected.is_none()
                    && consumer.stats.last_ack_ms.is_none_or(|ack_ms| now_ms - ack_ms >= FORGOTTEN_AFTER_MS)
            });
        match self.policy.origin {
            QueueOrigin::Cumulocity => ShareClass::Cumulocity,
            QueueOrigin::Tidegate if is_forgotten && self.policy.yields_space() => ShareClass::Forgotten,
            QueueOrigin::Tidegate => ShareClass::Tidegate,
        }
    }
}

impl TopicRegistry {
    /// The estimated disk space of all backlogs. It includes the messages of a removed consumer until their rows are
    /// deleted, because the shares are not updated before then.
    pub fn disk_bytes(&self) -> u64 {
        let current: u64 = self.persistent().iter().map(|topic| topic.log().disk_bytes()).sum();
        current.max(self.0.last_disk_bytes.load(Ordering::Relaxed))
    }

    /// The part of [`TopicRegistry::disk_bytes`] that is freed when other data needs it.
    pub fn yielding_disk_bytes(&self) -> u64 {
        yielding_bytes(&self.persistent()).max(self.0.last_yielding_bytes.load(Ordering::Relaxed))
    }

    fn persistent(&self) -> Vec<Arc<Topic>> {
        let mut topics = self.all();
        topics.retain(|topic| !topic.key().non_persistent);
        topics
    }
}

fn yielding_bytes(topics: &[Arc<Topic>]) -> u64 {
    topics.iter().map(|topic| topic.log()).filter(|log| log.policy.yields_space()).map(|log| log.disk_bytes()).sum()
}

/// The rules by which a topic gets its share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ShareClass {
    Cumulocity,
    Tidegate,
    Forgotten,
}

/// The division of the store's space at one moment.
struct Division {
    cumulocity: Shares,
    tidegate: Shares,
    forgotten: Shares,
}

impl Division {
    fn new(topics: &[(ShareClass, u64)], store: StoreFill, disk_capacity: u64, deletes_oldest: bool) -> Self {
        let sorted_sizes = |forgotten: bool| {
            let selected = topics.iter().filter(|(class, _)| (*class == ShareClass::Forgotten) == forgotten);
            let mut sizes: Vec<u64> = selected.map(|(_, bytes)| *bytes).collect();
            sizes.sort_unstable();
            sizes
        };
        let in_use = sorted_sizes(false);
        let forgotten = sorted_sizes(true);
        let in_use_bytes: u64 = in_use.iter().sum();
        let other_bytes = store.used_bytes.saturating_sub(in_use_bytes + forgotten.iter().sum::<u64>());

        let (limit, max_total) = backlog_space(store.max_bytes, other_bytes, MIN_LIMIT);
        let cumulocity = Shares::new(&in_use, limit, deletes_oldest.then_some(max_total));

        // Without a quota, a topic could fill a disk that is smaller than the store.
        let min_limit = MIN_LIMIT.min(store.max_bytes / MIN_LIMIT_STORE_DIVISOR);
        let (limit, max_total) = backlog_space(store.max_bytes.min(disk_capacity), other_bytes, min_limit);
        let left_of = |total: u64| total.saturating_sub(in_use_bytes).max(limit / FORGOTTEN_LIMIT_DIVISOR);
        Self {
            cumulocity,
            tidegate: Shares::new(&in_use, limit, Some(max_total)),
            forgotten: Shares::new(&forgotten, left_of(limit), Some(left_of(max_total))),
        }
    }

    fn shares(&self, class: ShareClass) -> &Shares {
        match class {
            ShareClass::Cumulocity => &self.cumulocity,
            ShareClass::Tidegate => &self.tidegate,
            ShareClass::Forgotten => &self.forgotten,
        }
    }
}

/// Returns what all backlogs together may grow to, and what they may keep.
fn backlog_space(capacity: u64, other_bytes: u64, min_limit: u64) -> (u64, u64) {
    let nearly_full = capacity / 100 * NEARLY_FULL_PERCENT;
    let other_bytes = other_bytes.min(nearly_full);
    let limit = ((capacity - other_bytes) / 4 * 3).max(min_limit);
    (limit, limit.max(nearly_full - other_bytes))
}

/// The shares of one class of topics. All fields are bytes on disk.
struct Shares {
    /// What the backlogs together may grow to.
    limit: u64,
    /// No topic grows beyond this size.
    grow_to: u64,
    /// A larger topic must shrink to this size, which is at least `grow_to`.
    shrink_to: u64,
}

impl Shares {
    /// `sizes` are ascending. Without `max_total`, no topic shrinks.
    fn new(sizes: &[u64], limit: u64, max_total: Option<u64>) -> Self {
        let shrink_to = max_total.map_or(u64::MAX, |total| largest_share(sizes, total));
        Self { limit, grow_to: largest_share(sizes, limit), shrink_to }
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

    use super::ShareClass::{Cumulocity, Forgotten, Tidegate};
    use super::*;

    const MB: u64 = 1_000_000;

    /// The quotas in MB of topics with these sizes, in a store of 1,000 MB that has `other` MB of other data.
    fn divide(topics: &[(ShareClass, u64)], other: u64, disk: u64, deletes_oldest: bool) -> Vec<u64> {
        let topics: Vec<_> = topics.iter().map(|(class, size)| (*class, size * MB)).collect();
        let used_bytes = topics.iter().map(|(_, size)| size).sum::<u64>() + other * MB;
        let division =
            Division::new(&topics, StoreFill { used_bytes, max_bytes: 1_000 * MB }, disk * MB, deletes_oldest);
        topics.iter().map(|(class, size)| division.shares(*class).quota_for(*size, *size) / MB).collect()
    }

    /// The quotas of Cumulocity's topics, on a large disk.
    fn quotas<const N: usize>(sizes: [u64; N], other: u64, deletes_oldest: bool) -> Vec<u64> {
        divide(&sizes.map(|size| (Cumulocity, size)), other, 9_000, deletes_oldest)
    }

    #[test]
    fn our_topics_give_way_to_history_and_fit_the_disk() {
        assert_eq!(divide(&[(Tidegate, 750)], 150, 9_000, false), [750], "the store is not nearly full");
        assert_eq!(divide(&[(Tidegate, 750)], 220, 9_000, false), [730]);
        assert_eq!(divide(&[(Tidegate, 0), (Cumulocity, 0)], 100, 500, false), [300, 675]);
    }

    #[test]
    fn a_thousand_forgotten_topics_cost_no_share_and_shrink_first() {
        let with_forgotten = |size: u64, forgotten: u64| {
            let mut topics = vec![(Tidegate, size * MB), (Cumulocity, 0)];
            topics.resize(1_002, (Forgotten, forgotten * MB / 1_000));
            let used_bytes = topics.iter().map(|(_, size)| size).sum::<u64>() + 200 * MB;
            let division = Division::new(&topics, StoreFill { used_bytes, max_bytes: 1_000 * MB }, u64::MAX, false);
            let quota = |(class, size): &(ShareClass, u64)| division.shares(*class).quota_for(*size, *size);
            [quota(&topics[0]), quota(&topics[1]), topics[2..].iter().map(quota).sum()].map(|bytes| bytes / MB)
        };
        assert_eq!(with_forgotten(0, 600), [600, 600, 600]);
        assert_eq!(with_forgotten(180, 600), [600, 600, 570]);
        assert_eq!(with_forgotten(750, 40), [750, 600, 37], "forgotten topics always have some space");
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
