//! Takes an input's messages through its decoder, and commits the results together with the input's progress.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use tokio::time::Instant;

use super::context::InputContext;
use super::decoding::{Batch, BatchDecoder, BatchKind, DecodedBatch, Disposition};
use super::devices::{DevicePlan, PlannedDevice};
use super::held::HeldIndex;
use super::queue::{InputQueue, QueuedMessage};
use super::spec::ActiveInput;
use super::statistics::InputFault;
use crate::base::fault_points;
use crate::base::message::SourceId;
use crate::cumulocity::error::ApiError;
use crate::cumulocity::mixed_batch::store_objects;
use crate::engine::plugin_state::StateTable;
use crate::engine::writer::{Change, WriteError};
use crate::http::caller::Caller;
use crate::store::{Statement, StoreError, Value, WriteEffect};

/// A batch doubles up to this size while it takes less than [`MAX_BATCH_TIME`], and otherwise halves. A change to the
/// input has to wait for the batch, or for a running release of held messages.
const MAX_BATCH_MESSAGES: usize = 512;
const MAX_BATCH_TIME: Duration = Duration::from_millis(500);
/// The limit on held messages that one commit deletes.
const MAX_DELETED_MESSAGES: usize = 4_096;
/// The delay before held messages are retried. It doubles after each attempt that changes nothing.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);

/// What became of an input's held messages.
#[derive(Clone, Copy, Default)]
pub(crate) struct ReleaseOutcome {
    pub(crate) decoded: u64,
    pub(crate) dropped: u64,
    pub(crate) held: usize,
}

/// The part of an input that only one task at a time may use.
pub(super) struct InputWorker {
    context: Arc<InputContext>,
    queue: Arc<InputQueue>,
    caller: Caller,
    held: HeldIndex,
    states: StateTable,
    created_devices: u64,
    batch_messages: usize,
    retry_at: Instant,
    backoff: Duration,
}

impl InputWorker {
    pub(super) async fn load(
        context: Arc<InputContext>,
        queue: Arc<InputQueue>,
        created_devices: u64,
    ) -> Result<Self, StoreError> {
        let store = &context.app.store;
        let (held, states) = (HeldIndex::load(store, queue.id).await?, StateTable::load(store, queue.id).await?);
        let caller = Caller::internal(&queue.tenant, &context.base_url);
        let (retry_at, backoff) = (Instant::now(), INITIAL_BACKOFF);
        let worker =
            Self { context, queue, caller, held, states, created_devices, batch_messages: 8, retry_at, backoff };
        worker.publish_sizes();
        Ok(worker)
    }

    /// When the held messages should be retried, if there are any.
    pub(super) fn next_retry(&self) -> Option<Instant> {
        (self.held.len() > 0).then_some(self.retry_at)
    }

    /// Call this after the definition has changed. Held messages are retried before any new one.
    pub(super) fn on_changed(&mut self, is_state_deleted: bool) {
        if is_state_deleted {
            self.states = StateTable::new(self.queue.id);
        }
        (self.retry_at, self.backoff) = (Instant::now(), INITIAL_BACKOFF);
        self.publish_sizes();
    }

    /// Does the next piece of work. Returns `false` if there was none.
    pub(super) async fn step(&mut self, active: &ActiveInput) -> Result<bool, ApiError> {
        // Evict first, because a retry fails in a full store.
        let excess_bytes = self.queue.excess_held_bytes();
        if excess_bytes > 0 {
            let (evicted, now_ms) = (self.delete_oldest_held(excess_bytes).await?, self.context.app.clock.now_ms());
            self.queue.update_statistics(|statistics| {
                statistics.dropped_for_quota += evicted;
                statistics.last_full_ms = Some(now_ms);
            });
            // The message that blocked a source may be gone.
            self.retry_at = self.retry_at.min(Instant::now() + INITIAL_BACKOFF);
        }
        if self.next_retry().is_some_and(|due| due <= Instant::now()) {
            self.release(active, BatchKind::Retry).await?;
        }
        let messages = self.queue.claim(self.batch_messages).await?;
        if messages.is_empty() {
            return Ok(excess_bytes > 0);
        }
        if self.held.len() == 0 {
            (self.retry_at, self.backoff) = (Instant::now() + INITIAL_BACKOFF, INITIAL_BACKOFF);
        }
        let source_of =
            |queued: &QueuedMessage| queued.message.as_ref().map_or_else(|| "".into(), |raw| active.source_of(raw));
        let mut batch = Batch { kind: BatchKind::New, sources: messages.iter().map(source_of).collect(), messages };
        self.process(active, &mut batch).await?;
        Ok(true)
    }

