//! One night at a site, with the faults that its seed chooses.

use jiff::civil::date;
use tidegate_core::site::{Calendar, SiteSettings};
use tidegate_store::PreviousRun;

use super::circuit::UNITS;
use super::clock::{DAY_MS, HOUR_MS, MINUTE_MS, SECOND_MS};
use super::device::Device;
use super::gateway::Gateway;
use super::journal::{Coverage, Observation};
use super::oracle::Oracle;
use super::random::Random;
use super::site::Site;
use super::store::{Disk, Tables};
use super::world::{AMPLE_LIMITS, World};
use crate::logic::Limits;

/// For how long the gateway runs.
const RUNNING_SECONDS: i64 = 3 * 3_600;
const PRINTED_ENTRIES: usize = 80;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    PowerCut,
    /// It follows the next command at once.
    PowerCutLosingLastSecond,
    CleanRestart,
    Backup,
    Restore,
    ClockJump,
    ReadOnlyStore,
    FullStore,
    FiringLimit,
    TimerLimit,
    CommandLimit,
    Edit,
    EditOfTarget,
    Deletion,
    DeviceAway,
    DeviceRestart,
    LostCommands,
    RefusedCommands,
    SensorAway,
    ChangeByHand,
    PersonsCommand,
    SensorClock,
    EditOfKind,
    SensorOffline,
    SensorDeath,
    SensorUnit,
}

/// Each with its name in the coverage.
const FAULTS: [(Fault, &str); 26] = [
    (Fault::PowerCut, "power cut"),
    (Fault::PowerCutLosingLastSecond, "power cut that loses the last second"),
    (Fault::CleanRestart, "clean restart"),
    (Fault::Backup, "backup"),
    (Fault::Restore, "restore"),
    (Fault::ClockJump, "clock jump"),
    (Fault::ReadOnlyStore, "read-only store"),
    (Fault::FullStore, "full store"),
    (Fault::FiringLimit, "low limit on firings"),
    (Fault::TimerLimit, "low limit on timers"),
    (Fault::CommandLimit, "low limit on commands"),
    (Fault::Edit, "edit"),
    (Fault::EditOfTarget, "edit of the target"),
    (Fault::Deletion, "deletion"),
    (Fault::DeviceAway, "device away"),
    (Fault::DeviceRestart, "device restart"),
    (Fault::LostCommands, "lost commands"),
    (Fault::RefusedCommands, "refused commands"),
    (Fault::SensorAway, "sensor away"),
    (Fault::ChangeByHand, "change by hand"),
    (Fault::PersonsCommand, "person's command"),
    (Fault::SensorClock, "wrong clock of a sensor"),
    (Fault::EditOfKind, "edit of the kind"),
    (Fault::SensorOffline, "sensor offline"),
    (Fault::SensorDeath, "dead sensor"),
    (Fault::SensorUnit, "another unit of a sensor"),
];
pub(super) const ALL_FAULTS: usize = FAULTS.len();
const SENSOR_CLOCK_ERRORS_MS: [i64; 7] =
    [0, -130 * SECOND_MS, -HOUR_MS, -3_000 * DAY_MS, 10 * MINUTE_MS, 2 * HOUR_MS, 3_000 * DAY_MS];

pub(super) fn fault_names() -> impl Iterator<Item = &'static str> {
    FAULTS.into_iter().map(|(_, name)| name)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Repair {
    Clock,
    Store,
    Limits,
    Rules(usize),
}

