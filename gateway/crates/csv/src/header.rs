//! Finds the separator and the header, which can follow a title, details of the export, or `sep=;`.

use tidegate_base::text::text_encoding::BYTE_ORDER_MARK;

use super::rows::{RowReader, is_one_of};
use super::times::{TimeOfDay, WrittenTime};

pub(super) const MAX_HEADER_LINE: usize = 40;
const TIME_WORDS: &[&str] = &[
    "time",
    "timestamp",
    "datetime",
    "date",
    "changed",
    "zeit",
    "uhrzeit",
    "datum",
    "zeitstempel",
    "zeitpunkt",
    "heure",
    "horodatage",
    "fecha",
    "hora",
    "ora",
    "tijd",
    "tid",
    "dato",
];
/// The other words that the name of a time column may have.
const TIME_QUALIFIERS: &[&str] =
    &["utc", "gmt", "local", "stamp", "unix", "epoch", "last", "and", "und", "of", "day", "ms", "iso"];

/// Recognizes `_time`, `last_changed`, `Date/time UTC` and `Datum/Uhrzeit`, but not `run_time` or `clock/time`.
pub(super) fn is_time_name(name: &str) -> bool {
    let name = name.split(['(', '[', '+']).next().unwrap_or_default();
    let mut words = name.split([' ', '_', '/', '-', '&']).filter(|word| !word.is_empty());
    words.clone().any(|word| is_one_of(word, TIME_WORDS))
        && words.all(|word| is_one_of(word, TIME_WORDS) || is_one_of(word, TIME_QUALIFIERS))
}

pub(super) fn has_time(row: &RowReader<'_>) -> bool {
    row.cells.iter().any(|cell| WrittenTime::parse(cell, None).is_some() || TimeOfDay::parse(cell).is_some())
}

/// Whether a row starts another table.
pub(super) fn is_header(row: &RowReader<'_>) -> bool {
    row.cells.iter().any(|cell| is_time_name(cell)) && !has_time(row)
}

/// InfluxDB 2 describes each table in such rows above its header.
pub(super) fn is_annotation(row: &RowReader<'_>) -> bool {
    let first = row.cell(0);
    first.starts_with('#') && is_one_of(first, &["#group", "#datatype", "#default"])
}

/// The signs that a row is the header, from the strongest to the weakest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Likelihood {
    precedes_data: bool,
    names_time: bool,
    names_value: bool,
    width: usize,
}

/// Returns a reader at the start of the file, and the line of the header. `is_value` recognizes the caller's values.
pub(super) fn find<'a>(text: &'a str, is_value: &dyn Fn(&str) -> bool) -> Option<(RowReader<'a>, usize)> {
    let text = text.trim_start_matches(BYTE_ORDER_MARK);
    // Of equally likely separators, the last one wins.
    let candidates = b"|\t;,".iter().filter_map(|separator| {
        let start = RowReader::new(text, *separator);
        let (likelihood, line) = find_with_separator(start.clone(), is_value)?;
        Some((likelihood, start, line))
    });
    let (_, start, line) = candidates.max_by_key(|(likelihood, ..)| *likelihood)?;
    Some((start, line))
}

fn find_with_separator(mut row: RowReader<'_>, is_value: &dyn Fn(&str) -> bool) -> Option<(Likelihood, usize)> {
    let mut best: Option<(Likelihood, usize)> = None;
    // The likeliest row since the last one with a time.
    let mut pending: Option<(Likelihood, usize)> = None;
    while row.line < MAX_HEADER_LINE && row.advance().unwrap_or(false) {
        if row.cells.len() < 2 || is_annotation(&row) {
            continue;
        }
        if has_time(&row) {
            let Some((likelihood, line)) = pending.take() else { continue };
            let likelihood = Likelihood { precedes_data: true, ..likelihood };
            if likelihood.names_time {
                return Some((likelihood, line));
            }
            // Details of the export, such as `Site,Home` and `From,2026-07-01`, look like a narrow table.
            if best.is_none_or(|(best, _)| likelihood > best) {
                best = Some((likelihood, line));
            }
            continue;
        }
        let likelihood = Likelihood {
            precedes_data: false,
            names_time: row.cells.iter().any(|cell| is_time_name(cell)),
            names_value: row.cells.iter().any(|cell| !is_time_name(cell) && is_value(cell)),
            width: row.cells.iter().filter(|cell| !cell.is_empty()).count(),
        };
        if pending.is_none_or(|(pending, _)| likelihood >= pending) {
            pending = Some((likelihood, row.line));
        }
    }
    best.or(pending.filter(|(likelihood, _)| likelihood.names_time || likelihood.names_value))
}
