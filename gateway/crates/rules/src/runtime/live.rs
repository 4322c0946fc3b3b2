//! The state of a tenant's rules in memory, and the step that advances it. After an error, it must be loaded again.

use std::collections::{BTreeSet, HashMap};
use std::mem;
use std::sync::Arc;

use tidegate_base::message::Tenant;
use tidegate_base::process::supervisor::supervised;
use tidegate_core::App;
use tidegate_core::devices::pair::DevicePair;
use tidegate_core::error::ApiError;
use tidegate_core::reported::{Arrival, ValueReport};
use tidegate_engine::state_limits::StateLimits;
use tidegate_engine::subscription_plugin_loader::LoadMode;
use tidegate_engine::writer::WriteError;
use tidegate_input::command::{CommandAction, CommandState, RuleResult, delete_statements};
use tidegate_plugin::{DeviceValue, MemoryOwner, PluginInstance, RuleMode, UseItem};
use tidegate_store::{PreviousRun, Statement};

use super::actions::StagedActions;
use super::context::RuleContext;
use super::devices::{KnownDevices, find};
use super::firings::{ActionOutcome, FiringRecord};
use super::quality::{FoundStale, ReportedStale};
use super::results::{RefusedTarget, finished_event, refused_event};
use super::rule_set::{Definition, RuleSet, load_plugin};
use super::slow_calls::SlowCalls;
use super::state_store::{MAX_FIRINGS_PER_RULE, StateStore};
use super::store_outage::{StoreOutage, UnsavedWork};
use super::watched::WatchedValues;
use super::{current_values, firing_times, names};
use crate::logic::HardwareSwap;
use crate::logic::{
    Cause, DeletedReadings, DesiredStatus, Doubt, Effect, Event, Firing, Freshness, Limits, RuleEngine,
    SandboxEvaluator, SlowRun, TimedEvent,
};
use crate::metrics;
use crate::spec::{Name, Rule};

/// A refused `set` goes back to its rule within the step. If that causes further refusals, they wait for the next one.
const MAX_ROUNDS: usize = 4;

/// Returns the wall time and the sum of its jumps, including those between two runs, with no jump between the two.
fn read_clock(app: &App) -> (i64, i64) {
    loop {
        let offset_ms = app.topics.to_wall_ms(0);
        let now_ms = app.clock.now_ms();
        if app.topics.to_wall_ms(0) == offset_ms {
            return (now_ms, offset_ms);
        }
    }
}

fn limits(context: &RuleContext, tenant: &Tenant) -> Limits {
    Limits {
        instances: context.instances.allowance(tenant),
        timers: context.timers.allowance(tenant),
        firings_per_minute: context.app.config.rules.firings_per_minute,
    }
}

/// A user's run of a rule, during its step.
pub(super) struct PendingRun {
    pub(super) user: String,
    /// The firing, or why there is none.
    pub(super) result: Result<FiringRecord, String>,
    /// What has to be evaluated first, because the rule is slow.
    pub(super) slow_run: Option<SlowRun>,
}

pub(super) struct LiveRules {
    context: Arc<RuleContext>,
    tenant: Tenant,
    pub(super) engine: RuleEngine,
    pub(super) evaluator: SandboxEvaluator,
    slow_calls: SlowCalls,
    pub(super) states: StateStore,
    devices: KnownDevices,
    stale: ReportedStale,
    /// The sum of the clock's jumps that the engine knows.
    clock_offset_ms: i64,
    /// What the next step shows to the engine.
    pub(super) events: Vec<Event>,
    /// The commands of users and uplinks, which the next step turns into events.
    pub(super) manual_sets: Vec<ValueReport>,
    /// What the engine has decided outside a step, for removed rules and devices.
    firings: Vec<Firing>,
    /// By rule, why an action of its last firing has failed. The engine knows that only of what it repeats.
    pub(super) failed_actions: HashMap<Name, String>,
    /// The stored commands whose results the next step handles.
    finished_commands: Vec<u64>,
    pub(super) run: Option<PendingRun>,
    /// Present while steps run only in memory.
    pub(super) unsaved: Option<UnsavedWork>,
}

