//! Limits the memory that all writes take at once. A line can expand to thousands of times the size of its text.
//!
//! The size of its points is only known once a line is parsed and its mappings are found. So parsed lines and points
//! have a budget each, and a batch takes them in that order.

use std::time::Duration;

use tidegate_base::config::Config;
use tidegate_server::http::problem::Problem;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Shorter than Telegraf's timeout of five seconds, so that its log shows the cause.
const MAX_WAIT: Duration = Duration::from_secs(4);

pub(crate) struct WriteAdmission {
    pub(super) lines: MemoryBudget,
    pub(super) points: MemoryBudget,
}

impl WriteAdmission {
    pub(crate) fn new(config: &Config) -> Self {
        let total_bytes = 2 * config.limits.bulk_bytes;
        Self { lines: MemoryBudget::new(total_bytes), points: MemoryBudget::new(total_bytes) }
    }
}

pub(super) struct MemoryBudget {
    /// One permit for each KiB, because a semaphore has fewer than 2^29 on a 32-bit system.
    permits: Semaphore,
    pub(super) total_bytes: usize,
}

impl MemoryBudget {
    fn new(total_bytes: usize) -> Self {
        Self { permits: Semaphore::new(total_bytes.div_ceil(1024)), total_bytes }
    }

    /// The size at which a batch ends. It is below half, so that two batches fit even with their last lines.
    pub(super) fn batch_bytes(&self) -> usize {
        (self.total_bytes / 16 * 7).max(1)
    }

    pub(super) async fn admit(&self, bytes: usize) -> Result<SemaphorePermit<'_>, Problem> {
        let permits = self.permits.acquire_many(bytes.min(self.total_bytes).div_ceil(1024) as u32);
        match tokio::time::timeout(MAX_WAIT, permits).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(Problem::unavailable("too many points are waiting for the disk; send them again later")),
        }
    }
}
