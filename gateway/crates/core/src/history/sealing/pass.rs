//! One pass over all tenants: the order of the steps, their locks and commits, and what to do in a full store.

use std::collections::BTreeMap;
use std::sync::Arc;

use rusqlite::Connection;
use tidegate_base::process::fault_points;
use tidegate_engine::writer::{BackgroundJobError, Change, WriteError};
use tidegate_store::chunk::Position;
use tidegate_store::{SpaceRequest, StoreError};

use super::boundaries::Boundaries;
use super::busy_tenants;
use super::draft::SealedBatch;
use super::gathering::{SealCursor, gather};
use super::pacing::{SpaceGauge, StepLimits, Throttle};
use super::summaries::{self, SummaryStep};
use super::sweep;
use super::window::{ExaminedRows, Window};
use crate::history::lock::History;

/// A window's chunks are written before its rows are deleted. The chunks for this many bytes of bodies fit in the 4 MiB
/// that a full store reserves for deletions, unless they hardly compress.
const RESERVE_WINDOW_BYTES: u64 = 6 << 20;
/// If even a window of this size does not fit, the pass fails.
const MIN_WINDOW_BYTES: u64 = 64 << 10;

/// Which rows a pass seals.
#[derive(Clone, Copy)]
pub(super) enum Cutoff {
    /// All rows before this time.
    Before(i64),
    /// The local days that have ended by this time.
    WholeDays(i64),
}

/// What one pass leaves for the next, by tenant. Losing it only costs some work.
pub(super) type PassRecords = BTreeMap<String, TenantRecord>;

#[derive(Clone, Copy, Default)]
pub(super) struct TenantRecord {
    examined: ExaminedRows,
    /// The size of the largest window since the cutoff last moved. The next day's rows will need about as much.
    pub(super) daily_bytes: u64,
    /// The end of the last period that has been checked for whether the tenant is busy.
    checked_until_ms: Option<i64>,
    /// The end of the last period in which it was.
    busy_until_ms: Option<i64>,
}

pub(super) struct Pass<'a> {
    history: &'a History,
    space: &'a SpaceGauge,
    limits: StepLimits,
    throttle: Option<Throttle>,
    /// Gets the number of measurements that each commit has sealed.
    on_sealed: &'a mut (dyn FnMut(u64) + Send),
    /// The number of measurements that had to stay rows.
    pub(super) unsealable: u64,
    /// The highest id among those of the current tenant.
    max_unsealable_id: u64,
    /// Whether the pass has stopped the writer from vacuuming. The caller must end that.
    pub(super) holds_vacuum: bool,
    /// The current time, if the rows of busy tenants are to be sealed beyond the cutoff.
    now_ms: Option<i64>,
}

impl<'a> Pass<'a> {
    /// Without a throttle, the pass runs as fast as it can.
    pub(super) fn new(
        history: &'a History,
        space: &'a SpaceGauge,
        throttle: Option<Throttle>,
        on_sealed: &'a mut (dyn FnMut(u64) + Send),
    ) -> Self {
        let limits = if throttle.is_some() { StepLimits::BACKGROUND } else { StepLimits::COMPACTION };
        Self {
            history,
            space,
            limits,
            throttle,
            on_sealed,
            unsealable: 0,
            max_unsealable_id: 0,
            holds_vacuum: false,
            now_ms: None,
        }
    }

    pub(super) fn sealing_busy_tenants_early(self, now_ms: i64) -> Self {
        Self { now_ms: Some(now_ms), ..self }
    }

    /// Cancel safe.
    pub(super) async fn run(&mut self, cutoff: Cutoff, records: &mut PassRecords) -> Result<(), BackgroundJobError> {
        self.sweep().await?;
        let (tenants, newest_id) = self.history.reads.read_step(|snapshot| Ok(read_tenants(snapshot)?)).await?;
        records.retain(|known, _| tenants.iter().any(|(tenant, _)| tenant == known));
        for (tenant, boundaries) in tenants {
            let before_ms = match cutoff {
                Cutoff::Before(time_ms) => time_ms,
                Cutoff::WholeDays(time_ms) => boundaries.day_start(time_ms),
            };
            let record = records.entry(tenant.clone()).or_default();
            let early_ms = self.early_cutoff(&tenant, &boundaries, record).await?;
            let before_ms = before_ms.max(early_ms.unwrap_or(i64::MIN));
            if before_ms != record.examined.before_ms {
                record.daily_bytes = 0;
            }
            self.max_unsealable_id = record.examined.max_id;
            self.seal_tenant(&tenant, &boundaries, before_ms, record).await?;
            // Rows that arrived during the pass may lie in windows that it had already left.
            record.examined = ExaminedRows { before_ms, max_id: self.max_unsealable_id.min(newest_id) };
        }
        match self.complete_summaries().await {
            // Queries work without them, so they can wait for a pass that finds space.
            Err(BackgroundJobError::Write(WriteError::StoreFull)) => Ok(()),
            completed => completed,
        }
    }

