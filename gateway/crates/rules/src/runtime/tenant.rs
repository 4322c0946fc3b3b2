//! Orders the steps of one tenant and their commits, and runs its timers.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tidegate_base::message::Tenant;
use tidegate_base::process::supervisor::supervised;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::store_reaction;
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_core::reported::{Reaction, ValueReport};
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_engine::writer::CommitChain;
use tidegate_input::command::{RuleResult, StagedCommands};
use tidegate_server::http::caller::Caller;
use tidegate_store::{PreviousRun, Statement, WriteEffect};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::actions::StagedActions;
use super::context::RuleContext;
use super::live::LiveRules;
use super::missing_alarms::find_missing;
use super::rule_set::RuleSet;
use super::slow_calls::SlowCalls;
use super::store_outage::{StoreOutage, UnsavedWork};
use super::uncommitted::{ControlledValues, UncommittedReports};
use super::watched::WatchedValues;
use crate::logic::Event;

/// How soon clock jumps and deleted devices are noticed, and a failed step is repeated.
const POLL_INTERVAL_MS: i64 = 1_000;

/// The rules of one tenant.
pub(super) struct TenantRules {
    pub(super) context: Arc<RuleContext>,
    pub(super) caller: Caller,
    pub(super) site_id: u64,
    pub(super) published: RwLock<PublishedRules>,
    pub(super) edit_lock: tokio::sync::Mutex<()>,
    pub(super) steps: Arc<tokio::sync::Mutex<StepState>>,
    inbox: Mutex<Vec<Notification>>,
    commits: Arc<CommitRecord>,
    wakeup: Arc<Notify>,
    pub(super) stop: CancellationToken,
}

/// What the tasks that wait for commits tell the next load.
#[derive(Default)]
struct CommitRecord {
    /// Whether a step of this run has been committed.
    has_succeeded: AtomicBool,
    /// The reports of the steps that have failed since the last load, oldest first.
    failed_reports: Mutex<Vec<ValueReport>>,
}

/// What can be read without waiting for a step.
pub(super) struct PublishedRules {
    pub(super) committed: Arc<RuleSet>,
    /// The result of an edit in progress.
    pub(super) edited: Option<Arc<RuleSet>>,
    /// Covers both sets.
    pub(super) watched: Arc<WatchedValues>,
}

impl PublishedRules {
    pub(super) fn new(committed: Arc<RuleSet>, edited: Option<Arc<RuleSet>>) -> Self {
        let rules = edited.iter().chain([&committed]).flat_map(|set| set.active());
        Self { watched: Arc::new(WatchedValues::new(rules)), committed, edited }
    }
}

/// Something that rules must learn, other than a value.
pub(super) enum Notification {
    CommandResult(RuleResult),
    ManualSet(ValueReport),
    Event(Event),
}

/// What one step passes on to the next.
#[derive(Default)]
pub(super) struct StepState {
    /// A step takes it out, so that an error cannot leave it half updated.
    pub(super) live: Option<Box<LiveRules>>,
    chain: CommitChain,
    pub(super) outage: StoreOutage,
    uncommitted: UncommittedReports,
    pub(super) controlled: ControlledValues,
    /// Whether commands may have been sent that the committed states do not show.
    pub(super) has_unsaved_commands: bool,
    /// Ends once all steps so far have failed, or have been committed and their commands released.
    last_commit: Option<JoinHandle<()>>,
    /// When the timer task runs next.
    wake_ms: i64,
}

/// A request for a step that has no reading.
pub(super) fn own_request() -> PipelineRequest {
    let mut request = ProcessingOptions::skipping_full_topics().into_request();
    request.change.effect = WriteEffect::Bookkeeping;
    request
}

impl TenantRules {
    pub(super) fn new(
        context: Arc<RuleContext>,
        caller: Caller,
        site_id: u64,
        set: RuleSet,
        stop: CancellationToken,
    ) -> Self {
        context.count_rules(&caller.principal.tenant, &set);
        Self {
            context,
            caller,
            site_id,
            published: RwLock::new(PublishedRules::new(Arc::new(set), None)),
            edit_lock: tokio::sync::Mutex::default(),
            steps: Arc::default(),
            inbox: Mutex::default(),
            commits: Arc::default(),
            wakeup: Arc::default(),
            stop,
        }
    }

