//! Moves the world and the gateway on by one second at a time, and shows the oracle what happens.

use tidegate_base::units::Conversion;
use tidegate_core::discrete::ONLINE;
use tidegate_core::reported::Arrival;
use tidegate_plugin::DeviceValue;
use tidegate_store::PreviousRun;

use super::circuit::{Circuit, Purpose, UNITS};
use super::clock::{MINUTE_MS, SECOND_MS};
use super::device::reported_state;
use super::gateway::{Gateway, Source};
use super::journal::{Entry, Observation};
use super::live_rules::quality_event;
use super::oracle::{Oracle, Situation, Violation};
use super::sensor::{Sensor, WaitingReading};
use super::store::Disk;
use super::world::World;
use crate::logic::MAX_CURRENT_DELAY_MS;

/// How many unacknowledged messages the other broker sends.
const BRIDGE_WINDOW: usize = 5;
/// The oracle expects rules to act on a reading that the gateway takes for no older than this.
const MAX_LIVE_AGE_MS: i64 = 20 * SECOND_MS;

pub(super) struct Site {
    pub(super) world: World,
    pub(super) gateway: Option<Gateway>,
    pub(super) oracles: Vec<Oracle>,
    /// The first violation, with its circuit.
    pub(super) violation: Option<(usize, Violation)>,
    /// The minute of the gateway's clock in which the oracle has last looked for daily rules that are due.
    timetable_minute: Option<i64>,
    /// Unlike `gateway`, it includes the start.
    is_running: bool,
    /// The true time since which the gateway has been storing readings.
    storing_since_ms: i64,
}

fn situation(world: &mut World, circuit: usize) -> Situation<'_> {
    Situation {
        circuit: &world.circuits[circuit],
        device: world.devices[circuit].model,
        zone: world.calendar.zone(),
        true_ms: world.clock.true_ms,
        wall_ms: world.clock.wall_ms(),
        coverage: &mut world.coverage,
    }
}

impl Site {
    pub(super) fn new(world: World) -> Self {
        let oracles = world.circuits.iter().map(|_| Oracle::default()).collect();
        Self {
            world,
            gateway: None,
            oracles,
            violation: None,
            timetable_minute: None,
            is_running: false,
            storing_since_ms: 0,
        }
    }

    pub(super) fn start_gateway(&mut self, previous_run: PreviousRun) {
        self.world.record(None, Observation::Started(previous_run));
        self.timetable_minute = None;
        self.is_running = true;
        self.storing_since_ms = self.world.clock.true_ms;
        self.note_due_times();
        self.gateway = Some(Gateway::start(&mut self.world, previous_run));
        self.review();
    }

    pub(super) fn stop_gateway(&mut self) {
        self.gateway = None;
        self.is_running = false;
        self.world.clock.stop();
        self.world.record(None, Observation::Stopped);
        for circuit in 0..self.oracles.len() {
            self.world.with_device(circuit, |device| device.disconnect(0));
            self.world.devices[circuit].in_flight.clear();
            self.world.sensors[circuit].waiting.iter_mut().for_each(|reading| reading.refused_ms = None);
        }
        self.review();
    }

    /// Lets the gateway do something, and then what follows from it.
    pub(super) fn with_gateway(&mut self, act: impl FnOnce(&mut Gateway, &mut World)) {
        self.world.clock.true_ms += 1;
        self.note_due_times();
        if let Some(gateway) = &mut self.gateway {
            // What is due goes first, so that the journal has the order in which the rules see things.
            gateway.work(&mut self.world);
            act(gateway, &mut self.world);
            gateway.work(&mut self.world);
        }
        self.review();
    }

    /// Replaces the rules of a circuit by those of another kind. The store must work.
    pub(super) fn edit_kind(&mut self, index: usize, edited: Circuit, revision: u64) {
        let Some(gateway) = &mut self.gateway else { return };
        let world = &mut self.world;
        let before = &world.circuits[index];
        let removed = before.rule_names().filter(|name| edited.rule_names().all(|kept| kept != *name));
        let mut edits: Vec<_> = removed.map(|name| (name.clone(), None)).collect();
        edits.extend(edited.rules(&edited.device, revision).into_iter().map(|rule| (rule.name.clone(), Some(rule))));
        let keeps_state = before.has_state() && edited.has_state();
        let flips_safe_state = before.safe_value() != edited.safe_value();
        let was_off_delay = before.purpose == Purpose::OffDelay;
        // The oracle judges the end of the old rules by the old circuit.
        if !keeps_state {
            world.sensors[index] = Sensor::new(&edited, &mut world.random, world.clock.true_ms);
            let ended = self.oracles[index].observe(&Observation::RulesRemoved, &mut situation(world, index));
            self.violation = self.violation.or(ended.err().map(|violation| (index, violation)));
        }
        world.record(Some(index), Observation::Remark(format!("edited from {:?}", world.circuits[index])));
        world.circuits[index] = edited;
        world.record(Some(index), Observation::KindEdited { flips_safe_state, was_off_delay });
        gateway.edit(
            world,
            index,
            edits,
            if keeps_state { Observation::RulesEdited } else { Observation::RulesCreated },
        );
        gateway.work(world);
        self.review();
        self.flush();
    }

