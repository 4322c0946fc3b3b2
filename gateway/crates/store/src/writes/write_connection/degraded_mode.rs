//! When the write connection enters the degraded mode; see `overlay/`.

use std::time::Duration;

use tokio::time::Instant;

use super::WriteConnection;
use crate::{DiskFault, StoreError, WriteEffect};

/// How long a disk may refuse every write before the degraded mode begins. Leaving that mode takes a restart, which a
/// short fault should not cost. Rules act from memory meanwhile, and only alarms wait.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(15);

impl WriteConnection {
    /// Converts an error, and enters the degraded mode if it leaves the state of the disk unknown.
    pub(super) fn record_error(&mut self, error: impl Into<StoreError>) -> StoreError {
        match error.into() {
            StoreError::Disk(fault) => {
                self.overlay.degrade(fault);
                self.overlay.refusal()
            }
            error => error,
        }
    }

    /// Enters the degraded mode if the disk keeps refusing commits. `wal_writes` is the count from before this one.
    pub(super) fn track_refusals(&mut self, effect: WriteEffect, wal_writes: u64, result: &Result<(), StoreError>) {
        let fault = match result {
            // A commit that changes no page says nothing about the disk.
            Ok(()) if self.overlay.wal_writes() != wal_writes => {
                self.refused_since = None;
                return;
            }
            Err(StoreError::Unwritable(_)) => DiskFault::Unwritable,
            // As long as the reserve can be written, the disk must stay in use, so that data can be deleted.
            Err(StoreError::Full) if effect != WriteEffect::Grows && !self.is_at_size_limit() => DiskFault::Full,
            _ => return,
        };
        if self.refused_since.get_or_insert_with(Instant::now).elapsed() >= REFUSAL_TIMEOUT {
            self.overlay.degrade(fault);
        }
    }

    /// Whether the degraded mode will begin unless a commit succeeds soon.
    #[must_use]
    pub fn is_disk_refusing(&self) -> bool {
        self.refused_since.is_some()
    }

    fn is_at_size_limit(&self) -> bool {
        self.measure_fill().is_ok_and(|fill| fill.used_bytes >= fill.max_bytes)
    }

    /// Continues in memory if any thread has found a fault. No commit may be in progress.
    pub(super) fn switch_to_memory_if_frozen(&mut self) {
        if self.overlay.begin_memory_writes() {
            self.wal = None;
            self.disk_is_low = false;
            self.failed_checkpoints = 0;
        }
    }
}
