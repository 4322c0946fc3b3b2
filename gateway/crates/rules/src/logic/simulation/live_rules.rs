//! A model of `runtime/live.rs` and `runtime/actions.rs` around the real [`RuleEngine`].

use std::mem;
use std::sync::Arc;

use futures_util::FutureExt as _;
use tidegate_core::reported::ValueReport;
use tidegate_input::command::{CommandAction, RuleResult};
use tidegate_plugin::{DeviceValue, PluginFault, RuleDecision, RuleSituation};
use tidegate_store::PreviousRun;

use super::circuit::Circuit;
use super::journal::Observation;
use super::outbox::prepare;
use super::store::{Command, Write};
use super::world::World;
use crate::logic::evaluator::{Evaluated, Evaluator};
use crate::logic::values::Row;
use crate::logic::{Cause, Doubt, Effect, Event, Firing, Freshness, QualityReport, Report, RuleEngine, TimedEvent};
use crate::runtime::results::{RefusedTarget, finished_event, refused_event, request_for};
use crate::runtime::store_outage::{StoreOutage, UnsavedWork};
use crate::spec::{Name, Rule};

const MAX_ROUNDS: usize = 4;

/// Stands in for the sandbox. It knows `x < NUMBER` and `x > NUMBER`.
struct Comparisons;

impl Evaluator for Comparisons {
    async fn evaluate(&mut self, rows: &[(Arc<Rule>, Row)]) -> Vec<Evaluated> {
        let mut results = Vec::new();
        for (rule, row) in rows {
            let number = row[0].as_ref().and_then(DeviceValue::as_number).unwrap();
            for (_, expression) in rule.expressions() {
                let (comparison, limit) = expression.source().rsplit_once(' ').unwrap();
                let limit: f64 = limit.parse().unwrap();
                let is_true = if comparison.ends_with('<') { number < limit } else { number > limit };
                results.push(Ok(DeviceValue::OnOff(is_true)));
            }
        }
        results
    }

    async fn decide(&mut self, _: RuleSituation) -> Result<RuleDecision, PluginFault> {
        unreachable!("no rule has a plugin")
    }
}

/// What a step wants committed, and the commands that leave after that.
#[derive(Default)]
pub(super) struct StagedStep {
    pub(super) writes: Vec<Write>,
    pub(super) commands: Vec<Command>,
    /// Each with its circuit. A step that fails has not happened.
    pub(super) observations: Vec<(usize, Observation)>,
}

pub(super) struct SimulatedRules {
    pub(super) engine: RuleEngine,
    pub(super) clock_jumps_ms: i64,
    pub(super) events: Vec<Event>,
    pub(super) manual_sets: Vec<Report>,
    firings: Vec<Firing>,
    finished_commands: Vec<u64>,
    /// The changed states that have not been passed on to a commit.
    pub(super) changes: Vec<Write>,
    /// Present while steps run only in memory.
    pub(super) unsaved: Option<UnsavedWork>,
}

pub(super) fn alarm_write(effect: &Effect) -> Option<Write> {
    let (Effect::Alarm { kind, .. } | Effect::ClearAlarm { kind, .. }) = effect else { return None };
    Some(Write::Alarm { kind: kind.clone(), is_open: matches!(effect, Effect::Alarm { .. }) })
}

pub(super) fn quality_event(world: &World, circuit: usize, is_stored: bool) -> Event {
    let now_ms = world.clock.wall_ms();
    Event::Quality(QualityReport {
        addresses: vec![world.circuits[circuit].sensor.clone()],
        value: "x".into(),
        stale_since_ms: world.sensors[circuit].quality.is_stale(world.clock.true_ms).then_some(now_ms),
        known_until_ms: now_ms,
        is_stored,
    })
}

