//! Produces the results of one replay, step by step.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_base::process::fault_points;
use tidegate_base::time::timestamps::format_ms;
use tidegate_engine::backlog::{ReplayedMessage, TopicMessage};
use tidegate_engine::pipeline::{EvaluationError, ReplayEvaluator, ReplayPurpose, ReplayResult};
use tidegate_engine::redaction::HIDDEN_REASON;
use tidegate_engine::writer::WriteError;
use tidegate_plugin::SourceDirectory as _;
use tidegate_server::http::caller::Caller;
use tidegate_store::{StoreError, damaged_chunks};

use super::background::run_at_low_priority;
use super::history_reader::{BatchLimits, HistoryReader, to_messages};
use super::plan::{LOOKAHEAD_MS, ReplaySpec, ReplaySubject};
use super::progress::{Outcome, Progress, ReplayStatus};
use super::round::{LatestRecords, Round};
use crate::App;
use crate::error::ApiError;

/// A step ends after this time, so that progress is reported and stored even if the filters drop everything.
const STEP_TIME: Duration = Duration::from_secs(1);
/// Batches start small, and grow until their results have this size, so that large results do not exhaust the memory.
const BATCH_RESULT_BYTES: usize = 2 << 20;
const FIRST_BATCH_RECORDS: usize = 8;

/// A step ends once its results approach one of these limits. A batch can exceed them.
#[derive(Clone, Copy)]
pub struct StepLimits {
    /// The number of results.
    pub messages: usize,
    /// Their total size.
    pub bytes: usize,
}

/// Resolves to the replay and the results of its step. The inner error is temporary, and a later step can try again.
pub type RunningStep = BoxFuture<'static, Result<(Box<Replay>, Result<Vec<ReplayedMessage>, ApiError>), ApiError>>;

/// A replay that has been started or resumed.
pub struct Replay {
    app: Arc<App>,
    pub(super) spec: Arc<ReplaySpec>,
    pub(super) purpose: ReplayPurpose,
    /// What a round has collected for [`ReplayPurpose::PresentState`].
    latest: LatestRecords,
    /// The messages that the receiver of a refill lacks, and on which a plugin now fails.
    pub(super) set_aside: Vec<TopicMessage>,
    caller: Caller,
    reader: HistoryReader,
    pub(super) evaluator: ReplayEvaluator,
    /// No record or timer from this time on is evaluated.
    end_ms: i64,
    batch_records: usize,
    pub(super) progress: Progress,
    hides_plugin_errors: bool,
}

/// Why a step has ended early.
enum StepError {
    /// The next step can try again.
    Temporary(ApiError),
    Permanent(String),
}

impl From<StoreError> for StepError {
    fn from(error: StoreError) -> Self {
        Self::Temporary(error.into())
    }
}

