//! A lock that tenants acquire in round-robin order, so that a tenant with many requests only delays itself.

use std::sync::Arc;

use tidegate_base::locks::KeyedLocks;
use tidegate_base::message::Tenant;
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};

use crate::PluginFault;

/// An exclusive lock with at most one waiter per tenant. Further requests of a tenant queue behind that waiter.
pub(crate) struct TenantFairLock {
    tenants: KeyedLocks<Option<Tenant>>,
    semaphore: Arc<Semaphore>,
}

/// Releases the lock on drop.
pub(crate) struct TenantFairGuard {
    _tenant: OwnedMutexGuard<()>,
    _permit: OwnedSemaphorePermit,
}

impl TenantFairLock {
    pub(crate) fn new() -> Self {
        Self { tenants: KeyedLocks::new(), semaphore: Arc::new(Semaphore::new(1)) }
    }

    /// Waits for the lock. `None`, for built-in plugins, counts as one more tenant.
    pub(crate) async fn acquire(&self, tenant: Option<&Tenant>) -> Result<TenantFairGuard, PluginFault> {
        let _tenant = self.tenants.lock(tenant.cloned()).await;
        let _permit = Arc::clone(&self.semaphore).acquire_owned().await.map_err(|_| PluginFault::Stopped)?;
        Ok(TenantFairGuard { _tenant, _permit })
    }

    /// Whether the lock is held at the moment.
    pub(crate) fn is_locked(&self) -> bool {
        self.semaphore.available_permits() == 0
    }

    /// Makes waiting and future acquisitions fail.
    pub(crate) fn close(&self) {
        self.semaphore.close();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn busy_tenant_does_not_starve_others() {
        let lock = TenantFairLock::new();
        let [greedy, modest] = ["greedy", "modest"].map(Tenant::from);
        let first = lock.acquire(Some(&greedy)).await.unwrap();
        let mut second = Box::pin(lock.acquire(Some(&greedy)));
        let mut third = Box::pin(lock.acquire(Some(&greedy)));
        assert!(second.as_mut().now_or_never().is_none() && third.as_mut().now_or_never().is_none());
        let mut other = Box::pin(lock.acquire(Some(&modest)));
        assert!(other.as_mut().now_or_never().is_none());
        drop(first);
        assert!(second.as_mut().now_or_never().is_none(), "this tenant has just held the lock");
        let other = other.await.unwrap();
        assert!(second.as_mut().now_or_never().is_none());
        drop(other);
        drop(second.await.unwrap());
        drop(third.await.unwrap());
        lock.close();
        assert_eq!(lock.acquire(None).await.err(), Some(PluginFault::Stopped));
    }
}
