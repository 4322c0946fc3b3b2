//! Limits the replays or refills that keep a page of history and their plugins in memory.
//!
//! A receiver can stall for days, so nobody owns a permit. Its holder gives way after a time slice if another one waits,
//! and later continues from what it has stored. The tenants get the permits in rotation, however many receivers each has.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tidegate_base::locks::KeyedLocks;
use tidegate_base::message::Tenant;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

const TIME_SLICE: Duration = Duration::from_secs(3);

/// Whose work a permit is for.
#[derive(PartialEq, Eq, Hash)]
pub(super) enum WorkOwner {
    /// The consumers and outputs of a tenant.
    Tenant(Tenant),
    /// The links to central gateways, which must not wait behind those.
    SiteLinks,
}

pub(super) struct WorkPermits {
    permits: Arc<Semaphore>,
    /// Lets each owner have one request in the semaphore's queue.
    owners: KeyedLocks<WorkOwner>,
    waiting: Arc<AtomicUsize>,
}

pub(super) struct WorkPermit {
    _permit: OwnedSemaphorePermit,
    granted_at: Instant,
    waiting: Arc<AtomicUsize>,
}

/// Counts a request until it is granted or dropped.
struct WaitingGuard<'a>(&'a AtomicUsize);

impl Drop for WaitingGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl WorkPermits {
    pub(super) fn new(count: usize) -> Self {
        Self { permits: Arc::new(Semaphore::new(count)), owners: KeyedLocks::new(), waiting: Arc::default() }
    }

    pub(super) async fn acquire(&self, owner: WorkOwner) -> WorkPermit {
        let _owner_guard = self.owners.lock(owner).await;
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = WaitingGuard(&self.waiting);
        let permit = self.permits.clone().acquire_owned().await.expect("invariant: the semaphore is never closed");
        WorkPermit { _permit: permit, granted_at: Instant::now(), waiting: self.waiting.clone() }
    }
}

impl WorkPermit {
    pub(super) fn must_give_way(&self) -> bool {
        self.granted_at.elapsed() >= TIME_SLICE && self.waiting.load(Ordering::Relaxed) > 0
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_link_and_another_tenant_wait_behind_only_one_request_of_a_busy_tenant() {
        let permits = WorkPermits::new(1);
        let request = |owner| {
            let mut request = Box::pin(permits.acquire(owner));
            assert!(request.as_mut().now_or_never().is_none());
            request
        };
        let busy = || WorkOwner::Tenant("edge".into());
        let first = permits.acquire(busy()).await;
        tokio::time::advance(TIME_SLICE).await;
        drop(request(busy()));
        assert!(!first.must_give_way(), "nobody waits");

        let mut queued = Vec::from_iter((0..20).map(|_| request(busy())));
        let link = request(WorkOwner::SiteLinks);
        let other = request(WorkOwner::Tenant("north".into()));
        assert!(first.must_give_way());
        drop(first);
        let second = queued.remove(0).await;
        assert!(!second.must_give_way(), "its time slice has just begun");
        drop(second);
        assert!(link.now_or_never().is_some());
        assert!(other.now_or_never().is_some());
    }
}
