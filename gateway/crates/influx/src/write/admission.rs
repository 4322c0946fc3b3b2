//! Limits the memory that all writes take at once. A line can expand to thousands of times the size of its text.
//!
//! The size of its points is only known once a line is parsed and its mappings are found. So parsed lines and points
//! have a budget each, and a batch takes them in that order.

use std::sync::Arc;
use std::time::Duration;

use tidegate_base::config::Config;
use tidegate_base::locks::KeyedLocks;
use tidegate_base::message::Tenant;
use tidegate_server::access::Principal;
use tidegate_server::http::problem::Problem;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::disk_share::DiskShare;

/// Shorter than Telegraf's timeout of five seconds, so that its log shows the cause.
const MAX_WAIT: Duration = Duration::from_secs(4);

pub(crate) struct WriteAdmission {
    pub(super) lines: MemoryBudget,
    pub(super) points: MemoryBudget,
    pub(super) disk: DiskShare,
}

impl WriteAdmission {
    pub(crate) fn new(config: &Config) -> Self {
        let total_bytes = 2 * config.limits.bulk_bytes;
        Self {
            lines: MemoryBudget::new(total_bytes),
            points: MemoryBudget::new(total_bytes),
            disk: DiskShare::default(),
        }
    }
}

pub(super) struct MemoryBudget {
    /// One permit for each KiB, because a semaphore has fewer than 2^29 on a 32-bit system.
    permits: Semaphore,
    pub(super) total_bytes: usize,
    /// Only one batch of each user, and then of each tenant, waits for permits. So admission is round-robin,
    /// however many requests a sender makes.
    waiting_users: KeyedLocks<(Tenant, Arc<str>)>,
    waiting_tenants: KeyedLocks<Tenant>,
}

impl MemoryBudget {
    fn new(total_bytes: usize) -> Self {
        Self {
            permits: Semaphore::new(total_bytes.div_ceil(1024)),
            total_bytes,
            waiting_users: KeyedLocks::new(),
            waiting_tenants: KeyedLocks::new(),
        }
    }

    /// The size at which a batch ends. It is below half, so that two batches fit even with their last lines.
    pub(super) fn batch_bytes(&self) -> usize {
        (self.total_bytes / 16 * 7).max(1)
    }

    pub(super) async fn admit(&self, sender: &Principal, bytes: usize) -> Result<SemaphorePermit<'_>, Problem> {
        let permits = async {
            let _user_guard = self.waiting_users.lock((sender.tenant.clone(), sender.user.clone())).await;
            let _tenant_guard = self.waiting_tenants.lock(sender.tenant.clone()).await;
            self.permits.acquire_many(bytes.min(self.total_bytes).div_ceil(1024) as u32).await
        };
        match tokio::time::timeout(MAX_WAIT, permits).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(Problem::unavailable("too many points are waiting for the disk; send them again later")),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::pin::pin;

    use futures_util::FutureExt as _;
    use tidegate_server::http::caller::Caller;

    use super::*;

    #[tokio::test]
    async fn a_sender_waits_behind_only_one_batch_of_another_tenant() {
        let budget = MemoryBudget::new(1024);
        let [busy, quiet] = ["busy", "quiet"].map(|tenant| Caller::internal(&tenant.into(), "").principal);
        let running = budget.admit(&busy, 1024).await.unwrap();
        let mut flood: Vec<_> = (0..5).map(|_| Box::pin(budget.admit(&busy, 1024))).collect();
        assert!(flood.iter_mut().all(|batch| batch.now_or_never().is_none()));
        let mut other = pin!(budget.admit(&quiet, 1024));
        assert!(other.as_mut().now_or_never().is_none());

        drop(running);
        drop(flood.remove(0).await.unwrap());
        assert!(flood.iter_mut().all(|batch| batch.now_or_never().is_none()));
        assert!(other.now_or_never().is_some());
    }
}
