//! Takes an input's messages through its decoder, and commits the results together with the input's progress.
//!
//! A batch is limited by decoding time, never by commit time. Retries alternate with new messages, batch by batch, so
//! neither can stall the other. A batch that the engine refuses is halved and submitted again, so filters with state in
//! memory can see a message twice.
//!
//! New messages in order of arrival are decoded while the previous batch is committed. Held and reordered messages, and
//! those after a failure, are decoded and committed one batch at a time.

pub(crate) mod batch;
pub(crate) mod commit;
pub(crate) mod decoding;
pub(crate) mod descriptions;
mod device_states;
pub(crate) mod devices;
pub(crate) mod late_results;
mod online_reports;
mod polled_devices;
mod repetitions;
pub(crate) mod results;
pub(crate) mod scheduler;
mod state_reset;
pub(crate) mod state_shares;
pub(crate) mod uncommitted;
mod unstored;

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::error::ApiError;
use tidegate_core::value_preview::ValuePreview;
use tidegate_engine::plugin_state::StateTable;
use tidegate_engine::subscription_state::{StateListing, StateScope, StateSelection};
use tidegate_engine::writer::WriteError;
use tidegate_server::http::caller::Caller;
use tidegate_store::StoreError;
use tokio::time::Instant;

use self::batch::{Batch, BatchKind, Disposition};
use self::commit::BatchCommitter;
use self::decoding::{BatchDecoder, DecodedBatch};
use self::descriptions::StoredDescriptions;
use self::device_states::DeletedDevices;
use self::devices::{CreatedDevices, PlannedDevice};
use self::late_results::DeviceUpdateTimes;
use self::repetitions::RepetitionFilter;
use self::results::DecodedResults;
use self::scheduler::{Scheduler, Selection};
use self::state_reset::delete_entries;
use self::state_shares::StateShares;
use self::uncommitted::UncommittedBatches;
use self::unstored::UnstoredDecoder;
use super::command::declarations::DeclarationRecorder;
use super::command::served_devices::ServedDevices;
use super::context::InputContext;
use super::discovery::sessions::first_redefinition;
use super::discovery::updater::CatalogUpdater;
use super::origins::ValueOrigins;
use super::queue::InputQueue;
use super::queue::retries::{ReleasePass, RetrySchedule};
use super::queue::rows::DELETE_HELD;
use super::spec::ActiveInput;
use super::status::loop_detection;
use crate::hubs;
use crate::reported_devices::ReportedDevices;

/// The limit on a batch. Decoding ends it earlier if it takes long, but a slow commit is no reason for a small batch.
const MAX_BATCH_MESSAGES: usize = 1_024;
/// A burst is decoded in slices, so that its first messages are committed and acknowledged while the others are
/// decoded. Otherwise all messages in flight move from stage to stage together, and the other stages are idle.
const SLICE_MESSAGES_PER_CORE: usize = 48;
/// How often a batch is decoded again because someone else has just created one of its devices.
const MAX_CONFLICTS: u32 = 5;
/// The limit on held messages that one commit deletes.
const MAX_DELETED_MESSAGES: usize = 4_096;
/// A retry that releases messages runs this long before new messages are decoded again.
const RETRY_TIME_SLICE: Duration = Duration::from_millis(400);
/// After a batch that releases nothing, a retry pauses this many times as long as the batch took.
const RETRY_PAUSE_FACTOR: u32 = 4;

/// The part of an input that only one task at a time may use.
pub(super) struct InputWorker {
    context: Arc<InputContext>,
    queue: Arc<InputQueue>,
    committer: Arc<BatchCommitter>,
    uncommitted: UncommittedBatches,
    unstored: UnstoredDecoder,
    /// Whether the last batch of new messages has failed. The next one then runs alone, to find and report the cause.
    has_failed: bool,
    created_devices: CreatedDevices,
    repetitions: RepetitionFilter,
    catalog: Option<CatalogUpdater>,
    /// The value descriptions of a driver. A catalog has its own.
    described: StoredDescriptions,
    /// Below [`MAX_BATCH_MESSAGES`] only after the gateway has refused a batch.
    batch_messages: usize,
    slice_messages: usize,
    scheduler: Scheduler,
    retries: RetrySchedule,
    /// The automatic retry in progress, and when it continues.
    retry_pass: Option<(ReleasePass, Instant)>,
    /// Whether the definition may have changed since the last step.
    is_changed: bool,
    /// Earlier messages may have values that the input no longer reads.
    pub(super) first_current_seq: u64,
}

