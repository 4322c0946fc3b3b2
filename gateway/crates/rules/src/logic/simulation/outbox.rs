//! A model of `input/command/` around the real [`Lifecycle`].

use std::mem;

use tidegate_core::discrete::ONLINE;
use tidegate_input::command::lifecycle::{
    CommandOutcome, DeviceState, LastReport, Lifecycle, NextStep, SendPolicy, TransmissionState, ValueHistory,
    outcome_at_restart,
};
use tidegate_input::command::{CommandAction, CommandIssuer, CommandRequest, CommandState, RuleResult};
use tidegate_plugin::{Confirmation, TimerRequest};

use super::circuit::Circuit;
use super::device::{ENABLED, Link, VALUE, Values};
use super::journal::Observation;
use super::store::{Command, Write};
use super::world::World;

pub(super) const TIMEOUT_MS: i64 = 30_000;

struct Pending {
    command: Command,
    lifecycle: Lifecycle,
    transmission: TransmissionState,
    timer: Option<TimerRequest>,
    was_attempted: bool,
}

pub(super) struct Outbox {
    pending: Vec<Pending>,
    /// These four have an entry for each circuit.
    histories: Vec<ValueHistory>,
    newest_ids: Vec<u64>,
    unreliable_ms: Vec<i64>,
    /// Whether the device is online, if the store has missed its last word on that.
    unstored_availability: Vec<Option<bool>>,
    /// The results that wait for their commit, and what the rules get after it.
    uncommitted: Vec<(Command, CommandOutcome, Option<RuleResult>)>,
    pub(super) rule_results: Vec<RuleResult>,
}

/// Checks a request, and decides how it is sent.
pub(super) fn prepare(
    world: &World,
    id: u64,
    circuit: usize,
    request: CommandRequest,
    is_stored: bool,
) -> Result<Command, &'static str> {
    let CommandRequest { action, timeout_ms, origin, options, .. } = request;
    let at_most_once = world.circuits[circuit].is_button();
    if at_most_once && (options.must_be_repeatable || !is_stored) {
        return Err("is sent at most once, and would be late or repeated");
    }
    let is_safe = options.is_safe && !at_most_once;
    if world.is_at_command_limit && !is_safe {
        return Err("too many commands");
    }
    let (is_on, value) = match &action {
        CommandAction::Set { value, .. } => (Circuit::is_on(value), (!at_most_once).then(|| value.clone())),
        CommandAction::Publish { payload, .. } => (payload == "ON", None),
    };
    let is_for_driver = world.devices[circuit].model.link == Link::Driver;
    let confirmation = match value {
        Some(_) if is_for_driver => Confirmation::Acknowledgement,
        Some(_) => Confirmation::Report,
        None => Confirmation::Sending,
    };
    let created_ms = world.clock.wall_ms();
    let policy = SendPolicy {
        at_most_once,
        is_safe,
        is_for_driver,
        lease_ms: options.lease_ms.map(|lease_ms| lease_ms.try_into().unwrap()),
        has_trusted_times: world.clock.is_trusted,
        ..SendPolicy::new(confirmation, created_ms, created_ms + timeout_ms.unwrap_or(TIMEOUT_MS))
    };
    Ok(Command { id, circuit, action, origin, is_on, value, policy, is_stored })
}

fn rule_result(command: &Command, outcome: &CommandOutcome, was_received: bool) -> Option<RuleResult> {
    let CommandIssuer::Rule { name, tag } = &command.origin else { return None };
    let policy = command.policy;
    let is_lost = matches!(outcome.state, CommandState::Failed | CommandState::Discarded);
    if command.is_publication() && !is_lost && !policy.is_safe {
        return None;
    }
    Some(RuleResult {
        tenant: "site".into(),
        id: command.id,
        rule: name.clone(),
        tag: tag.clone(),
        action: command.action.clone(),
        at_most_once: policy.at_most_once,
        is_safe: policy.is_safe,
        is_stored: command.is_stored,
        was_received,
        was_overridden: outcome.is_overridden(),
        needs_read_back: policy.is_for_driver && (was_received || outcome.state == CommandState::Unknown),
        has_lost_link: false,
        step: None,
        enabled_by: policy.is_for_driver.then(|| ENABLED.to_owned()),
        state: outcome.state,
        reason: outcome.reason.clone(),
    })
}