struct Scenario {
    site: Site,
    /// A subset, so that some nights have much of one fault, and others none.
    faults: Vec<(Fault, &'static str)>,
    next_fault_ms: i64,
    /// Each with its true time.
    repairs: Vec<(i64, Repair)>,
    backup: Option<Tables>,
    /// The power fails once a command has this id.
    fatal_command: Option<u64>,
    revision: u64,
}

/// Runs one night with some of the first `fault_count` faults, and adds what it has exercised to `coverage`. The error
/// describes the violation.
pub(super) fn run(seed: u64, fault_count: usize, coverage: &mut Coverage) -> Result<(), String> {
    let mut scenario = Scenario::new(seed, fault_count, std::mem::take(coverage));
    for _ in 0..RUNNING_SECONDS {
        scenario.run_second();
        if let Some((index, violation)) = scenario.site.violation {
            let world = &scenario.site.world;
            let events = world.journal.describe(index, PRINTED_ENTRIES);
            let (circuit, device) = (&world.circuits[index], world.devices[index].model);
            let failure = format!("seed {seed} breaks {violation}\n{circuit:?}\n{device:?}\n{events}");
            *coverage = scenario.site.world.coverage;
            return Err(failure);
        }
    }
    *coverage = scenario.site.world.coverage;
    Ok(())
}

impl Scenario {
    fn new(seed: u64, fault_count: usize, mut coverage: Coverage) -> Self {
        let mut random = Random::new(seed);
        let settings = SiteSettings { time_zone: Some("Europe/Berlin".into()), ..SiteSettings::default() };
        let calendar = Calendar::new(&settings).unwrap();
        let (night, name) = random.pick(&[
            (date(2027, 1, 12), "ordinary night"),
            (date(2027, 3, 28), "night that skips an hour"),
            (date(2027, 10, 31), "night that repeats an hour"),
        ]);
        coverage.count(name);
        let start_ms =
            calendar.zone().to_ambiguous_timestamp(night.at(0, 45, 0, 0)).earlier().unwrap().as_millisecond();
        let mut faults: Vec<_> = FAULTS.into_iter().take(fault_count).filter(|_| random.one_in(2)).collect();
        // A change by hand matters only if something follows it, so each night has some.
        faults.extend(FAULTS.into_iter().filter(|(fault, _)| *fault == Fault::ChangeByHand));
        let world = World { coverage, ..World::new(random, calendar, start_ms) };
        let repairs = (0..world.circuits.len()).map(|circuit| (start_ms, Repair::Rules(circuit))).collect();
        let mut site = Site::new(world);
        site.start_gateway(PreviousRun::Clean);
        let next_fault_ms = start_ms + 10 * SECOND_MS;
        Self { site, faults, next_fault_ms, repairs, backup: None, fatal_command: None, revision: 0 }
    }

    fn run_second(&mut self) {
        self.site.advance(1);
        if self.fatal_command.take_if(|id| *id <= self.site.world.next_command_id).is_some() {
            self.site.world.store.lose_unflushed();
            self.cut_power();
        }
        let now_ms = self.site.world.clock.true_ms;
        while let Some(position) = self.repairs.iter().position(|(time_ms, _)| *time_ms <= now_ms) {
            let (_, repair) = self.repairs.remove(position);
            self.repair(repair);
        }
        if now_ms >= self.next_fault_ms {
            let world = &mut self.site.world;
            let (fault, name) = world.random.pick(&self.faults);
            let circuit = world.random.index(world.circuits.len());
            if self.inject(fault, circuit) {
                self.site.world.coverage.count(name);
            }
            let world = &mut self.site.world;
            self.next_fault_ms =
                self.next_fault_ms.max(world.clock.true_ms) + world.random.duration_ms(&[10, 120, 600]);
            self.site.review();
        }
        self.site.check_second();
    }

    fn remark(&mut self, circuit: Option<usize>, text: String) {
        self.site.world.record(circuit, Observation::Remark(text));
    }

    fn plan_repair(&mut self, repair: Repair, max_seconds: &[i64]) {
        let world = &mut self.site.world;
        self.repairs.retain(|(_, planned)| *planned != repair);
        self.repairs.push((world.clock.true_ms + world.random.duration_ms(max_seconds), repair));
    }

