//! Formats a month's record as plain text, with one table for each value.

use tidegate_api::history_query::{MonthlyRecord, ValueRecord};

use crate::cli::terminal::table;

pub(super) fn to_lines(record: &MonthlyRecord) -> Vec<String> {
    let MonthlyRecord { month, time_zone, created, values } = record;
    let mut lines = vec![format!("Record of {month}, with days in {time_zone}. Made on {created}.")];
    for value in values {
        let title = value.label.as_ref().map_or(value.name.clone(), |label| format!("{label} ({})", value.name));
        lines.extend([String::new(), title]);
        lines.extend(table_lines(value));
        lines.extend_from_slice(&value.notes);
    }
    lines
}

fn table_lines(value: &ValueRecord) -> Vec<String> {
    let headings: Vec<&str> = ["Day"].into_iter().chain(value.columns.iter().map(String::as_str)).collect();
    let to_row = |title: &str, cells: &[String]| [&[title.to_owned()], cells].concat();
    let days = value.days.iter().map(|day| {
        let mut row = to_row(&day.date, &day.cells);
        if let Some(first_cell) = row.get_mut(1).filter(|_| !day.has_readings) {
            "no readings".clone_into(first_cell);
        }
        row
    });
    table(&headings, 1, days.chain([to_row("Month", &value.total)]))
}
