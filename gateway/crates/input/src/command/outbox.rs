//! The pending commands in memory, and the results that wait for their commit.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;
use tidegate_broker::Transmission;
use tidegate_plugin::{DeviceValue, EncodedCommand};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::batch_queues::BatchQueues;
use super::lifecycle::{Lifecycle, TransmissionState};
use super::limits::CommandPermit;
use super::model::{Command, CommandAction, CommandIssuer, CommandOutcome, CommandState, RuleResult};
use crate::CommandMessage;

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
    /// Its key in [`Outbox::schedule`].
    next_step: Instant,
    _permit: CommandPermit,
}

impl PendingCommand {
    /// `now` and `now_ms` are the same moment on the monotonic clock and on the wall clock.
    pub(super) fn new(command: Command, permit: CommandPermit, now: Instant, now_ms: i64) -> Self {
        let encoding = match &command.body.action {
            CommandAction::Set { .. } => Encoding::Needed,
            CommandAction::Publish { topic, payload } => {
                let message = EncodedCommand { topic: topic.clone(), payload: payload.clone().into() };
                Encoding::Done(CommandMessage::Mqtt(message))
            }
        };
        let lifecycle = Lifecycle::new(command.body.policy, now, now_ms);
        Self { command: Arc::new(command), lifecycle, encoding, transmission: None, next_step: now, _permit: permit }
    }

    /// Returns the lifecycle, after updating it with the progress of the transmission.
    pub(super) fn progress(&mut self) -> &Lifecycle {
        if let Some(transmission) = &self.transmission {
            // In the other order, a message that leaves between the two calls would seem dropped, and be sent again.
            let is_queued = !transmission.is_settled();
            let sent_ms = transmission.sent_ms();
            self.lifecycle.record_transmission(TransmissionState { sent_ms, is_queued });
        }
        &self.lifecycle
    }
}

pub(super) struct FinishedCommand {
    pub(super) command: Arc<Command>,
    pub(super) outcome: CommandOutcome,
    /// Whether it waited for a driver that never started it.
    is_unwritten: bool,
}

impl FinishedCommand {
    /// A rule may set a value again that a driver has not written, for example once the equipment is back.
    pub(super) fn into_rule_result(self) -> Option<RuleResult> {
        let mut result = self.command.rule_result(self.outcome)?;
        if self.is_unwritten && self.command.replaceable_target().is_some() {
            result.at_most_once = false;
        }
        Some(result)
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
    pub(super) results: BatchQueues<Tenant, FinishedCommand>,
    /// The finished commands whose results are not committed yet.
    pub(super) uncommitted: HashSet<u64>,
    /// Ends the wait of deferred results, because an urgent one may be queued behind them.
    pub(super) expedite: CancellationToken,
}

impl Outbox {
    /// Adds a committed command. Of two for the same value, the one with the higher id remains.
    pub(super) fn insert(&mut self, pending: PendingCommand) {
        let command = &pending.command;
        let id = command.id;
        let other = self.pending_for_same_value(command);
        if let Some((device, name)) = command.replaceable_target() {
            let newest = other.map_or(id, |other| other.max(id));
            self.by_target.entry(device).or_default().insert(name.to_owned(), newest);
        }
        if let Some(key) = topic_key(command) {
            self.by_topic.insert(key, id);
        }
        self.schedule.insert((pending.next_step, id));
        self.pending.insert(id, Box::new(pending));
        if let Some(other) = other {
            self.finish(other.min(id), CommandOutcome::replaced());
        }
    }

    /// Ends a command and withdraws its message. Returns false if it is not pending.
    pub(super) fn finish(&mut self, id: u64, outcome: CommandOutcome) -> bool {
        let Some(mut pending) = self.pending.remove(&id) else { return false };
        self.schedule.remove(&(pending.next_step, id));
        self.remove_from_indexes(&pending.command);
        let is_unwritten = pending.lifecycle.is_for_driver && !pending.progress().was_sent();
        let finished = FinishedCommand { command: pending.command, outcome, is_unwritten };
        if finished.is_urgent() {
            std::mem::take(&mut self.expedite).cancel();
        }
        self.uncommitted.insert(id);
        self.results.push(finished.command.tenant.clone(), finished);
        true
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
        if let Some(key) = topic_key(command)
            && self.by_topic.get(&key) == Some(&command.id)
        {
            self.by_topic.remove(&key);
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

    /// The command that this report confirms.
    pub(super) fn find_confirmed(
        &mut self,
        device: u64,
        name: &str,
        value: &DeviceValue,
        received_ms: i64,
    ) -> Option<u64> {
        let id = *self.by_target.get(&device)?.get(name)?;
        let pending = self.get_mut(id)?;
        let is_same = pending.command.body.value.as_ref()?.matches(value);
        (is_same && pending.progress().accepts_report(received_ms)).then_some(id)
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
