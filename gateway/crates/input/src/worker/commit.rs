//! Commits the results of a batch, and acknowledges those of its messages that have no raw row.
//!
//! While the pipeline runs filters and transforms, `queue/fallback.rs` can still store the batch's messages raw. The
//! commit claims the messages only afterwards, when just the disk write remains. It also builds the statements that
//! update the input's queue then, because they depend on which messages have a raw row. So no plugin has to run again
//! after a fallback.

use std::pin::pin;
use std::sync::Arc;

use tidegate_base::process::fault_points;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::{BatchOrigin, ParsedObject, preview_values, reported, store_objects};
use tidegate_core::reported::ReportedValues;
use tidegate_engine::writer::{Change, LateRows, WriteError};
use tidegate_server::http::caller::Caller;
use tidegate_store::WriteEffect;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::batch::{Batch, BatchKind, BatchProgress, Disposition};
use super::results::DecodedResults;
use crate::command::served_devices::ServedDevices;
use crate::context::InputContext;
use crate::origins::ValueOrigins;
use crate::queue::InputQueue;
use crate::queue::handovers::{PendingHandover, reply_to_all};
use crate::queue::ownership::Readiness;
use crate::queue::state::QueueState;
use crate::reported_devices::{self, ReportedDevices};
use crate::status::notices::reports_dropped_data;
use crate::status::out_of_range;

/// A batch whose rows are final.
struct SealedBatch<'a> {
    progress: BatchProgress<'a>,
    handovers: Vec<PendingHandover>,
}

/// Commits the batches of one input, one at a time.
pub(crate) struct BatchCommitter {
    pub(crate) context: Arc<InputContext>,
    pub(crate) queue: Arc<InputQueue>,
    pub(crate) served: Arc<ServedDevices>,
    pub(crate) origins: Arc<ValueOrigins>,
    pub(crate) reported_devices: ReportedDevices,
    pub(crate) caller: Caller,
}

impl BatchCommitter {
    /// Shows the rules the values that they have not seen yet. They get copies, because range checks modify them.
    pub(crate) async fn preview(&self, results: &mut DecodedResults) -> Result<(), ApiError> {
        let mut objects = Vec::new();
        let mut reports = Vec::new();
        for (device, values) in reported(&results.objects, &results.reports) {
            match values {
                _ if results.preview.has_seen(values.arrival().sequence) => {}
                ReportedValues::Measurement(new) => objects.push((device, ParsedObject::Measurement(new.clone()))),
                ReportedValues::Discrete(report) => reports.push((device, report.clone())),
            }
        }
        self.origins.add_to_session_ends(&self.queue, &mut reports);
        let last_seq = results.batch.messages.last().map_or(0, |message| message.seq);
        preview_values(&self.context.app, &self.queue.tenant, objects, reports, last_seq, &mut results.preview).await
    }

    /// Commits the results together with `change`, and updates the queue. It must run to completion. Once `delay` is
    /// cancelled, the writer no longer holds the change back.
    pub(crate) async fn commit(
        &self,
        results: DecodedResults,
        mut change: Change,
        sources_with_state: usize,
        delay: &CancellationToken,
    ) -> Result<Vec<Disposition>, ApiError> {
        let DecodedResults { batch, dispositions, objects, mut reports, missing_device, outcomes, preview, .. } =
            results;
        let (app, queue) = (&self.context.app, &self.queue);
        let now_ms = app.clock.now_ms();
        if batch.kind != BatchKind::New && self.finish_unchanged_retry(&batch, &dispositions, now_ms) {
            return Ok(dispositions);
        }
        let waiting = batch.messages.iter().filter(|message| message.held.is_none());
        let mut seqs: Vec<_> = waiting.map(|message| message.seq).collect();
        seqs.sort_unstable();
        // Wait for a fallback here if possible, because waiting in `seal` holds up the tenant's pipeline.
        self.when_ready(&seqs, |state, _| state.in_pipeline_since_ms = Some(app.clock.monotonic_ms())).await?;
        fault_points::async_point("input-decoded").await;

        self.origins.add_to_session_ends(queue, &mut reports);
        queue.notices.check_retention(&objects, app, now_ms);
        // Without objects, stored messages only move or disappear, which must also work in a full store.
        change.effect = WriteEffect::Bookkeeping;
        let unsaved_devices = self.served.take_unsaved(queue.id, &mut change.statements);
        let devices = objects.iter().map(|(id, _)| *id).chain(reports.iter().map(|(id, _)| *id));
        let new_devices = self.reported_devices.unrecorded(devices);
        change
            .statements
            .extend(new_devices.iter().map(|device| reported_devices::insert_statement(queue.id, *device)));
        let (late_rows, request) = oneshot::channel();
        change.late_rows = Some(late_rows);
        let can_be_delayed = change.defer_until.is_some() || app.config.store.max_commit_delay_ms > 0;
        let mut sealed = None;
        let sealing = async {
            // A request that fails in the pipeline is dropped without asking for its rows.
            let Ok(reply) = request.await else { return };
            let rows = self.seal(&batch, &dispositions, &seqs, now_ms).await.map(|(batch, rows)| {
                sealed = Some(batch);
                rows
            });
            let _ = reply.send(rows);
            if can_be_delayed {
                delay.cancelled().await;
                app.pipeline.expedite(&queue.tenant).await;
            }
        };
        let origin = BatchOrigin::Previewed(preview);
        let mut storing = pin!(store_objects(app, &self.caller, objects, &mut reports, change, origin, now_ms));
        let stored = tokio::select! {
            stored = &mut storing => stored,
            () = sealing => storing.await,
        };
        let stored = match stored {
            Ok(stored) => stored,
            Err(error) => {
                self.roll_back(sealed);
                self.served.restore_unsaved(queue.id, unsaved_devices);
                return Err(error);
            }
        };
        fault_points::async_point("input-committed").await;
        self.reported_devices.mark_recorded(new_devices);
        queue.notices.record_unwritten(stored.refused_value, missing_device.as_deref(), now_ms);
        queue.notices.record_decoded(&outcomes, now_ms);
        queue.budget.value_writers.record(&queue.tenant, &queue.name, &outcomes, now_ms);
        out_of_range::record(app, &queue.tenant, &queue.notices, &stored.checked, now_ms);
        let incomplete = outcomes.iter().filter(|(_, outcome)| reports_dropped_data(outcome)).count();
        queue.update_statistics(|statistics| {
            statistics.sources_with_state = sources_with_state;
            statistics.dropped_by_decoder += incomplete as u64;
        });
        let sealed = sealed.expect("invariant: a committed change has its late rows");
        self.finish(sealed, stored.object_count as u64, now_ms);
        Ok(dispositions)
    }

