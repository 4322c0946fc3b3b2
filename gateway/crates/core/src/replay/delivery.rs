//! Delivers one replay to a consumer or an output.
//!
//! Each batch is committed together with the position in history and the plugins' state, and is then offered to the
//! receiver. The next one is committed when the receiver has acknowledged it. So after a crash the plugins see no record
//! twice, and the messages of the last batch are delivered again with the ids that they had.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tidegate_base::process::fault_points;
use tidegate_engine::backlog::{ReplayBatch, ReplayReceiver, ReplayedMessage};
use tidegate_engine::output::Output;
use tidegate_engine::writer::Change;
use tidegate_store::{Statement, WriteEffect};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::background::run_at_low_priority;
use super::pace::Pace;
use super::plan::{ReplaySpec, ReplaySubject, period_to_fill};
use super::progress::{Outcome, Progress, ReplayPhase, ReplayStatus};
use super::steps::{Replay, StepLimits};
use super::stored;
use crate::App;
use crate::error::ApiError;

const MAX_BATCH_BYTES: usize = 1 << 20;
/// How often a waiting replay stores which messages have been acknowledged, and looks at its receiver.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after the store has failed.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// When the gateway stops, how long to wait for the receiver's last acknowledgements, and how often to look.
const STOP_TIMEOUT: Duration = Duration::from_millis(2500);
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The latest replay to one receiver.
pub(super) struct ReplayDelivery {
    pub(super) id: u64,
    pub(super) receiver: ReplayReceiver,
    spec: Arc<ReplaySpec>,
    state: Mutex<DeliveryState>,
    pub(super) cancelled: CancellationToken,
    /// Cancelled when no task works on the replay any more.
    pub(super) ended: CancellationToken,
}

#[derive(Clone)]
struct DeliveryState {
    /// As it is stored.
    progress: Progress,
    /// The receiver has acknowledged at least this many of its results.
    acknowledged: u64,
    /// Why the replay is waiting for the store.
    temporary_error: Option<String>,
}

/// Why the task ends before the receiver has got all results.
enum Interruption {
    /// The gateway is stopping, or the replay or its receiver has been deleted.
    Ended,
    Failed(String),
}

pub(super) fn find_output(app: &App, receiver: &ReplayReceiver) -> Option<Arc<Output>> {
    app.outputs.of_consumer(receiver.topic(), &receiver.name)
}

/// Why a receiver must not get a replay, if it must not.
pub(super) fn refusal(app: &App, receiver: &ReplayReceiver) -> Option<String> {
    let reason = find_output(app, receiver)?.settings().target.replay_refusal()?;
    Some(format!("History cannot be replayed to {}: {reason}.", receiver.name))
}

/// Why a receiver takes no messages at the moment, if that is known.
fn receiver_problem(receiver: &ReplayReceiver, output: Option<&Output>) -> Option<String> {
    match output {
        Some(output) if output.settings().paused => Some("the output is paused".to_owned()),
        Some(output) => output.status.failures().last_error.map(|error| format!("the output is failing: {error}")),
        None => (!receiver.is_connected()).then(|| "the consumer is not connected".to_owned()),
    }
}

fn dead_letter_count(app: &App, receiver: &ReplayReceiver, output: Option<&Output>) -> u64 {
    match output {
        Some(output) => output.dead_letters.totals().count,
        None => app.dead_letters.get(receiver.topic(), &receiver.name).map_or(0, |list| list.letters.totals().count),
    }
}

impl ReplayDelivery {
    /// The receiver must already have the stored batch, if there is one.
    pub(super) fn new(id: u64, receiver: ReplayReceiver, spec: ReplaySpec, progress: Progress) -> Arc<Self> {
        let acknowledged = progress.results.saturating_sub(receiver.pending_count() as u64);
        let ended = CancellationToken::new();
        if progress.is_fully_acknowledged {
            ended.cancel();
        }
        let state = Mutex::new(DeliveryState { progress, acknowledged, temporary_error: None });
        Arc::new(Self { id, receiver, spec: Arc::new(spec), state, cancelled: CancellationToken::new(), ended })
    }

    pub(super) fn is_running(&self) -> bool {
        !self.ended.is_cancelled()
    }