impl LiveRules {
    pub(super) async fn load(
        context: &Arc<RuleContext>,
        tenant: &Tenant,
        site_id: u64,
        set: &RuleSet,
        outage: &StoreOutage,
        slow_calls: SlowCalls,
    ) -> Result<Self, ApiError> {
        let app = &context.app;
        let mut states = StateStore::load(&app.store, site_id).await?;
        let mut instances = states.instances();
        let addresses: BTreeSet<Name> = instances.values().flatten().map(|(address, _)| address.clone()).collect();
        // The rules start on the clock with which they were stored, and then follow its jumps since.
        let (now_ms, current_offset_ms) = read_clock(app);
        let offset_ms = states.clock_offset_ms().unwrap_or(current_offset_ms);
        states.set_clock_offset_ms(offset_ms);
        let mut engine = RuleEngine::new(set.calendar.clone(), limits(context, tenant));
        engine.plugin_states().limits = StateLimits::from(&app.config);
        let start_ms = now_ms - current_offset_ms + offset_ms;
        engine.restore_desired(states.desired_values(), start_ms);
        for rule in set.active() {
            let stored = instances.remove(&rule.name).unwrap_or_default();
            engine.insert_rule(rule.clone(), stored, start_ms);
        }
        engine.restore_waiting(&states.waiting_steps());
        let mut live = Self {
            context: context.clone(),
            tenant: tenant.clone(),
            engine,
            evaluator: SandboxEvaluator::new(app.plugins.clone(), tenant.clone(), RuleMode::Live),
            slow_calls,
            states,
            devices: KnownDevices::default(),
            stale: ReportedStale::default(),
            clock_offset_ms: offset_ms,
            events: Vec::new(),
            manual_sets: Vec::new(),
            firings: Vec::new(),
            failed_actions: HashMap::new(),
            finished_commands: Vec::new(),
            run: None,
            unsaved: None,
        };
        for address in addresses {
            if !address.is_empty() && !live.devices.is_current(app, tenant, &address).await? {
                live.remove_device(&address);
            }
        }
        let rules: Vec<_> = set.active().collect();
        live.prepare(set, &rules, outage).await?;
        Ok(live)
    }

    /// Lets the next step check what the end of the previous run calls into question.
    pub(super) fn review_start(&mut self, previous_run: PreviousRun) {
        let app = &self.context.app;
        let doubt = Doubt::from(previous_run);
        self.events.push(Event::Started { doubt, is_clock_trusted: app.clock.is_trusted() });
    }

    /// Returns the time, after informing the engine of any change of the clock.
    fn sync_clock(&mut self) -> i64 {
        let (now_ms, offset_ms) = read_clock(&self.context.app);
        if offset_ms != self.clock_offset_ms {
            self.engine.clock_changed(offset_ms - self.clock_offset_ms, now_ms);
            self.states.set_clock_offset_ms(offset_ms);
            self.clock_offset_ms = offset_ms;
        }
        now_ms
    }

    /// Loads a rule's plugin in the background, because other rules must not wait until it is compiled and configured.
    fn prepare_plugin(&mut self, rule: &Rule, loaded: Option<PluginInstance>) {
        let Some(mut named) = rule.plugin.clone().filter(|_| loaded.is_none()) else {
            return self.evaluator.set_plugin(&rule.name, loaded);
        };
        let slot = self.evaluator.expect_plugin(&rule.name);
        let app = self.context.app.clone();
        let tenant = self.tenant.clone();
        let name = rule.name.clone();
        tokio::spawn(supervised("rule plugin", async move {
            let plugin = load_plugin(&app, &tenant, LoadMode::Lenient, &name, Some(&mut named)).await;
            let _ = slot.set(plugin.unwrap_or_else(|error| {
                tracing::error!(%error, rule = &*name, "the plugin of a rule cannot be loaded");
                None
            }));
        }));
    }

    fn charge_plugin_state(&mut self, rule: &Rule) {
        let account = rule.plugin.as_ref().map(|named| {
            let item = UseItem::Rule((*rule.name).into());
            let owner = MemoryOwner { tenant: self.tenant.clone(), item, plugin: named.plugin.as_str().into() };
            self.context.app.plugins.memory().state_account(owner)
        });
        self.engine.plugin_states().set_account(&rule.name, account);
    }

    /// Loads the plugins and current values of rules of `set` that have just been inserted.
    async fn prepare(&mut self, set: &RuleSet, rules: &[&Arc<Rule>], outage: &StoreOutage) -> Result<(), ApiError> {
        for rule in rules {
            self.charge_plugin_state(rule);
            self.prepare_plugin(rule, set.definitions[&rule.name].plugin.clone());
        }
        let app = &self.context.app;
        let watched = WatchedValues::new(rules.iter().copied());
        let mut stored = current_values::load(app, &self.tenant, &watched).await?;
        outage.update_stored(&mut stored);
        let mut stale = None;
        if !app.writer.is_rejecting() {
            // After an error, the next poll finds them.
            stale = FoundStale::load(app, &self.tenant, &watched).await.ok();
        }
        self.add_stored(stored).await?;
        if let Some(stale) = stale {
            self.add_quality(stale, true).await?;
        }
        Ok(())
    }

