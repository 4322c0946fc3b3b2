//! Limits the lines that all requests process at once, because parsed lines take many times the memory of their text.

use std::time::Duration;

use tidegate_base::config::Config;
use tidegate_server::http::problem::Problem;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Shorter than Telegraf's timeout of five seconds, so that its log shows the cause.
const MAX_WAIT: Duration = Duration::from_secs(4);

pub(crate) struct WriteAdmission {
    /// One permit for each byte of text.
    permits: Semaphore,
    total_bytes: usize,
}

impl WriteAdmission {
    pub(crate) fn new(config: &Config) -> Self {
        let total_bytes = config.limits.bulk_bytes / 4;
        Self { permits: Semaphore::new(total_bytes), total_bytes }
    }

    /// The size at which a batch ends, so that it leaves capacity for other clients.
    pub(super) fn batch_bytes(&self) -> usize {
        self.total_bytes / 2
    }

    pub(super) async fn admit(&self, bytes: usize) -> Result<SemaphorePermit<'_>, Problem> {
        let permits = self.permits.acquire_many(bytes.min(self.total_bytes) as u32);
        match tokio::time::timeout(MAX_WAIT, permits).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(Problem::unavailable("too many points are waiting for the disk; send them again later")),
        }
    }
}
