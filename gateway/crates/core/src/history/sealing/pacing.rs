//! How much a step of sealing does, and how long the background job sleeps after it.

use std::time::Duration;

use sqlx::SqlitePool;
use tidegate_base::config::StoreConfig;
use tidegate_engine::metrics::OBJECTS_STORED;
use tidegate_store::{DatabaseSize, StoreError};
use tokio::time::Instant;

/// Below the level at which history is evicted, so that sealing gets the first chance to free space.
const LOW_SPACE_PERCENT: u64 = 60;
const FULL_PERCENT: u64 = 95;
/// Ingest counts as busy from this many stored objects per second.
const BUSY_RATE: f64 = 100.0;
/// The time to sleep per time worked. Sealing gets 4 % of the time while ingest is busy, and otherwise 25 %.
const BUSY_SLEEP_FACTOR: u32 = 24;
const QUIET_SLEEP_FACTOR: u32 = 3;
/// Each time that a pass has run for this long, it sleeps half as much. So it catches up with any sustained ingest.
const SPEED_UP_INTERVAL: Duration = Duration::from_secs(3600);
/// A step that has waited for a stalled disk must not cause a sleep of minutes.
const MAX_SLEEP: Duration = Duration::from_secs(10);

/// A step ends once it has this many rows or bytes of bodies. It does not stop within a chunk.
#[derive(Clone, Copy)]
pub(super) struct StepLimits {
    rows: usize,
    bytes: usize,
}

impl StepLimits {
    /// Keeps the delay of other commits short.
    pub(super) const BACKGROUND: Self = Self { rows: 2048, bytes: 1 << 20 };
    /// Needs fewer flushes.
    pub(super) const COMPACTION: Self = Self { rows: 16_384, bytes: 4 << 20 };
    /// For a disk that has no space for the write-ahead log of a larger commit.
    pub(super) const MINIMAL: Self = Self { rows: 256, bytes: 128 << 10 };

    pub(super) fn is_reached(self, rows: usize, bytes: usize) -> bool {
        rows >= self.rows || bytes >= self.bytes
    }
}

/// How urgently the store needs space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SpacePressure {
    None,
    Low,
    Full,
}

/// Measures the space in the store.
pub(super) struct SpaceGauge {
    pub(super) readers: SqlitePool,
    pub(super) config: StoreConfig,
}

impl SpaceGauge {
    pub(super) async fn free_bytes(&self) -> Result<u64, StoreError> {
        let size = DatabaseSize::measure(&self.readers).await?;
        Ok(size.capacity(&self.config).saturating_sub(size.used()))
    }

    pub(super) async fn pressure(&self) -> Result<SpacePressure, StoreError> {
        let size = DatabaseSize::measure(&self.readers).await?;
        Ok(match size.used() * 100 / size.capacity(&self.config).max(1) {
            FULL_PERCENT.. => SpacePressure::Full,
            LOW_SPACE_PERCENT.. => SpacePressure::Low,
            _ => SpacePressure::None,
        })
    }
}

/// Sleeps between the steps of one background pass.
pub(super) struct Throttle {
    pass_started: Instant,
    step_started: Instant,
    /// The start of the last sleep, and the number of stored objects at that time.
    sample: (Instant, u64),
}

impl Throttle {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self { pass_started: now, step_started: now, sample: (now, OBJECTS_STORED.total()) }
    }

    pub(super) async fn sleep(&mut self, pressure: SpacePressure) {
        let stored = OBJECTS_STORED.total();
        let (sampled_at, stored_before) = std::mem::replace(&mut self.sample, (Instant::now(), stored));
        let is_busy = (stored - stored_before) as f64 > BUSY_RATE * sampled_at.elapsed().as_secs_f64();
        let factor = sleep_factor(pressure, is_busy, self.pass_started.elapsed());
        tokio::time::sleep((self.step_started.elapsed() * factor).min(MAX_SLEEP)).await;
        self.step_started = Instant::now();
    }
}

fn sleep_factor(pressure: SpacePressure, is_busy: bool, pass_duration: Duration) -> u32 {
    let factor = match pressure {
        SpacePressure::None if is_busy => BUSY_SLEEP_FACTOR,
        SpacePressure::None | SpacePressure::Low => QUIET_SLEEP_FACTOR,
        SpacePressure::Full => 0,
    };
    let halvings = pass_duration.as_secs() / SPEED_UP_INTERVAL.as_secs();
    factor.checked_shr(halvings as u32).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_yields_to_ingest_until_it_falls_behind_or_space_runs_out() {
        let after_hours = |hours| sleep_factor(SpacePressure::None, true, SPEED_UP_INTERVAL * hours);
        assert_eq!([0, 1, 2, 5, 100].map(after_hours), [24, 12, 6, 0, 0]);
        assert_eq!(sleep_factor(SpacePressure::None, false, Duration::ZERO), 3);
        assert_eq!(sleep_factor(SpacePressure::Low, true, Duration::ZERO), 3);
        assert_eq!(sleep_factor(SpacePressure::Full, true, Duration::ZERO), 0);
    }
}