impl Outbox {
    pub(super) fn load(world: &mut World) -> Self {
        let now_ms = world.clock.wall_ms();
        let mut outbox = Self {
            pending: Vec::new(),
            histories: vec![ValueHistory::default(); world.circuits.len()],
            newest_ids: vec![0; world.circuits.len()],
            unreliable_ms: vec![now_ms - 1; world.circuits.len()],
            unstored_availability: vec![None; world.circuits.len()],
            uncommitted: Vec::new(),
            rule_results: Vec::new(),
        };
        let mut ended = Vec::new();
        for (command, recorded) in world.store.tables.commands.clone().into_values() {
            let policy = command.policy;
            if let Some(outcome) = recorded {
                outbox.rule_results.extend(rule_result(
                    &command,
                    &outcome,
                    outcome.is_success() || policy.is_for_driver,
                ));
                continue;
            }
            let is_from_copy = command.id < world.store.tables.first_id_after_copy;
            if is_from_copy && !policy.at_most_once && !policy.is_for_driver {
                ended.push((command.id, CommandState::Discarded.into()));
            } else if let Some(outcome) = outcome_at_restart(policy, world.clock.is_trusted.then_some(now_ms)) {
                ended.push((command.id, outcome));
            }
            outbox.activate(world, command);
        }
        for (id, outcome) in ended {
            outbox.finish(world, id, outcome);
        }
        outbox
    }

    pub(super) fn activate(&mut self, world: &mut World, command: Command) {
        let is_replaced = |earlier: &Pending| {
            let are_safe = command.policy.is_safe && earlier.command.policy.is_safe;
            earlier.command.circuit == command.circuit && (command.value.is_some() || are_safe)
        };
        self.finish_all(world, is_replaced, CommandState::Replaced);
        self.newest_ids[command.circuit] = command.id;
        let lifecycle = Lifecycle::new(command.policy, world.clock.instant(), world.clock.wall_ms());
        self.pending.push(Pending {
            lifecycle: lifecycle.with_value(command.value.clone()),
            command,
            transmission: TransmissionState::default(),
            timer: None,
            was_attempted: false,
        });
    }

    pub(super) fn cancel_of_rule(&mut self, world: &mut World, rule: &str) {
        let is_cancelled = |Pending { command, .. }: &Pending| {
            let is_of_rule = matches!(&command.origin, CommandIssuer::Rule { name, .. } if name == rule);
            is_of_rule && command.is_on && !command.policy.is_safe
        };
        self.finish_all(world, is_cancelled, CommandState::Cancelled);
    }

    fn finish_all(&mut self, world: &mut World, select: impl Fn(&Pending) -> bool, state: CommandState) {
        while let Some(pending) = self.pending.iter().find(|pending| select(pending)) {
            self.finish(world, pending.command.id, state.into());
        }
    }

    fn finish(&mut self, world: &mut World, id: u64, outcome: CommandOutcome) {
        let Some(position) = self.pending.iter().position(|pending| pending.command.id == id) else { return };
        let Pending { command, lifecycle, .. } = self.pending.remove(position);
        let finished = Observation::Finished { issuer: command.issuer(), is_on: command.is_on, state: outcome.state };
        world.record(Some(command.circuit), finished);
        self.histories[command.circuit].record(&lifecycle, &outcome, world.clock.instant());
        let result = rule_result(&command, &outcome, lifecycle.was_received(&outcome));
        if command.is_stored {
            self.uncommitted.push((command, outcome, result));
        } else {
            self.rule_results.extend(result);
        }
    }

    pub(super) fn note_unreliable_report(&mut self, circuit: usize, received_ms: i64) {
        self.unreliable_ms[circuit] = received_ms.max(self.unreliable_ms[circuit]);
    }

    pub(super) fn note_unstored_report(&mut self, circuit: usize, values: &Values, received_ms: i64) {
        if let Some((_, value)) = values.iter().find(|(name, _)| &**name == VALUE) {
            self.histories[circuit].note_unstored_report(value, received_ms);
        }
    }

    pub(super) fn note_availability(&mut self, circuit: usize, is_online: bool, is_stored: bool) {
        self.unstored_availability[circuit] = (!is_stored).then_some(is_online);
    }

    /// Shows a message of a circuit's device to its commands.
    pub(super) fn observe(&mut self, world: &mut World, circuit: usize, values: &Values) {
        let now_ms = world.clock.wall_ms();
        for (name, value) in values {
            let has_value =
                |pending: &&mut Pending| pending.command.circuit == circuit && pending.command.value.is_some();
            let Some(pending) = self.pending.iter_mut().find(has_value) else { return };
            pending.lifecycle.note_unreliable_report(self.unreliable_ms[circuit]);
            if &**name == ONLINE {
                pending.lifecycle.observe_availability(Circuit::is_on(value), now_ms, now_ms);
            } else if &**name == VALUE
                && let Some(outcome) = pending.lifecycle.observe(value, now_ms, now_ms)
            {
                let id = pending.command.id;
                self.finish(world, id, outcome);
            }
        }
    }

    /// Advances all commands, and commits their results.
    pub(super) fn dispatch(&mut self, world: &mut World) {
        let mut position = 0;
        while position < self.pending.len() {
            match self.advance(world, position) {
                Some(outcome) => self.finish(world, self.pending[position].command.id, outcome),
                None => position += 1,
            }
        }
        if !self.uncommitted.is_empty() {
            self.commit_results(world);
        }
    }