impl InputWorker {
    pub(super) async fn load(
        context: Arc<InputContext>,
        queue: Arc<InputQueue>,
        served: Arc<ServedDevices>,
        origins: Arc<ValueOrigins>,
        created_devices: u64,
    ) -> Result<Self, StoreError> {
        let config = &context.app.config;
        let caller = Caller::internal(&queue.tenant, &context.base_url);
        let committer = Arc::new(BatchCommitter {
            context: context.clone(),
            queue: queue.clone(),
            served,
            origins,
            reported_devices: ReportedDevices::default(),
            caller,
        });
        let states = StateTable::load(&context.app.store, queue.id).await?;
        let missing_devices = DeletedDevices::missing_in(&context.app, &queue.tenant, &states).await?;
        queue.update_statistics(|statistics| statistics.created_devices = created_devices);
        let mut worker = Self {
            uncommitted: UncommittedBatches::new(committer.clone(), states),
            unstored: UnstoredDecoder::default(),
            catalog: CatalogUpdater::new(&committer),
            described: StoredDescriptions::default(),
            committer,
            has_failed: false,
            created_devices: CreatedDevices::new(created_devices),
            repetitions: RepetitionFilter::default(),
            batch_messages: MAX_BATCH_MESSAGES,
            slice_messages: SLICE_MESSAGES_PER_CORE * available_parallelism().map_or(1, NonZeroUsize::get),
            scheduler: Scheduler::new(Duration::from_millis(config.store.max_commit_delay_ms)),
            retries: RetrySchedule::new(Duration::from_secs(config.plugins.retry_seconds)),
            retry_pass: None,
            is_changed: true,
            first_current_seq: 0,
            context,
            queue,
        };
        worker.delete_states_of(&missing_devices).await;
        Ok(worker)
    }

    /// Call this after the definition has changed. Held messages are retried before any new one.
    pub(super) fn on_changed(&mut self, is_state_deleted: bool) {
        if is_state_deleted {
            self.uncommitted = UncommittedBatches::new(self.committer.clone(), StateTable::new(self.queue.id));
            self.unstored = UnstoredDecoder::default();
        }
        self.retries.on_input_changed(Instant::now());
        self.retry_pass = None;
        self.scheduler.forget_crashes();
        self.is_changed = true;
    }

    /// Deletes a part of the decoder's state, and returns its size. Call [`InputWorker::flush`] first.
    pub(super) async fn reset_state(&mut self, selection: &StateSelection) -> Result<StateListing, WriteError> {
        let app = &self.context.app;
        let deleted =
            StateListing::of(&self.uncommitted.states, StateScope::DECODER, selection, 0, app.topics.now_ms());
        delete_entries(&app.writer, self.uncommitted.states_mut(), |key, _| {
            selection.contains(StateScope::DECODER, key)
        })
        .await?;
        let source_count = self.uncommitted.states.source_count();
        self.queue.update_statistics(|statistics| statistics.sources_with_state = source_count);
        if *selection == StateSelection::All {
            self.uncommitted.state_shares = StateShares::default();
        }
        self.unstored = UnstoredDecoder::default();
        // The state may have been why messages are held.
        self.retries.on_input_changed(Instant::now());
        self.retry_pass = None;
        Ok(deleted)
    }

    /// Deletes the state of the deleted devices that had these ids.
    pub(super) async fn forget_devices(&mut self, ids: &[ExternalId]) {
        self.delete_states_of(&DeletedDevices::of(ids)).await;
    }