    pub(super) fn flush(&mut self) {
        self.world.store.flush();
        if self.world.store.disk != Disk::ReadOnly && self.gateway.as_ref().is_some_and(Gateway::is_saved) {
            self.oracles.iter_mut().for_each(Oracle::note_flush);
        }
    }

    /// Moves on to the next full second, or further while the gateway does not run.
    pub(super) fn advance(&mut self, seconds: i64) {
        self.flush();
        let clock = &mut self.world.clock;
        clock.true_ms += seconds * SECOND_MS - clock.true_ms % SECOND_MS;
        self.note_due_times();
        if let Some(gateway) = &mut self.gateway {
            gateway.work(&mut self.world);
        }
        for circuit in 0..self.oracles.len() {
            self.run_device(circuit);
            self.run_sensor(circuit);
            self.follow_quality(circuit);
        }
        self.review();
    }

    fn run_device(&mut self, circuit: usize) {
        if self.gateway.is_none() {
            self.world.devices[circuit].in_flight.clear();
        }
        // Messages that these ones cause arrive a second later.
        for _ in 0..self.world.devices[circuit].in_flight.len() {
            self.with_gateway(|gateway, world| deliver_report(gateway, world, circuit));
        }
        let (is_gateway_running, now_ms) = (self.gateway.is_some(), self.world.clock.true_ms);
        self.world.with_device(circuit, |device| device.tick(is_gateway_running, now_ms));
    }

    fn run_sensor(&mut self, circuit: usize) {
        let world = &mut self.world;
        let now_ms = world.clock.true_ms;
        if let Some(value) = world.sensors[circuit].tick(&mut world.random, now_ms) {
            world.record(Some(circuit), Observation::Measured);
            world.sensors[circuit].waiting.push_back(WaitingReading { value, refused_ms: None });
        }
        let is_connected = self.gateway.is_some() && now_ms >= world.sensors[circuit].away_until_ms;
        if is_connected && !world.sensors[circuit].waiting.is_empty() {
            self.with_gateway(|gateway, world| deliver_readings(gateway, world, circuit));
        }
        let sensor = &mut self.world.sensors[circuit];
        if !sensor.is_bridged {
            sensor.waiting.clear();
        }
        if is_connected && sensor.waiting.is_empty() {
            sensor.caught_up_ms = now_ms;
        }
    }

    /// Mirrors `runtime/quality_poll.rs`, and the job that looks for silent sensors.
    fn follow_quality(&mut self, circuit: usize) {
        let world = &mut self.world;
        let now_ms = world.clock.true_ms;
        let is_storing = self.gateway.is_some() && !world.store.is_rejecting;
        if !is_storing {
            self.storing_since_ms = now_ms;
        }
        note_health(world, circuit, is_storing);
        let has_reading = world.has_stored_reading(circuit);
        let quality = &mut world.sensors[circuit].quality;
        quality.search(now_ms - self.storing_since_ms, now_ms);
        let is_stale = has_reading && quality.is_stale(now_ms);
        if !is_storing || !(is_stale || quality.is_reported) {
            return;
        }
        if !std::mem::replace(&mut quality.is_reported, is_stale) {
            world.record(Some(circuit), Observation::ShownAsStale);
        }
        self.with_gateway(|gateway, world| gateway.report_quality(quality_event(world, circuit, false)));
    }

    fn note_due_times(&mut self) {
        let minute = Some(self.world.clock.wall_ms() / MINUTE_MS);
        if !self.is_running || std::mem::replace(&mut self.timetable_minute, minute) == minute {
            return;
        }
        self.review();
        for circuit in 0..self.oracles.len() {
            for is_on in self.oracles[circuit].take_due_times(&mut situation(&mut self.world, circuit)) {
                self.world.record(Some(circuit), Observation::TimeCame { is_on });
            }
        }
    }

    /// Shows the new entries of the journal to the oracle.
    pub(super) fn review(&mut self) {
        while self.violation.is_none()
            && let Some(entry) = self.world.journal.unread.pop_front()
        {
            let Entry { true_ms, wall_ms, .. } = entry;
            for circuit in entry.circuit.map_or(0..self.oracles.len(), |circuit| circuit..circuit + 1) {
                let mut situation = Situation { true_ms, wall_ms, ..situation(&mut self.world, circuit) };
                if let Err(violation) = self.oracles[circuit].observe(&entry.observation, &mut situation) {
                    self.violation = Some((circuit, violation));
                }
            }
            self.world.journal.archive(entry);
        }
    }