    async fn early_cutoff(
        &mut self,
        tenant: &str,
        boundaries: &Boundaries,
        record: &mut TenantRecord,
    ) -> Result<Option<i64>, StoreError> {
        let Some(period) = self.now_ms.map(busy_tenants::due_period) else { return Ok(None) };
        if record.checked_until_ms != Some(period.end) {
            let start = Position { time_ms: period.start, ..Position::MIN };
            let window = self.scan(Window::new(tenant, boundaries, start, period.end)).await?;
            record.checked_until_ms = Some(period.end);
            if busy_tenants::is_busy(&window.sources) {
                record.busy_until_ms = Some(period.end);
            }
        }
        // The clock may have been set back.
        Ok(record.busy_until_ms.filter(|end_ms| *end_ms <= period.end))
    }

    async fn complete_summaries(&mut self) -> Result<(), BackgroundJobError> {
        let is_due = self.history.reads.read_step(|snapshot| Ok(summaries::is_due(snapshot)?)).await?;
        let limits = self.limits;
        let mut next = is_due.then_some(i64::MIN);
        while let Some(after_id) = next {
            let lock = self.history.lock().await;
            let read = self.history.reads.read_step(move |snapshot| Ok(SummaryStep::read(snapshot, after_id, limits)?));
            let step = read.await?;
            next = step.after_id;
            let decoded = tokio::task::spawn_blocking(move || step.into_statements());
            let statements = decoded.await.map_err(|error| StoreError::Database(error.into()))?;
            if !statements.is_empty() {
                lock.commit(Change { statements, ..Change::default() }).await?;
            }
            drop(lock);
            self.end_step().await?;
        }
        Ok(())
    }

