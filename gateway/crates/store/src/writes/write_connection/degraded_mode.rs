//! When the write connection enters the degraded mode; see `overlay/`.

use std::time::Duration;

use tokio::time::Instant;

use super::WriteConnection;
use crate::{DiskFault, StoreError, Transaction, WriteEffect};

/// How long a disk may refuse every write before the degraded mode begins. Leaving that mode takes a restart, which a
/// short fault should not cost. Rules act from memory meanwhile, and only alarms wait.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(15);

impl WriteConnection {
    /// Converts an error, and enters the degraded mode if it leaves the state of the disk unknown.
    pub(super) fn record_error(&mut self, error: impl Into<StoreError>) -> StoreError {
        match error.into() {
            StoreError::DiskFailed(text) => {
                self.overlay.degrade(DiskFault::Failed(text));
                self.overlay.refusal()
            }
            error => error,
        }
    }

    /// Enters the degraded mode if the disk keeps refusing commits that this mode would accept.
    pub(super) fn track_refusals(&mut self, transaction: &Transaction, result: &Result<(), StoreError>) {
        let fault = match result {
            Ok(()) => {
                self.refused_since = None;
                return;
            }
            Err(_) if !transaction.may_stay_in_memory || transaction.effect == WriteEffect::Grows => return,
            Err(StoreError::Unwritable(_)) => DiskFault::Unwritable,
            // At `store.max_bytes` the disk works, and must stay in use so that data can be deleted.
            Err(StoreError::Full) if !self.is_at_size_limit() => DiskFault::Full,
            Err(_) => return,
        };
        if self.refused_since.get_or_insert_with(Instant::now).elapsed() >= REFUSAL_TIMEOUT {
            self.overlay.degrade(fault);
        }
    }

    fn is_at_size_limit(&self) -> bool {
        self.measure_fill().is_ok_and(|fill| fill.used_bytes >= fill.max_bytes)
    }

    /// Continues in memory if any thread has found a fault. No commit may be in progress.
    pub(super) fn follow_overlay(&mut self) {
        if self.overlay.begin_memory_writes() {
            self.wal = None;
            self.disk_is_low = false;
            self.failed_checkpoints = 0;
        }
    }
}
