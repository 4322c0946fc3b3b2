//! The pending commands in memory, and the results that wait for their commit or for the rules.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;
use tidegate_broker::Transmission;
use tidegate_core::discrete::ONLINE;
use tidegate_plugin::{DeviceValue, EncodedCommand};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::batch_queues::BatchQueues;
use super::device_memory::DeviceMemory;
use super::lifecycle::{DeviceState, Lifecycle, TransmissionState};
use super::limits::CommandPermit;
use super::model::{Command, CommandAction, CommandIssuer, CommandOutcome, CommandState, RuleResult};
use crate::CommandMessage;
use crate::metrics;

/// How many finished commands that were not stored users can still look up.
const MAX_FINISHED_UNSTORED: usize = 256;
/// If the rules do not take their results, the oldest ones are dropped at this limit.
const MAX_RULE_RESULTS: usize = 100_000;

/// The message of a pending command.
pub(super) enum Encoding {
    Needed,
    InProgress,
    Done(CommandMessage),
}

pub(super) struct PendingCommand {
    pub(super) command: Arc<Command>,
    pub(super) lifecycle: Lifecycle,
    pub(super) encoding: Encoding,
    /// Dropping it withdraws the message from all queues.
    pub(super) transmission: Option<Transmission>,
    /// Commands that were activated earlier have lower positions.
    pub(super) position: u64,
    /// Whether it has reached the device, once its site has answered.
    pub(super) was_received_at_site: Option<bool>,
    /// Its key in [`Outbox::schedule`].
    next_step: Instant,
    _permit: CommandPermit,
}

impl PendingCommand {
    /// `now` and `now_ms` are the same moment on the monotonic clock and on the wall clock.
    pub(super) fn new(command: Command, permit: CommandPermit, now: Instant, now_ms: i64) -> Self {
        let encoding = match &command.body.action {
            CommandAction::Set { .. } => Encoding::Needed,
            CommandAction::Publish { topic, payload, .. } => {
                let message = EncodedCommand { topic: topic.clone(), payload: payload.clone().into() };
                Encoding::Done(CommandMessage::Mqtt(message))
            }
        };
        let lifecycle = Lifecycle::new(command.body.policy, now, now_ms);
        let mut lifecycle = lifecycle.with_value(command.body.value.clone()).with_step(command.body.step);
        if let Some(relay) = &command.body.relay {
            lifecycle.deadline = lifecycle.deadline.min(relay.deadline);
        }
        let command = Arc::new(command);
        Self {
            command,
            lifecycle,
            encoding,
            transmission: None,
            position: 0,
            was_received_at_site: None,
            next_step: now,
            _permit: permit,
        }
    }

    /// Returns the lifecycle, after updating it with the progress of the transmission.
    pub(super) fn progress(&mut self) -> &mut Lifecycle {
        if let Some(transmission) = &self.transmission {
            // Read in the order of the stages. Otherwise a message that moves on meanwhile would seem lost.
            let is_queued = !transmission.is_settled();
            let awaits_acknowledgement = transmission.awaits_acknowledgement();
            let is_delivered = transmission.is_delivered();
            self.lifecycle.record_transmission(TransmissionState {
                sent_ms: transmission.sent_ms(),
                is_queued,
                awaits_acknowledgement,
                is_delivered,
                has_direct_receiver: transmission.has_direct_receiver,
            });
        }
        &mut self.lifecycle
    }

    /// Ends the transmission, and records how far it got.
    pub(super) fn withdraw(&mut self) {
        if let Some(transmission) = &mut self.transmission {
            transmission.withdraw();
        }
        self.progress();
        self.transmission = None;
    }
}

/// A stored command whose result waits for its commit.
pub(super) struct FinishedCommand {
    pub(super) command: Arc<Command>,
    pub(super) outcome: CommandOutcome,
    /// What the rule gets after the commit. The rule then deletes the command's row.
    pub(super) rule_result: Option<RuleResult>,
}

impl FinishedCommand {
    /// Takes the rule's result before the commit, which then also deletes the row.
    fn take_early_result(&mut self) -> Option<RuleResult> {
        self.rule_result.take().map(|result| RuleResult { is_stored: false, ..result })
    }