    fn repair(&mut self, repair: Repair) {
        self.remark(None, format!("repair: {repair:?}"));
        match repair {
            Repair::Clock => self.set_clock(0),
            Repair::Store => {
                self.site.world.store.repair();
                self.site.with_gateway(|_, _| {});
            }
            Repair::Limits => {
                self.site.world.limits = AMPLE_LIMITS;
                self.site.world.is_at_command_limit = false;
            }
            Repair::Rules(circuit) => self.write_rules(circuit, true),
        }
    }

    /// Returns false if the fault is impossible now.
    fn inject(&mut self, fault: Fault, circuit: usize) -> bool {
        let world = &mut self.site.world;
        let end_ms = world.clock.true_ms + world.random.duration_ms(&[10, 100, 600, 2_400]);
        let is_button = world.circuits[circuit].is_button();
        match fault {
            Fault::PowerCut => {
                self.site.flush();
                self.cut_power();
            }
            Fault::PowerCutLosingLastSecond => self.fatal_command = Some(world.next_command_id + 1),
            Fault::CleanRestart => self.restart(),
            Fault::Backup => return self.back_up(),
            Fault::Restore => return self.restore(),
            Fault::ClockJump => {
                let max_ms = world.random.pick(&[MINUTE_MS, 20 * MINUTE_MS, 2 * HOUR_MS, 6 * HOUR_MS, 400 * DAY_MS]);
                let seconds = max_ms / SECOND_MS;
                let error_ms = SECOND_MS * world.random.within(-seconds.min(DAY_MS / SECOND_MS)..=seconds);
                self.set_clock(error_ms);
                self.plan_repair(Repair::Clock, &[60, 1_800]);
            }
            Fault::ReadOnlyStore | Fault::FullStore => {
                self.site.flush();
                self.site.world.store.disk = if fault == Fault::FullStore { Disk::Full } else { Disk::ReadOnly };
                self.remark(None, format!("{fault:?}"));
                self.plan_repair(Repair::Store, &[30, 300, 1_500]);
            }
            Fault::FiringLimit | Fault::TimerLimit | Fault::CommandLimit => {
                match fault {
                    Fault::FiringLimit => world.limits = Limits { firings_per_minute: 1, ..world.limits },
                    Fault::TimerLimit => world.limits = Limits { timers: 0, ..world.limits },
                    _ => world.is_at_command_limit = true,
                }
                self.remark(None, format!("{fault:?}"));
                self.plan_repair(Repair::Limits, &[300, 2_400]);
            }
            Fault::Edit => self.write_rules(circuit, true),
            Fault::EditOfTarget if world.circuits[circuit].publishes => return false,
            Fault::EditOfTarget => self.write_rules(circuit, false),
            Fault::EditOfKind => return self.edit_kind(circuit),
            Fault::SensorClock if world.sensors[circuit].is_bridged => return false,
            Fault::SensorClock => {
                world.sensors[circuit].clock_error_ms = Some(world.random.pick(&SENSOR_CLOCK_ERRORS_MS));
                world.record(Some(circuit), Observation::ClockSet);
            }
            Fault::SensorUnit => {
                let sensor = &mut world.sensors[circuit];
                // A message that waits would be delivered again in the new unit.
                if !world.circuits[circuit].has_state() || !sensor.waiting.is_empty() {
                    return false;
                }
                let unit = world.random.pick(&UNITS);
                sensor.unit = unit;
                self.remark(Some(circuit), format!("the sensor sends {unit}"));
            }
            Fault::Deletion => self.delete_rules(circuit),
            Fault::DeviceAway => world.with_device(circuit, |device| device.disconnect(end_ms)),
            Fault::DeviceRestart => self.restart_device(circuit),
            Fault::LostCommands => world.devices[circuit].commands_to_lose = world.random.within(1..=2),
            Fault::RefusedCommands => world.devices[circuit].refuses_until_ms = end_ms,
            Fault::SensorAway => world.sensors[circuit].away_until_ms = end_ms,
            Fault::SensorOffline | Fault::SensorDeath => return self.fail_sensor(fault, circuit, end_ms),
            Fault::ChangeByHand if is_button => return false,
            Fault::ChangeByHand => world.with_device(circuit, Device::switch_by_hand),
            Fault::PersonsCommand if world.circuits[circuit].publishes => return false,
            Fault::PersonsCommand => {
                let is_on = is_button || world.random.one_in(2);
                self.site.with_gateway(|gateway, world| gateway.set(world, circuit, is_on));
            }
        }
        true
    }

