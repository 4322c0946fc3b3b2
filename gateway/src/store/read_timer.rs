//! Decides when a long read must stop: after its time limit, or sooner if it blocks the write-ahead log.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::base::fault_points;

/// The time limit for reads while the writer is waiting to reset the WAL.
const WAL_PRESSURE_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(super) struct ReadLimit {
    pub(super) duration: Duration,
    /// Set while the writer is waiting for readers to finish.
    pub(super) wal_pressure: Arc<AtomicBool>,
}

impl ReadLimit {
    pub(super) fn start(&self) -> ReadTimer {
        ReadTimer { limit: self.clone(), started: Instant::now() }
    }
}

pub(super) struct ReadTimer {
    limit: ReadLimit,
    started: Instant,
}

impl ReadTimer {
    pub(super) fn has_time_left(&self) -> bool {
        fault_points::point("long-read");
        let elapsed = self.started.elapsed();
        let blocks_wal = elapsed >= WAL_PRESSURE_TIMEOUT && self.limit.wal_pressure.load(Ordering::Relaxed);
        elapsed < self.limit.duration && !blocks_wal
    }
}
