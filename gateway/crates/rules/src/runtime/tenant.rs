//! Orders the steps of one tenant and their commits, and runs its timers.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;
use tidegate_base::process::supervisor::supervised;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::store_reaction;
use tidegate_core::processing_mode::ProcessingOptions;
use tidegate_core::reported::{Reaction, ValueReport};
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_engine::writer::{ChainLink, CommitChain};
use tidegate_input::command::{RuleResult, StagedCommands, delete_statements};
use tidegate_server::http::caller::Caller;
use tidegate_store::{Statement, WriteEffect};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::actions::{StagedActions, is_store_full};
use super::context::RuleContext;
use super::live::LiveRules;
use super::rule_set::RuleSet;
use super::store_outage::StoreOutage;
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
    wakeup: Notify,
    pub(super) stop: CancellationToken,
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
    outage: StoreOutage,
    /// Ends once all steps so far have failed, or have been committed and their commands released.
    last_commit: Option<JoinHandle<()>>,
    /// When the timer task runs next.
    wake_ms: i64,
    /// By device, the arrival of the last report that rules have acted on in a full store.
    refused_until_ms: FastHashMap<u64, i64>,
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
            wakeup: Notify::new(),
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
        self.wakeup.notify_one();
    }

    /// Commits what the tenant has queued, so that a query sees it, and waits until its commands are released.
    pub(super) async fn flush(&self, steps: &mut StepState) -> Result<(), ApiError> {
        self.context.app.pipeline.submit(self.tenant(), own_request()).await?;
        if let Some(last_commit) = steps.last_commit.take() {
            let _ = last_commit.await;
        }
        Ok(())
    }

    /// Returns the rules in memory. They are loaded for the first step, and after a failure.
    pub(super) async fn begin_step(&self, steps: &mut StepState) -> Result<Box<LiveRules>, ApiError> {
        let app = &self.context.app;
        let mut live = self.take_or_load(steps).await?;
        live.engine.set_store_full(steps.outage.update(is_store_full(app), app.clock.monotonic_ms()));
        Ok(live)
    }

    async fn take_or_load(&self, steps: &mut StepState) -> Result<Box<LiveRules>, ApiError> {
        if let Some(live) = steps.live.take().filter(|_| !steps.chain.is_broken()) {
            return Ok(live);
        }
        self.flush(steps).await?;
        steps.chain = CommitChain::default();
        Ok(Box::new(LiveRules::load(&self.context, self.tenant(), self.site_id, &self.committed()).await?))
    }

    /// Runs the rules and adds their changes to `request`. If it gets a link, it must be queued before the next step.
    /// `rows` are committed only if the earlier steps are.
    pub(super) async fn finish_step(
        &self,
        steps: &mut StepState,
        mut live: Box<LiveRules>,
        set: &RuleSet,
        rows: Vec<Statement>,
        request: &mut PipelineRequest,
    ) -> Result<Reaction, ApiError> {
        let earlier_statements = request.change.statements.len();
        let earlier_effect = request.change.effect;
        request.change.statements.extend(rows);
        let mut actions = StagedActions {
            context: &self.context,
            caller: &self.caller,
            request,
            reaction: Reaction::default(),
            commands: Vec::new(),
        };
        live.step(set, &mut actions).await?;
        let StagedActions { reaction, commands, .. } = actions;
        if !commands.is_empty() {
            // The store may have become full unnoticed, and an event must not make it refuse the commands.
            request.change.effect = earlier_effect;
        }
        if !commands.is_empty() || !reaction.objects.is_empty() || !reaction.reports.is_empty() {
            request.change.defer_until = None;
        }
        // Each action comes with a statement, for the record of its firing or the deletion of its rule.
        if request.change.statements.len() > earlier_statements {
            request.change.link = Some(self.release_after_commit(steps, commands));
        }
        if live.engine.next_wake_ms().is_some_and(|wake_ms| wake_ms < steps.wake_ms) {
            self.wakeup.notify_one();
        }
        steps.live = Some(live);
        Ok(reaction)
    }

    /// Returns the link for a step's change. Its commands leave after that commit, and after those of earlier steps.
    fn release_after_commit(&self, steps: &mut StepState, commands: Vec<StagedCommands>) -> ChainLink {
        let (link, committed) = steps.chain.extend();
        let previous = steps.last_commit.take();
        steps.last_commit = Some(tokio::spawn(supervised("rule commands", async move {
            if let Some(previous) = previous {
                let _ = previous.await;
            }
            if committed.await.is_ok() {
                commands.into_iter().for_each(StagedCommands::activate);
            }
        })));
        link
    }

    /// Runs a step for the values of `request`.
    pub(super) async fn react(
        &self,
        mut reports: Vec<ValueReport>,
        request: &mut PipelineRequest,
    ) -> Result<Reaction, ApiError> {
        let app = &self.context.app;
        let mut steps = self.steps.clone().lock_owned().await;
        steps.skip_repeated(&mut reports, app.clock.now_ms());
        if is_store_full(app) {
            self.react_in_full_store(&mut steps, reports).await?;
            return Ok(Reaction::default());
        }
        let mut reaction = self.step_with_reports(&mut steps, reports, request).await?;
        if request.change.link.is_some() {
            reaction.order_guard = Some(Box::new(steps));
        }
        Ok(reaction)
    }

    async fn step_with_reports(
        &self,
        steps: &mut StepState,
        reports: Vec<ValueReport>,
        request: &mut PipelineRequest,
    ) -> Result<Reaction, ApiError> {
        let mut live = self.begin_step(steps).await?;
        live.add_reports(reports).await?;
        self.finish_step(steps, live, &self.committed(), Vec::new(), request).await
    }

    /// The reading will probably be refused, and a heater must be switched off all the same.
    async fn react_in_full_store(&self, steps: &mut StepState, reports: Vec<ValueReport>) -> Result<(), ApiError> {
        let arrivals: Vec<_> = reports.iter().map(|report| (report.device, report.arrival.received_ms)).collect();
        let mut request = own_request();
        let reaction = self.step_with_reports(steps, reports, &mut request).await?;
        store_reaction(&self.context.app, &self.caller, request, reaction).await?;
        steps.refused_until_ms.extend(arrivals);
        Ok(())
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
        live.secure_blind_instances();
        let notifications = mem::take(&mut *self.inbox.lock());
        let acknowledgements = deliver(&notifications, &mut live);
        let mut request = own_request();
        // Without actions, nobody waits for the step, and a restart would repeat all of it but a manual set.
        request.change.defer_until = live.manual_sets.is_empty().then(|| app.writer.deferred_commit_at());
        let mut reaction =
            match self.finish_step(&mut steps, live, &self.committed(), acknowledgements, &mut request).await {
                Ok(reaction) => reaction,
                Err(error) => {
                    self.put_back(notifications);
                    return Err(error);
                }
            };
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
        if let Some(last_commit) = steps.last_commit.take() {
            self.context.app.pipeline.expedite(self.tenant()).await;
            let _ = last_commit.await;
        }
    }
}

