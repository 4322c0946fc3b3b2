//! Everything that outlasts the gateway's process.

use tidegate_core::site::Calendar;

use super::circuit::Circuit;
use super::clock::SimulatedClock;
use super::device::Device;
use super::journal::{Coverage, Entry, Journal, Observation};
use super::random::Random;
use super::sensor::Sensor;
use super::store::Store;
use crate::logic::Limits;
use crate::spec::Name;

pub(super) const AMPLE_LIMITS: Limits = Limits { instances: 100, timers: 100, firings_per_minute: 600 };

pub(super) struct World {
    pub(super) random: Random,
    pub(super) clock: SimulatedClock,
    pub(super) calendar: Calendar,
    pub(super) store: Store,
    /// These three have the same indexes.
    pub(super) circuits: Vec<Circuit>,
    pub(super) devices: Vec<Device>,
    pub(super) sensors: Vec<Sensor>,
    pub(super) limits: Limits,
    /// Whether other commands use up `commands.per_second` or `commands.max_pending`.
    pub(super) is_at_command_limit: bool,
    pub(super) next_command_id: u64,
    pub(super) journal: Journal,
    pub(super) coverage: Coverage,
}

impl World {
    pub(super) fn new(mut random: Random, calendar: Calendar, start_ms: i64) -> Self {
        let circuits: Vec<_> = (0..=random.index(3)).map(|index| Circuit::new(index, &mut random)).collect();
        Self {
            clock: SimulatedClock::new(start_ms),
            calendar,
            store: Store::default(),
            devices: circuits.iter().map(|circuit| Device::new(circuit, &mut random)).collect(),
            sensors: circuits.iter().map(|circuit| Sensor::new(circuit, &mut random, start_ms)).collect(),
            circuits,
            random,
            limits: AMPLE_LIMITS,
            is_at_command_limit: false,
            next_command_id: 0,
            journal: Journal::default(),
            coverage: Coverage::default(),
        }
    }

    pub(super) fn record(&mut self, circuit: Option<usize>, observation: Observation) {
        let (true_ms, wall_ms) = (self.clock.true_ms, self.clock.wall_ms());
        self.journal.unread.push_back(Entry { true_ms, wall_ms, circuit, observation });
    }

    /// Changes a device, and records what it does.
    pub(super) fn with_device<T>(&mut self, circuit: usize, change: impl FnOnce(&mut Device) -> T) -> T {
        let result = change(&mut self.devices[circuit]);
        while !self.devices[circuit].observations.is_empty() {
            let observation = self.devices[circuit].observations.remove(0);
            self.record(Some(circuit), observation);
        }
        result
    }

    /// A restore can take a sensor's last stored reading away.
    pub(super) fn has_stored_reading(&self, circuit: usize) -> bool {
        self.store.tables.readings.keys().any(|(device, _)| *device == self.circuits[circuit].sensor)
    }

    pub(super) fn circuit_of_device(&self, address: &str) -> Option<usize> {
        self.circuits.iter().position(|circuit| &*circuit.device == address)
    }

    /// Each circuit has two ids: an even one for its device, and the next for its sensor.
    pub(super) fn address(&self, id: u64) -> Name {
        let circuit = &self.circuits[id as usize / 2];
        if id.is_multiple_of(2) { circuit.device.clone() } else { circuit.sensor.clone() }
    }

    pub(super) fn id_of(&self, address: &str) -> u64 {
        (0..2 * self.circuits.len() as u64).find(|id| &*self.address(*id) == address).unwrap()
    }

    pub(super) fn new_command_id(&mut self) -> u64 {
        self.next_command_id += 1;
        self.next_command_id
    }
}