    /// Whether a user or an alarm waits for the result. Other results share a later commit.
    pub(super) fn is_urgent(&self) -> bool {
        let is_of_rule = matches!(self.command.body.origin, CommandIssuer::Rule { .. });
        let is_unexpected = matches!(self.outcome.state, CommandState::Failed | CommandState::Cancelled);
        !is_of_rule || (is_unexpected && self.command.target().is_some())
    }
}

#[derive(Default)]
pub(super) struct Outbox {
    pending: FastHashMap<u64, Box<PendingCommand>>,
    /// When each pending command takes its next step.
    schedule: BTreeSet<(Instant, u64)>,
    /// The pending command for each value of each device. Buttons are not listed.
    by_target: FastHashMap<u64, FastHashMap<String, u64>>,
    /// The newest publication on each topic, while it is pending.
    by_topic: HashMap<(Tenant, String), u64>,
    /// The pending safe publications on each topic.
    safe_by_topic: HashMap<(Tenant, String), Vec<u64>>,
    pub(super) results: BatchQueues<Tenant, FinishedCommand>,
    /// The finished commands whose results are not committed yet.
    pub(super) uncommitted: HashSet<u64>,
    /// Ends the wait of deferred results, because an urgent one may be queued behind them.
    pub(super) expedite: CancellationToken,
    /// The tenants whose last commit of results has failed.
    failing: HashSet<Tenant>,
    /// The latest commands of users that were not stored, oldest first.
    finished_unstored: VecDeque<(Arc<Command>, CommandOutcome)>,
    /// The results that the rules have not taken yet.
    pub(super) rule_results: VecDeque<RuleResult>,
    /// Whether results have become visible since the last notification.
    pub(super) has_new_results: bool,
    pub(super) memory: DeviceMemory,
    activated_count: u64,
}

impl Outbox {
    /// Activates a command, which replaces the pending one for the same value.
    pub(super) fn insert(&mut self, mut pending: PendingCommand) {
        let command = &pending.command;
        let id = command.id;
        for replaced in self.replaced_by(command) {
            self.finish(replaced, CommandOutcome::replaced());
        }
        if let Some((device, name)) = command.replaceable_target() {
            self.by_target.entry(device).or_default().insert(name.to_owned(), id);
        }
        if let Some(key) = topic_key(command) {
            if command.body.policy.is_safe {
                self.safe_by_topic.entry(key.clone()).or_default().push(id);
            }
            self.by_topic.insert(key, id);
        }
        self.activated_count += 1;
        pending.position = self.activated_count;
        self.schedule.insert((pending.next_step, id));
        self.pending.insert(id, Box::new(pending));
    }

    /// No limit refuses safe publications, so each replaces the earlier ones on its topic. One with another payload
    /// still gets its first attempt, because a rule may publish several parts of its safe state on one topic.
    fn replaced_by(&self, command: &Command) -> Vec<u64> {
        let Some(key) = topic_key(command).filter(|_| command.body.policy.is_safe) else {
            return self.pending_for_same_value(command).into_iter().collect();
        };
        let is_replaced = |id: &u64| {
            let earlier = &self.pending[id];
            earlier.lifecycle.was_attempted() || earlier.command.body.action == command.body.action
        };
        self.safe_by_topic.get(&key).into_iter().flatten().copied().filter(is_replaced).collect()
    }

    /// Ends a command and withdraws its message. Returns false if it is not pending.
    pub(super) fn finish(&mut self, id: u64, outcome: CommandOutcome) -> bool {
        let Some(mut pending) = self.pending.remove(&id) else { return false };
        self.schedule.remove(&(pending.next_step, id));
        self.remove_from_indexes(&pending.command);
        pending.withdraw();
        let PendingCommand { command, lifecycle, was_received_at_site, .. } = *pending;
        if let Some((device, name)) = command.replaceable_target().filter(|_| lifecycle.was_sent()) {
            self.memory.update_history(device, name, |history| history.record(&lifecycle, &outcome, Instant::now()));
        }
        let was_received = was_received_at_site.unwrap_or_else(|| lifecycle.was_received(&outcome));
        if let Some(relay) = &command.body.relay {
            // The link may have stopped.
            let _ = relay.result.try_send((outcome.clone(), was_received));
        }
        let mut rule_result = command.rule_result(&outcome, was_received);
        if let Some(result) = &mut rule_result {
            result.has_lost_link &= was_received_at_site.is_none();
        }
        // The rule still learns that its command was replaced, because it would take `unknown` for a failure.
        let was_started = command.body.policy.is_for_driver && lifecycle.was_sent();
        let outcome = if was_started { outcome.after_start() } else { outcome };
        let finished = FinishedCommand { command, outcome, rule_result };
        if finished.command.is_stored() {
            self.queue_for_commit(finished);
        } else {
            self.finish_unstored(finished);
        }
        true
    }