    pub(super) async fn add_quality(&mut self, found: FoundStale, is_stored: bool) -> sqlx::Result<()> {
        let events = self.stale.update(&self.context.app, &self.tenant, &mut self.devices, found, is_stored).await?;
        self.events.extend(events);
        Ok(())
    }

    /// Replaces a reading that may have been deleted by the one that the store now has.
    pub(super) async fn reload_value(&mut self, device: u64, value: &str, until_ms: i64) -> Result<(), ApiError> {
        let app = &self.context.app;
        let addresses = self.devices.all_addresses(app, &self.tenant, device).await?.cloned().collect();
        let stored = current_values::load_one(app, device, value).await?;
        let now_ms = self.sync_clock();
        self.engine.forget_readings(&DeletedReadings { addresses, value, until_ms }, now_ms);
        self.add_stored(stored).await
    }

    async fn add_stored(&mut self, stored: Vec<ValueReport>) -> Result<(), ApiError> {
        let app = &self.context.app;
        for report in stored {
            let report = self.devices.address_report(app, &self.tenant, report, Freshness::Stored).await?;
            self.events.push(Event::Report(report));
        }
        Ok(())
    }

    /// Changes from one set to another, which differ only in their settings and the named rules.
    pub(super) async fn edit(
        &mut self,
        before: &RuleSet,
        after: &RuleSet,
        names: &[Name],
        outage: &StoreOutage,
    ) -> Result<(), ApiError> {
        let now_ms = self.sync_clock();
        if before.calendar != after.calendar {
            self.engine.set_calendar(after.calendar.clone(), now_ms);
        }
        let mut inserted = Vec::new();
        for name in names {
            self.failed_actions.remove(name);
            if let Some(rule) = after.definitions.get(name).and_then(Definition::active) {
                self.engine.insert_rule(rule.clone(), Vec::new(), now_ms);
                inserted.push(rule);
            } else {
                self.end_rule(name);
            }
            if !after.definitions.contains_key(name) {
                self.states.remove_firings(name);
            }
        }
        self.prepare(after, &inserted, outage).await
    }

    /// Stops a rule as its deletion does. The next step sends its last commands.
    pub(super) fn end_rule(&mut self, name: &Name) {
        let now_ms = self.sync_clock();
        self.firings.extend(self.engine.remove_rule(name, now_ms));
        self.engine.plugin_states().set_account(name, None);
        self.evaluator.set_plugin(name, None);
    }

    pub(super) async fn add_reports(&mut self, reports: Vec<ValueReport>) -> Result<(), ApiError> {
        for report in reports {
            let origin = match report.arrival {
                // Discovery reads old retained states again at each scan, so they only fill gaps.
                Arrival { skips_history: true, .. } => Freshness::Stored,
                Arrival { is_retained: true, .. } => Freshness::Retained,
                Arrival { is_late: true, .. } => Freshness::Late,
                _ => Freshness::Live,
            };
            let report = self.devices.address_report(&self.context.app, &self.tenant, report, origin).await?;
            self.events.push(Event::Report(report));
        }
        Ok(())
    }

    pub(super) fn add_result(&mut self, result: &RuleResult) {
        self.events.extend(finished_event(result));
        if result.is_stored {
            self.finished_commands.push(result.id);
        }
        let is_publication = matches!(result.action, CommandAction::Publish { .. });
        if is_publication
            && !result.is_safe
            && result.state == CommandState::Failed
            && self.engine.has_rule(&result.rule)
        {
            self.note_failed_action(result.rule.as_str().into(), result.reason.as_deref().unwrap_or_default());
        }
        // These have no operation in which to look up their result later.
        if is_publication || !result.is_stored {
            let outcome =
                ActionOutcome { command: None, result: Some(result.state.into()), reason: result.reason.clone() };
            self.states.set_outcome(&result.rule, result.id, &outcome);
        }
    }

    pub(super) async fn forget_removed_devices(&mut self) -> Result<(), ApiError> {
        for address in self.devices.take_removed(&self.context.app, &self.tenant).await? {
            self.remove_device(&address);
        }
        Ok(())
    }

    /// The values that rules desire of a device, under any of its addresses.
    pub(super) async fn desired_values(&mut self, device: u64) -> sqlx::Result<Vec<DesiredStatus>> {
        let addresses = self.devices.all_addresses(&self.context.app, &self.tenant, device).await?;
        Ok(addresses.flat_map(|address| self.engine.desired_values(address)).collect())
    }

