//! The record of lost messages. Each loss is a problem in the status until a person acknowledges it.
//!
//! There are two ways to record a [`Loss`]:
//!
//! - Add it to [`crate::writer::Change::losses`] of the change that drops the messages. It then counts if and only if
//!   that change is committed.
//! - If no commit drops the messages, call [`Losses::record`]. It does not block, and may be called under any lock. The
//!   loss shows at once, and the writer saves it within a second, but at most once per `SAVE_INTERVAL`, so that a steady
//!   loss does not wear the disk. A crash can forget the unsaved part.
//!
//! # Invariants
//!
//! - The losses of one subject for one reason share an entry, whose count and period grow.
//! - Memory is the authority. Only the writer saves entries, as whole rows of the table `loss`.
//! - A [`LossId`] names an entry as it was listed, so acknowledging it never covers a later loss.
//! - An entry outlasts its subject, but not its tenant.

mod loss;
mod storage;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::message::Tenant;
use tidegate_base::random::random;
use tokio::sync::Notify;
use tokio::time::Instant;

pub use self::loss::{Loss, LossReason, LossSubject};
use crate::backlog::TopicKey;

/// Beyond this many entries of a tenant, new subjects are counted as [`LossSubject::Others`].
const MAX_ENTRIES: usize = 2_000;
/// The same limit for a new MQTT session. It is lower, because a client can use any number of ids.
const MAX_ENTRIES_FOR_SESSIONS: usize = 100;
/// How long a change waits for a commit to share.
const SAVE_DELAY: Duration = Duration::from_secs(1);
/// The least time between two saves.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// The losses that nobody has acknowledged. Cheap to clone.
#[derive(Clone, Default)]
pub struct Losses {
    record: Arc<Mutex<LossRecord>>,
    has_unsaved: Arc<Notify>,
}

/// Identifies what a person has seen of an entry. It is valid until the gateway stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LossId {
    entry: u64,
    total: u64,
    last_ms: i64,
}

type EntryKey = (LossSubject, LossReason);

#[derive(Default)]
struct LossRecord {
    tenants: BTreeMap<Tenant, BTreeMap<EntryKey, LossEntry>>,
    /// The entries whose rows are outdated, including deleted ones.
    unsaved: BTreeSet<(Tenant, EntryKey)>,
    /// Set if `unsaved` is not empty.
    save_at: Option<Instant>,
    saved_at: Option<Instant>,
}

#[derive(Clone)]
struct LossEntry {
    id: u64,
    /// All messages that were ever added.
    total: u64,
    /// The part of `total` that was acknowledged, or has turned out not to be lost.
    settled: u64,
    first_ms: i64,
    last_ms: i64,
}

impl Losses {
    /// Records a loss outside a commit.
    pub fn record(&self, loss: Loss) {
        if loss.count > 0 {
            let mut record = self.record.lock();
            let key = record.admit(&loss);
            record.add(&key, &loss);
            self.mark_unsaved(&mut record, loss.tenant, key);
        }
    }

    /// Takes back a part of a consumer's loss, because its client has acknowledged the messages after all. Returns
    /// the size of that part.
    pub(crate) fn retract(&self, queue: &TopicKey, consumer: &str, reason: LossReason, count: u64) -> u64 {
        let key = (LossSubject::consumer(queue, consumer), reason);
        let mut record = self.record.lock();
        let Some(entry) = record.tenants.get_mut(&queue.tenant).and_then(|entries| entries.get_mut(&key)) else {
            return 0;
        };
        let retracted = count.min(entry.total - entry.settled);
        entry.settled += retracted;
        record.remove_if_empty(&queue.tenant, &key);
        self.mark_unsaved(&mut record, queue.tenant.clone(), key);
        retracted
    }

    /// Takes back up to `count` messages that a consumer's queue has dropped, because history replaces them after all.
    pub fn retract_drops(&self, queue: &TopicKey, consumer: &str, mut count: u64) {
        for reason in [LossReason::Expired, LossReason::Evicted, LossReason::Parked, LossReason::Full] {
            count -= self.retract(queue, consumer, reason, count);
        }
    }

    /// The losses of one tenant or of all, the most recent first.
    #[must_use]
    pub fn list(&self, tenant: Option<&Tenant>) -> Vec<(LossId, Loss)> {
        let mut losses = Vec::new();
        let record = self.record.lock();
        for (owner, entries) in record.tenants.iter().filter(|(owner, _)| tenant.is_none_or(|tenant| tenant == *owner))
        {
            for ((subject, reason), entry) in entries.iter().filter(|(_, entry)| entry.count() > 0) {
                let LossEntry { id, total, first_ms, last_ms, .. } = *entry;
                let loss = Loss {
                    tenant: owner.clone(),
                    subject: subject.clone(),
                    reason: *reason,
                    count: entry.count(),
                    period: first_ms..=last_ms,
                };
                losses.push((LossId { entry: id, total, last_ms }, loss));
            }
        }
        drop(record);
        losses.sort_by_key(|(id, _)| std::cmp::Reverse(id.last_ms));
        losses
    }