    fn advance(&mut self, world: &mut World, position: usize) -> Option<CommandOutcome> {
        let now = world.clock.instant();
        match self.pending[position].lifecycle.step(now) {
            NextStep::Finish(outcome) => return Some(outcome),
            NextStep::Send if self.is_overtaken(position) => return Some(CommandState::Replaced.into()),
            NextStep::Send => self.start_transmission(world, position),
            NextStep::Wait => {}
        }
        self.pending[position].transmit(world)
    }

    /// Whether a second attempt would deliver this publication after a newer one.
    fn is_overtaken(&self, position: usize) -> bool {
        let Pending { command, was_attempted, .. } = &self.pending[position];
        *was_attempted && command.is_publication() && command.id != self.newest_ids[command.circuit]
    }

    fn start_transmission(&mut self, world: &World, position: usize) {
        let now = world.clock.instant();
        let pending = &mut self.pending[position];
        let circuit = pending.command.circuit;
        if !mem::replace(&mut pending.was_attempted, true) && !pending.command.is_publication() {
            let history = self.histories[circuit].clone();
            let mut state = stored_state(world, circuit);
            let unstored = history.unstored_report_after(state.report.as_ref(), pending.command.policy.created_ms);
            state.report.take_if(|report| world.store.is_rejecting && report.time_ms <= self.unreliable_ms[circuit]);
            state.report = unstored.or(state.report);
            state.is_online = self.unstored_availability[circuit].or(state.is_online);
            pending.timer = history.timer_request(pending.command.policy, now);
            pending.lifecycle.note_unreliable_report(self.unreliable_ms[circuit]);
            pending.lifecycle.record_device(state, history);
        }
        let device = &world.devices[circuit];
        let has_receiver = device.is_connected || device.model.link != Link::CleanSession;
        pending.lifecycle.record_attempt(now, (!has_receiver).then(|| "nobody subscribes to its topic".to_owned()));
        pending.transmission =
            TransmissionState { is_queued: has_receiver, has_direct_receiver: has_receiver, ..Default::default() };
    }

    fn commit_results(&mut self, world: &mut World) {
        let mut writes = Vec::new();
        for (command, outcome, result) in &self.uncommitted {
            if result.is_none() {
                writes.push(Write::DeleteCommand(command.id));
            } else if !command.is_publication() {
                writes.push(Write::Outcome(command.id, outcome.clone()));
            }
        }
        if world.store.commit(writes) {
            self.rule_results.extend(self.uncommitted.drain(..).filter_map(|(_, _, result)| result));
            return;
        }
        let early = self.uncommitted.iter_mut().filter_map(|(_, _, result)| result.take());
        self.rule_results.extend(early.map(|result| RuleResult { is_stored: false, ..result }));
    }
}

impl Pending {
    /// Moves a queued message on if its receiver is there. Returns the outcome if that ends the command.
    fn transmit(&mut self, world: &mut World) -> Option<CommandOutcome> {
        let Command { id, circuit, is_on, .. } = self.command;
        let (link, is_connected) = (world.devices[circuit].model.link, world.devices[circuit].is_connected);
        // A driver makes one request at a time, so a poll cannot cross a write.
        let is_polling = link == Link::Driver && !world.devices[circuit].in_flight.is_empty();
        if !self.transmission.is_queued || is_polling || !(is_connected || link == Link::Hub) {
            return None;
        }
        world.clock.true_ms += 1;
        let now_ms = world.clock.true_ms;
        let issuer = self.command.issuer();
        let is_executed =
            is_connected && world.with_device(circuit, |device| device.receive(id, issuer, is_on, now_ms));
        if let Some(timer) = self.timer.filter(|_| is_executed) {
            world.devices[circuit].set_timer(timer, now_ms);
        }
        // The subscriber of a publication acknowledges only what it carries out. Nothing else could show a loss.
        let is_acknowledged_anyway = link == Link::Hub || (!self.command.is_publication() && world.random.one_in(2));
        self.transmission.is_queued = false;
        self.transmission.sent_ms = Some(world.clock.wall_ms());
        self.transmission.is_delivered = is_executed || is_acknowledged_anyway;
        self.lifecycle.record_transmission(self.transmission);
        match self.lifecycle.step(world.clock.instant()) {
            _ if link == Link::Driver && is_executed => Some(CommandState::Confirmed.into()),
            _ if link == Link::Driver => Some(world.random.pick(&[CommandState::Failed, CommandState::Unknown]).into()),
            NextStep::Finish(outcome) => Some(outcome),
            NextStep::Send | NextStep::Wait => None,
        }
    }
}

fn stored_state(world: &World, circuit: usize) -> DeviceState {
    let now_ms = world.clock.wall_ms();
    let last_report = |name: &str| {
        let key = (world.circuits[circuit].device.clone(), name.into());
        let (value, time_ms) = world.store.tables.readings.get(&key)?.clone();
        Some(LastReport { value, time_ms: time_ms.min(now_ms), is_replay: time_ms > now_ms })
    };
    DeviceState {
        availability_ms: 0,
        is_online: last_report(ONLINE).map(|report| Circuit::is_on(&report.value)),
        report: last_report(VALUE),
    }
}