/// Returns the statements that record the notifications as delivered.
fn deliver(notifications: &[Notification], live: &mut LiveRules) -> Vec<Statement> {
    let mut finished_commands = Vec::new();
    for notification in notifications {
        match notification {
            Notification::ManualSet(command) => live.manual_sets.push(command.clone()),
            Notification::Event(event) => live.events.push(event.clone()),
            Notification::CommandResult(result) => {
                live.add_result(result);
                finished_commands.push(result.id);
            }
        }
    }
    delete_statements(finished_commands)
}

impl StepState {
    /// Removes the reports that an input submits again after a full store has refused them.
    fn skip_repeated(&mut self, reports: &mut Vec<ValueReport>, now_ms: i64) {
        reports.retain(|report| {
            let Some(&until_ms) = self.refused_until_ms.get(&report.device) else { return true };
            // If that time is in the future, the clock has been set back.
            let is_new = report.arrival.received_ms > until_ms || until_ms > now_ms;
            if is_new {
                self.refused_until_ms.remove(&report.device);
            }
            is_new
        });
    }

    fn plan_wakeup(&mut self, now_ms: i64) -> i64 {
        let next_timer_ms = self.live.as_ref().and_then(|live| live.engine.next_wake_ms());
        self.wake_ms = next_timer_ms.unwrap_or(i64::MAX).clamp(now_ms + 1, now_ms + POLL_INTERVAL_MS);
        self.wake_ms - now_ms
    }
}