    /// Decodes the held messages in order. A source stops at its first message that stays held.
    pub(super) async fn release(&mut self, active: &ActiveInput, kind: BatchKind) -> Result<ReleaseOutcome, ApiError> {
        let (mut outcome, mut failed, mut after) = (ReleaseOutcome::default(), HashSet::<SourceId>::new(), 0);
        // The first message usually fails again, which makes those behind it pointless to decode.
        self.batch_messages = 1;
        loop {
            let (mut messages, sources) = self.held.next_batch(after, &failed, self.batch_messages);
            if messages.is_empty() || self.context.stopping.is_cancelled() {
                break;
            }
            let sql = "SELECT seq, message FROM input_held WHERE input = ? AND seq IN (SELECT value FROM json_each(?))";
            self.queue.read_missing(sql, &mut messages).await?;
            let mut batch = Batch { kind, messages, sources };
            for (index, disposition) in self.process(active, &mut batch).await?.iter().enumerate() {
                after = batch.messages[index].seq;
                match disposition {
                    Disposition::Decoded => outcome.decoded += 1,
                    Disposition::Dropped(_) => outcome.dropped += 1,
                    Disposition::Held(_) | Disposition::Blocked => drop(failed.insert(batch.sources[index].clone())),
                }
            }
        }
        let max_backoff = Duration::from_secs(self.context.app.config.plugins.retry_seconds);
        self.backoff =
            if outcome.decoded + outcome.dropped > 0 { INITIAL_BACKOFF } else { max_backoff.min(2 * self.backoff) };
        self.retry_at = Instant::now() + self.backoff;
        Ok(ReleaseOutcome { held: self.held.len(), ..outcome })
    }

    /// Deletes all held messages, and returns their number.
    pub(super) async fn discard_all(&mut self) -> Result<u64, WriteError> {
        let mut total = 0;
        while self.held.len() > 0 {
            let deleted = self.delete_oldest_held(u64::MAX).await?;
            self.queue.update_statistics(|statistics| statistics.discarded += deleted);
            total += deleted;
        }
        Ok(total)
    }

    async fn delete_oldest_held(&mut self, bytes: u64) -> Result<u64, WriteError> {
        let oldest = self.held.oldest(bytes, MAX_DELETED_MESSAGES);
        let statement =
            |last: &u64| self.queue.statement("DELETE FROM input_held WHERE input = ? AND seq <= ?", [*last]);
        self.context.app.writer.delete_rows(oldest.last().map(statement).into_iter().collect()).await?;
        oldest.iter().for_each(|seq| self.held.remove(*seq));
        self.publish_sizes();
        Ok(oldest.len() as u64)
    }

    /// Commits at least the first message of a batch, and returns what became of those that it committed.
    ///
    /// Some limits, such as the size of a notification, are checked for a request as a whole. A refused batch is
    /// therefore halved until it succeeds, or until the refusal belongs to one message.
    async fn process(&mut self, active: &ActiveInput, batch: &mut Batch) -> Result<Vec<Disposition>, ApiError> {
        let (started, mut refusal) = (Instant::now(), None);
        let dispositions = loop {
            match self.decode_and_commit(active, batch, refusal.as_deref()).await {
                Ok(dispositions) => break dispositions,
                // Someone else has just created one of the devices.
                Err(error) if error.is_conflict() && started.elapsed() < MAX_BATCH_TIME => {}
                Err(error) if error.is_temporary() || error.is_conflict() || refusal.is_some() => return Err(error),
                Err(error) if batch.messages.len() == 1 => {
                    refusal = Some(format!("the gateway refuses the result: {error}"));
                }
                Err(_) => {
                    self.batch_messages = batch.messages.len() / 2;
                    batch.messages.truncate(self.batch_messages);
                }
            }
        };
        self.batch_messages = match started.elapsed() < MAX_BATCH_TIME {
            true => self.batch_messages.max(2 * batch.messages.len()).min(MAX_BATCH_MESSAGES),
            false => batch.messages.len().div_ceil(2),
        };
        Ok(dispositions)
    }