    /// Checks the invariants that depend on time.
    pub(super) fn check_second(&mut self) {
        let Some(gateway) = &self.gateway else { return };
        let world = &mut self.world;
        for (index, oracle) in self.oracles.iter_mut().enumerate() {
            let (circuit, tables) = (&world.circuits[index], &world.store.tables);
            let wall_ms = world.clock.wall_ms();
            let has_reading = world.has_stored_reading(index);
            let is_announced = || {
                let has_alarm = |name| tables.open_alarms.contains(&format!("rule-command:{name}"));
                let names = || circuit.rule_names().chain(&circuit.former_rules);
                names().any(has_alarm) || gateway.shows_problem(wall_ms, names())
            };
            let mut situation = Situation {
                circuit,
                device: world.devices[index].model,
                zone: world.calendar.zone(),
                true_ms: world.clock.true_ms,
                wall_ms,
                coverage: &mut world.coverage,
            };
            if let Err(violation) = oracle.check_second(&mut situation, has_reading, is_announced) {
                self.violation.get_or_insert((index, violation));
            }
        }
    }
}

fn note_health(world: &mut World, circuit: usize, is_storing: bool) {
    let sensor = &mut world.sensors[circuit];
    let health = sensor.quality.observed_health(!sensor.reports_only_changes, is_storing, world.clock.true_ms);
    if std::mem::replace(&mut sensor.quality.health, health) != health {
        world.record(Some(circuit), Observation::Sensor(health));
    }
}

fn deliver_report(gateway: &mut Gateway, world: &mut World, circuit: usize) {
    // A command that was due first may have restarted the device.
    if world.devices[circuit].in_flight.is_empty() {
        return;
    }
    let values = world.devices[circuit].in_flight.remove(0);
    if let Some(is_on) = reported_state(&values) {
        world.record(Some(circuit), Observation::Reported { is_on });
    }
    let arrival = Arrival { received_ms: world.clock.wall_ms(), ..Arrival::default() };
    let availability = values.iter().find(|(name, _)| &**name == ONLINE);
    let is_online = availability.map(|(_, value)| Circuit::is_on(value));
    let is_stored = gateway.receive(world, Source::Device(circuit), values, arrival.received_ms, arrival);
    if let Some(is_online) = is_online {
        gateway.outbox.note_availability(circuit, is_online, is_stored);
    }
    if is_online == Some(true) {
        world.record(Some(circuit), Observation::ReportedOnline { is_stored });
    }
}

/// A bridged reading waits until it is stored. The gateway knows for how long it has been behind, if it has a clock.
fn deliver_readings(gateway: &mut Gateway, world: &mut World, circuit: usize) {
    let sensor = &world.sensors[circuit];
    let absence_ms = world.clock.true_ms - sensor.caught_up_ms;
    let max_delay_ms = match u32::try_from(absence_ms) {
        _ if !sensor.is_bridged || absence_ms < 2 * SECOND_MS => 0,
        Ok(absence_ms) if world.clock.is_trusted => absence_ms,
        _ => u32::MAX,
    };
    let is_backlog = i64::from(max_delay_ms) > MAX_CURRENT_DELAY_MS;
    let mut position = 0;
    while let Some(&WaitingReading { value, refused_ms }) = world.sensors[circuit].waiting.get(position)
        && position < BRIDGE_WINDOW
    {
        if refused_ms.is_some() && world.store.is_rejecting {
            position += 1;
            continue;
        }
        world.clock.true_ms += 1;
        gateway.work(world);
        let received_ms = refused_ms.unwrap_or(world.clock.wall_ms());
        let mut arrival = Arrival { received_ms, max_delay_ms, ..Arrival::default() };
        let dated_ms = world.sensors[circuit].clock_error_ms.map(|error_ms| world.clock.true_ms + error_ms);
        let dated_ms = dated_ms.filter(|_| refused_ms.is_none()).unwrap_or(received_ms);
        // A forecast does not come due in the simulation.
        let Some(time_ms) = gateway.interpret_time(world, Source::Sensor(circuit), dated_ms, &mut arrival) else {
            world.record(Some(circuit), Observation::Forecast);
            world.sensors[circuit].waiting.remove(position);
            continue;
        };
        if received_ms - time_ms > MAX_LIVE_AGE_MS {
            world.record(Some(circuit), Observation::LateReading { value });
        } else if refused_ms.is_none() {
            world.coverage.count(if is_backlog { "reading from a backlog" } else { "live reading" });
            world.record(Some(circuit), Observation::Reading { value, is_backlog });
            if time_ms != dated_ms {
                world.coverage.count("reading with a corrected time");
            }
        }
        let conversion = Conversion::between(UNITS[0], world.sensors[circuit].unit);
        let values = vec![("x".into(), DeviceValue::Number(conversion.apply(value)))];
        let is_stored = gateway.receive(world, Source::Sensor(circuit), values, time_ms, arrival);
        world.sensors[circuit].quality.note_reading(value, is_stored, world.clock.true_ms);
        note_health(world, circuit, false);
        if is_stored {
            world.sensors[circuit].waiting.remove(position);
            if refused_ms.is_some() {
                world.record(Some(circuit), Observation::RepetitionStored);
            }
        } else {
            world.sensors[circuit].waiting[position].refused_ms = Some(received_ms);
        }
    }
}
