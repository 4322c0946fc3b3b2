//! The map of one unit. It refuses each row that would make the driver refuse the whole map.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};

use super::fields::shorten;
use super::register::{MAX_REQUEST_REGISTERS, Register, Table};

pub(super) const MAX_REGISTERS: usize = 2000;
const COMBINING_ACCENTS: RangeInclusive<char> = '\u{300}'..='\u{36f}';
const RESERVED_NAMES: [&str; 7] = ["id", "self", "source", "type", "time", "value", "online"];

/// Gives out distinct names of lower-case letters, digits and underscores.
#[derive(Default)]
pub(super) struct UniqueNames(BTreeSet<String>);

impl UniqueNames {
    pub(super) fn create(&mut self, label: &str) -> String {
        let label = shorten(&label.to_lowercase());
        let is_separator = |char: char| !char.is_alphanumeric() && !COMBINING_ACCENTS.contains(&char);
        let words: Vec<_> = label.split(is_separator).filter(|word| !word.is_empty()).collect();
        let mut base = if words.is_empty() { "unnamed".to_owned() } else { words.join("_") };
        if RESERVED_NAMES.contains(&base.as_str()) {
            base.insert_str(0, "device_");
        }
        let mut name = base.clone();
        let mut number = 1;
        while !self.0.insert(name.clone()) {
            number += 1;
            name = format!("{base}_{number}");
        }
        name
    }
}

/// What the other program calls a value.
pub(super) struct Label {
    pub(super) name: String,
    /// Goes in front if several values have this name.
    pub(super) group: String,
}

#[derive(Default)]
pub(super) struct UnitMap {
    /// Safe as a file name.
    pub(super) name: String,
    pub(super) rows: Vec<(Label, Register)>,
    /// The row that reads each address, or each mask within an address.
    owners: BTreeMap<(Table, u32, Option<u16>), usize>,
    /// The addresses that must share a request with the previous one.
    joined: BTreeSet<(Table, u32)>,
}

impl UnitMap {
    pub(super) fn new(name: String) -> Self {
        Self { name, ..Self::default() }
    }

    pub(super) fn path_in(&self, folder: &Path) -> PathBuf {
        folder.join(format!("{}.csv", self.name))
    }

    pub(super) fn add(&mut self, label: Label, mut register: Register) -> anyhow::Result<()> {
        register.check()?;
        ensure!(self.rows.len() < MAX_REGISTERS, "a device has at most {MAX_REGISTERS} registers");
        register.drop_invalid_unit();
        let table = register.table;
        let span = register.span();
        let is_joined = |address: &u32| self.joined.contains(&(table, *address));
        let before = (0..=span.start).rev().take_while(is_joined).count();
        let after = (span.end..).take_while(is_joined).count();
        ensure!(
            before + span.len() + after <= MAX_REQUEST_REGISTERS.into(),
            "the registers are too far apart for one request"
        );
        if register.high_address.is_none() {
            let mask = register.mask.filter(|_| register.length == 1);
            let keys = span.clone().map(|address| (table, address, mask));
            if let Some(owner) = keys.clone().find_map(|key| self.owners.get(&key)) {
                bail!("`{}` already reads this register", self.rows[*owner].0.name);
            }
            self.owners.extend(keys.map(|key| (key, self.rows.len())));
        }
        self.joined.extend(span.skip(1).map(|address| (table, address)));
        self.rows.push((label, register));
        Ok(())
    }

    /// Leaves out the empty columns.
    pub(super) fn to_csv(&self) -> String {
        let mut names = UniqueNames::default();
        let mut rows = Vec::new();
        for (Label { name, group }, register) in &self.rows {
            let is_unique = !name.is_empty() && self.rows.iter().filter(|(other, _)| other.name == *name).count() == 1;
            let prefix = if is_unique { "" } else { group };
            rows.push(register.cells(&names.create(&format!("{prefix} {name}"))));
        }
        let used: BTreeSet<_> =
            rows.iter().flatten().filter(|(_, cell)| !cell.is_empty()).map(|(title, _)| *title).collect();
        let mut lines = Vec::new();
        for row in rows {
            let (titles, cells): (Vec<_>, Vec<_>) = row.into_iter().filter(|(title, _)| used.contains(title)).unzip();
            if lines.is_empty() {
                lines.push(titles.join(","));
            }
            lines.push(cells.into_iter().map(quote).collect::<Vec<_>>().join(","));
        }
        lines.join("\n") + "\n"
    }
}

fn quote(cell: String) -> String {
    if cell.contains([',', ';', '"']) { format!("\"{}\"", cell.replace('"', "\"\"")) } else { cell }
}
