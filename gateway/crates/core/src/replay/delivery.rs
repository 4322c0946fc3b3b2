//! Delivers one replay to a consumer or an output.

use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_engine::backlog::ReplayReceiver;
use tidegate_engine::output::Output;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::batch_sender::{Awaited, BatchSender, Interruption, MAX_BATCH_BYTES};
use super::pace::Pace;
use super::plan::ReplaySpec;
use super::progress::{Outcome, Progress, ReplayPhase, ReplayStatus};
use super::steps::{Replay, StepLimits};
use super::stored;
use super::work_permits::{WorkOwner, WorkPermit, WorkPermits};
use crate::App;

/// The latest replay that a person has started for one receiver.
pub(super) struct ReplayDelivery {
    id: u64,
    pub(super) sender: BatchSender,
    spec: Arc<ReplaySpec>,
    state: Mutex<DeliveryState>,
    /// Cancelled when no task works on the replay any more.
    pub(super) ended: CancellationToken,
}

#[derive(Clone)]
struct DeliveryState {
    /// As it is stored.
    progress: Progress,
    /// The receiver has acknowledged at least this many of its results.
    acknowledged: u64,
}

fn find_output(app: &App, receiver: &ReplayReceiver) -> Option<Arc<Output>> {
    app.outputs.of_consumer(receiver.topic(), &receiver.name)
}

