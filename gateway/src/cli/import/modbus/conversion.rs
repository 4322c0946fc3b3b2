//! Collects the maps of a file, and what was left out of them.

use std::collections::BTreeMap;

use anyhow::ensure;

use super::map::{Label, UniqueNames, UnitMap};
use super::register::Register;
use super::site_file::Connection;

pub(super) const REGISTER_TABLE_ADVICE: &str =
    "a table of registers needs no import: save it as CSV, and give it to `tidegate input create --map`";

/// The limits of an input.
const MAX_ENTRIES: usize = 12_000;
const MAX_UNITS: usize = 1000;

pub(super) fn check_entry_count(count: usize) -> anyhow::Result<()> {
    ensure!(count <= MAX_ENTRIES, "the file has more than {MAX_ENTRIES} values; convert a part of it");
    Ok(())
}

/// Identifies a unit within a file.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UnitKey {
    /// An index into the connections, which can have equal names.
    pub(super) connection: usize,
    /// A number or a placeholder. Empty if the format has none.
    pub(super) id: String,
}

struct UnitResult {
    title: String,
    map: UnitMap,
    /// The names of the entries, by the reason.
    left_out: BTreeMap<String, Vec<String>>,
}

#[derive(Default)]
pub(super) struct Conversion {
    pub(super) connections: Vec<Connection>,
    units: BTreeMap<UnitKey, UnitResult>,
    file_names: UniqueNames,
    entries: usize,
    /// These concern the whole file.
    pub(super) notes: Vec<String>,
}

impl Conversion {
    /// Adds a register, or the reason for leaving it out. Fails only if the file exceeds a limit.
    pub(super) fn add(
        &mut self,
        unit: &UnitKey,
        label: Label,
        register: anyhow::Result<Register>,
    ) -> anyhow::Result<()> {
        let create = || {
            let name = &self.connections[unit.connection].name;
            let title = if unit.id.is_empty() { name.clone() } else { format!("{name}, unit {}", unit.id) };
            if unit.id.parse::<i64>().is_ok_and(|id| u8::try_from(id).is_err()) {
                self.notes.push(format!("{title}: a unit id must be from 0 to 255"));
            }
            UnitResult { map: UnitMap::new(self.file_names.create(&title)), title, left_out: BTreeMap::new() }
        };
        let result = self.units.entry(unit.clone()).or_insert_with(create);
        let name = if label.name.is_empty() { "(no name)".to_owned() } else { label.name.clone() };
        if let Err(reason) = register.and_then(|register| result.map.add(label, register)) {
            result.left_out.entry(reason.to_string()).or_default().push(name);
        }
        self.entries += 1;
        check_entry_count(self.entries)?;
        ensure!(self.units.len() <= MAX_UNITS, "the file has more than {MAX_UNITS} units; convert a part of it");
        Ok(())
    }

    pub(super) fn report(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for UnitResult { title, map, left_out } in self.units.values() {
            let count: usize = left_out.values().map(Vec::len).sum();
            lines.push(format!("{title}: {} converted, {count} left out", map.rows.len()));
            for (reason, names) in left_out {
                lines.push(format!("  Left out, because {reason}:"));
                lines.push(format!("    {}", names.join(", ")));
            }
            let mut notes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
            for (label, register) in &map.rows {
                for note in &register.notes {
                    notes.entry(note).or_default().push(&label.name);
                }
            }
            for (note, names) in notes {
                lines.push(format!("  Converted, but {note}:"));
                lines.push(format!("    {}", names.join(", ")));
            }
        }
        lines.extend(self.notes.iter().map(|note| format!("Note: {note}")));
        lines
    }

    /// Returns the connections, with the maps that are not empty.
    pub(super) fn finish(mut self) -> Vec<Connection> {
        for (unit, result) in self.units.into_iter().filter(|(_, result)| !result.map.rows.is_empty()) {
            self.connections[unit.connection].units.push((unit.id, result.map));
        }
        self.connections
    }
}
