//! The task that runs the broker's commits and timers, and deletes the stored messages that no session needs.
//!
//! A *sweep* reads the receivers of the rows that `released_rows.rs` has noted. Its steps run between two commits, so
//! it never sees a row that is being inserted or deleted, and each row's disk space is subtracted once.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sqlx::SqlitePool;
use tidegate_engine::backlog::TopicRegistry;
use tidegate_engine::writer::Writer;
use tidegate_store::DatabaseSize;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::Commit;
use crate::state::BrokerState;
use crate::stored::reading::read_receivers;

/// The time between two sweeps, in which their ranges grow together.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);
/// After a step of a sweep, commits have the task to themselves for this many times its duration.
const SWEEP_IDLE_FACTOR: u32 = 3;
/// How often the store is measured while the queues are large, and how long to wait after a failure.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct CommitTask {
    state: Arc<Mutex<BrokerState>>,
    store: SqlitePool,
    writer: Writer,
    clock: TopicRegistry,
    /// The ids that the current sweep has yet to read.
    sweep: VecDeque<RangeInclusive<i64>>,
    next_sweep_step_at: Instant,
    next_measurement_at: Instant,
    next_trim_at: Instant,
}

impl CommitTask {
    pub(crate) fn new(state: Arc<Mutex<BrokerState>>, store: SqlitePool, writer: Writer, clock: TopicRegistry) -> Self {
        let now = Instant::now();
        Self {
            state,
            store,
            writer,
            clock,
            sweep: VecDeque::new(),
            next_sweep_step_at: now,
            next_measurement_at: now,
            next_trim_at: now,
        }
    }

    pub(crate) async fn run(mut self) {
        let wakeup = self.state.lock().writes.wakeup.clone();
        loop {
            let maintenance_at = self.maintain_disk().await;
            if self.commit().await.is_none() {
                let deadline = self.next_timer();
                let deadline = maintenance_at.map_or(deadline, |maintenance_at| maintenance_at.min(deadline));
                let _ = timeout_at(deadline, wakeup.notified()).await;
            }
        }
    }

    /// Runs the timers and one commit. Returns `None` if there was nothing to write, or else whether its deletions
    /// succeeded.
    async fn commit(&self) -> Option<bool> {
        let mut commit = {
            let now_ms = self.clock.now_ms();
            let mut state = self.state.lock();
            if state.next_expiry_ms <= now_ms {
                state.expire(now_ms);
            }
            if state.next_statistics_ms <= now_ms {
                state.publish_statistics(now_ms);
            }
            state.enforce_session_memory(now_ms);
            state.store_overdue(Instant::now());
            Commit::collect(&mut state)?
        };
        let is_deferred = commit.is_deferred();
        let outcome = tokio::select! {
            biased;
            outcome = commit.write(&self.writer) => outcome,
            never = self.end_deferral_on_demand(), if is_deferred => match never {},
        };
        let gathers = commit.awaited_messages() > 0 || commit.is_offered;
        commit.finish(&mut self.state.lock(), &outcome);
        while gathers && let Some(until) = self.writer.gathering().producer_waits_until(false, Instant::now()) {
            sleep_until(until).await;
        }
        // A commit without statements never waits.
        tokio::task::consume_budget().await;
        Some(outcome.has_deleted())
    }

    /// Makes the writer start a deferred commit as soon as somebody waits for the next one.
    async fn end_deferral_on_demand(&self) -> ! {
        let wakeup = self.state.lock().writes.wakeup.clone();
        loop {
            let check_at = {
                let mut state = self.state.lock();
                state.store_overdue(Instant::now());
                if !state.writes.queue.is_empty() {
                    break;
                }
                state.writes.ack_waits.next_check_at()
            };
            let _ = timeout_at(check_at.unwrap_or(Instant::now() + CHECK_INTERVAL), wakeup.notified()).await;
        }
        self.writer.wait_until_written().await;
        std::future::pending().await
    }