    pub(super) fn tenant(&self) -> &Tenant {
        &self.caller.principal.tenant
    }

    pub(super) fn committed(&self) -> Arc<RuleSet> {
        self.published.read().committed.clone()
    }

    pub(super) fn notify(&self, notification: Notification) {
        self.inbox.lock().push(notification);
        self.wake();
    }

    /// Makes the timer task run a step.
    pub(super) fn wake(&self) {
        self.wakeup.notify_one();
    }

    /// Commits what the tenant has queued, so that a query sees it, and waits until its commands are released.
    pub(super) async fn flush(&self, steps: &mut StepState) -> Result<(), ApiError> {
        let app = &self.context.app;
        if let Err(error) = app.pipeline.submit(self.tenant(), own_request()).await
            && !app.writer.is_rejecting()
        {
            return Err(error.into());
        }
        if let Some(last_commit) = steps.last_commit.take() {
            let _ = last_commit.await;
        }
        Ok(())
    }

    /// Returns the rules in memory, with `unsaved` set if the step cannot be stored.
    pub(super) async fn begin_step(&self, steps: &mut StepState) -> Result<Box<LiveRules>, ApiError> {
        let app = &self.context.app;
        let is_rejecting = app.writer.is_rejecting();
        let was_stored = steps.live.as_ref().is_some_and(|live| live.unsaved.is_none());
        if is_rejecting && was_stored {
            // If a queued step failed later, loading the committed states would lose what is decided from now on.
            self.flush(steps).await?;
        }
        steps.outage.follow_clock(app.topics.to_wall_ms(0));
        let mut live = self.take_or_load(steps).await?;
        // Loading may have found the store failing since.
        if is_rejecting || (live.unsaved.is_some() && app.writer.is_rejecting()) {
            live.unsaved.get_or_insert_with(UnsavedWork::default);
        } else if live.unsaved.is_some() && self.save(steps, &mut live).await.is_ok() {
            live.unsaved = None;
        }
        live.engine.set_store_condition(steps.outage.update(live.unsaved.is_some(), app.clock.monotonic_ms()));
        Ok(live)
    }

    /// The rules are loaded for the first step, and after a failure.
    async fn take_or_load(&self, steps: &mut StepState) -> Result<Box<LiveRules>, ApiError> {
        if let Some(live) = steps.live.take().filter(|_| !steps.chain.is_broken()) {
            return Ok(live);
        }
        self.flush(steps).await?;
        steps.chain = CommitChain::default();
        let uncommitted = steps.uncommitted.to_late_reports();
        let set = self.committed();
        let slow_calls = SlowCalls::new(self.wakeup.clone());
        let loading = LiveRules::load(&self.context, self.tenant(), self.site_id, &set, &steps.outage, slow_calls);
        let mut live = Box::new(loading.await?);
        if mem::take(&mut steps.has_unsaved_commands) {
            live.review_start(PreviousRun::Copy);
        } else if !self.commits.has_succeeded.load(Ordering::Acquire) {
            live.review_start(self.context.app.previous_run);
        }
        live.add_reports(uncommitted).await?;
        match find_missing(&self.context.app, self.tenant(), live.engine.open_alarms()).await {
            Ok(events) => live.events.extend(events),
            // Control must go on while the table of alarms is damaged.
            Err(error) => tracing::warn!(?error, "failed to check whether the alarms of the rules are still open"),
        }
        // A sensor may not repeat the reading that the failing store has refused.
        let failed_reports = mem::take(&mut *self.commits.failed_reports.lock());
        if self.context.app.writer.is_rejecting() {
            live.unsaved = Some(UnsavedWork::default());
            steps.outage.record_handled(&failed_reports);
            live.add_reports(failed_reports).await?;
        }
        Ok(live)
    }

    pub(super) fn record_commit(&self) {
        self.commits.has_succeeded.store(true, Ordering::Release);
    }