    /// Lets the next step run a rule for a user.
    pub(super) async fn add_run(&mut self, rule: &Rule, run: PendingRun, evaluated: Option<SlowRun>) {
        let app = &self.context.app;
        let mut devices = Vec::new();
        let targets: Vec<_> = rule.set_targets().collect();
        for target in targets {
            // A store that cannot be read must not keep a safe scene from running.
            let Ok(Some(id)) = find(app, &self.tenant, &target.device).await else { continue };
            let Ok(addresses) = self.devices.all_addresses(app, &self.tenant, id).await else { continue };
            let mut addresses: Vec<_> = addresses.cloned().collect();
            if !addresses.contains(&target.device) {
                addresses.push(target.device.clone());
            }
            devices.push(addresses);
        }
        self.run = Some(run);
        self.events.push(Event::Run { rule: rule.name.clone(), devices, evaluated: evaluated.map(Box::new) });
    }

    /// Waits for the next poll if a person's command is queued. The safe command would replace that one, but the rules
    /// would take the person's for the later request, and give up the safe state.
    pub(super) fn secure_blind_instances(&mut self) {
        if !self.manual_sets.is_empty() {
            return;
        }
        let now_ms = self.sync_clock();
        self.engine.secure_blind_instances(now_ms);
    }

    fn remove_device(&mut self, address: &str) {
        let now_ms = self.sync_clock();
        self.firings.extend(self.engine.remove_device(address, now_ms));
    }