    /// The sensor reports again at `end_ms`, or if it dies, as long after the gateway has to have noticed that.
    fn fail_sensor(&mut self, fault: Fault, circuit: usize, mut end_ms: i64) -> bool {
        let world = &mut self.site.world;
        let now_ms = world.clock.true_ms;
        let sensor = &mut world.sensors[circuit];
        let is_storing = world.store.disk == Disk::Working && !world.store.is_rejecting;
        if !is_storing || !world.circuits[circuit].has_state() || sensor.is_bridged || !sensor.quality.can_fail(now_ms)
        {
            return false;
        }
        if fault == Fault::SensorOffline {
            sensor.quality.go_offline(now_ms);
        } else if world.random.one_in(3) {
            // Nothing else happens until then, so that the oracle need not know how pauses are learned.
            self.next_fault_ms = sensor.quality.plan_death(now_ms);
            self.fatal_command = None;
            end_ms += self.next_fault_ms - now_ms;
            sensor.away_until_ms = 0;
            sensor.clock_error_ms = None;
        } else {
            return false;
        }
        sensor.return_ms = Some(end_ms);
        world.record(Some(circuit), Observation::ClockSet);
        self.remark(Some(circuit), format!("{fault:?}"));
        true
    }

    fn set_clock(&mut self, error_ms: i64) {
        self.site.world.clock.set_error(error_ms);
        self.site.world.record(None, Observation::ClockSet);
        self.site.with_gateway(|_, _| {});
    }

    fn restart_device(&mut self, circuit: usize) {
        let world = &mut self.site.world;
        let until_ms = world.clock.true_ms + world.random.duration_ms(&[5, 60]);
        world.record(Some(circuit), Observation::Remark("the device restarts".to_owned()));
        world.with_device(circuit, |device| device.restart(until_ms));
    }

    fn cut_power(&mut self) {
        self.site.stop_gateway();
        if self.site.world.random.one_in(2) {
            (0..self.site.oracles.len()).for_each(|circuit| self.restart_device(circuit));
        }
        self.stay_down(&[30, 600, 3_600, 30 * 3_600]);
        self.boot();
        self.start(PreviousRun::Unclean);
    }

    fn restart(&mut self) {
        self.site.flush();
        // A database that cannot be written cannot be closed either.
        let is_closed = self.site.world.store.disk != Disk::ReadOnly;
        self.site.stop_gateway();
        self.stay_down(&[5, 120, 1_800]);
        if self.site.world.random.one_in(2) {
            self.boot();
        }
        self.start(if is_closed { PreviousRun::Clean } else { PreviousRun::Unclean });
    }

    fn back_up(&mut self) -> bool {
        let store = &self.site.world.store;
        if store.disk != Disk::Working {
            return false;
        }
        self.backup = Some(store.tables.clone());
        self.site.oracles.iter_mut().for_each(Oracle::note_backup);
        self.remark(None, "a backup is made".to_owned());
        true
    }

    fn restore(&mut self) -> bool {
        let Some(backup) = self.backup.clone() else {
            self.back_up();
            return false;
        };
        self.site.stop_gateway();
        let world = &mut self.site.world;
        world.store.restore(Tables { first_id_after_copy: world.next_command_id + 1, ..backup });
        world.store.repair();
        self.stay_down(&[60, 1_800]);
        self.start(PreviousRun::Copy);
        for circuit in 0..self.site.oracles.len() {
            if !self.has_rules(circuit) {
                self.plan_repair(Repair::Rules(circuit), &[600]);
            }
        }
        true
    }