    pub(super) fn status(&self, app: &App) -> ReplayStatus {
        let is_running = self.is_running();
        let DeliveryState { progress, acknowledged, temporary_error } = self.state.lock().clone();
        let output = find_output(app, &self.receiver);
        let dead_letters = dead_letter_count(app, &self.receiver, output.as_deref());
        let status = ReplayStatus { dead_letters, ..progress.status(&self.spec) };
        if !is_running {
            return status;
        }
        // The receiver gets a batch a moment before its progress is recorded here.
        let sent = status.sent.saturating_sub(self.receiver.pending_count() as u64).max(acknowledged);
        let receiver_problem = receiver_problem(&self.receiver, output.as_deref());
        ReplayStatus { state: ReplayPhase::Running, sent, receiver_problem, error: temporary_error, ..status }
    }

    fn progress(&self) -> Progress {
        self.state.lock().progress.clone()
    }

    pub(super) async fn run(self: Arc<Self>, app: Arc<App>) {
        let _ended = self.ended.clone().drop_guard();
        let error = match self.deliver(&app).await {
            Ok(()) => None,
            Err(Interruption::Failed(error)) => Some(error),
            Err(Interruption::Ended) if app.stopping.is_cancelled() => return self.save_before_stop(&app).await,
            Err(Interruption::Ended) => return self.receiver.withdraw(),
        };
        let _ = self.finish(&app, error).await;
    }

    async fn deliver(&self, app: &Arc<App>) -> Result<(), Interruption> {
        self.wait_for_receiver(app).await?;
        if self.progress().outcome.is_some() {
            return Ok(());
        }
        let mut pace = Pace::new();
        let limits = |pace: &Pace| StepLimits { messages: pace.batch_messages(), bytes: MAX_BATCH_BYTES };
        let mut next_step = Some(self.open(app).await?.step(limits(&pace)));
        while let Some(step) = next_step.take() {
            let (mut replay, frames) = self.finish_work(app, step).await?;
            match frames {
                Ok(frames) => {
                    let statements = replay.evaluator.save_state();
                    let progress = replay.progress.clone();
                    next_step = progress.outcome.is_none().then(|| replay.step(limits(&pace)));
                    self.send(app, frames, statements, progress, &mut pace).await?;
                }
                Err(error) => {
                    self.wait_after(app, &error).await?;
                    self.check_receiver(app)?;
                    next_step = Some(replay.step(limits(&pace)));
                }
            }
        }
        Ok(())
    }

    /// Commits the results of a step with the plugins' state, and waits until the receiver has acknowledged them.
    async fn send(
        &self,
        app: &App,
        frames: Vec<Bytes>,
        mut statements: Vec<Statement>,
        progress: Progress,
        pace: &mut Pace,
    ) -> Result<(), Interruption> {
        let count = frames.len();
        let (messages, encoded) =
            self.finish_work(app, run_at_low_priority(app, async move || to_batch(frames))).await?;
        statements.push(stored::update(self.id, &progress, encoded));
        let batch = ReplayBatch { replay_id: self.id, receiver: self.receiver.clone(), messages };
        fault_points::point("replay-evaluated");
        let started = Instant::now();
        self.commit(app, statements, (count > 0).then_some(batch)).await?;
        let commit_time = started.elapsed();
        let results = progress.results;
        *self.state.lock() = DeliveryState { progress, acknowledged: results - count as u64, temporary_error: None };
        fault_points::point("replay-committed");
        let offered_at = Instant::now();
        self.wait_for_receiver(app).await?;
        self.state.lock().acknowledged = results;
        if count > 0 {
            pace.record(count, commit_time, offered_at.elapsed());
        }
        Ok(())
    }