    fn queue_for_commit(&mut self, mut finished: FinishedCommand) {
        if self.failing.contains(&finished.command.tenant) {
            self.report(finished.take_early_result());
        }
        if finished.is_urgent() {
            std::mem::take(&mut self.expedite).cancel();
        }
        self.uncommitted.insert(finished.command.id);
        self.results.push(finished.command.tenant.clone(), finished);
    }

    fn finish_unstored(&mut self, FinishedCommand { command, outcome, rule_result }: FinishedCommand) {
        metrics::COMMANDS_FINISHED.of(outcome.state.as_str()).increment(1);
        self.report(rule_result);
        if matches!(command.body.origin, CommandIssuer::User(_)) {
            if self.finished_unstored.len() == MAX_FINISHED_UNSTORED {
                self.finished_unstored.pop_front();
            }
            self.finished_unstored.push_back((command, outcome));
        }
    }

    /// Passes results to the rules, and wakes all that wait for a result.
    pub(super) fn report(&mut self, results: impl IntoIterator<Item = RuleResult>) {
        self.rule_results.extend(results);
        let excess = self.rule_results.len().saturating_sub(MAX_RULE_RESULTS);
        self.rule_results.drain(..excess);
        self.has_new_results = true;
    }

    /// Call this when the commit of `batch` has failed. Until one succeeds, the tenant's rules get results at once.
    pub(super) fn fail_batch(&mut self, tenant: &Tenant, batch: &mut [FinishedCommand]) {
        self.failing.insert(tenant.clone());
        let unreported = batch.iter_mut().chain(self.results.waiting_mut(tenant));
        let results: Vec<_> = unreported.filter_map(FinishedCommand::take_early_result).collect();
        self.report(results);
    }

    /// Call this when `batch` has been committed.
    pub(super) fn end_batch(&mut self, tenant: &Tenant, batch: Vec<FinishedCommand>) {
        self.failing.remove(tenant);
        self.results.end_batch(tenant);
        for finished in &batch {
            self.uncommitted.remove(&finished.command.id);
        }
        self.report(batch.into_iter().filter_map(|finished| finished.rule_result));
    }

    /// A command that was not stored, and its state.
    pub(super) fn find_unstored(&self, id: u64) -> Option<(&Command, CommandOutcome)> {
        if let Some(pending) = self.pending.get(&id).filter(|pending| !pending.command.is_stored()) {
            return Some((&pending.command, CommandState::Pending.into()));
        }
        let (command, outcome) = self.finished_unstored.iter().find(|(command, _)| command.id == id)?;
        Some((command, outcome.clone()))
    }

    fn remove_from_indexes(&mut self, command: &Command) {
        if let Some((device, _)) = command.replaceable_target()
            && let Some(names) = self.by_target.get_mut(&device)
        {
            names.retain(|_, id| *id != command.id);
            if names.is_empty() {
                self.by_target.remove(&device);
            }
        }
        let Some(key) = topic_key(command) else { return };
        if self.by_topic.get(&key) == Some(&command.id) {
            self.by_topic.remove(&key);
        }
        if let Some(ids) = self.safe_by_topic.get_mut(&key) {
            ids.retain(|id| *id != command.id);
            if ids.is_empty() {
                self.safe_by_topic.remove(&key);
            }
        }
    }

    /// The pending command that sets the same value.
    pub(super) fn pending_for_same_value(&self, command: &Command) -> Option<u64> {
        let (device, name) = command.replaceable_target()?;
        self.by_target.get(&device)?.get(name).copied()
    }