pub(super) fn is_site_link(app: &App, receiver: &ReplayReceiver) -> bool {
    find_output(app, receiver).is_some_and(|output| output.settings().target.is_site_link())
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
        let state = Mutex::new(DeliveryState { progress, acknowledged });
        Arc::new(Self { id, sender: BatchSender::new(receiver), spec: Arc::new(spec), state, ended })
    }

    pub(super) fn receiver(&self) -> &ReplayReceiver {
        &self.sender.receiver
    }

    pub(super) fn is_running(&self) -> bool {
        !self.ended.is_cancelled()
    }

    pub(super) fn status(&self, app: &App) -> ReplayStatus {
        let is_running = self.is_running();
        let DeliveryState { progress, acknowledged } = self.state.lock().clone();
        let temporary_error = self.sender.temporary_error.lock().clone();
        let output = find_output(app, self.receiver());
        let dead_letters = dead_letter_count(app, self.receiver(), output.as_deref());
        let status = ReplayStatus { dead_letters, ..progress.status(&self.spec) };
        if !is_running {
            return status;
        }
        // The receiver gets a batch a moment before its progress is recorded here.
        let sent = status.sent.saturating_sub(self.receiver().pending_count() as u64).max(acknowledged);
        let receiver_problem = receiver_problem(self.receiver(), output.as_deref());
        ReplayStatus { state: ReplayPhase::Running, sent, receiver_problem, error: temporary_error, ..status }
    }

    fn progress(&self) -> Progress {
        self.state.lock().progress.clone()
    }

    pub(super) async fn run(self: Arc<Self>, app: Arc<App>, permits: Arc<WorkPermits>) {
        let _ended = self.ended.clone().drop_guard();
        let error = match self.deliver(&app, &permits).await {
            Ok(()) => None,
            Err(Interruption::Failed(error)) => Some(error),
            Err(_) if app.stopping.is_cancelled() => return self.sender.save_before_stop(&app).await,
            Err(_) => return self.receiver().withdraw(),
        };
        let _ = self.finish(&app, error).await;
    }

    async fn deliver(&self, app: &Arc<App>, permits: &WorkPermits) -> Result<(), Interruption> {
        let mut pace = Pace::new();
        while self.progress().outcome.is_none() {
            self.wait_for_receiver(app, Awaited::UnblockedMessages, None).await?;
            let owner = WorkOwner::Tenant(self.receiver().topic().tenant.clone());
            let permit = self.sender.unless_ended(app, permits.acquire(owner)).await?;
            match self.send_results(app, &mut pace, permit).await {
                Ok(()) | Err(Interruption::Suspended) => {}
                Err(other) => return Err(other),
            }
        }
        self.wait_for_receiver(app, Awaited::AllMessages, None).await
    }

    async fn send_results(&self, app: &Arc<App>, pace: &mut Pace, permit: WorkPermit) -> Result<(), Interruption> {
        let limits = |pace: &Pace| StepLimits { messages: pace.batch_messages(), bytes: MAX_BATCH_BYTES };
        let mut next_step = Some(self.open(app).await?.step(limits(pace)));
        while let Some(step) = next_step.take() {
            let (mut replay, messages) = self.sender.finish_work(app, step).await?;
            let messages = match messages {
                Ok(messages) => messages,
                Err(error) => {
                    self.sender.wait_after(app, &error).await?;
                    self.check(app, Some(&permit))?;
                    next_step = Some(replay.step(limits(pace)));
                    continue;
                }
            };
            let progress = replay.progress.clone();
            let mut statements = replay.evaluator.save_state();
            statements.push(stored::update_progress(self.receiver(), &progress));
            next_step = progress.outcome.is_none().then(|| replay.step(limits(pace)));
            let count = messages.len();
            let commit_time = self.sender.send(app, messages, statements.into()).await?;
            self.state.lock().progress = progress;
            let offered_at = Instant::now();
            self.wait_for_receiver(app, Awaited::UnblockedMessages, Some(&permit)).await?;
            if count > 0 {
                pace.record(count, commit_time, offered_at.elapsed());
            }
        }
        Ok(())
    }

    async fn open(&self, app: &Arc<App>) -> Result<Box<Replay>, Interruption> {
        let opening = Replay::open(app, &self.receiver().topic().tenant, self.spec.clone(), self.progress());
        let mut replay = self.sender.finish_work(app, opening).await?;
        while let Err(error) = replay.evaluator.load_state(&app.store, self.id).await {
            self.sender.wait_after(app, &error.into()).await?;
        }
        Ok(replay)
    }

    async fn wait_for_receiver(
        &self,
        app: &App,
        awaited: Awaited,
        permit: Option<&WorkPermit>,
    ) -> Result<(), Interruption> {
        self.sender.wait_for_receiver(app, awaited, || self.check(app, permit)).await?;
        let pending = self.receiver().pending_count() as u64;
        let mut state = self.state.lock();
        state.acknowledged = state.progress.results.saturating_sub(pending);
        Ok(())
    }

    /// Fails if the replay has to end, or has to give its permit to another one.
    fn check(&self, app: &App, permit: Option<&WorkPermit>) -> Result<(), Interruption> {
        if !self.receiver().exists() {
            return Err(Interruption::Ended);
        }
        let tenant = &self.receiver().topic().tenant;
        if self.spec.subscriptions.iter().any(|id| app.subscription_index.get(tenant, *id).is_none()) {
            return Err(Interruption::Failed("A subscription of the replay has been deleted.".to_owned()));
        }
        if let Some(reason) = refusal(app, self.receiver()) {
            return Err(Interruption::Failed(reason));
        }
        if permit.is_some_and(WorkPermit::must_give_way) { Err(Interruption::Suspended) } else { Ok(()) }
    }

    /// Stores the end. With an `error`, the receiver does not get the rest of its batch.
    async fn finish(&self, app: &App, error: Option<String>) -> Result<(), Interruption> {
        let mut progress = Progress { is_fully_acknowledged: true, ..self.progress() };
        if let Some(error) = error {
            progress.results -= self.receiver().pending_count() as u64;
            self.receiver().withdraw();
            progress.outcome = Some(Outcome::Failed(error));
        }
        let statements = vec![
            stored::update_progress(self.receiver(), &progress),
            self.sender.pending_statement(),
            stored::delete_state(self.id),
        ];
        self.sender.commit(app, statements).await?;
        self.state.lock().progress = progress;
        Ok(())
    }
}