    /// Waits for work that runs in the background.
    async fn finish_work<T>(
        &self,
        app: &App,
        work: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, Interruption> {
        self.unless_ended(app, work).await?.map_err(|error| {
            if app.stopping.is_cancelled() { Interruption::Ended } else { Interruption::Failed(error.to_string()) }
        })
    }

    async fn open(&self, app: &Arc<App>) -> Result<Box<Replay>, Interruption> {
        let opening = Replay::open(app, &self.receiver.topic().tenant, self.spec.clone(), self.progress());
        let mut replay =
            self.unless_ended(app, opening).await?.map_err(|error| Interruption::Failed(error.to_string()))?;
        while let Err(error) = replay.evaluator.load_state(&app.store, self.id).await {
            self.wait_after(app, &error.into()).await?;
        }
        Ok(replay)
    }

    async fn wait_for_receiver(&self, app: &App) -> Result<(), Interruption> {
        let mut stored_count = self.receiver.pending_count();
        while self.unless_ended(app, timeout(CHECK_INTERVAL, self.receiver.wait_until_acknowledged())).await?.is_err() {
            self.check_receiver(app)?;
            let pending = self.receiver.pending();
            // An empty batch is left to the next commit, which may end the replay.
            if (1..stored_count).contains(&pending.len()) {
                stored_count = pending.len();
                self.commit(app, vec![self.batch_statement(&pending)], None).await?;
            }
        }
        self.check_receiver(app)
    }

    fn check_receiver(&self, app: &App) -> Result<(), Interruption> {
        if !self.receiver.exists() {
            return Err(Interruption::Ended);
        }
        let tenant = &self.receiver.topic().tenant;
        if self.spec.subscriptions.iter().any(|id| app.subscription_index.get(tenant, *id).is_none()) {
            return Err(Interruption::Failed("A subscription of the replay has been deleted.".to_owned()));
        }
        refusal(app, &self.receiver).map_or(Ok(()), |reason| Err(Interruption::Failed(reason)))
    }

    fn batch_statement(&self, pending: &[ReplayedMessage]) -> Statement {
        stored::update(self.id, &self.progress(), stored::encode_batch(pending))
    }

    /// Stores what the receiver has acknowledged, so that it gets nothing twice after a clean restart.
    async fn save_before_stop(&self, app: &App) {
        let deadline = Instant::now() + STOP_TIMEOUT;
        while self.receiver.is_connected() && self.receiver.pending_count() > 0 && Instant::now() < deadline {
            sleep(STOP_CHECK_INTERVAL).await;
        }
        // After an error, the receiver gets the whole batch again.
        let _ = app.writer.commit_bookkeeping(vec![self.batch_statement(&self.receiver.pending())]).await;
    }

    /// Stores the end. With an `error`, the receiver does not get the rest of its batch.
    async fn finish(&self, app: &App, error: Option<String>) -> Result<(), Interruption> {
        let mut progress = Progress { is_fully_acknowledged: true, ..self.progress() };
        if let Some(error) = error {
            progress.results -= self.receiver.pending_count() as u64;
            self.receiver.withdraw();
            progress.outcome = Some(Outcome::Failed(error));
        }
        let mut statements = vec![stored::update(self.id, &progress, Bytes::new()), stored::delete_state(self.id)];
        if let Some(Outcome::Finished(_)) = progress.outcome
            && let Some(missed) = self.receiver.missed_period(app.clock.now_ms())
        {
            let needed = period_to_fill(&ReplaySubject::of_topic(app, self.receiver.topic()), missed);
            let ReplaySpec { period, created_ms, .. } = &*self.spec;
            if period.start <= needed.start && missed.ends_before(period.end, *created_ms) {
                statements.push(self.receiver.forget_missed_period(missed));
            }
        }
        self.commit(app, statements, None).await?;
        self.state.lock().progress = progress;
        Ok(())
    }

    /// Tries until the store accepts the commit. A replay takes little space, so it also runs in a full store.
    async fn commit(
        &self,
        app: &App,
        statements: Vec<Statement>,
        batch: Option<ReplayBatch>,
    ) -> Result<(), Interruption> {
        loop {
            let change = Change {
                effect: WriteEffect::Bookkeeping,
                statements: statements.clone(),
                only_appends: true,
                replayed: batch.clone().map(Box::new),
                ..Change::default()
            };
            match app.writer.commit(change).await {
                Ok(()) => return Ok(()),
                Err(error) => self.wait_after(app, &error.into()).await?,
            }
        }
    }

    async fn wait_after(&self, app: &App, error: &ApiError) -> Result<(), Interruption> {
        self.state.lock().temporary_error = Some(error.to_string());
        self.unless_ended(app, sleep(RETRY_DELAY)).await
    }

    async fn unless_ended<T>(&self, app: &App, work: impl Future<Output = T>) -> Result<T, Interruption> {
        tokio::select! {
            biased;
            () = self.cancelled.cancelled() => Err(Interruption::Ended),
            () = app.stopping.cancelled() => Err(Interruption::Ended),
            result = work => Ok(result),
        }
    }
}

/// Numbers the frames, and also returns their stored form.
fn to_batch(frames: Vec<Bytes>) -> (Arc<[ReplayedMessage]>, Bytes) {
    let messages: Arc<[_]> = (0..).zip(frames).map(|(number, frame)| ReplayedMessage { number, frame }).collect();
    let encoded = stored::encode_batch(&messages);
    (messages, encoded)
}
