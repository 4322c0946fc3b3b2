//! The task that runs all passes, one at a time: in the background, and as compactions on request.

use std::time::Duration;

use futures_util::future::BoxFuture;
use sqlx::SqlitePool;
use tidegate_base::clock::Clock;
use tidegate_base::config::StoreConfig;
use tidegate_base::telemetry::{Counter, Gauge};
use tidegate_base::time::timestamps::DAY_MS;
use tidegate_engine::writer::{BackgroundJobError, WriteError};
use tidegate_store::{DatabaseSize, SpaceRequest};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::compaction::{CompactionProgress, Compactions};
use super::pacing::{SpaceGauge, SpacePressure, Throttle};
use super::pass::{Cutoff, Pass, PassRecords};
use crate::history::lock::History;
use crate::metrics;

/// Younger measurements stay rows, unless their tenant is busy.
const MIN_AGE_MS: i64 = DAY_MS;
/// How often the job checks between passes whether space runs low.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long a compaction waits for readers that block its last checkpoint.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(60);
const CHECKPOINT_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The background task that moves measurements from rows into compressed chunks.
pub struct SealingJob {
    history: History,
    space: SpaceGauge,
    clock: Clock,
    records: PassRecords,
    /// The free space that the writer has been asked to keep in the file.
    kept_bytes: u64,
    sealed: Counter,
    failures: Counter,
    active: Gauge,
}

impl SealingJob {
    /// Prepares the task. Nothing happens until [`Self::run`].
    pub fn new(history: History, readers: SqlitePool, config: &StoreConfig, clock: Clock) -> Self {
        Self {
            history,
            space: SpaceGauge { readers, config: config.clone() },
            clock,
            records: PassRecords::new(),
            kept_bytes: 0,
            sealed: metrics::MEASUREMENTS_SEALED.with(&[]),
            failures: metrics::SEALING_FAILURES.with(&[]),
            active: metrics::SEALING_ACTIVE.with(&[]),
        }
    }

    /// Runs until the future is dropped. A compaction interrupts a background pass, and takes over its work.
    pub fn run(mut self, compactions: Compactions) -> BoxFuture<'static, !> {
        Box::pin(async move {
            loop {
                let progress = tokio::select! {
                    biased;
                    progress = compactions.next() => progress,
                    never = self.run_in_background() => match never {},
                };
                self.active.set(1.0);
                let result = self.compact(&progress).await;
                self.active.set(0.0);
                progress.send_replace(result.unwrap_or_else(|error| {
                    self.record_failure(&error);
                    CompactionProgress::Failed { message: error.to_string() }
                }));
            }
        })
    }

    async fn run_in_background(&mut self) -> ! {
        if let Err(error) = self.resume_sweep().await {
            self.record_failure(&error);
        }
        let interval = Duration::from_secs(self.space.config.seal_interval_seconds);
        if interval.is_zero() {
            std::future::pending::<!>().await;
        }
        let mut due_at = Instant::now() + interval;
        let mut previous_pressure = SpacePressure::None;
        loop {
            sleep_until(due_at.min(Instant::now() + SPACE_CHECK_INTERVAL)).await;
            let mut pressure = self.space.pressure().await.unwrap_or(previous_pressure);
            // Only a rise starts a pass early, because a store can stay nearly full for years.
            if Instant::now() >= due_at || pressure > previous_pressure {
                self.active.set(1.0);
                if let Err(error) = self.background_pass(pressure).await {
                    self.record_failure(&error);
                }
                self.active.set(0.0);
                due_at = Instant::now() + interval;
                pressure = self.space.pressure().await.unwrap_or(pressure).min(pressure);
            }
            previous_pressure = pressure;
        }
    }

    async fn resume_sweep(&self) -> Result<(), BackgroundJobError> {
        // The ordinary pool is open already, so a start with nothing to sweep opens no further connection.
        if sqlx::query("SELECT 1 FROM measurement_sweep").fetch_optional(&self.space.readers).await?.is_none() {
            return Ok(());
        }
        Pass::new(&self.history, &self.space, Some(Throttle::new()), &mut drop).sweep().await
    }

    pub(super) async fn background_pass(&mut self, pressure: SpacePressure) -> Result<(), BackgroundJobError> {
        let time_ms = self.clock.now_ms() - MIN_AGE_MS;
        let cutoff = if pressure == SpacePressure::Full { Cutoff::Before(time_ms) } else { Cutoff::WholeDays(time_ms) };
        let mut on_sealed = |count| self.sealed.increment(count);
        let mut pass = Pass::new(&self.history, &self.space, Some(Throttle::new()), &mut on_sealed)
            .sealing_busy_tenants_early(self.clock.now_ms());
        let result = pass.run(cutoff, &mut self.records).await;
        // Shrinking the file by a day's rows would move as many others, only for it to grow again by tomorrow.
        let daily_bytes: u64 = self.records.values().map(|record| record.daily_bytes).sum();
        if pass.holds_vacuum || daily_bytes != self.kept_bytes {
            self.keep_free(daily_bytes).await?;
        }
        result
    }

    async fn compact(
        &mut self,
        progress: &watch::Sender<CompactionProgress>,
    ) -> Result<CompactionProgress, BackgroundJobError> {
        progress.send_replace(CompactionProgress::Sealing { sealed: 0 });
        let size_before = DatabaseSize::measure(&self.space.readers).await;
        let mut sealed = 0;
        let mut on_sealed = |count| {
            self.sealed.increment(count);
            sealed += count;
            progress.send_replace(CompactionProgress::Sealing { sealed });
        };
        let mut pass =
            Pass::new(&self.history, &self.space, None, &mut on_sealed).sealing_busy_tenants_early(self.clock.now_ms());
        // Without the records, rows that could not be sealed earlier are tried again.
        self.records.clear();
        let result = pass.run(Cutoff::Before(self.clock.now_ms() - MIN_AGE_MS), &mut self.records).await;
        let unsealable = pass.unsealable;
        self.keep_free(0).await?;
        result?;
        progress.send_replace(CompactionProgress::Shrinking { sealed });
        if !self.shrink().await? {
            let message = "the measurements are sealed, but a backup or another program is reading the database; the \
                           file shrinks when that has finished";
            return Ok(CompactionProgress::Failed { message: message.to_owned() });
        }
        let bytes_after = DatabaseSize::measure(&self.space.readers).await?.database;
        Ok(CompactionProgress::Done { sealed, unsealable, bytes_before: size_before?.database, bytes_after })
    }

    /// Returns false if a reader keeps the file from shrinking.
    async fn shrink(&self) -> Result<bool, WriteError> {
        while !self.history.writer.manage_space(SpaceRequest::Vacuum).await? {}
        let deadline = Instant::now() + CHECKPOINT_TIMEOUT;
        while !self.history.writer.manage_space(SpaceRequest::Checkpoint).await? {
            if Instant::now() >= deadline {
                return Ok(false);
            }
            sleep(CHECKPOINT_RETRY_INTERVAL).await;
        }
        Ok(true)
    }

    async fn keep_free(&mut self, bytes: u64) -> Result<(), WriteError> {
        self.kept_bytes = bytes;
        self.history.writer.manage_space(SpaceRequest::KeepFree(bytes)).await.map(drop)
    }

    fn record_failure(&self, error: &BackgroundJobError) {
        self.failures.increment(1);
        tracing::warn!(%error, cause = ?error, "failed to seal old measurements; the next pass continues");
    }
}