    /// Runs the rules and adds their changes to `request`. If it gets a link, it must be queued before the next step.
    /// `rows` are committed only if the earlier steps are. `reports` are the readings of this step.
    pub(super) async fn finish_step(
        &self,
        steps: &mut StepState,
        mut live: Box<LiveRules>,
        set: &RuleSet,
        rows: Vec<Statement>,
        request: &mut PipelineRequest,
        reports: Vec<ValueReport>,
    ) -> Result<Reaction, ApiError> {
        let earlier_statements = request.change.statements.len();
        let earlier_effect = request.change.effect;
        request.change.statements.extend(rows);
        live.add_reports(reports.clone()).await?;
        let mut actions = StagedActions::new(&self.context, &self.caller, request);
        live.step(set, &mut actions).await?;
        let StagedActions { reaction, commands, has_stored_commands, .. } = actions;
        steps.has_unsaved_commands |= live.unsaved.is_some() && !commands.is_empty();
        if has_stored_commands {
            // The store may have become full unnoticed, and an event must not make it refuse the commands.
            request.change.effect = earlier_effect;
        }
        if !commands.is_empty() || !reaction.objects.is_empty() || !reaction.reports.is_empty() {
            request.change.defer_until = None;
        }
        // Each stored action comes with a statement, for the record of its firing or a change of a desired value.
        if request.change.statements.len() > earlier_statements {
            let (link, committed) = steps.chain.extend();
            request.change.link = Some(link);
            self.release_commands(steps, commands, Some((committed, reports)));
        } else if !commands.is_empty() {
            self.release_commands(steps, commands, None);
        }
        if live.engine.next_wake_ms().is_some_and(|wake_ms| wake_ms < steps.wake_ms) {
            self.wakeup.notify_one();
        }
        steps.live = Some(live);
        Ok(reaction)
    }

    /// Lets a step's commands leave after those of earlier steps, and after its commit if it has one.
    fn release_commands(
        &self,
        steps: &mut StepState,
        commands: Vec<StagedCommands>,
        commit: Option<(oneshot::Receiver<()>, Vec<ValueReport>)>,
    ) {
        let previous = steps.last_commit.take();
        let record = self.commits.clone();
        steps.last_commit = Some(tokio::spawn(supervised("rule commands", async move {
            if let Some(previous) = previous {
                let _ = previous.await;
            }
            if let Some((committed, reports)) = commit {
                if committed.await.is_err() {
                    return record.failed_reports.lock().extend(reports);
                }
                record.has_succeeded.store(true, Ordering::Release);
            }
            commands.into_iter().for_each(StagedCommands::activate);
        })));
    }

    /// Runs a step for the values of `request`.
    pub(super) async fn react(
        &self,
        mut reports: Vec<ValueReport>,
        request: &mut PipelineRequest,
    ) -> Result<Reaction, ApiError> {
        let mut steps = self.steps.clone().lock_owned().await;
        let live = self.begin_step(&mut steps).await?;
        steps.outage.skip_handled(&mut reports, self.context.app.clock.now_ms());
        if live.unsaved.is_some() {
            steps.outage.record_handled(&reports);
        }
        if request.change.defer_until.is_none() {
            reports.iter().for_each(|report| steps.controlled.forget(report.device));
        } else if self.update_controlled(&mut steps, &reports) {
            request.change.defer_until = None;
        }
        let deferred = request.change.defer_until.map(|_| Arc::new(reports.clone()));
        let mut reaction = self.finish_step(&mut steps, live, &self.committed(), Vec::new(), request, reports).await?;
        if request.change.link.is_some() {
            reaction.order_guard = Some(Box::new(steps));
        } else if let Some(reports) = deferred {
            steps.uncommitted.add(&reports);
            reaction.uncommitted = Some(reports);
        }
        Ok(reaction)
    }

    /// Returns whether one of the [`ControlledValues`] has changed.
    fn update_controlled(&self, steps: &mut StepState, reports: &[ValueReport]) -> bool {
        let watched = self.published.read().watched.clone();
        let mut has_changed = false;
        for report in reports {
            let watch = watched.of_device(&self.context.app.inventory, report.device);
            for reading in report.readings.iter().filter(|reading| watch.is_controlled(&reading.name)) {
                has_changed |= steps.controlled.update(report.device, reading);
            }
        }
        has_changed
    }

