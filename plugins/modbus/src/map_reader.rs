//! Reads the lists of registers and the CSV files in the settings.

use std::rc::Rc;

use serde_json::Value;

use crate::address::{from_reference, hint};
use crate::csv::Sheet;
use crate::register::{FIELDS, Register};
use crate::row::Row;

/// The limit on all maps and lists together, which keeps the plugin within its memory.
const MAX_DEFINITIONS: usize = 12_000;

/// Counts the registers of an input, and collects the warnings about them.
#[derive(Default)]
pub(crate) struct MapReader {
    definitions: usize,
    pub(crate) warnings: Vec<String>,
}

impl MapReader {
    /// Reads the setting at `path`.
    pub(crate) fn read(&mut self, value: &Value, path: &str) -> Result<Vec<Rc<Register>>, String> {
        let registers = match value {
            Value::Null => Vec::new(),
            Value::String(text) => self.read_csv(text, path)?,
            Value::Array(items) => self.read_list(items, path)?,
            _ => return Err(format!("{path}: must be a list of registers, or the text of a CSV file")),
        };
        self.warnings.extend(reference_warning(&registers));
        Ok(registers)
    }

    fn read_list(&mut self, items: &[Value], path: &str) -> Result<Vec<Rc<Register>>, String> {
        let define = |(index, item)| self.define(Row::from_json(item, &FIELDS), &format!("{path}[{index}]"));
        items.iter().enumerate().map(define).collect()
    }

    fn read_csv(&mut self, text: &str, path: &str) -> Result<Vec<Rc<Register>>, String> {
        let mut sheet = Sheet::open(text).map_err(|error| format!("{path}: {error}"))?;
        let mut registers = Vec::new();
        while let Some(row) = sheet.next_row().transpose() {
            registers.push(self.define(row, &format!("{path}: row {}", sheet.row_number()))?);
        }
        if registers.is_empty() {
            return Err(format!("{path}: has no registers; write one per row, with the same delimiter as the header"));
        }
        self.warnings.extend(sheet.warning().map(|warning| format!("{path}: {warning}")));
        Ok(registers)
    }

    fn define(&mut self, row: Result<Row, String>, origin: &str) -> Result<Rc<Register>, String> {
        self.definitions += 1;
        if self.definitions > MAX_DEFINITIONS {
            return Err(format!(
                "{origin}: an input defines at most {MAX_DEFINITIONS} registers; let units share a map"
            ));
        }
        let register = row.and_then(|row| Register::parse(&row, origin));
        register.map(Rc::new).map_err(|error| format!("{origin}: {error}"))
    }
}

/// Warns of the first address such as holding 40001. Manuals never write those in hexadecimal, so that confirms it.
fn reference_warning(registers: &[Rc<Register>]) -> Option<String> {
    let suspect = registers.iter().find(|register| {
        from_reference(register.span.address.into()).is_some_and(|(table, _)| table == register.span.table)
    })?;
    if suspect.has_hexadecimal_address {
        return None;
    }
    let address = suspect.span.address;
    Some(format!(
        "{}: address: {address} is sent as it is{}. If {address} is right, write \"{address:#x}\" to end this notice",
        suspect.origin,
        hint(address.into())
    ))
}
