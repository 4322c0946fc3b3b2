//! Decides when a long read must stop: after its time limit, or sooner if it blocks the write-ahead log.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tidegate_base::process::fault_points;

/// The time limit for reads while the writer is waiting to reset the WAL.
const WAL_PRESSURE_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(crate) struct ReadLimit {
    pub(crate) duration: Duration,
    /// Set while the writer is waiting for readers to finish.
    pub(crate) wal_pressure: Arc<AtomicBool>,
}

impl ReadLimit {
    pub(crate) fn start(&self) -> ReadTimer {
        ReadTimer { limit: self.clone(), started: Instant::now() }
    }
}

pub(crate) struct ReadTimer {
    limit: ReadLimit,
    started: Instant,
}

impl ReadTimer {
    pub(crate) fn has_time_left(&self) -> bool {
        fault_points::point("long-read");
        let elapsed = self.started.elapsed();
        let blocks_wal = elapsed >= WAL_PRESSURE_TIMEOUT && self.limit.wal_pressure.load(Ordering::Relaxed);
        elapsed < self.limit.duration && !blocks_wal
    }
}
