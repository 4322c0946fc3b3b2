//! Per-key locks, which are held from a read until the commit that depends on it, and per-key concurrency limits.

use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// One async mutex per key. A mutex exists only while it is held or awaited.
#[derive(Debug)]
pub struct KeyedLocks<K>(Mutex<LockTable<K>>);

#[derive(Debug)]
struct LockTable<K> {
    by_key: HashMap<K, Weak<tokio::sync::Mutex<()>>>,
    /// The table size at which unused entries are removed. It is twice the size after the last sweep, so the cost of
    /// sweeping is amortized.
    sweep_threshold: usize,
}

/// Smaller tables are never swept.
const MIN_SWEEP_THRESHOLD: usize = 1024;

impl<K: Eq + Hash> KeyedLocks<K> {
    /// Creates an empty set of locks.
    #[must_use]
    pub fn new() -> Self {
        Self(Mutex::new(LockTable { by_key: HashMap::new(), sweep_threshold: MIN_SWEEP_THRESHOLD }))
    }

    /// Acquires the lock for `key`.
    pub async fn lock(&self, key: K) -> OwnedMutexGuard<()> {
        self.mutex_for(key).lock_owned().await
    }

    /// Acquires the locks for all keys. They are taken in sorted order, to avoid deadlocks.
    pub async fn lock_all(&self, keys: BTreeSet<K>) -> Vec<OwnedMutexGuard<()>>
    where
        K: Ord,
    {
        let mut guards = Vec::with_capacity(keys.len());
        for key in keys {
            guards.push(self.lock(key).await);
        }
        guards
    }

    fn mutex_for(&self, key: K) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.lock();
        if locks.by_key.len() >= locks.sweep_threshold {
            locks.by_key.retain(|_, lock| lock.strong_count() > 0);
            locks.sweep_threshold = MIN_SWEEP_THRESHOLD.max(2 * locks.by_key.len());
        }
        let slot = locks.by_key.entry(key).or_default();
        slot.upgrade().unwrap_or_else(|| {
            let lock = Arc::default();
            *slot = Arc::downgrade(&lock);
            lock
        })
    }
}

impl<K: Eq + Hash> Default for KeyedLocks<K> {
    fn default() -> Self {
        Self::new()
    }
}

/// Limits expensive operations, both in total and per key. Callers that get no permit are refused instead of queued.
#[derive(Debug)]
pub struct KeyedSemaphore<K> {
    max_total: usize,
    max_per_key: usize,
    permit_counts: Mutex<HashMap<K, usize>>,
}

/// A permit of a [`KeyedSemaphore`], released on drop.
#[derive(Debug)]
pub struct KeyedPermit<'a, K: Eq + Hash + Clone> {
    semaphore: &'a KeyedSemaphore<K>,
    key: K,
}

impl<K: Eq + Hash + Clone> KeyedSemaphore<K> {
    /// Allows `max_total` permits in all, and at most `max_per_key` for one key.
    #[must_use]
    pub fn new(max_total: usize, max_per_key: usize) -> Self {
        Self { max_total, max_per_key, permit_counts: Mutex::default() }
    }

    /// Takes a permit for `key`, or returns `None` if either limit is reached.
    #[must_use]
    pub fn try_acquire(&self, key: &K) -> Option<KeyedPermit<'_, K>> {
        let mut permit_counts = self.permit_counts.lock();
        let total: usize = permit_counts.values().sum();
        let key_count = permit_counts.get(key).copied().unwrap_or_default();
        if total >= self.max_total || key_count >= self.max_per_key {
            return None;
        }
        permit_counts.insert(key.clone(), key_count + 1);
        Some(KeyedPermit { semaphore: self, key: key.clone() })
    }
}

impl<K: Eq + Hash + Clone> Drop for KeyedPermit<'_, K> {
    fn drop(&mut self) {
        let mut permit_counts = self.semaphore.permit_counts.lock();
        if let Some(key_count) = permit_counts.get_mut(&self.key) {
            *key_count -= 1;
        }
        permit_counts.retain(|_, key_count| *key_count > 0);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn one_key_cannot_take_all_permits() {
        let semaphore = KeyedSemaphore::new(8, 4);
        let mut permits: Vec<_> = (0..4).map(|_| semaphore.try_acquire(&1).unwrap()).collect();
        assert!(semaphore.try_acquire(&1).is_none());
        permits.extend((0..4).map(|_| semaphore.try_acquire(&2).unwrap()));
        assert!(semaphore.try_acquire(&3).is_none());
        permits.remove(0);
        assert!(
            semaphore.try_acquire(&3).is_some() && semaphore.try_acquire(&1).is_some(),
            "the temporary permits should be released immediately"
        );
        drop(permits);
        assert!(semaphore.permit_counts.lock().is_empty());
    }

    #[tokio::test]
    async fn sweep_removes_only_unused_locks() {
        let locks = KeyedLocks::new();
        let guards = locks.lock_all((0..3000).collect()).await;
        assert!(locks.mutex_for(7).try_lock().is_err());
        drop(guards);
        assert!(locks.mutex_for(7).try_lock().is_ok());
        for key in 10_000..20_000 {
            drop(locks.lock(key).await);
        }
        let remaining = locks.0.lock().by_key.len();
        assert!(remaining <= 8192, "{remaining} unused locks remain");
    }

    #[tokio::test]
    async fn overlapping_key_sets_do_not_deadlock() {
        let locks = Arc::new(KeyedLocks::new());
        let tasks = [[1, 2, 3], [3, 2, 1], [2, 3, 1]].map(|keys| {
            let locks = locks.clone();
            tokio::spawn(async move {
                for _ in 0..200 {
                    let _guards = locks.lock_all(BTreeSet::from(keys)).await;
                    tokio::task::yield_now().await;
                }
            })
        });
        for task in tasks {
            assert!(task.await.is_ok());
        }
    }
}