    /// Returns whether a retry changes no row. It then must not write.
    fn finish_unchanged_retry(&self, batch: &Batch, dispositions: &[Disposition], now_ms: i64) -> bool {
        let progress = self.queue.inspect(|state| BatchProgress::new(batch, dispositions, state));
        let is_unchanged = progress.statements(self.queue.rows(), now_ms).is_empty();
        if is_unchanged {
            self.queue.update(|state| progress.apply(state, now_ms));
        }
        is_unchanged
    }

    /// Waits until the results of these messages can be committed, and calls `action` before that can change. It gets
    /// the number of their handovers.
    async fn when_ready<T>(&self, seqs: &[u64], action: impl Fn(&mut QueueState, usize) -> T) -> Result<T, WriteError> {
        loop {
            let result = self.queue.update(|state| match state.prepare_results(seqs) {
                Readiness::Ready(count) => Some(Ok(action(state, count))),
                Readiness::Failed(error) => Some(Err(error)),
                Readiness::AfterFallback => None,
            });
            match result {
                Some(result) => return result,
                None => self.queue.raw_write_ended.notified().await,
            }
        }
    }

    /// Takes the messages from the fallback, and builds the rows that record them as done.
    async fn seal<'a>(
        &self,
        batch: &'a Batch,
        dispositions: &'a [Disposition],
        seqs: &[u64],
        now_ms: i64,
    ) -> Result<(SealedBatch<'a>, LateRows), WriteError> {
        let queue = &self.queue;
        let take = |state: &mut QueueState, count| {
            state.in_pipeline_since_ms = None;
            let handovers = state.handovers.take_for_results(count);
            SealedBatch { progress: BatchProgress::new(batch, dispositions, state), handovers }
        };
        let mut sealed = self.when_ready(seqs, take).await?;
        let mut statements = sealed.progress.save_samples(queue.rows(), &queue.budget, queue.clock.monotonic_ms());
        statements.extend(sealed.progress.statements(queue.rows(), now_ms));
        // These are copied, because the fallback needs them if this commit fails.
        statements.extend(sealed.handovers.iter().flat_map(|pending| pending.handover.statements.iter().cloned()));
        let effect = if sealed.handovers.is_empty() { WriteEffect::Bookkeeping } else { WriteEffect::Grows };
        let awaited_messages = sealed.handovers.iter().filter(|pending| pending.handover.is_awaited).count();
        Ok((sealed, LateRows { statements, effect, awaited_messages }))
    }

    fn finish(&self, SealedBatch { progress, handovers }: SealedBatch<'_>, object_count: u64, now_ms: i64) {
        let received: u64 = handovers.iter().map(|pending| pending.seqs.end - pending.seqs.start).sum();
        self.queue.update(|state| {
            state.statistics.received += received;
            state.statistics.objects += object_count;
            progress.apply(state, now_ms);
        });
        if !handovers.is_empty() {
            reply_to_all(handovers, &Ok(()));
            self.queue.update(|state| state.handovers.release());
        }
    }

    fn roll_back(&self, sealed: Option<SealedBatch<'_>>) {
        self.queue.update(|state| {
            state.in_pipeline_since_ms = None;
            match sealed.filter(|sealed| !sealed.handovers.is_empty()) {
                Some(sealed) => state.handovers.put_back(sealed.handovers),
                None => state.handovers.request_fallback(),
            }
        });
    }
}