    /// Runs the events and the timers that are due, and stages all that follows from them.
    pub(super) async fn step(&mut self, set: &RuleSet, actions: &mut StagedActions<'_>) -> Result<(), ApiError> {
        let now_ms = self.sync_clock();
        self.engine.set_limits(limits(&self.context, &self.tenant));
        for mut command in mem::take(&mut self.manual_sets) {
            self.add_device_units(&mut command).await;
            let command =
                self.devices.address_report(&self.context.app, &self.tenant, command, Freshness::Live).await?;
            self.events.push(Event::ManualSet(command));
        }
        self.events.extend(self.slow_calls.take_results());
        for _ in 0..MAX_ROUNDS {
            let mut firings = self.decide(now_ms).await?;
            for firing in firings.iter_mut().filter(|firing| firing.cause == Cause::CommandFailed) {
                names::rewrite_failure(&self.context.app, &self.tenant, set, firing).await;
            }
            let outcomes = actions.stage(&firings, self.unsaved.as_mut()).await?;
            let mut fired: Vec<_> = firings.into_iter().zip(outcomes).collect();
            for (firing, outcomes) in &fired {
                self.note_failures(firing, outcomes).await;
            }
            // A deleted rule still finishes its safe commands and clears its alarms, but leaves no record.
            fired.retain(|(firing, _)| firing.cause != Cause::Refresh && set.definitions.contains_key(&firing.rule));
            self.record(fired);
            if self.events.is_empty() {
                break;
            }
        }
        self.collect_changes();
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.finished_commands.append(&mut self.finished_commands);
        } else {
            let statements = &mut actions.request.change.statements;
            statements.extend(delete_statements(mem::take(&mut self.finished_commands)));
            self.states.write(statements);
        }
        let (instances, timers) = self.engine.usage();
        self.context.instances.set_used(&self.tenant, instances);
        self.context.timers.set_used(&self.tenant, timers);
        Ok(())
    }

    /// A person's command has the unit of its device. If that cannot be read, the number counts as it is.
    async fn add_device_units(&self, command: &mut ValueReport) {
        let inputs = &self.context.inputs;
        for reading in &mut command.readings {
            if !matches!(reading.value, Some(DeviceValue::Number(_))) {
                continue;
            }
            let Ok(Some(route)) = inputs.command_route(&self.tenant, command.device, &reading.name).await else {
                continue;
            };
            let units = inputs.number_units(&self.tenant, command.device, &[route]).await.unwrap_or_default();
            reading.unit = units.into_values().next().map(|units| units.device.into());
        }
    }

    fn collect_changes(&mut self) {
        for change in self.engine.take_changes() {
            self.states.set_instance(change);
        }
        for (key, bytes) in self.engine.take_desired_changes() {
            self.states.set_desired(&key, bytes);
        }
        for (number, bytes) in self.engine.take_waiting_changes() {
            self.states.set_waiting_step(number, bytes);
        }
    }

    /// Adds the statements that store what a replacement means for the desired values. No step may run until that
    /// replacement is committed, or the commands would reach the wrong hardware.
    pub(super) async fn replace_hardware(
        &mut self,
        devices: DevicePair,
        statements: &mut Vec<Statement>,
    ) -> sqlx::Result<()> {
        let app = &self.context.app;
        let kept: Vec<_> = self.devices.all_addresses(app, &self.tenant, devices.kept).await?.cloned().collect();
        let new: Vec<_> = self.devices.all_addresses(app, &self.tenant, devices.retired).await?.cloned().collect();
        let retired = format!("id:{}", devices.retired);
        let now_ms = self.sync_clock();
        self.engine.replace_hardware(&HardwareSwap { kept: &kept, new: &new, retired: &retired }, now_ms);
        self.collect_changes();
        self.states.write(statements);
        Ok(())
    }

    async fn decide(&mut self, now_ms: i64) -> Result<Vec<Firing>, WriteError> {
        let inputs: Vec<_> =
            mem::take(&mut self.events).into_iter().map(|event| TimedEvent { at_ms: now_ms, event }).collect();
        let outcome = self.engine.process(&inputs, now_ms, &mut self.evaluator).await;
        if outcome.is_interrupted {
            return Err(WriteError::Stopping);
        }
        for call in outcome.slow_calls {
            self.slow_calls.start(call, &self.evaluator);
        }
        for reason in outcome.faults {
            metrics::RULE_FAULTS.of(reason).increment(1);
        }
        if let Some(run) = &mut self.run {
            run.slow_run = run.slow_run.take().or(outcome.slow_run);
            if let Some(refusal) = outcome.run_refusal {
                run.result = Err(refusal);
            }
        }
        self.firings.extend(outcome.firings);
        Ok(mem::take(&mut self.firings))
    }

    async fn note_failures(&mut self, firing: &Firing, outcomes: &[ActionOutcome]) {
        if !firing.effects.is_empty() && firing.cause != Cause::Refresh {
            self.failed_actions.remove(&firing.rule);
        }
        for (effect, outcome) in firing.effects.iter().zip(outcomes) {
            let Some(reason) = &outcome.reason else { continue };
            if matches!(effect, Effect::Set { .. }) || effect.options().is_safe {
                metrics::RULE_FAULTS.of("action").increment(1);
                let target = self.describe_target(effect).await;
                self.events.push(refused_event(firing, effect, reason, target));
            } else if self.engine.has_rule(&firing.rule) {
                self.note_failed_action(firing.rule.clone(), reason);
            }
        }
    }

    async fn describe_target(&self, effect: &Effect) -> RefusedTarget {
        let Effect::Set { target, to, .. } = effect else { return RefusedTarget::Other };
        let device = match find(&self.context.app, &self.tenant, &target.device).await {
            Ok(Some(device)) => device,
            Ok(None) => return RefusedTarget::NoDevice,
            Err(_) => return RefusedTarget::Other,
        };
        match self.context.inputs.command_route(&self.tenant, device, &target.value).await {
            Ok(Some(route)) if route.settable.is_at_most_once_for(Some(to)) => RefusedTarget::AtMostOnce,
            _ => RefusedTarget::Other,
        }
    }

    fn note_failed_action(&mut self, rule: Name, reason: &str) {
        metrics::RULE_FAULTS.of("action").increment(1);
        self.failed_actions.insert(rule, format!("an action has failed: {reason}"));
    }

    fn record(&mut self, mut fired: Vec<(Firing, Vec<ActionOutcome>)>) {
        fired.sort_by(|(first, _), (second, _)| first.rule.cmp(&second.rule));
        for of_rule in fired.chunk_by(|(first, _), (second, _)| first.rule == second.rule) {
            metrics::RULE_FIRINGS.increment(of_rule.len() as u64);
            // A rule that only computes values fires with every reading, and its result has a history of its own.
            let acts = |firing: &&Firing| firing.effects.iter().any(|effect| !matches!(effect, Effect::Store { .. }));
            let lines = of_rule.iter().map(|(firing, _)| firing).filter(acts).map(firing_times::encode);
            self.states.add_firing_times(&of_rule[0].0.rule, lines);
            // In a burst, do not render the firings that the later ones displace.
            for (firing, outcomes) in &of_rule[of_rule.len().saturating_sub(MAX_FIRINGS_PER_RULE)..] {
                let mut record = FiringRecord::new(firing);
                for (action, outcome) in record.actions.iter_mut().zip(outcomes) {
                    action.outcome = outcome.clone();
                }
                if let Some(run) = self.run.as_mut().filter(|_| firing.cause == Cause::Manual) {
                    record.user = Some(run.user.clone());
                    run.result = Ok(record.clone());
                }
                self.states.add_firing(&firing.rule, &record);
            }
        }
    }
}
