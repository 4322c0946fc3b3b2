//! A model of the database, which can fail, fill up, lose its last second and be restored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use tidegate_input::command::lifecycle::{CommandOutcome, SendPolicy};
use tidegate_input::command::{CommandAction, CommandIssuer};
use tidegate_plugin::DeviceValue;

use super::journal::Issuer;
use crate::spec::{Name, Rule};

#[derive(Clone)]
pub(super) struct Command {
    pub(super) id: u64,
    pub(super) circuit: usize,
    pub(super) action: CommandAction,
    pub(super) origin: CommandIssuer,
    pub(super) is_on: bool,
    /// Buttons and publications have none.
    pub(super) value: Option<DeviceValue>,
    pub(super) policy: SendPolicy,
    pub(super) is_stored: bool,
}

impl Command {
    pub(super) fn issuer(&self) -> Issuer {
        if matches!(self.origin, CommandIssuer::Rule { .. }) { Issuer::Rule } else { Issuer::Person }
    }

    pub(super) fn is_publication(&self) -> bool {
        matches!(self.action, CommandAction::Publish { .. })
    }
}

#[derive(Clone)]
pub(super) enum Write {
    Rule(Name, Option<Arc<Rule>>),
    /// Without bytes, these two delete their entry.
    State(Name, Bytes),
    Desired(String, Bytes),
    ClockJumps(i64),
    Firing,
    Alarm {
        kind: String,
        is_open: bool,
    },
    Reading {
        device: Name,
        name: Name,
        value: DeviceValue,
        unit: Option<&'static str>,
        time_ms: i64,
    },
    Command(Command),
    Outcome(u64, CommandOutcome),
    DeleteCommand(u64),
}

#[derive(Clone, Default)]
pub(super) struct Tables {
    pub(super) rules: BTreeMap<Name, Arc<Rule>>,
    pub(super) states: BTreeMap<Name, Bytes>,
    pub(super) desired: BTreeMap<String, Bytes>,
    pub(super) clock_jumps_ms: Option<i64>,
    pub(super) open_alarms: BTreeSet<String>,
    /// By device and name, each with its time.
    pub(super) readings: BTreeMap<(Name, Name), (DeviceValue, i64)>,
    /// By device, the unit of its last reading.
    pub(super) units: BTreeMap<Name, &'static str>,
    pub(super) commands: BTreeMap<u64, (Command, Option<CommandOutcome>)>,
    /// Commands with lower ids come from a backup.
    pub(super) first_id_after_copy: u64,
}

fn put<K: Ord, V>(table: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => table.insert(key, value),
        None => table.remove(&key),
    };
}

impl Tables {
    fn apply(&mut self, write: Write) {
        match write {
            Write::Rule(name, rule) => put(&mut self.rules, name, rule),
            Write::State(rule, bytes) => put(&mut self.states, rule, (!bytes.is_empty()).then_some(bytes)),
            Write::Desired(key, bytes) => put(&mut self.desired, key, (!bytes.is_empty()).then_some(bytes)),
            Write::ClockJumps(jumps_ms) => self.clock_jumps_ms = Some(jumps_ms),
            Write::Firing => {}
            Write::Alarm { kind, is_open: true } => self.open_alarms.extend([kind]),
            Write::Alarm { kind, is_open: false } => self.open_alarms.retain(|open| *open != kind),
            Write::Reading { device, name, value, unit, time_ms } => {
                put(&mut self.units, device.clone(), unit);
                put(&mut self.readings, (device, name), Some((value, time_ms)));
            }
            Write::Command(command) => put(&mut self.commands, command.id, Some((command, None))),
            Write::Outcome(id, outcome) => {
                self.commands.entry(id).and_modify(|(_, recorded)| *recorded = Some(outcome));
            }
            Write::DeleteCommand(id) => put(&mut self.commands, id, None),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Disk {
    #[default]
    Working,
    /// It takes only bookkeeping.
    Full,
    ReadOnly,
}

#[derive(Default)]
pub(super) struct Store {
    pub(super) tables: Tables,
    flushed: Tables,
    unflushed: Vec<Write>,
    pub(super) disk: Disk,
    /// Whether the gateway has noticed that the disk does not work.
    pub(super) is_rejecting: bool,
}

impl Store {
    /// Returns whether the commit has succeeded.
    pub(super) fn commit(&mut self, writes: Vec<Write>) -> bool {
        let grows = writes.iter().any(|write| matches!(write, Write::Reading { .. }));
        if !writes.is_empty() && (self.disk == Disk::ReadOnly || (self.disk == Disk::Full && grows)) {
            self.is_rejecting = true;
            return false;
        }
        self.unflushed.extend(writes.iter().cloned());
        writes.into_iter().for_each(|write| self.tables.apply(write));
        true
    }

    pub(super) fn flush(&mut self) {
        while !self.unflushed.is_empty() {
            self.flushed.apply(self.unflushed.remove(0));
        }
    }

    pub(super) fn lose_unflushed(&mut self) {
        self.restore(self.flushed.clone());
    }

    pub(super) fn restore(&mut self, tables: Tables) {
        self.unflushed.clear();
        self.flushed = tables.clone();
        self.tables = tables;
    }

    pub(super) fn repair(&mut self) {
        self.disk = Disk::Working;
        self.is_rejecting = false;
    }
}