    /// Ends what was listed as `seen` of the entry that `loss` describes. Returns the number of messages that this
    /// covers, which is 0 for the id of another entry. The next commit saves the change.
    pub fn acknowledge(&self, loss: &Loss, seen: LossId) -> u64 {
        let key = (loss.subject.clone(), loss.reason);
        let mut record = self.record.lock();
        let entry = record.tenants.get_mut(&loss.tenant).and_then(|entries| entries.get_mut(&key));
        let Some(entry) = entry.filter(|entry| entry.id == seen.entry && entry.settled < seen.total) else { return 0 };
        let count = seen.total.min(entry.total) - entry.settled;
        entry.settled += count;
        entry.first_ms = seen.last_ms.max(entry.first_ms).min(entry.last_ms);
        record.remove_if_empty(&loss.tenant, &key);
        self.mark_unsaved(&mut record, loss.tenant.clone(), key);
        record.save_at = Some(Instant::now());
        count
    }

    /// Deletes the losses of a removed tenant.
    pub fn forget_tenant(&self, tenant: &Tenant) {
        for (id, loss) in self.list(Some(tenant)) {
            self.acknowledge(&loss, id);
        }
    }

    fn mark_unsaved(&self, record: &mut LossRecord, tenant: Tenant, key: EntryKey) {
        record.unsaved.insert((tenant, key));
        if record.save_at.is_none() {
            record.schedule_save();
            self.has_unsaved.notify_one();
        }
    }
}

impl LossRecord {
    /// Returns the key under which a loss is counted, and reserves its entry.
    fn admit(&mut self, loss: &Loss) -> EntryKey {
        let entries = self.tenants.entry(loss.tenant.clone()).or_default();
        let is_session = matches!(loss.subject, LossSubject::Session { .. });
        let limit = if is_session { MAX_ENTRIES_FOR_SESSIONS } else { MAX_ENTRIES };
        let mut key = (loss.subject.clone(), loss.reason);
        if entries.len() >= limit && !entries.contains_key(&key) {
            key.0 = LossSubject::Others;
        }
        entries.entry(key.clone()).or_insert_with(LossEntry::empty);
        key
    }

    fn add(&mut self, key: &EntryKey, Loss { tenant, count, period, .. }: &Loss) {
        let entry = self.tenants.entry(tenant.clone()).or_default().entry(key.clone()).or_insert_with(LossEntry::empty);
        if entry.total == 0 {
            let (subject, reason) = key;
            tracing::warn!(%tenant, ?subject, cause = reason.cause(), "messages are lost; see `tidegate status`");
        }
        entry.add(*count, period);
    }

    fn entry(&self, tenant: &Tenant, key: &EntryKey) -> Option<&LossEntry> {
        self.tenants.get(tenant)?.get(key)
    }

    fn remove_if_empty(&mut self, tenant: &Tenant, key: &EntryKey) {
        let Some(entries) = self.tenants.get_mut(tenant) else { return };
        if entries.get(key).is_some_and(|entry| entry.count() == 0) {
            entries.remove(key);
        }
        if entries.is_empty() {
            self.tenants.remove(tenant);
        }
    }

    fn schedule_save(&mut self) {
        let soon = Instant::now() + SAVE_DELAY;
        self.save_at = Some(self.saved_at.map_or(soon, |saved_at| soon.max(saved_at + SAVE_INTERVAL)));
    }
}

impl LossEntry {
    /// The id is random, so that a [`LossId`] from before a restart matches no entry.
    fn empty() -> Self {
        Self { id: u64::from_be_bytes(random()), total: 0, settled: 0, first_ms: i64::MAX, last_ms: i64::MIN }
    }

    fn count(&self) -> u64 {
        self.total - self.settled
    }

    fn add(&mut self, count: u64, period: &RangeInclusive<i64>) {
        self.total += count;
        self.first_ms = self.first_ms.min(*period.start());
        self.last_ms = self.last_ms.max(*period.end());
    }
}

impl LossId {
    /// The reverse of `Display`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.splitn(3, '-').map(|number| u64::from_str_radix(number, 16).ok());
        Some(Self { entry: numbers.next()??, total: numbers.next()??, last_ms: numbers.next()??.cast_signed() })
    }

    /// Whether both ids name the same entry, possibly at different times.
    #[must_use]
    pub fn has_same_entry(self, other: Self) -> bool {
        self.entry == other.entry
    }
}

impl fmt::Display for LossId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}-{:x}", self.entry, self.total, self.last_ms)
    }
}
