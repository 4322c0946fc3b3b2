//! Produces the results of one replay, step by step.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps::format_ms;
use tidegate_engine::pipeline::{EvaluationError, ReplayEvaluator};
use tidegate_plugin::SourceDirectory as _;
use tidegate_server::http::caller::Caller;
use tidegate_store::{StoreError, damaged_chunks};

use super::background::run_at_low_priority;
use super::history_reader::{BatchLimits, HistoryReader, to_messages};
use super::plan::{LOOKAHEAD_MS, ReplaySpec, ReplaySubject};
use super::progress::{Outcome, Progress, ReplayStatus};
use crate::App;
use crate::error::ApiError;

/// A step ends after this time, so that progress is reported and stored even if the filters drop everything.
const STEP_TIME: Duration = Duration::from_secs(1);
/// Batches start small, and grow until their results have this size, so that large results do not exhaust the memory.
const BATCH_RESULT_BYTES: usize = 2 << 20;
const FIRST_BATCH_RECORDS: usize = 8;
/// How often to check whether the plugins have been loaded.
const LOAD_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A step ends once its results approach one of these limits. A batch can exceed them.
#[derive(Clone, Copy)]
pub struct StepLimits {
    /// The number of results.
    pub messages: usize,
    /// Their total size.
    pub bytes: usize,
}

/// Resolves to the replay and the results of its step. The inner error is temporary, and a later step can try again.
pub type RunningStep = BoxFuture<'static, Result<(Box<Replay>, Result<Vec<Bytes>, ApiError>), ApiError>>;

