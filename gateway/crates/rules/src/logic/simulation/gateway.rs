//! A model of one run of the gateway. It mirrors `runtime/tenant.rs`, `runtime/unstored.rs` and `runtime/edits.rs`,
//! except that a commit takes no time.

use std::mem;
use std::sync::Arc;

use tidegate_base::reading::StoredReadings;
use tidegate_core::current_values::source_clocks::{GatewayClock, SourceClocks};
use tidegate_core::device_data::object::{DatedReading, Timing};
use tidegate_core::reported::{Arrival, ValueReport};
use tidegate_input::command::{CommandAction, CommandIssuer, CommandOptions, CommandRequest, RequestUnit};
use tidegate_store::PreviousRun;

use super::device::{VALUE, Values};
use super::journal::Observation;
use super::live_rules::{SimulatedRules, StagedStep, alarm_write};
use super::outbox::{Outbox, prepare};
use super::store::{Disk, Write};
use super::world::World;
use crate::logic::{Event, Freshness, Report};
use crate::runtime::store_outage::{StoreOutage, UnsavedWork};
use crate::spec::{Name, Rule};

#[derive(Clone, Copy)]
pub(super) enum Source {
    Device(usize),
    Sensor(usize),
}

impl Source {
    fn id(self) -> u64 {
        match self {
            Self::Device(circuit) => 2 * circuit as u64,
            Self::Sensor(circuit) => 2 * circuit as u64 + 1,
        }
    }
}

fn to_event(world: &World, report: &ValueReport) -> Event {
    let live = Report::new(world.address(report.device), Vec::new(), report.time_ms, Freshness::Live);
    Event::Report(Report {
        readings: report.readings.clone(),
        max_delay_ms: report.arrival.max_delay_ms.into(),
        clock_error_ms: if let Timing::Corrected { ahead_ms } = report.arrival.timing { ahead_ms } else { 0 },
        ..live
    })
}

pub(super) struct Gateway {
    rules: Option<Box<SimulatedRules>>,
    pub(super) outbox: Outbox,
    outage: StoreOutage,
    /// Unlike the real ones, they forget their errors at a restart.
    clocks: SourceClocks,
    previous_run: PreviousRun,
    has_committed: bool,
    has_unsaved_commands: bool,
    failed_reports: Vec<ValueReport>,
    manual_sets: Vec<Report>,
}

impl Gateway {
    pub(super) fn start(world: &mut World, previous_run: PreviousRun) -> Self {
        let mut gateway = Self {
            rules: None,
            outbox: Outbox::load(world),
            outage: StoreOutage::default(),
            clocks: SourceClocks::default(),
            previous_run,
            has_committed: false,
            has_unsaved_commands: false,
            failed_reports: Vec::new(),
            manual_sets: Vec::new(),
        };
        gateway.run_due(world);
        gateway
    }

    /// Whether the store has all that the rules have decided.
    pub(super) fn is_saved(&self) -> bool {
        self.rules.as_ref().is_some_and(|rules| rules.changes.is_empty())
    }