impl SimulatedRules {
    pub(super) fn load(world: &World, outage: &StoreOutage) -> Self {
        let tables = &world.store.tables;
        let clock_jumps_ms = tables.clock_jumps_ms.unwrap_or(world.clock.jumps_ms);
        let start_ms = world.clock.wall_ms() - world.clock.jumps_ms + clock_jumps_ms;
        let mut engine = RuleEngine::new(world.calendar.clone(), world.limits);
        engine.restore_desired(tables.desired.values(), start_ms);
        for (name, rule) in &tables.rules {
            let stored = tables.states.get(name).map(|bytes| (Name::default(), bytes.clone()));
            engine.insert_rule(rule.clone(), Vec::from_iter(stored), start_ms);
        }
        let mut rules = Self {
            engine,
            clock_jumps_ms,
            events: Vec::new(),
            manual_sets: Vec::new(),
            firings: Vec::new(),
            finished_commands: Vec::new(),
            changes: Vec::from_iter(tables.clock_jumps_ms.is_none().then_some(Write::ClockJumps(clock_jumps_ms))),
            unsaved: None,
        };
        rules.add_stored_reports(world, tables.rules.values(), outage);
        rules
    }

    fn add_stored_reports<'a>(
        &mut self,
        world: &World,
        rules: impl Iterator<Item = &'a Arc<Rule>>,
        outage: &StoreOutage,
    ) {
        let watched: Vec<_> = rules.flat_map(|rule| rule.watches()).collect();
        let mut reports = Vec::new();
        for ((device, name), (value, time_ms)) in &world.store.tables.readings {
            if watched.iter().any(|address| address.device == *device && address.value == *name) {
                let values = vec![(name.clone(), value.clone())];
                let mut report = ValueReport::new(world.id_of(device), *time_ms, values);
                report.readings[0].unit = world.store.tables.units.get(device).map(|unit| (*unit).into());
                reports.push(report);
            }
        }
        reports.sort_by_key(|report| report.time_ms);
        outage.update_stored(&mut reports);
        for ValueReport { device, time_ms, readings, .. } in reports {
            let stored = Report::new(world.address(device), Vec::new(), time_ms, Freshness::Stored);
            self.events.push(Event::Report(Report { readings, ..stored }));
        }
        self.events.extend((0..world.circuits.len()).map(|circuit| quality_event(world, circuit, true)));
    }

    pub(super) fn review_start(&mut self, world: &World, previous_run: PreviousRun) {
        let doubt = Doubt::from(previous_run);
        self.events.push(Event::Started { doubt, is_clock_trusted: world.clock.is_trusted });
    }

    pub(super) fn sync_clock(&mut self, world: &World) -> i64 {
        let (now_ms, jumps_ms) = (world.clock.wall_ms(), world.clock.jumps_ms);
        if jumps_ms != self.clock_jumps_ms {
            self.engine.clock_changed(jumps_ms - self.clock_jumps_ms, now_ms);
            self.changes.push(Write::ClockJumps(jumps_ms));
            self.clock_jumps_ms = jumps_ms;
        }
        now_ms
    }

    pub(super) fn edit(&mut self, world: &World, edits: &[(Name, Option<Arc<Rule>>)], outage: &StoreOutage) {
        let now_ms = self.sync_clock(world);
        for (name, rule) in edits {
            match rule {
                Some(rule) => self.engine.insert_rule(rule.clone(), Vec::new(), now_ms),
                None => self.firings.extend(self.engine.remove_rule(name, now_ms)),
            }
        }
        self.add_stored_reports(world, edits.iter().filter_map(|(_, rule)| rule.as_ref()), outage);
    }

    pub(super) fn add_result(&mut self, result: &RuleResult) {
        self.events.extend(finished_event(result));
        if result.is_stored {
            self.finished_commands.push(result.id);
        }
    }

    pub(super) fn step(&mut self, world: &mut World) -> StagedStep {
        let now_ms = self.sync_clock(world);
        self.engine.set_limits(world.limits);
        self.events.extend(self.manual_sets.drain(..).map(Event::ManualSet));
        let mut staged = StagedStep::default();
        for _ in 0..MAX_ROUNDS {
            let inputs: Vec<_> = self.events.drain(..).map(|event| TimedEvent { at_ms: now_ms, event }).collect();
            let outcome = self.engine.process(&inputs, now_ms, &mut Comparisons).now_or_never().unwrap();
            outcome.faults.into_iter().for_each(|fault| world.coverage.count(fault));
            let first_command = staged.commands.len();
            for firing in mem::take(&mut self.firings).into_iter().chain(outcome.firings) {
                self.stage(world, &firing, &mut staged);
            }
            staged.commands[first_command..].sort_by_key(|command| command.is_stored);
            if self.events.is_empty() {
                break;
            }
        }
        let states = self.engine.take_changes().into_iter();
        self.changes.extend(states.map(|change| Write::State(change.rule, change.bytes)));
        let desired = self.engine.take_desired_changes().into_iter();
        self.changes.extend(desired.map(|(key, bytes)| Write::Desired(key, bytes)));
        if let Some(unsaved) = &mut self.unsaved {
            unsaved.finished_commands.append(&mut self.finished_commands);
        } else {
            staged.writes.extend(self.finished_commands.drain(..).map(Write::DeleteCommand));
            staged.writes.append(&mut self.changes);
        }
        staged
    }

    fn stage(&mut self, world: &mut World, firing: &Firing, staged: &mut StagedStep) {
        if firing.cause != Cause::Refresh {
            self.changes.push(Write::Firing);
        }
        for effect in &firing.effects {
            if self.unsaved.as_mut().is_some_and(|unsaved| unsaved.keep_alarm(effect, firing.time_ms)) {
                continue;
            }
            if let Some(write) = alarm_write(effect) {
                staged.writes.push(write);
                continue;
            }
            let circuit = effect.device().or(match effect {
                Effect::Publish { topic, .. } => Some(topic),
                _ => None,
            });
            let circuit = circuit.and_then(|address| world.circuit_of_device(address));
            let command = circuit.ok_or("there is no such device");
            match command.and_then(|circuit| self.request(world, circuit, firing, effect, staged)) {
                Ok(command) => {
                    staged.writes.extend(command.is_stored.then(|| Write::Command(command.clone())));
                    staged.commands.push(command);
                }
                Err(reason) if matches!(effect, Effect::Set { .. }) || effect.options().is_safe => {
                    let is_repeatable = circuit.is_none_or(|circuit| !world.circuits[circuit].is_button());
                    let target = if is_repeatable { RefusedTarget::Other } else { RefusedTarget::AtMostOnce };
                    self.events.push(refused_event(firing, effect, reason, target));
                }
                Err(_) => {}
            }
        }
    }

    fn request(
        &self,
        world: &mut World,
        circuit: usize,
        firing: &Firing,
        effect: &Effect,
        staged: &mut StagedStep,
    ) -> Result<Command, &'static str> {
        let action = match effect.clone() {
            Effect::Set { target, to, .. } => {
                CommandAction::Set { device: circuit as u64, name: target.value.to_string(), value: to }
            }
            Effect::Publish { topic, payload, .. } => CommandAction::Publish { topic, payload, retain: false },
            _ => unreachable!("no rule has other actions"),
        };
        let id = world.new_command_id();
        let requested = Observation::RuleRequested {
            command: id,
            rule: firing.rule.clone(),
            is_on: Circuit::is_on(&effect.value().unwrap()),
            reading: firing.values.first().and_then(|(_, value)| value.as_number()),
            cause: firing.cause,
        };
        staged.observations.push((circuit, requested));
        let is_stored = self.unsaved.is_none() && firing.cause != Cause::Refresh;
        let command = prepare(world, id, circuit, request_for(firing, effect, action), is_stored);
        command.inspect_err(|reason| {
            world.coverage.count("refused command");
            staged.observations.push((circuit, Observation::Remark(format!("refused: {reason}"))));
        })
    }
}
