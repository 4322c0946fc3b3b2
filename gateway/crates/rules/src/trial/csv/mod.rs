//! Finds the values of a rule among the columns of a CSV file.

#[cfg(test)]
mod tests;

use jiff::tz::TimeZone;
use tidegate_core::csv_readings;
use tidegate_core::csv_readings::{ColumnSelection, CsvTable};
use tidegate_core::devices::address::split_value_address;

use crate::spec::{Rule, ValueRef};

/// The device that stands for `*` in a column that names none.
const ANY_DEVICE: &str = "device";

/// Reads the columns that a rule needs.
pub(super) fn parse(
    text: &str,
    rule: &Rule,
    zone: &TimeZone,
    max_samples: usize,
) -> Result<CsvTable<ValueRef>, String> {
    let aliases: Vec<_> = rule.reads().map(|(alias, _)| alias).collect();
    let selection = ColumnSelection {
        series_named: &|name| series_named(name, rule),
        expected_header: &format!("that names a value of the rule; expected: time,{}", aliases.join(",")),
        max_samples,
        limit_origin: "limits.bulk_bytes",
    };
    csv_readings::parse(text, &selection, zone)
}

/// The value that a column's name means: an alias, `DEVICE/VALUE`, or a name that only one of the values has.
fn series_named(name: &str, rule: &Rule) -> Option<ValueRef> {
    if let Some((device, value)) = split_value_address(name) {
        let named = ValueRef::new(device, &value);
        let is_read = rule.reads().any(|(_, read)| *read == named || (read.is_wildcard() && read.value == named.value));
        return is_read.then(|| without_wildcard(&named));
    }
    let exact = rule.reads().find(|(alias, _)| *alias == name);
    if let Some((_, read)) = exact.or_else(|| rule.reads().find(|(alias, _)| alias.eq_ignore_ascii_case(name))) {
        return Some(without_wildcard(read));
    }
    let mut named = rule.reads().map(|(_, read)| read).filter(|read| read.value.eq_ignore_ascii_case(name));
    let first = named.next()?;
    named.all(|other| other == first).then(|| without_wildcard(first))
}

fn without_wildcard(read: &ValueRef) -> ValueRef {
    if read.is_wildcard() { ValueRef::new(ANY_DEVICE, &read.value) } else { read.clone() }
}
