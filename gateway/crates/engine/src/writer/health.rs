//! The writer's health: whether it makes progress, and whether the disk accepts its writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidegate_store::{DiskFault, DiskOverlay};
use tokio::time::Instant;

use super::WriteError;

/// A batch that takes this long counts as stuck on an unresponsive disk.
const STUCK_THRESHOLD: Duration = Duration::from_secs(10);

/// Why the gateway is not ready for requests.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriterHealthError {
    /// The store is in the degraded mode.
    #[error(
        "{0}, so the gateway runs in the degraded mode: it stores nothing, but rules, live MQTT and alarms keep working; \
         check the disk"
    )]
    Degraded(DiskFault),
    /// The disk rejected the last commit.
    #[error("{0}")]
    RejectingWrites(WriteError),
    /// Checkpoints keep failing, so the write-ahead log grows.
    #[error("the write-ahead log cannot be copied into the database file: check the disk and its free space")]
    CheckpointsFail,
    /// The current commit has been running for this long.
    #[error("the disk has not responded for {} s", .0.as_secs())]
    Stuck(Duration),
}

/// Updated by the writer, and read by health checks.
#[derive(Clone, Default)]
pub(super) struct WriterHealth {
    state: Arc<Mutex<HealthState>>,
    /// Outside the lock, because it is read for every message.
    accepts_growth: Arc<AtomicBool>,
    /// Any thread can find a fault, also while the writer is idle.
    overlay: Option<Arc<DiskOverlay>>,
}

#[derive(Default)]
struct HealthState {
    /// When the current batch started.
    busy_since: Option<Instant>,
    store_error: Option<WriteError>,
    checkpoints_fail: bool,
}

impl WriterHealth {
    pub(super) fn new(overlay: Arc<DiskOverlay>) -> Self {
        Self { overlay: Some(overlay), ..Self::default() }
    }

    pub(super) fn is_degraded(&self) -> bool {
        self.overlay.as_ref().is_some_and(|overlay| overlay.is_degraded())
    }

    fn fault(&self) -> Option<DiskFault> {
        self.overlay.as_ref().filter(|overlay| overlay.is_degraded())?.fault()
    }

    fn state(&self) -> MutexGuard<'_, HealthState> {
        self.state.lock()
    }

    /// See [`super::Writer::accepts_growth`].
    pub(super) fn accepts_growth(&self) -> bool {
        self.accepts_growth.load(Ordering::Relaxed) && !self.is_degraded()
    }

    pub(super) fn set_accepts_growth(&self, accepts: bool) {
        self.accepts_growth.store(accepts, Ordering::Relaxed);
    }

    pub(super) fn mark_busy(&self, now: Instant) {
        self.state().busy_since = Some(now);
    }

    pub(super) fn mark_idle(&self) {
        self.state().busy_since = None;
    }

    /// Records a successful write. A full store only counts as recovered if `proves_free_space` is set. Returns true if
    /// this cleared an error.
    pub(super) fn record_success(&self, proves_free_space: bool) -> bool {
        let mut state = self.state();
        let is_resolved = proves_free_space || state.store_error != Some(WriteError::StoreFull);
        is_resolved && !self.is_degraded() && state.store_error.take().is_some()
    }

    /// Why the store rejects writes, if it does.
    pub(super) fn store_error(&self) -> Option<WriteError> {
        match self.fault() {
            Some(DiskFault::Full) => Some(WriteError::StoreFull),
            Some(_) => Some(WriteError::Unwritable),
            None => self.state().store_error.clone(),
        }
    }

    /// Records a failed write, ignoring errors that a single command caused. Returns whether it was recorded.
    pub(super) fn record_failure(&self, error: WriteError) -> bool {
        let is_store_error = matches!(error, WriteError::StoreFull | WriteError::Unwritable | WriteError::Locked);
        if is_store_error {
            self.state().store_error = Some(error);
        }
        is_store_error
    }

    /// Records whether checkpoints keep failing. Returns true if they have just recovered.
    pub(super) fn set_checkpoints_fail(&self, fail: bool) -> bool {
        std::mem::replace(&mut self.state().checkpoints_fail, fail) && !fail
    }

    pub(super) fn check(&self, now: Instant) -> Result<(), WriterHealthError> {
        if let Some(fault) = self.fault() {
            return Err(WriterHealthError::Degraded(fault));
        }
        let state = self.state();
        let busy_for = state.busy_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since));
        match &state.store_error {
            _ if busy_for >= STUCK_THRESHOLD => Err(WriterHealthError::Stuck(busy_for)),
            Some(error) => Err(WriterHealthError::RejectingWrites(error.clone())),
            None if state.checkpoints_fail => Err(WriterHealthError::CheckpointsFail),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unhealthy_while_the_disk_is_full_or_stuck() {
        let (health, start) = (WriterHealth::default(), Instant::now());
        assert_eq!(health.check(start), Ok(()));
        health.mark_busy(start);
        assert_eq!(health.check(start + STUCK_THRESHOLD / 2), Ok(()));
        let stuck = WriterHealthError::Stuck(STUCK_THRESHOLD);
        assert_eq!(health.check(start + STUCK_THRESHOLD), Err(stuck.clone()));
        assert_eq!(stuck.to_string(), "the disk has not responded for 10 s");
        health.mark_busy(start + STUCK_THRESHOLD);
        assert_eq!(health.check(start + STUCK_THRESHOLD), Ok(()), "the next batch");
        health.mark_idle();
        assert_eq!(health.check(start + STUCK_THRESHOLD * 9), Ok(()), "idle");
        assert!(!health.record_failure(WriteError::Failed));
        assert_eq!(health.check(start), Ok(()), "an error of a single command");
        assert!(health.record_failure(WriteError::StoreFull) && health.record_failure(WriteError::Unwritable));
        assert_eq!(health.check(start), Err(WriterHealthError::RejectingWrites(WriteError::Unwritable)));
        assert!(health.record_success(false) && !health.record_success(true), "reported once");
        assert_eq!(health.check(start), Ok(()));
        assert!(
            health.record_failure(WriteError::StoreFull)
                && !health.record_success(false)
                && health.record_success(true),
            "a write that needs no space does not clear a full store"
        );
        assert!(
            health.record_failure(WriteError::Locked)
                && health.store_error() == Some(WriteError::Locked)
                && health.record_success(false)
                && health.store_error().is_none()
        );
    }
}