    /// Whether `tidegate status` shows a problem of one of these rules.
    pub(super) fn shows_problem<'a>(&self, now_ms: i64, mut names: impl Iterator<Item = &'a Name>) -> bool {
        let Some(rules) = &self.rules else { return false };
        let mut problems = rules.engine.problems(now_ms);
        problems.extend(rules.engine.orphaned_problems(now_ms));
        names.any(|name| problems.iter().any(|(rule, _)| rule == name))
    }

    fn begin_step(&mut self, world: &mut World) -> Box<SimulatedRules> {
        self.outage.follow_clock(world.clock.jumps_ms);
        let mut rules = self.rules.take().unwrap_or_else(|| self.load(world));
        if world.store.is_rejecting {
            rules.unsaved.get_or_insert_with(UnsavedWork::default);
        } else if rules.unsaved.is_some() && self.save(world, &mut rules) {
            rules.unsaved = None;
        }
        rules.engine.set_store_condition(self.outage.update(rules.unsaved.is_some(), world.clock.true_ms));
        rules
    }

    fn load(&mut self, world: &World) -> Box<SimulatedRules> {
        let mut rules = Box::new(SimulatedRules::load(world, &self.outage));
        if mem::take(&mut self.has_unsaved_commands) {
            rules.review_start(world, PreviousRun::Copy);
        } else if !self.has_committed {
            rules.review_start(world, self.previous_run);
        }
        let failed_reports = mem::take(&mut self.failed_reports);
        if world.store.is_rejecting {
            rules.unsaved = Some(UnsavedWork::default());
            self.outage.record_handled(&failed_reports);
            rules.events.extend(failed_reports.iter().map(|report| to_event(world, report)));
        }
        rules
    }

    /// Runs the rules, and commits their changes with `rows` and `readings`. Returns false if the commit fails.
    fn finish_step(
        &mut self,
        world: &mut World,
        mut rules: Box<SimulatedRules>,
        rows: Vec<Write>,
        readings: Vec<Write>,
        reports: Vec<ValueReport>,
    ) -> bool {
        rules.events.extend(reports.iter().map(|report| to_event(world, report)));
        let StagedStep { mut writes, commands, observations } = rules.step(world);
        self.has_unsaved_commands |= rules.unsaved.is_some() && !commands.is_empty();
        writes.extend(rows);
        let has_changes = !writes.is_empty();
        writes.extend(readings);
        let is_committed = world.store.commit(writes);
        if has_changes && !is_committed {
            world.coverage.count("failed step");
            world.record(None, Observation::Reloaded);
            self.failed_reports.extend(reports);
            return false;
        }
        self.has_committed |= has_changes;
        for (circuit, observation) in observations {
            world.record(Some(circuit), observation);
        }
        for command in commands {
            self.outbox.activate(world, command);
        }
        self.rules = Some(rules);
        is_committed
    }

    fn save(&mut self, world: &mut World, rules: &mut SimulatedRules) -> bool {
        let Some(unsaved) = &mut rules.unsaved else { return true };
        // Copying the changes in each second of a long outage would only slow the simulation down.
        let mut writes = if world.store.disk == Disk::ReadOnly && !rules.changes.is_empty() {
            vec![Write::Firing]
        } else {
            rules.changes.clone()
        };
        writes.extend(unsaved.finished_commands.iter().copied().map(Write::DeleteCommand));
        writes.extend(unsaved.alarms().filter_map(|(effect, _)| alarm_write(effect)));
        let has_changes = !writes.is_empty();
        if !world.store.commit(writes) {
            return false;
        }
        *unsaved = UnsavedWork::default();
        rules.changes.clear();
        self.has_unsaved_commands = false;
        self.has_committed |= has_changes;
        true
    }

    fn has_due_work(&self, world: &World) -> bool {
        let Some(rules) = &self.rules else { return true };
        let is_timer_due = rules.engine.next_wake_ms().is_some_and(|wake_ms| wake_ms <= world.clock.wall_ms());
        let has_news = !self.outbox.rule_results.is_empty() || !self.manual_sets.is_empty() || !rules.events.is_empty();
        let is_in_outage = world.store.is_rejecting || rules.unsaved.is_some();
        is_timer_due || has_news || is_in_outage || rules.clock_jumps_ms != world.clock.jumps_ms
    }

    /// Runs timers and notifications.
    pub(super) fn run_due(&mut self, world: &mut World) {
        let mut rules = self.begin_step(world);
        self.outbox.rule_results.iter().for_each(|result| rules.add_result(result));
        rules.manual_sets.extend(self.manual_sets.iter().cloned());
        if rules.manual_sets.is_empty() {
            let now_ms = rules.sync_clock(world);
            rules.engine.secure_blind_instances(now_ms);
        }
        let handled_results = self.outbox.rule_results.len();
        if !self.finish_step(world, rules, Vec::new(), Vec::new(), Vec::new()) {
            return self.run_due(world);
        }
        self.outbox.rule_results.drain(..handled_results);
        self.manual_sets.clear();
        if let Some(mut rules) = self.rules.take_if(|rules| rules.unsaved.is_some()) {
            self.save(world, &mut rules);
            self.rules = Some(rules);
        }
    }

    /// Lets the rules and the commands do what is due.
    pub(super) fn work(&mut self, world: &mut World) {
        if self.has_due_work(world) {
            self.run_due(world);
        }
        self.outbox.dispatch(world);
        if !self.outbox.rule_results.is_empty() {
            self.run_due(world);
        }
    }

    /// The time by the gateway's clock of a reading that its source has dated. `None` for a forecast.
    pub(super) fn interpret_time(
        &self,
        world: &World,
        source: Source,
        time_ms: i64,
        arrival: &mut Arrival,
    ) -> Option<i64> {
        let values = StoredReadings::Measurement(br#""v":{"v":{"value":0}}"#);
        let reading = DatedReading { device: source.id(), series: 0, values, time_ms, arrival };
        let clock = GatewayClock { jumps_ms: world.clock.jumps_ms, is_trusted: world.clock.is_trusted };
        self.clocks.classify(std::iter::once(reading), clock);
        arrival.current_ms(time_ms)
    }

    /// Takes a message that counts from `time_ms`, and returns whether it is stored.
    pub(super) fn receive(
        &mut self,
        world: &mut World,
        source: Source,
        values: Values,
        time_ms: i64,
        arrival: Arrival,
    ) -> bool {
        if let Source::Device(circuit) = source {
            // After a failed commit, the input shows the message again.
            if world.store.disk != Disk::Working {
                self.outbox.note_unreliable_report(circuit, arrival.received_ms);
            }
            self.outbox.observe(world, circuit, &values);
            if world.store.disk != Disk::Working {
                self.outbox.note_unstored_report(circuit, &values, arrival.received_ms);
            }
        }
        let device = world.address(source.id());
        let unit = if let Source::Sensor(circuit) = source { Some(world.sensors[circuit].unit) } else { None };
        let to_write = |(name, value)| Write::Reading { device: device.clone(), name, value, unit, time_ms };
        let is_rejecting = world.store.is_rejecting;
        let readings = values.iter().filter(|_| !is_rejecting).cloned().map(to_write).collect();
        let mut watched = world.store.tables.rules.values().flat_map(|rule| rule.watches());
        if !watched.any(|address| address.device == device) {
            return world.store.commit(readings) && !is_rejecting;
        }
        let rules = self.begin_step(world);
        let mut reports = vec![ValueReport { arrival, ..ValueReport::new(source.id(), time_ms, values) }];
        reports[0].readings.iter_mut().for_each(|reading| reading.unit = unit.map(Into::into));
        self.outage.skip_handled(&mut reports, world.clock.wall_ms());
        // The input also shows a message whose commit is the first to fail.
        if rules.unsaved.is_some() || world.store.disk != Disk::Working {
            self.outage.record_handled(&reports);
        }
        let is_committed = self.finish_step(world, rules, Vec::new(), readings, reports);
        if self.rules.is_none() {
            self.run_due(world);
        }
        is_committed && !is_rejecting
    }

    pub(super) fn report_quality(&mut self, event: Event) {
        if let Some(rules) = &mut self.rules {
            rules.events.push(event);
        }
    }

    /// A person sets the device's value, or presses its button.
    pub(super) fn set(&mut self, world: &mut World, circuit: usize, is_on: bool) {
        let value = world.circuits[circuit].value(is_on);
        let request = CommandRequest {
            action: CommandAction::Set { device: circuit as u64, name: VALUE.to_owned(), value: value.clone() },
            timeout_ms: None,
            origin: CommandIssuer::User("person".to_owned()),
            unit: RequestUnit::Device,
            options: CommandOptions::default(),
        };
        let id = world.new_command_id();
        let Ok(mut command) = prepare(world, id, circuit, request, true) else { return };
        command.is_stored = world.store.disk != Disk::Full && world.store.commit(vec![Write::Command(command.clone())]);
        if command.policy.at_most_once && !command.is_stored {
            return;
        }
        world.record(Some(circuit), Observation::PersonRequested { command: id, is_on });
        let device = world.circuits[circuit].device.clone();
        self.manual_sets.push(Report::new(device, vec![(VALUE.into(), value)], world.clock.wall_ms(), Freshness::Live));
        self.outbox.activate(world, command);
        self.run_due(world);
    }

    /// Writes and deletes rules. `observation` is recorded if the store will take that.
    pub(super) fn edit(
        &mut self,
        world: &mut World,
        circuit: usize,
        edits: Vec<(Name, Option<Arc<Rule>>)>,
        observation: Observation,
    ) {
        let mut rules = self.begin_step(world);
        if !self.save(world, &mut rules) {
            self.rules = Some(rules);
            return;
        }
        if world.store.disk != Disk::ReadOnly {
            world.record(Some(circuit), observation);
        }
        rules.unsaved = None;
        rules.edit(world, &edits, &self.outage);
        for (name, _) in edits.iter().filter(|(_, rule)| rule.is_none()) {
            self.outbox.cancel_of_rule(world, name);
        }
        let rows = edits.into_iter().map(|(name, rule)| Write::Rule(name, rule)).collect();
        self.finish_step(world, rules, rows, Vec::new(), Vec::new());
    }
}