    async fn delete_states_of(&mut self, devices: &DeletedDevices) {
        if !devices.is_in(&self.uncommitted.states) {
            return;
        }
        self.flush().await;
        let table = self.uncommitted.states_mut();
        // The writer has logged any error, and the next start tries again.
        let _ = delete_entries(&self.context.app.writer, table, |key, state| devices.contains(key, state)).await;
        hubs::record_outages(&self.queue, table);
        self.queue.update_statistics(|statistics| statistics.sources_with_state = table.source_count());
    }

    /// Commits what has been decoded. If that fails, the messages are decoded again later.
    pub(super) async fn flush(&mut self) {
        self.has_failed |= self.uncommitted.flush().await.is_err();
    }

    /// See [`UncommittedBatches::advance`].
    fn advance_commits(&mut self) -> Option<Instant> {
        self.uncommitted.advance().unwrap_or_else(|_| {
            self.has_failed = true;
            Some(Instant::now())
        })
    }

    /// See [`UnstoredDecoder::step`].
    pub(super) async fn show_unstored(&mut self, active: &ActiveInput) -> bool {
        self.unstored.step(&self.committer, active, &self.uncommitted.states).await
    }

    /// Does the next piece of work. Returns the time of the next, or `None` if there is none until a message arrives.
    pub(super) async fn step(&mut self, active: &ActiveInput) -> Result<Option<Instant>, ApiError> {
        if self.is_changed {
            self.uncommitted.states_mut().charge_to(active.decoder.state_account());
            self.queue.identify_senders().await?;
            self.is_changed = false;
        }
        if self.queue.failed_polls.is_report_due() && active.spec.source.is_polled() {
            self.report_failed_polls(active).await?;
        }
        self.retry_held(active).await?;
        let next_batch_at = self.decode_next(active).await;
        if next_batch_at.is_err() {
            // The worker pauses after an error, and senders must not wait for that.
            self.flush().await;
        }
        let next_batch_at = next_batch_at?;
        self.uncommitted.preview().await;
        let next_commit_at = self.advance_commits();
        let next_retry_at = match &self.retry_pass {
            Some((_, continues_at)) => Some(*continues_at),
            None => self.queue.inspect(|state| self.retries.next_pass_at(state, Instant::now())),
        };
        Ok([next_batch_at, next_commit_at, next_retry_at].into_iter().flatten().min())
    }

    async fn report_failed_polls(&mut self, active: &ActiveInput) -> Result<(), ApiError> {
        self.flush().await;
        // A waiting message may end the outage, unless it only waits for the store.
        if self.queue.inspect(|state| state.waiting().is_empty()) || self.queue.is_store_failing() {
            Box::pin(polled_devices::report_outage(&self.committer, active, &mut self.created_devices)).await?;
        }
        Ok(())
    }

    /// Alternates between waiting messages and the retained ones that discovery reads.
    async fn decode_next(&mut self, active: &ActiveInput) -> Result<Option<Instant>, ApiError> {
        let next_batch_at = self.decode_waiting(active).await?;
        let Some(catalog) = self.catalog.as_mut().filter(|_| active.spec.enabled) else { return Ok(next_batch_at) };
        let states = self.uncommitted.states_mut();
        let has_read = Box::pin(catalog.read_retained(active, &mut self.created_devices, states)).await?;
        Ok(if has_read { Some(Instant::now()) } else { next_batch_at })
    }

    /// See [`CatalogUpdater::approve`].
    pub(super) async fn approve_announcements(&mut self, active: &ActiveInput) -> Result<usize, ApiError> {
        let Some(catalog) = &mut self.catalog else { return Ok(0) };
        catalog.approve(active, &mut self.created_devices, self.uncommitted.states_mut()).await
    }