    async fn seal_tenant(
        &mut self,
        tenant: &str,
        boundaries: &Boundaries,
        before_ms: i64,
        record: &mut TenantRecord,
    ) -> Result<(), BackgroundJobError> {
        let mut after = Position::MIN;
        // Shrinks after a window that did not fit, and grows again with each one that does.
        let mut size_limit = u64::MAX;
        loop {
            let empty = Window {
                examined: record.examined,
                max_body_bytes: size_limit.min(self.space.free_bytes().await? + RESERVE_WINDOW_BYTES),
                ..Window::new(tenant, boundaries, after, before_ms)
            };
            let window = Arc::new(self.scan(empty).await?);
            if window.rows == 0 {
                return Ok(());
            }
            // A vacuum would move rows that are about to be deleted.
            self.holds_vacuum = true;
            self.history.writer.manage_space(SpaceRequest::KeepFree(u64::MAX)).await?;
            record.daily_bytes = record.daily_bytes.max(window.disk_bytes());
            let unsealable_before = self.unsealable;
            let written = self.write_chunks(&window).await;
            self.sweep().await?;
            match written {
                Ok(()) => {
                    after = window.last;
                    size_limit = size_limit.saturating_mul(2);
                }
                Err(BackgroundJobError::Write(WriteError::StoreFull)) if size_limit > MIN_WINDOW_BYTES => {
                    size_limit = (window.body_bytes.min(size_limit) / 4).max(MIN_WINDOW_BYTES);
                    self.unsealable = unsealable_before;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn scan(&mut self, mut window: Window) -> Result<Window, StoreError> {
        loop {
            let step = self.history.reads.read_step(move |snapshot| Ok((window.scan(snapshot)?, window)));
            let (is_complete, extended) = step.await?;
            if is_complete {
                return Ok(extended);
            }
            window = extended;
            self.end_step().await?;
        }
    }

    async fn write_chunks(&mut self, window: &Arc<Window>) -> Result<(), BackgroundJobError> {
        let mut next = Some(SealCursor { source: 0, after: window.after });
        while let Some(cursor) = next {
            next = match self.write_batch(window.clone(), cursor).await {
                Err(BackgroundJobError::Read(StoreError::Interrupted)) => {
                    // The writer interrupts reads for a moment when it truncates the write-ahead log.
                    self.history.writer.wait_until_written().await;
                    self.write_batch(window.clone(), cursor).await?
                }
                written => written?,
            };
            self.end_step().await?;
        }
        Ok(())
    }

    async fn write_batch(
        &mut self,
        window: Arc<Window>,
        cursor: SealCursor,
    ) -> Result<Option<SealCursor>, BackgroundJobError> {
        let lock = self.history.lock().await;
        let limits = self.limits;
        let gathered = self.history.reads.read_step({
            let window = window.clone();
            move |snapshot| gather(snapshot, &window, cursor, limits)
        });
        let (drafts, next) = gathered.await?;
        // Encode after the read, because a snapshot keeps the write-ahead log from restarting.
        let encoded =
            tokio::task::spawn_blocking(move || SealedBatch::encode(&window.tenant, &window.boundaries, drafts));
        let batch = encoded.await.map_err(|error| StoreError::Database(error.into()))?;
        self.unsealable += batch.unsealable.len() as u64;
        for position in batch.unsealable {
            self.max_unsealable_id = self.max_unsealable_id.max(position.id);
        }
        if batch.sealed > 0 {
            fault_points::async_point("seal-encoded").await;
            // Together with the sweep this frees space, so a full store must accept it.
            lock.commit(Change::deleting_rows(batch.statements)).await?;
            drop(lock);
            (self.on_sealed)(batch.sealed);
            fault_points::async_point("seal-committed").await;
        }
        Ok(next)
    }

    /// Deletes all superseded rows.
    pub(super) async fn sweep(&mut self) -> Result<(), BackgroundJobError> {
        match self.sweep_in_steps(self.limits).await {
            Err(BackgroundJobError::Write(WriteError::StoreFull)) => self.sweep_in_steps(StepLimits::MINIMAL).await,
            swept => swept,
        }
    }

    async fn sweep_in_steps(&mut self, limits: StepLimits) -> Result<(), BackgroundJobError> {
        let mut after = Position::MIN;
        loop {
            let lock = self.history.lock().await;
            let step = self.history.reads.read_step(move |snapshot| Ok(sweep::next_step(snapshot, after, limits)?));
            let Some(step) = step.await? else { return Ok(()) };
            if !step.statements.is_empty() {
                lock.commit(Change::deleting_rows(step.statements)).await?;
            }
            drop(lock);
            after = step.after;
            fault_points::async_point("seal-swept").await;
            self.end_step().await?;
        }
    }

    async fn end_step(&mut self) -> Result<(), StoreError> {
        if let Some(throttle) = &mut self.throttle {
            let pressure = self.space.pressure().await?;
            throttle.sleep(pressure).await;
        }
        Ok(())
    }
}

/// Returns the tenants that have rows, and the highest id of all rows.
fn read_tenants(connection: &Connection) -> rusqlite::Result<(Vec<(String, Boundaries)>, u64)> {
    let mut query = connection.prepare_cached(
        "WITH RECURSIVE listed(name) AS (
           SELECT min(tenant) FROM measurement_by_tenant
           UNION ALL
           SELECT (SELECT min(tenant) FROM measurement_by_tenant WHERE tenant > name) FROM listed WHERE name IS NOT NULL)
         SELECT name FROM listed WHERE name IS NOT NULL UNION SELECT tenant FROM measurement_unindexed",
    )?;
    let tenants = query.query_map([], |row| {
        let tenant: String = row.get(0)?;
        let boundaries = Boundaries::load(connection, &tenant)?;
        Ok((tenant, boundaries))
    })?;
    let tenants = tenants.collect::<rusqlite::Result<_>>()?;
    let newest_id: i64 = connection.query_row("SELECT ifnull(max(id), 0) FROM measurement", [], |row| row.get(0))?;
    Ok((tenants, newest_id.cast_unsigned()))
}