    fn stay_down(&mut self, max_seconds: &[i64]) {
        let seconds = self.site.world.random.duration_ms(max_seconds) / SECOND_MS;
        let step_seconds = (seconds / 30).max(1);
        for _ in 0..seconds / step_seconds {
            self.site.advance(step_seconds);
        }
    }

    /// Half of the boots find no network, and continue from a saved time.
    fn boot(&mut self) {
        let world = &mut self.site.world;
        if world.random.one_in(2) {
            return world.clock.boot_with_true_time();
        }
        let age_ms = world.random.duration_ms(&[1, 540]) - SECOND_MS;
        world.clock.boot_with_saved_time(age_ms);
        world.coverage.count("boot with a saved time");
        self.plan_repair(Repair::Clock, &[60, 1_800, 20_000]);
    }

    fn start(&mut self, previous_run: PreviousRun) {
        let world = &mut self.site.world;
        world.clock.resume();
        // The gateway does not start on a read-only disk.
        if world.store.disk == Disk::ReadOnly {
            world.store.repair();
        }
        world.store.is_rejecting = false;
        for circuit in 0..world.circuits.len() {
            let until_ms = world.clock.true_ms + world.random.duration_ms(&[5, 5, 90, 900]);
            world.with_device(circuit, |device| device.on_gateway_start(until_ms));
        }
        self.site.start_gateway(previous_run);
    }

    /// Whether the circuit's rules exist, and have its device as their target.
    fn has_rules(&self, circuit: usize) -> bool {
        let world = &self.site.world;
        let circuit = &world.circuits[circuit];
        let rule = circuit.rule_names().next().and_then(|name| world.store.tables.rules.get(name));
        rule.is_some_and(|rule| rule.set_targets().all(|target| target.device == circuit.device))
    }

    fn write_rules(&mut self, index: usize, has_own_target: bool) {
        let observation = match (self.has_rules(index), has_own_target) {
            (true, true) => Observation::RulesEdited,
            (false, true) => Observation::RulesCreated,
            (true, false) => Observation::RulesRemoved,
            (false, false) => return,
        };
        self.revision += 1;
        let circuit = &self.site.world.circuits[index];
        let rules = circuit.rules(if has_own_target { &circuit.device } else { "spare" }, self.revision);
        let edits = rules.into_iter().map(|rule| (rule.name.clone(), Some(rule))).collect();
        self.site.with_gateway(|gateway, world| gateway.edit(world, index, edits, observation));
        self.plan_rewrite(index);
    }

    /// The circuit is the oracle's only record of what its rules mean, so nothing may bring the old rules back.
    fn edit_kind(&mut self, index: usize) -> bool {
        self.site.with_gateway(|_, _| {});
        let is_saved = self.site.gateway.as_ref().is_some_and(Gateway::is_saved);
        if !is_saved || self.site.world.store.disk != Disk::Working || !self.has_rules(index) {
            return false;
        }
        let world = &mut self.site.world;
        if world.sensors[index].quality.is_failing() {
            return false;
        }
        let Some(edited) = world.circuits[index].edit_kind(index, &mut world.random) else { return false };
        self.revision += 1;
        self.backup = None;
        self.site.edit_kind(index, edited, self.revision);
        true
    }

    fn delete_rules(&mut self, circuit: usize) {
        if self.has_rules(circuit) {
            let edits = self.site.world.circuits[circuit].rule_names().map(|name| (name.clone(), None)).collect();
            self.site.with_gateway(|gateway, world| gateway.edit(world, circuit, edits, Observation::RulesRemoved));
            self.plan_rewrite(circuit);
        }
    }

    fn plan_rewrite(&mut self, circuit: usize) {
        if !self.has_rules(circuit) {
            self.plan_repair(Repair::Rules(circuit), &[60, 900]);
        }
    }
}