    async fn decode_and_commit(
        &mut self,
        active: &ActiveInput,
        batch: &Batch,
        refusal: Option<&str>,
    ) -> Result<Vec<Disposition>, ApiError> {
        let (app, queue) = (&self.context.app, &self.queue);
        let decoder = BatchDecoder { app, active, held: &self.held, states: &self.states };
        let devices = DevicePlan::new(app, &queue.tenant, &active.spec, self.created_devices);
        let DecodedBatch { dispositions, objects, devices, states, outcomes } =
            decoder.decode(batch, devices, refusal).await;
        if dispositions.is_empty() {
            return Err(WriteError::Stopping.into());
        }
        let (new_devices, mut first_device) = (devices.new_count() as u64, 0);
        if new_devices > 0 {
            let sql = "UPDATE input SET created_devices = created_devices + ?2 WHERE id = ?1";
            first_device = devices.create(&self.caller, queue.statement(sql, [new_devices])).await?;
            self.created_devices += new_devices;
        }
        let with_id = |(device, object)| match device {
            PlannedDevice::Existing(id) => (id, object),
            PlannedDevice::New(index) => (first_device + index as u64, object),
        };
        let objects: Vec<_> = objects.into_iter().map(with_id).collect();
        let mut statements = self.progress_statements(batch, &dispositions);
        let states = self.states.prepare(states, &mut statements);
        // Without objects, messages only move or disappear, which must also work in a full store.
        let (object_count, effect) =
            (objects.len(), if objects.is_empty() { WriteEffect::Bookkeeping } else { WriteEffect::Grows });
        fault_points::point("input-decoded");
        store_objects(app, &self.caller, objects, Change { statements, effect, ..Change::default() }).await?;
        fault_points::point("input-committed");
        queue.notices.record_decoded(&outcomes, app.clock.now_ms());
        self.states.apply(states);
        self.apply(batch, &dispositions, object_count);
        Ok(dispositions)
    }

    /// The statements that move the position, and add, update or delete held messages.
    fn progress_statements(&self, batch: &Batch, dispositions: &[Disposition]) -> Vec<Statement> {
        let (queue, is_new) = (&self.queue, batch.kind == BatchKind::New);
        let mut statements = if is_new { queue.advance_statements(dispositions.len()).into() } else { Vec::new() };
        for ((queued, source), disposition) in batch.messages.iter().zip(&batch.sources).zip(dispositions) {
            let error =
                if let Disposition::Held(reason) = disposition { Value::Text(reason.clone()) } else { Value::Null };
            let (sql, values) = match (disposition, &queued.message) {
                (Disposition::Held(_) | Disposition::Blocked, Some(message)) if is_new => (
                    "INSERT INTO input_held(input, seq, error, source, message) SELECT ?1, ?2, ?3, ?4, ?5 FROM input WHERE id = ?1",
                    vec![error, Value::Text(source.to_string()), Value::Blob(message.encode_to_vec().into())],
                ),
                (Disposition::Held(_), _) => {
                    ("UPDATE input_held SET error = ?3 WHERE input = ?1 AND seq = ?2 AND error IS NOT ?3", vec![error])
                }
                (Disposition::Decoded | Disposition::Dropped(_), _) if !is_new => {
                    ("DELETE FROM input_held WHERE input = ? AND seq = ?", Vec::new())
                }
                _ => continue,
            };
            statements.push_mut(queue.statement(sql, [queued.seq])).values.extend(values);
        }
        statements
    }

    /// Updates memory after a commit.
    fn apply(&mut self, batch: &Batch, dispositions: &[Disposition], objects: usize) {
        let is_new = batch.kind == BatchKind::New;
        let (mut decoded, mut faults, mut dropped, mut last_fault) = (0, 0, 0, None);
        for ((queued, source), disposition) in batch.messages.iter().zip(&batch.sources).zip(dispositions) {
            match disposition {
                Disposition::Held(_) | Disposition::Blocked if is_new => {
                    self.held.insert(queued.seq, source, queued.bytes);
                }
                Disposition::Decoded | Disposition::Dropped(_) if !is_new => self.held.remove(queued.seq),
                _ => {}
            }
            decoded += u64::from(matches!(disposition, Disposition::Decoded));
            dropped += u64::from(matches!(disposition, Disposition::Dropped(_)));
            if let Disposition::Held(reason) | Disposition::Dropped(reason) = disposition {
                faults += u64::from(is_new);
                last_fault = Some((reason, queued));
            }
        }
        let time_ms = self.context.app.clock.now_ms();
        self.queue.update_statistics(|statistics| {
            statistics.decoded += decoded;
            statistics.objects += objects as u64;
            statistics.faults += faults;
            *if batch.kind == BatchKind::Discard {
                &mut statistics.discarded
            } else {
                &mut statistics.dropped_on_fault
            } += dropped;
            if let Some((reason, queued)) = last_fault {
                let message = queued.message.clone().unwrap_or_default();
                statistics.last_fault = Some(InputFault { time_ms, reason: reason.clone(), message });
            }
        });
        self.publish_sizes();
        if is_new {
            self.queue.remove_claimed(dispositions.len());
        }
    }

    /// Tells the queue what its quota and statistics need to know.
    fn publish_sizes(&self) {
        self.queue.update_statistics(|statistics| {
            statistics.sources_with_state = self.states.source_count();
            statistics.created_devices = self.created_devices;
        });
        self.queue.set_held(self.held.len(), self.held.bytes());
    }
}