    /// Whether this is a publication that a second attempt would deliver after a newer one on its topic.
    pub(super) fn is_overtaken(&self, id: u64) -> bool {
        let attempted = self.pending.get(&id).filter(|pending| pending.lifecycle.was_attempted());
        let key = attempted.and_then(|pending| topic_key(&pending.command));
        key.is_some_and(|key| self.by_topic.get(&key) != Some(&id))
    }

    /// Gives a command what is known about its device. While the store fails, the caches miss the device's reports.
    pub(super) fn record_device(&mut self, id: u64, mut state: DeviceState, is_store_failing: bool) {
        let Some(pending) = self.pending.get_mut(&id) else { return };
        let Some((device, name)) = pending.command.target() else { return };
        let unreliable_ms = self.memory.unreliable_ms(device);
        let history = self.memory.history(device, name);
        let unstored = history.unstored_report_after(state.report.as_ref(), pending.command.body.policy.created_ms);
        state.report.take_if(|report| is_store_failing && report.time_ms <= unreliable_ms);
        state.report = unstored.or(state.report);
        state.is_online = self.memory.availability_after(device, state.availability_ms).or(state.is_online);
        pending.lifecycle.note_unreliable_report(unreliable_ms);
        pending.lifecycle.record_device(state, history);
    }

    pub(super) fn note_unreliable_report(&mut self, device: u64, received_ms: i64) {
        self.memory.note_unreliable_report(device, received_ms);
        self.update_lifecycles(device, |lifecycle| lifecycle.note_unreliable_report(received_ms));
    }

    /// Passes a report to the device's commands. Returns the command that it ends, if any.
    pub(super) fn observe(
        &mut self,
        device: u64,
        name: &str,
        value: &DeviceValue,
        received_ms: i64,
        now_ms: i64,
    ) -> Option<(u64, CommandOutcome)> {
        if let Some(is_online) = value.as_on_off().filter(|_| name == ONLINE) {
            self.update_lifecycles(device, |lifecycle| lifecycle.observe_availability(is_online, received_ms, now_ms));
        }
        let id = *self.by_target.get(&device)?.get(name)?;
        let outcome = self.get_mut(id)?.progress().observe(value, received_ms, now_ms)?;
        Some((id, outcome))
    }

    fn update_lifecycles(&mut self, device: u64, change: impl Fn(&mut Lifecycle)) {
        for id in self.by_target.get(&device).into_iter().flat_map(|names| names.values()) {
            if let Some(pending) = self.pending.get_mut(id) {
                change(pending.progress());
            }
        }
    }

    /// The pending commands of a device, other than buttons.
    pub(super) fn pending_of(&self, device: u64) -> impl Iterator<Item = &Command> {
        let ids = self.by_target.get(&device).into_iter().flat_map(|names| names.values());
        ids.map(|id| &*self.pending[id].command)
    }

    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut PendingCommand> {
        self.pending.get_mut(&id).map(Box::as_mut)
    }

    /// Whether the command is pending, or its result is not committed yet.
    pub(super) fn is_open(&self, id: u64) -> bool {
        self.pending.contains_key(&id) || self.uncommitted.contains(&id)
    }

    pub(super) fn pending_ids(&self, tenant: &Tenant) -> Vec<u64> {
        self.pending.iter().filter(|(_, pending)| pending.command.tenant == *tenant).map(|(id, _)| *id).collect()
    }

    pub(super) fn awaits_reports(&self) -> bool {
        !self.by_target.is_empty()
    }

    pub(super) fn awaits(&self, device: u64) -> bool {
        self.by_target.contains_key(&device)
    }

    /// The time and the command of the earliest step.
    pub(super) fn next_step(&self) -> Option<(Instant, u64)> {
        self.schedule.first().copied()
    }

    /// Schedules the step that follows the one at `now`, if the command is still pending.
    pub(super) fn reschedule(&mut self, id: u64, now: Instant) {
        let Some(pending) = self.pending.get_mut(&id) else { return };
        self.schedule.remove(&(pending.next_step, id));
        pending.next_step = pending.lifecycle.next_step(now);
        self.schedule.insert((pending.next_step, id));
    }
}

fn topic_key(command: &Command) -> Option<(Tenant, String)> {
    let CommandAction::Publish { topic, .. } = &command.body.action else { return None };
    Some((command.tenant.clone(), topic.clone()))
}
