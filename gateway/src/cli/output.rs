//! Helpers for printing lines and tables.

use std::io::{self, Write as _};

use anyhow::Context as _;
use serde_json::Value;

use crate::cumulocity::fields::parse_id;

/// The reader of standard output has exited, as in `… | head -1`. The command then ends silently.
#[derive(Debug, thiserror::Error)]
#[error("standard output is closed")]
pub(crate) struct StdoutClosed;

/// Writes lines to standard output.
///
/// # Errors
/// [`StdoutClosed`] on a broken pipe, or any other write error.
pub(crate) fn print(lines: &[impl std::fmt::Display]) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    match lines.iter().try_for_each(|line| writeln!(out, "{line}")) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(StdoutClosed.into()),
        result => result.context("cannot write to standard output"),
    }
}

pub(crate) fn parse_subscription_id(text: &str) -> Result<u64, &'static str> {
    parse_id(text).ok_or("the id of a subscription is a number; `tidegate subscriptions` lists them")
}

/// Formats a plugin's name, followed by its version if it has one.
pub(crate) fn plugin_name(reference: &Value) -> String {
    let name = text(&reference["plugin"]);
    reference["version"].as_u64().map_or_else(|| name.to_owned(), |version| format!("{name} {version}"))
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(crate) fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Formats a table. The first `left_aligned` columns are aligned left and the rest right. Control characters are
/// replaced, so that user-supplied names cannot inject terminal escapes.
pub(crate) fn table(headers: &[&str], left_aligned: usize, rows: impl Iterator<Item = Vec<String>>) -> Vec<String> {
    let rows: Vec<Vec<String>> =
        std::iter::once(headers.iter().map(|&name| name.to_owned()).collect()).chain(rows.map(sanitize_row)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default();
    let widths: Vec<_> = (0..headers.len()).map(width).collect();
    let format_row = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths).enumerate().map(|(column, (cell, width))| {
            if column < left_aligned { format!("{cell:<width$}") } else { format!("{cell:>width$}") }
        });
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(format_row).collect()
}

fn sanitize_row(row: Vec<String>) -> Vec<String> {
    row.into_iter().map(|cell| cell.replace(is_unsafe, "\u{fffd}")).collect()
}

/// Line separators and bidirectional controls would rearrange the text after them.
fn is_unsafe(char: char) -> bool {
    char.is_control() || matches!(char, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Like [`print`], for lines that contain payloads. Characters that could control a terminal are escaped as in JSON.
pub(crate) fn print_escaped(lines: &[impl std::fmt::Display]) -> anyhow::Result<()> {
    let escape = |char: char| match is_unsafe(char) && !char.is_ascii_whitespace() {
        true => format!("\\u{:04x}", u32::from(char)),
        false => char.to_string(),
    };
    print(&lines.iter().map(|line| line.to_string().chars().map(escape).collect::<String>()).collect::<Vec<_>>())
}

pub(crate) fn eprint(line: &str) {
    use std::io::Write as _;
    // If standard error is closed, there is nowhere to report it.
    let _ = writeln!(io::stderr(), "{line}");
}

/// Prints the JSON response or the table. An empty table prints `empty_notice` on standard error instead, so that empty
/// standard output means no rows.
pub(crate) fn print_result(json: bool, response: Value, table: &[String], empty_notice: &str) -> anyhow::Result<()> {
    if json {
        return print(&[response]);
    }
    if table.len() > 1 {
        return print(table);
    }
    writeln!(io::stderr(), "{empty_notice}").context("cannot write to standard error")
}
