//! Chooses the columns of a monthly record, and writes their headings and cells.

use tidegate_base::reading::{DiscreteValue, ValueClass};
use tidegate_core::devices::descriptions::ValueDescription;
use tidegate_core::history_query::aggregate::Aggregate;
use tidegate_core::history_query::aggregate::Aggregate::{Average, Count, First, Increase, Last, Max, Mean, Min, Sum};
use tidegate_core::history_query::excursions::Limit;
use tidegate_plugin::DeviceValue;

use crate::history_query::response::ValueKind;
use crate::history_query::values::ResolvedValue;

/// Of a typical number in a column, unless the value has a setting for its decimals.
const SIGNIFICANT_DIGITS: f64 = 3.0;
/// A column that would need this many gets exponents.
const MAX_DECIMALS: f64 = 12.0;
/// Numbers this large get an exponent, because their last digits are inexact.
const MIN_WITH_EXPONENT: f64 = 1e15;

#[derive(Clone, Debug)]
pub(super) enum Cell {
    Number(f64),
    State(DiscreteValue),
}

/// A cell for each day, and then one for the month.
pub(super) type Column = (Aggregate, Vec<Option<Cell>>);

pub(super) fn limit_heading(limit: Limit, unit: &str) -> String {
    let side = if limit.is_upper { "Above" } else { "Below" };
    format!("{side} {} {unit}", serde_json::json!(DeviceValue::Number(limit.number))).trim_end().to_owned()
}

pub(super) fn default_aggregates(value: &ResolvedValue) -> &'static [Aggregate] {
    match value.kind {
        ValueKind::Number if value.description.class == Some(ValueClass::Counter) => &[Increase, Last, Count],
        ValueKind::Number => &[Min, Average, Max, Count],
        ValueKind::OnOff => &[Average, Count],
        ValueKind::Text => &[Last, Count],
    }
}

pub(super) fn heading(aggregate: Aggregate, kind: ValueKind, unit: &str) -> String {
    let title = match (aggregate, kind) {
        (Count, ValueKind::Number) => return "Readings".to_owned(),
        (Count, _) => "Changes",
        (Mean | Average, ValueKind::OnOff) => "On (%)",
        (Mean, _) => "Mean of readings",
        (Average, _) => "Mean",
        (Min, _) => "Minimum",
        (Max, _) => "Maximum",
        (Sum, _) => "Sum",
        (First, _) => "First",
        (Last, _) => "Last",
        (Increase, _) => "Consumption",
    };
    if unit.is_empty() { title.to_owned() } else { format!("{title} ({unit})") }
}

/// Writes the cells of the columns. Numbers that can be compared, such as a minimum and a mean, get the same decimals.
pub(super) fn format_columns(columns: &[Column], kind: ValueKind, description: &ValueDescription) -> Vec<Vec<String>> {
    let is_level = |aggregate| kind == ValueKind::Number && !matches!(aggregate, Count | Sum | Increase);
    let format_column = |(aggregate, cells): &Column| {
        let factor = if kind == ValueKind::OnOff && matches!(aggregate, Mean | Average) { 100.0 } else { 1.0 };
        let is_comparable = |(other, _): &&Column| other == aggregate || (is_level(*aggregate) && is_level(*other));
        let comparable = columns.iter().filter(is_comparable).flat_map(|(_, cells)| cells);
        let numbers = comparable.filter_map(|cell| match cell {
            Some(Cell::Number(number)) => Some(number * factor),
            _ => None,
        });
        let decimals = match description.decimals {
            Some(decimals) if kind == ValueKind::Number && *aggregate != Count => decimals.into(),
            _ => choose_decimals(&Vec::from_iter(numbers)),
        };
        format_cells(cells, factor, decimals, description)
    };
    columns.iter().map(format_column).collect()
}

fn format_cells(cells: &[Option<Cell>], factor: f64, decimals: usize, description: &ValueDescription) -> Vec<String> {
    let format_cell = |cell: &Option<Cell>| match cell {
        Some(Cell::Number(number)) => format_number(number * factor, decimals),
        Some(Cell::State(DiscreteValue::OnOff(true))) => description.on_label.as_deref().unwrap_or("on").to_owned(),
        Some(Cell::State(DiscreteValue::OnOff(false))) => description.off_label.as_deref().unwrap_or("off").to_owned(),
        Some(Cell::State(DiscreteValue::Text(text))) => text.to_string(),
        Some(Cell::State(DiscreteValue::Unavailable)) | None => String::new(),
    };
    cells.iter().map(format_cell).collect()
}

/// Gives the median three significant digits and at least one decimal, but leaves out decimals that are always 0. The
/// median is used because a month's total or a spike must not hide the differences between ordinary days.
fn choose_decimals(numbers: &[f64]) -> usize {
    let mut sizes: Vec<f64> = numbers.iter().map(|number| number.abs()).filter(|size| *size > 0.0).collect();
    sizes.sort_by(f64::total_cmp);
    let Some(median) = sizes.get(sizes.len().saturating_sub(1) / 2) else { return 0 };
    let max_decimals = (SIGNIFICANT_DIGITS - 1.0 - median.log10().floor()).clamp(1.0, MAX_DECIMALS) as usize;
    if max_decimals == MAX_DECIMALS as usize {
        return max_decimals;
    }
    let zeros = |size: &f64| format!("{size:.max_decimals$}").bytes().rev().take_while(|digit| *digit == b'0').count();
    max_decimals - sizes.iter().map(zeros).min().unwrap_or(max_decimals)
}

fn format_number(number: f64, decimals: usize) -> String {
    if number.abs() >= MIN_WITH_EXPONENT || decimals >= MAX_DECIMALS as usize {
        return if number == 0.0 { "0".to_owned() } else { format!("{number:.3e}") };
    }
    let text = format!("{number:.decimals$}");
    match text.strip_prefix('-') {
        Some(digits) if digits.bytes().all(|digit| matches!(digit, b'0' | b'.')) => digits.to_owned(),
        _ => text,
    }
}

/// Rounds up, so that no excursion looks like none.
pub(super) fn format_minutes(duration_ms: u64) -> String {
    let minutes = duration_ms.div_ceil(60_000);
    match minutes {
        0..60 => format!("{minutes} min"),
        _ => format!("{} h {:02} min", minutes / 60, minutes % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(numbers: &[f64], decimals: Option<u8>) -> String {
        let cells: Vec<_> = numbers.iter().map(|number| Some(Cell::Number(*number))).collect();
        let description = ValueDescription { decimals, ..Default::default() };
        format_columns(&[(Mean, cells)], ValueKind::Number, &description)[0].join(" ")
    }

    #[test]
    fn a_column_has_the_decimals_that_its_numbers_need() {
        assert_eq!(column(&[4.016_666_666, 3.5, -0.001], None), "4.02 3.50 0.00");
        assert_eq!(column(&[3.5, 4.0], None), "3.5 4.0");
        assert_eq!(column(&[100.0, 20.0, 0.0], None), "100 20 0");
        assert_eq!(column(&[12_345.678, 12_350.0], None), "12345.7 12350.0");
        assert_eq!(column(&[0.001_234, 0.002, 500.0], None), "0.00123 0.00200 500.00000");
        assert_eq!(column(&[0.0], None), "0");
        assert_eq!(column(&[1.2e-14, 0.0], None), "1.200e-14 0");
        assert_eq!(column(&[1.5e300], None), "1.500e300");
        assert_eq!(column(&[4.016, 3.0], Some(1)), "4.0 3.0");
    }
}