    /// When sessions or messages expire next, PUBACKs may be overdue, or statistics or dirty state are due.
    fn next_timer(&self) -> Instant {
        let now_ms = self.clock.now_ms();
        let state = self.state.lock();
        let timer_ms = state.next_expiry_ms.min(state.next_statistics_ms);
        let until_timer_ms = timer_ms.saturating_sub(now_ms).clamp(0, u32::MAX.into());
        let timer = Instant::now() + Duration::from_millis(until_timer_ms.unsigned_abs());
        [state.writes.due_at, state.writes.ack_waits.next_check_at()].into_iter().flatten().fold(timer, Instant::min)
    }

    /// Does the work that is due on the stored messages. Returns when to call it again, if there is more.
    async fn maintain_disk(&mut self) -> Option<Instant> {
        let (is_large, has_released_rows) = {
            let mut state = self.state.lock();
            (state.disk.depends_on_store(), state.has_rows_to_sweep())
        };
        if !is_large && !has_released_rows && self.sweep.is_empty() {
            return None;
        }
        let now = Instant::now();
        if is_large && self.next_measurement_at <= now {
            self.next_measurement_at = now + CHECK_INTERVAL;
            if let Ok(size) = DatabaseSize::measure(&self.store).await {
                self.state.lock().disk.set_store_usage(size.used());
            }
        }
        let is_over_limit = self.state.lock().disk.excess().is_some();
        if is_over_limit && self.next_trim_at <= now {
            if !self.free_disk_space().await {
                self.next_trim_at = Instant::now() + CHECK_INTERVAL;
            }
            return Some(now);
        }
        if !has_released_rows && self.sweep.is_empty() {
            return Some(self.next_measurement_at);
        }
        if self.next_sweep_step_at <= now {
            if self.sweep.is_empty() {
                self.extend_sweep();
            }
            let has_read = self.sweep_step().await;
            let delay = match (has_read, self.sweep.is_empty()) {
                (false, _) => CHECK_INTERVAL,
                (true, true) => SWEEP_INTERVAL,
                (true, false) => now.elapsed() * SWEEP_IDLE_FACTOR,
            };
            self.next_sweep_step_at = Instant::now() + delay;
        }
        Some(self.next_sweep_step_at)
    }

    /// Deletes all unneeded rows, then drops messages if that was not enough. The next call deletes their rows.
    /// Returns `false` if it could not make progress.
    async fn free_disk_space(&mut self) -> bool {
        self.extend_sweep();
        while !self.sweep.is_empty() {
            if !self.sweep_step().await {
                return false;
            }
            // Publishers wait only if they are faster than the sweep.
            let must_wait = self.state.lock().disk.is_beyond_tolerance();
            if !must_wait {
                self.commit().await;
            }
        }
        self.state.lock().writes.due_at = Some(Instant::now());
        self.commit().await == Some(true) && self.state.lock().trim_stored_queues()
    }

    /// Adds the ranges that were noted since the sweep began.
    fn extend_sweep(&mut self) {
        let state = self.state.lock();
        let to_sweep = &mut state.writes.released.lock().to_sweep;
        for range in self.sweep.drain(..) {
            to_sweep.insert(range);
        }
        self.sweep = to_sweep.take().into();
    }

    /// Reads some rows, and schedules the deletion of the unneeded ones. Returns `false` if they cannot be read.
    async fn sweep_step(&mut self) -> bool {
        let mut rows = Vec::new();
        let read = read_receivers(&self.store, &mut self.sweep, &mut rows).await;
        self.state.lock().release_unneeded_rows(&rows);
        if let Err(error) = &read {
            tracing::warn!(%error, cause = ?error, "cannot read the queued MQTT messages that may be unneeded");
            // Damaged pages must not block the rest. The next start finds the rows that are left behind.
            self.sweep.pop_front();
        }
        read.is_ok()
    }
}
