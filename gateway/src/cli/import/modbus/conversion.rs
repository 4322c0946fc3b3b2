//! Collects the maps of a file, and what was left out of them.

use std::collections::BTreeMap;

use anyhow::ensure;

use super::map::{Label, UniqueNames, UnitMap};
use super::register::Register;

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
    /// The position of the connection in the file, because connections can have equal names.
    pub(super) connection: usize,
    /// The name of the connection and the unit's id, which can be a placeholder.
    pub(super) title: String,
}

struct UnitResult {
    map: UnitMap,
    /// The names of the entries, by the reason.
    left_out: BTreeMap<String, Vec<String>>,
}

#[derive(Default)]
pub(super) struct Conversion {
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
        let create =
            || UnitResult { map: UnitMap::new(self.file_names.create(&unit.title)), left_out: BTreeMap::new() };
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
        for (unit, UnitResult { map, left_out }) in &self.units {
            let count: usize = left_out.values().map(Vec::len).sum();
            lines.push(format!("{}: {} converted, {count} left out", unit.title, map.rows.len()));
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

    pub(super) fn into_maps(self) -> Vec<UnitMap> {
        self.units.into_values().map(|unit| unit.map).filter(|map| !map.rows.is_empty()).collect()
    }
}