    /// See [`LiveRules::reload_value`]. The next step completes it.
    pub(super) async fn reload_value(&self, device: u64, value: &str, until_ms: i64) -> Result<(), ApiError> {
        let mut steps = self.steps.lock().await;
        // Rules that are not in memory load all values anyway.
        let Some(live) = &mut steps.live else { return Ok(()) };
        self.wakeup.notify_one();
        live.reload_value(device, value, until_ms).await
    }

    /// Runs timers and notifications until the gateway stops or the tenant is removed.
    pub(super) async fn run(self: Arc<Self>) {
        while !self.stop.is_cancelled() {
            let delay_ms = self.run_due().await.unwrap_or_else(|error| {
                tracing::debug!(%error, "rules cannot run; will retry");
                POLL_INTERVAL_MS
            });
            let delay = Duration::from_millis(delay_ms.unsigned_abs());
            self.stop.run_until_cancelled(timeout(delay, self.wakeup.notified())).await;
        }
    }

    /// Runs a step without waiting for its commit. Returns the time until the next.
    pub(super) async fn run_due(self: &Arc<Self>) -> Result<i64, ApiError> {
        let app = &self.context.app;
        let mut steps = self.steps.clone().lock_owned().await;
        steps.wake_ms = i64::MIN;
        let mut live = self.begin_step(&mut steps).await?;
        live.forget_removed_devices().await?;
        let notifications = mem::take(&mut *self.inbox.lock());
        deliver(&notifications, &mut live);
        live.secure_blind_instances();
        let mut request = own_request();
        // Without actions, nobody waits for the step, and a restart would repeat all of it but a manual set.
        request.change.defer_until = live.manual_sets.is_empty().then(|| app.writer.deferred_commit_at());
        let mut reaction =
            match self.finish_step(&mut steps, live, &self.committed(), Vec::new(), &mut request, Vec::new()).await {
                Ok(reaction) => reaction,
                Err(error) => {
                    self.put_back(notifications);
                    return Err(error);
                }
            };
        self.save_if_due(&mut steps).await;
        let delay_ms = steps.plan_wakeup(app.clock.now_ms());
        if request.change.link.is_some() {
            reaction.order_guard = Some(Box::new(steps));
            let rules = self.clone();
            tokio::spawn(supervised("rule commit", async move {
                if store_reaction(&rules.context.app, &rules.caller, request, reaction).await.is_err() {
                    rules.put_back(notifications);
                }
            }));
        }
        Ok(delay_ms)
    }

    fn put_back(&self, notifications: Vec<Notification>) {
        let mut inbox = self.inbox.lock();
        inbox.extend(notifications);
        // Several failed steps return theirs in any order.
        inbox.sort_by_key(|notification| match notification {
            Notification::CommandResult(result) => result.id,
            Notification::ManualSet(_) | Notification::Event(_) => 0,
        });
    }

    /// Waits until the steps so far are committed, and their commands released.
    pub(super) async fn settle(&self) {
        let mut steps = self.steps.lock().await;
        self.save_if_due(&mut steps).await;
        if let Some(last_commit) = steps.last_commit.take() {
            self.context.app.pipeline.expedite(self.tenant()).await;
            let _ = last_commit.await;
        }
    }
}

fn deliver(notifications: &[Notification], live: &mut LiveRules) {
    for notification in notifications {
        match notification {
            Notification::ManualSet(command) => live.manual_sets.push(command.clone()),
            Notification::Event(event) => live.events.push(event.clone()),
            Notification::CommandResult(result) => live.add_result(result),
        }
    }
}

impl StepState {
    /// Holds back the commands of all further steps until the sender of `released` is dropped.
    pub(super) fn delay_commands(&mut self, released: oneshot::Receiver<()>) {
        let previous = self.last_commit.take();
        self.last_commit = Some(tokio::spawn(supervised("rule commands", async move {
            if let Some(previous) = previous {
                let _ = previous.await;
            }
            let _ = released.await;
        })));
    }

    fn plan_wakeup(&mut self, now_ms: i64) -> i64 {
        let next_timer_ms = self.live.as_ref().and_then(|live| live.engine.next_wake_ms());
        self.wake_ms = next_timer_ms.unwrap_or(i64::MAX).clamp(now_ms + 1, now_ms + POLL_INTERVAL_MS);
        self.wake_ms - now_ms
    }
}