    /// Decodes one batch of waiting messages. Returns the time at which to look for the next.
    async fn decode_waiting(&mut self, active: &ActiveInput) -> Result<Option<Instant>, ApiError> {
        // A batch that has waited for the previous commit goes first, so that its commit overlaps with the decoding.
        // A deferred one stays open, because the message that makes it urgent should share its commit.
        if self.uncommitted.is_committing() {
            self.advance_commits();
        }
        let listed = match self.scheduler.select(&self.queue, self.batch_messages) {
            Selection::Oldest if self.has_failed || self.batch_messages < MAX_BATCH_MESSAGES => None,
            Selection::Oldest => return self.decode_ahead(active).await,
            Selection::Listed(seqs) => Some(seqs),
            Selection::WaitUntil(time) => return Ok(Some(time)),
        };
        if !self.uncommitted.is_empty() {
            self.flush().await;
            // The list lacks the messages of a discarded batch, and must not overtake them.
            if self.queue.inspect(|state| state.decoded_to == 0) {
                return Ok(Some(Instant::now()));
            }
        }
        let was_listed = listed.as_ref().is_some_and(|seqs| !seqs.is_empty());
        let mut batch = self.queue.claim_waiting(listed, self.batch_messages).await?;
        if batch.messages.is_empty() {
            // The listed messages may just have been evicted.
            return Ok(was_listed.then(Instant::now));
        }
        let processed = self.process(active, &mut batch, None).await;
        self.has_failed = processed.is_err();
        processed.map(|_| Some(Instant::now()))
    }

    /// Decodes the oldest messages into the open batch, without waiting for a commit.
    async fn decode_ahead(&mut self, active: &ActiveInput) -> Result<Option<Instant>, ApiError> {
        let capacity = self.uncommitted.capacity(MAX_BATCH_MESSAGES);
        let slice = self.queue.inspect(|state| state.next_slice(self.slice_messages, capacity));
        let mut batch = self.queue.claim_waiting(Some(slice), capacity).await?;
        if batch.messages.is_empty() {
            return Ok(None);
        }
        if batch.has_resent_message() && !self.uncommitted.is_empty() {
            // Its first attempt may be among the uncommitted messages, and is looked up in history.
            self.queue.release_claim();
            self.flush().await;
            return Ok(Some(Instant::now()));
        }
        self.uncommitted.mark_blocked(&mut batch);
        match self.decode(active, batch, None, None).await {
            Ok(last_seq) => self.queue.update(|state| {
                state.decoded_to = last_seq;
                state.last_decoded_ms = self.queue.clock.monotonic_ms();
            }),
            Err(_) => self.has_failed = true,
        }
        self.queue.release_claim();
        Ok(Some(Instant::now()))
    }

    /// Starts or continues the automatic retry, if it is due.
    async fn retry_held(&mut self, active: &ActiveInput) -> Result<(), ApiError> {
        let started = Instant::now();
        if self.queue.update(|state| std::mem::take(&mut state.has_evicted_held)) {
            self.retries.on_eviction(started);
        }
        if self.retry_pass.is_none() {
            let revision = self.context.app.inventory.revision();
            let scope = self.queue.inspect(|state| self.retries.start_pass(state, revision, started));
            self.retry_pass = scope.map(|scope| (ReleasePass::new(BatchKind::Retry, scope), started));
        }
        while started.elapsed() < RETRY_TIME_SLICE
            && let Some((mut pass, _)) = self.retry_pass.take_if(|(_, continues_at)| *continues_at <= Instant::now())
        {
            let batch_started = Instant::now();
            let progress_before = pass.progress();
            let continued = self.continue_pass(active, &mut pass).await;
            if matches!(continued, Ok(false)) {
                self.retries.finish_pass(pass.progress() > 0, Instant::now());
                break;
            }
            let has_progressed = pass.progress() > progress_before;
            let pause = if has_progressed { Duration::ZERO } else { RETRY_PAUSE_FACTOR * batch_started.elapsed() };
            self.retry_pass = Some((pass, Instant::now() + pause));
            continued?;
        }
        Ok(())
    }