/// A replay that has been started or resumed.
pub struct Replay {
    app: Arc<App>,
    spec: Arc<ReplaySpec>,
    caller: Caller,
    reader: HistoryReader,
    pub(super) evaluator: ReplayEvaluator,
    /// No record or timer from this time on is evaluated.
    end_ms: i64,
    batch_records: usize,
    pub(super) progress: Progress,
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
        Box::pin(async move {
            let find = || ReplaySubject::of_ids(app, tenant, spec.subscriptions.iter().copied());
            while find().is_loading() {
                tokio::time::sleep(LOAD_CHECK_INTERVAL).await;
            }
            let subject = find();
            let evaluator =
                ReplayEvaluator::new(&app.pipeline, &subject.routes, subject.selector(app), spec.period.clone())
                    .map_err(|error| ApiError::unprocessable(format!("This cannot be replayed: {error}.")))?;
            let lookahead_ms = if evaluator.has_processors() { LOOKAHEAD_MS } else { 0 };
            let end_ms = spec.period.end.max(app.clock.now_ms().min(spec.period.end + lookahead_ms));
            Ok(Box::new(Self {
                app: app.clone(),
                caller: Caller::internal(tenant, &spec.base_url),
                reader: HistoryReader::new(subject.history_selection(app), progress.position(), end_ms),
                spec,
                evaluator,
                end_ms,
                batch_records: FIRST_BATCH_RECORDS,
                progress,
            }))
        })
    }

    /// The status once the receiver has got all results so far.
    pub fn status(&self) -> ReplayStatus {
        self.progress.status(&self.spec)
    }

    /// Starts one step in the background. Dropping the returned future ends the step and the replay.
    pub fn step(mut self: Box<Self>, limits: StepLimits) -> RunningStep {
        let app = self.app.clone();
        Box::pin(run_at_low_priority(&app, async move || {
            let frames = self.collect(limits).await;
            (self, frames)
        }))
    }

    async fn collect(&mut self, limits: StepLimits) -> Result<Vec<Bytes>, ApiError> {
        let started = Instant::now();
        let mut frames = Vec::new();
        let mut bytes = 0;
        let mut result = self.check_subscriptions();
        // Stop at half the number, so that the last batches do not become tiny.
        while result.is_ok()
            && self.progress.outcome.is_none()
            && 2 * frames.len() < limits.messages
            && bytes < limits.bytes
            && started.elapsed() < STEP_TIME
        {
            let count_before = frames.len();
            result = self.advance(limits.messages - count_before, &mut frames).await;
            bytes += frames[count_before..].iter().map(Bytes::len).sum::<usize>();
        }
        self.progress.results += frames.len() as u64;
        self.progress.ignored_faults += self.evaluator.take_ignored_faults();
        match result {
            Err(StepError::Temporary(error)) if frames.is_empty() => return Err(error),
            Err(StepError::Permanent(error)) => self.progress.outcome = Some(Outcome::Failed(error)),
            Ok(()) | Err(StepError::Temporary(_)) => {}
        }
        Ok(frames)
    }

    fn check_subscriptions(&self) -> Result<(), StepError> {
        let ids = self.spec.subscriptions.iter().copied();
        if ReplaySubject::of_ids(&self.app, &self.caller.principal.tenant, ids).digest() == self.spec.digest {
            return Ok(());
        }
        let restart = self.spec.restart_time(self.progress.position().time_ms);
        Err(StepError::Permanent(format!(
            "The selection or the plugins were changed or deleted meanwhile. Replay the rest from {restart}."
        )))
    }

    /// Runs the timers that are due next, or else evaluates one batch.
    async fn advance(&mut self, max_records: usize, frames: &mut Vec<Bytes>) -> Result<(), StepError> {
        let next_ms = self.reader.next_time_ms(&self.app)?;
        if next_ms.is_none() && !self.reader.is_at_end() {
            self.progress.set_position(self.reader.position());
            return Ok(());
        }
        // Timers never run ahead of the real clock, because their windows can still get readings.
        let until_ms = next_ms.unwrap_or_else(|| self.end_ms.min(self.app.clock.now_ms()));
        if self.evaluator.run_timers(until_ms, frames).await.map_err(|error| self.describe(error))? {
            return Ok(());
        }
        if next_ms.is_none() {
            self.progress.outcome = Some(Outcome::Finished(self.damage_notices()));
            return Ok(());
        }
        let mut records = self.reader.take(&BatchLimits {
            records: max_records.min(self.batch_records),
            end_ms: self.evaluator.next_tick_ms().unwrap_or(i64::MAX),
            has_one_timestamp_per_device: self.evaluator.has_processors(),
        });
        let read = records.iter().filter(|record| record.position.time_ms < self.spec.period.end).count();
        records.retain(|record| record.position.id > self.spec.after_id);
        let messages = to_messages(&self.app, &self.caller, &records);
        let count_before = frames.len();
        self.evaluator.evaluate(&messages, frames).await.map_err(|error| self.describe(error))?;
        let largest = frames[count_before..].iter().map(Bytes::len).max().unwrap_or(1);
        let max_growth = ReplayEvaluator::MAX_BATCH_MESSAGES.min(2 * self.batch_records);
        self.batch_records = (BATCH_RESULT_BYTES / largest).clamp(1, max_growth);
        self.progress.read += read as u64;
        self.progress.set_position(self.reader.position());
        Ok(())
    }

    fn describe(&self, error: EvaluationError) -> StepError {
        let EvaluationError::Fault { plugin, time_ms, device, fault } = error else {
            return StepError::Permanent(format!(
                "The replay cannot continue after {}: {error}.",
                self.status().reached
            ));
        };
        let address = self.app.inventory.external_id(&self.caller.principal.tenant, device.as_str());
        StepError::Permanent(format!(
            "The plugin {plugin} failed for the device {} at {}: {fault}. Correct the plugin, and replay the rest \
             from {}.",
            address.unwrap_or_else(|| format!("id:{device}")),
            format_ms(time_ms),
            self.spec.restart_time(time_ms)
        ))
    }

    fn damage_notices(&self) -> Vec<String> {
        let mut chunks = damaged_chunks();
        let tenant = &self.caller.principal.tenant;
        chunks.retain(|chunk| chunk.overlaps(&self.spec.period) && self.app.inventory.exists(tenant, chunk.source()));
        chunks.retain(|chunk| self.reader.selection.has_measurements_of(chunk.source()));
        chunks.iter().map(|chunk| format!("Readings may be missing, because {chunk}.")).collect()
    }
}