impl Replay {
    /// Continues after `progress`. It waits for plugins that are still being loaded.
    pub fn open<'a>(
        app: &'a Arc<App>,
        tenant: &'a Tenant,
        spec: Arc<ReplaySpec>,
        progress: Progress,
    ) -> BoxFuture<'a, Result<Box<Self>, ApiError>> {
        Self::open_for(app, tenant, spec, progress, ReplayPurpose::Request)
    }

    pub(super) fn open_for<'a>(
        app: &'a Arc<App>,
        tenant: &'a Tenant,
        spec: Arc<ReplaySpec>,
        progress: Progress,
        purpose: ReplayPurpose,
    ) -> BoxFuture<'a, Result<Box<Self>, ApiError>> {
        Box::pin(async move {
            let find = || ReplaySubject::of_ids(app, tenant, spec.subscriptions.iter().copied());
            let subject = ReplaySubject::when_loaded(find).await;
            let evaluator = ReplayEvaluator::new(
                &app.pipeline,
                &subject.routes,
                subject.selector(app),
                spec.period.clone(),
                purpose,
            )
            .map_err(|error| ApiError::unprocessable(format!("This cannot be replayed: {error}.")))?;
            let lookahead_ms = if evaluator.has_processors() { LOOKAHEAD_MS } else { 0 };
            let end_ms = spec.period.end.max(app.clock.now_ms().min(spec.period.end + lookahead_ms));
            Ok(Box::new(Self {
                app: app.clone(),
                caller: Caller::internal(tenant, &spec.base_url),
                reader: HistoryReader::new(
                    subject.history_selection(app),
                    progress.position(),
                    std::iter::once(spec.period.start..end_ms),
                ),
                spec,
                purpose,
                latest: LatestRecords::default(),
                set_aside: Vec::new(),
                evaluator,
                end_ms,
                batch_records: FIRST_BATCH_RECORDS,
                progress,
                hides_plugin_errors: false,
            }))
        })
    }

    /// Keeps the errors of plugins out of the status. They can quote settings and state, which not every reader of a
    /// queue may see.
    pub fn hide_plugin_errors(&mut self) {
        self.hides_plugin_errors = true;
    }

    /// Makes the next steps read a round of a refill, from the position of the progress on.
    pub(super) fn begin_round(&mut self, round: Round) {
        self.end_ms = round.end_ms;
        self.reader = HistoryReader::new(self.reader.selection.clone(), self.progress.position(), round.spans.iter());
        self.reader.round = Some(round);
    }

    /// The status once the receiver has got all results so far.
    pub fn status(&self) -> ReplayStatus {
        self.progress.status(&self.spec)
    }

    /// Starts one step in the background. Dropping the returned future ends the step and the replay.
    pub fn step(mut self: Box<Self>, limits: StepLimits) -> RunningStep {
        let app = self.app.clone();
        Box::pin(run_at_low_priority(&app, async move || {
            let messages = self.collect(limits).await;
            (self, messages)
        }))
    }

    async fn collect(&mut self, limits: StepLimits) -> Result<Vec<ReplayedMessage>, ApiError> {
        let started = Instant::now();
        let mut messages = Vec::new();
        let mut bytes = 0;
        let progress_before = self.progress.clone();
        let mut result = if self.is_outdated() { Err(self.outdated_error()) } else { Ok(()) };
        fault_points::async_point("replay-step").await;
        // Stop at half the number, so that the last batches do not become tiny.
        while result.is_ok()
            && self.progress.outcome.is_none()
            && 2 * messages.len() < limits.messages
            && self.set_aside.len() < ReplayEvaluator::MAX_BATCH_MESSAGES
            && bytes < limits.bytes
            && started.elapsed() < STEP_TIME
        {
            let count_before = messages.len();
            result = self.advance(limits.messages - count_before, &mut messages).await;
            bytes += messages[count_before..].iter().map(|message| message.frame.len()).sum::<usize>();
        }
        // A site file can have changed the plugins during this step, and their old copies have then read its new tables.
        if self.is_outdated() {
            messages.clear();
            self.set_aside.clear();
            self.progress = progress_before;
            result = Err(self.outdated_error());
        }
        self.progress.results += messages.len() as u64;
        self.progress.ignored_faults += self.evaluator.take_ignored_faults();
        match result {
            Err(StepError::Temporary(error)) if messages.is_empty() => return Err(error),
            Err(StepError::Permanent(error)) => self.progress.outcome = Some(Outcome::Failed(error)),
            Ok(()) | Err(StepError::Temporary(_)) => {}
        }
        Ok(messages)
    }

    fn is_outdated(&self) -> bool {
        let ids = self.spec.subscriptions.iter().copied();
        ReplaySubject::of_ids(&self.app, &self.caller.principal.tenant, ids).digest() != self.spec.digest
    }

    fn outdated_error(&self) -> StepError {
        let restart = self.spec.restart_time(self.progress.position().time_ms);
        StepError::Permanent(format!(
            "The selection or the plugins were changed or deleted meanwhile. Replay the rest from {restart}."
        ))
    }

    /// Runs the timers that are due next, or else evaluates one batch.
    async fn advance(&mut self, max_records: usize, messages: &mut Vec<ReplayedMessage>) -> Result<(), StepError> {
        let next_ms = self.reader.next_time_ms(&self.app)?;
        if next_ms.is_none() && !self.reader.is_at_end() {
            self.progress.set_position(self.reader.position());
            return Ok(());
        }
        // Timers never run ahead of the real clock, because their windows can still get readings.
        let last_timer_ms = self.end_ms.min(self.app.clock.now_ms());
        let mut until_ms = next_ms.unwrap_or(last_timer_ms);
        if self.purpose != ReplayPurpose::Request {
            // The next round continues with these timers, and the live plugins were silent between two spans.
            until_ms = until_ms.min(last_timer_ms);
            self.evaluator.skip_to(self.reader.span_start_ms.min(until_ms));
        }
        let mut results = Vec::new();
        let outcome = self.evaluator.run_timers(until_ms, &mut results).await;
        let has_fired = !matches!(outcome, Ok(false));
        self.accept(results, outcome.map(drop), messages)?;
        if has_fired {
            return Ok(());
        }
        if next_ms.is_none() {
            self.evaluate_latest(messages).await;
            self.progress.outcome = Some(Outcome::Finished(self.damage_notices()));
            return Ok(());
        }
        let records = self.reader.take(&BatchLimits {
            records: max_records.max(self.min_batch_records()).min(self.batch_records),
            end_ms: self.evaluator.next_tick_ms().unwrap_or(i64::MAX),
            has_one_timestamp_per_device: self.evaluator.has_processors(),
        });
        let read = records.iter().filter(|record| record.position.time_ms < self.spec.period.end).count();
        let mut results = Vec::new();
        let mut outcome = Ok(());
        if let Some(round) = self.reader.round.as_ref().filter(|_| self.purpose == ReplayPurpose::PresentState) {
            for record in records.into_iter().filter(|record| round.lacks_record(record.position.id)) {
                self.latest.add(record);
            }
        } else {
            outcome = self.evaluator.evaluate(&to_messages(&self.app, &self.caller, &records), &mut results).await;
        }
        let largest = results.iter().map(|result| result.message.frame.len()).max().unwrap_or(1);
        self.accept(results, outcome, messages)?;
        let max_growth = ReplayEvaluator::MAX_BATCH_MESSAGES.min(2 * self.batch_records);
        self.batch_records = (BATCH_RESULT_BYTES / largest).clamp(1, max_growth);
        self.progress.read += read as u64;
        self.progress.set_position(self.reader.position());
        Ok(())
    }

    /// A round begins with batches of one message, but its plugins must not warm up that slowly.
    fn min_batch_records(&self) -> usize {
        if self.reader.round.is_some() && self.progress.results == 0 { ReplayEvaluator::MAX_BATCH_MESSAGES } else { 1 }
    }

    /// Adds the results that the receiver gets to `messages`. A refill only stops at errors that may pass. After the
    /// others, its count of results shows what is lacking.
    fn accept(
        &mut self,
        results: Vec<ReplayResult>,
        outcome: Result<(), EvaluationError>,
        messages: &mut Vec<ReplayedMessage>,
    ) -> Result<(), StepError> {
        let Some(round) = &self.reader.round else {
            messages.extend(results.into_iter().map(|result| result.message));
            return outcome.map_err(|error| self.describe(error));
        };
        let wanted = results.into_iter().filter(|result| round.lacks(result.subscription, result.message.record));
        messages.extend(wanted.map(|result| result.message));
        for (subscription, message) in self.evaluator.take_set_aside() {
            if round.lacks(subscription, message.record) {
                self.progress.results += 1;
                self.set_aside.push(message);
            }
        }
        match outcome {
            Err(EvaluationError::ResultsTooLarge | EvaluationError::Pipeline(WriteError::SelectionFailed { .. })) => {
                Ok(())
            }
            Err(EvaluationError::Fault { fault, .. }) if fault.is_from_call() => Ok(()),
            outcome => outcome.map_err(|error| self.describe(error)),
        }
    }

    /// Adds the results of the latest records that a round has collected.
    async fn evaluate_latest(&mut self, messages: &mut Vec<ReplayedMessage>) {
        let records = std::mem::take(&mut self.latest).into_sorted();
        for of_time in records.chunk_by(|record, next| record.position.time_ms == next.position.time_ms) {
            for batch in of_time.chunks(ReplayEvaluator::MAX_BATCH_MESSAGES) {
                let mut results = Vec::new();
                // The count of results shows what is lacking.
                let _ = self.evaluator.evaluate(&to_messages(&self.app, &self.caller, batch), &mut results).await;
                messages.extend(results.into_iter().map(|result| result.message));
            }
        }
    }

    fn describe(&self, error: EvaluationError) -> StepError {
        let EvaluationError::Fault { plugin, time_ms, device, fault } = error else {
            return StepError::Permanent(format!(
                "The replay cannot continue after {}: {error}.",
                self.status().reached
            ));
        };
        let cause = if self.hides_plugin_errors {
            format!("A plugin failed at {}: {HIDDEN_REASON}", format_ms(time_ms))
        } else {
            let address = self.app.inventory.external_id(&self.caller.principal.tenant, device.as_str());
            let address = address.unwrap_or_else(|| format!("id:{device}"));
            format!("The plugin {plugin} failed for the device {address} at {}: {fault}", format_ms(time_ms))
        };
        let restart = self.spec.restart_time(time_ms);
        StepError::Permanent(format!("{cause}. Correct the plugin, and replay the rest from {restart}."))
    }

    fn damage_notices(&self) -> Vec<String> {
        let mut chunks = damaged_chunks();
        let tenant = &self.caller.principal.tenant;
        chunks.retain(|chunk| chunk.overlaps(&self.spec.period) && self.app.inventory.exists(tenant, chunk.source()));
        chunks.retain(|chunk| self.reader.selection.has_measurements_of(chunk.source()));
        chunks.iter().map(|chunk| format!("Readings may be missing, because {chunk}.")).collect()
    }
}