    /// Decodes the next batch of a pass over the held messages. Returns `false` at the end of the pass.
    pub(super) fn continue_pass<'a>(
        &'a mut self,
        active: &'a ActiveInput,
        pass: &'a mut ReleasePass,
    ) -> BoxFuture<'a, Result<bool, ApiError>> {
        Box::pin(async move {
            self.flush().await;
            let scope = pass.scope;
            let max_messages = pass.batch_messages.min(self.batch_messages);
            let claim = self
                .queue
                .claim_held(pass.kind, pass.after, max_messages, move |seq, entry| scope.includes(seq, entry));
            let (mut batch, Some(scanned_to)) = claim.await? else { return Ok(false) };
            let claimed = batch.messages.len();
            if claimed == 0 {
                pass.after = scanned_to;
                return Ok(true);
            }
            let dispositions = self.process(active, &mut batch, Some(&mut pass.update_times)).await?;
            for disposition in &dispositions {
                match disposition {
                    Disposition::Decoded => pass.outcome.decoded += 1,
                    Disposition::Dropped(_) => pass.outcome.dropped += 1,
                    Disposition::Held(_) | Disposition::Blocked => {}
                }
            }
            pass.after =
                if dispositions.len() == claimed { scanned_to } else { batch.messages[dispositions.len() - 1].seq };
            pass.batch_messages = pass.batch_messages.saturating_mul(2);
            Ok(true)
        })
    }

    /// Deletes all held messages, and returns their number.
    pub(super) async fn discard_all(&mut self) -> Result<u64, WriteError> {
        let mut total = 0;
        loop {
            let seqs: Vec<u64> = self.queue.inspect(|state| {
                state.held().summaries().take(MAX_DELETED_MESSAGES).map(|message| message.seq).collect()
            });
            let Some(statement) = self.queue.rows().list_statement(DELETE_HELD, &seqs) else { return Ok(total) };
            self.context.app.writer.delete_rows(vec![statement]).await?;
            total += self.queue.update(|state| {
                let discarded = seqs.iter().filter_map(|seq| state.remove_held(*seq)).count() as u64;
                state.statistics.discarded += discarded;
                discarded
            });
        }
    }

    /// Commits at least the first message of a batch, and returns what became of those that it committed.
    ///
    /// Some limits, such as the size of a notification, are checked for a request as a whole. A refused batch is
    /// therefore halved until it succeeds, or until the refusal belongs to one message.
    async fn process(
        &mut self,
        active: &ActiveInput,
        batch: &mut Batch,
        mut update_times: Option<&mut DeviceUpdateTimes>,
    ) -> Result<Vec<Disposition>, ApiError> {
        let mut refusal = None;
        let mut conflicts = 0;
        let result = loop {
            let committed =
                match self.decode(active, batch.clone(), refusal.as_deref(), update_times.as_deref_mut()).await {
                    Ok(_) => self.uncommitted.commit_open().await,
                    Err(error) => Err(error),
                };
            match committed {
                Err(error) if error.is_conflict() && conflicts < MAX_CONFLICTS => conflicts += 1,
                Err(error) if error.is_temporary() || error.is_conflict() || refusal.is_some() => break Err(error),
                Err(error) if batch.messages.len() == 1 => {
                    refusal = Some(format!("the gateway refuses the result: {error}"));
                }
                Err(_) => {
                    self.batch_messages = batch.messages.len() / 2;
                    batch.truncate(self.batch_messages);
                }
                Ok(dispositions) => break Ok(dispositions),
            }
        };
        self.queue.release_claim();
        self.batch_messages = MAX_BATCH_MESSAGES.min(2 * self.batch_messages);
        result
    }

    /// Adds the results of at least the first message to the open batch, and creates their devices. Returns the last
    /// message that it has added.
    async fn decode(
        &mut self,
        active: &ActiveInput,
        mut batch: Batch,
        refusal: Option<&str>,
        mut update_times: Option<&mut DeviceUpdateTimes>,
    ) -> Result<u64, ApiError> {
        let (app, queue) = (&self.context.app, &self.queue);
        let inventory_revision = app.inventory.revision();
        // A decoder has no timers, so this only frees its expired keys.
        self.uncommitted.states_mut().take_due(app.topics.now_ms(), 0);
        let UncommittedBatches { states, state_shares, .. } = &self.uncommitted;
        if let Some(catalog) = &mut self.catalog {
            catalog.forget_deleted_devices().await?;
        }
        let decoder = BatchDecoder { app, queue, active, states, state_shares, batch: &batch, refusal };
        let mut decoded = decoder.decode(&self.created_devices).await;
        if let Some(catalog) = self.catalog.as_mut().filter(|catalog| catalog.has_changes(&decoded.outcomes)) {
            // The states in this batch may need the bindings and devices of its announcements.
            batch.truncate(decoded.dispositions.len());
            let mut outcomes = decoded.outcomes;
            if let Some(index) = queue.sessions().and_then(|_| first_redefinition(&outcomes)) {
                batch.end_before(&outcomes[index].0);
                outcomes.truncate(index);
            }
            catalog.apply(active, &mut self.created_devices, &outcomes).await?;
            let decoder = BatchDecoder { app, queue, active, states, state_shares, batch: &batch, refusal };
            decoded = decoder.decode(&self.created_devices).await;
        }
        let DecodedBatch {
            dispositions,
            objects,
            reports,
            missing_device,
            devices,
            states,
            state_shares,
            outcomes,
            late_messages,
            resent_messages,
            crashes,
            crash_time,
            ..
        } = decoded;
        batch.truncate(dispositions.len());
        let last_seq = batch.messages.last().ok_or(WriteError::Stopping)?.seq;
        if batch.kind == BatchKind::New {
            self.scheduler.record_crashes(&crashes, crash_time, Instant::now());
            let results = batch.messages.iter().zip(&dispositions);
            let successes = results.filter(|(_, disposition)| matches!(disposition, Disposition::Decoded));
            self.scheduler.record_successes(successes.map(|(message, _)| message.origin));
            if active.spec.source.is_polled() {
                count_failed_polls(queue, &dispositions);
            }
        }

        let new_devices = devices.new_count() as u64;
        let mut first_device = 0;
        if new_devices > 0 {
            let (first, creators) = devices.create(&self.committer.caller, queue.rows()).await?;
            first_device = first;
            self.created_devices.add(&creators);
            queue.update_statistics(|statistics| statistics.created_devices = self.created_devices.total());
            if let Some(update_times) = &mut update_times {
                update_times.add_new_devices(first..first + new_devices);
            }
        }
        if let Some(catalog) = &mut self.catalog {
            catalog.finish_batch(&outcomes).await?;
        } else if active.spec.source.has_driver() {
            self.described.update(&self.committer, &outcomes).await?;
        }
        let id_of = |device| match device {
            PlannedDevice::Existing(id) => id,
            PlannedDevice::New(index) => first_device + index as u64,
        };
        let mut objects: Vec<_> = objects.into_iter().map(|(device, object)| (id_of(device), object)).collect();
        let mut reports: Vec<_> = reports.into_iter().map(|(device, report)| (id_of(device), report)).collect();
        if let Some(time_ms) = active.replace_impossible_times(app, &mut objects, &mut reports) {
            queue.notices.report_replaced_time(time_ms, app.clock.now_ms());
        }
        if active.spec.monitors_source() {
            self.committer.origins.record(queue, self.first_current_seq, &objects, &reports);
        }
        loop_detection::record_decoded(&self.context, queue, active, &outcomes, &objects);
        DeclarationRecorder { app, served: &self.committer.served, queue, active }.record_decoded(&outcomes);
        if let Some(update_times) = update_times {
            update_times.remove_superseded(app, &queue.tenant, &mut objects, &late_messages).await?;
        } else if !resent_messages.is_empty() {
            Box::pin(self.repetitions.remove_repetitions(app, &resent_messages, &mut objects, &mut reports)).await;
        }

        let results = DecodedResults {
            batch,
            dispositions,
            objects,
            reports,
            missing_device,
            outcomes,
            inventory_revision,
            preview: ValuePreview::default(),
        };
        self.uncommitted.add(results, states, &state_shares);
        Ok(last_seq)
    }
}

fn count_failed_polls(queue: &InputQueue, dispositions: &[Disposition]) {
    for disposition in dispositions {
        match disposition {
            Disposition::Decoded => queue.failed_polls.reset(),
            _ => queue.failed_polls.add(),
        }
    }
}
