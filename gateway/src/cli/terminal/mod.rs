//! Helpers for printing lines and tables.
//!
//! Devices, plugins and endpoints choose much of what commands print. So all output passes through [`escape_line`],
//! and a command that wants several lines must pass them separately.

mod byte_progress;
pub(crate) mod payload_display;
mod progress;

pub(crate) use self::byte_progress::ByteProgress;
pub(crate) use self::progress::Progress;

use std::io::{self, IsTerminal as _, Write as _};

use anyhow::Context as _;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use tidegate_base::telemetry::escape_controls;
use tidegate_base::text::shorten;

use super::client::{decode, decode_all};

/// A longer cell does not widen its column, so that one row cannot pad all others. `format!` also panics on a width
/// above 65,535.
const MAX_COLUMN_CHARS: usize = 500;
/// Longer cells are shortened. The limit is high because scripts read tables too.
const MAX_CELL_CHARS: usize = 65_535;

/// The reader of standard output has exited, as in `… | head -1`. The command then ends silently.
#[derive(Debug, thiserror::Error)]
#[error("standard output is closed")]
pub(crate) struct StdoutClosed;

/// Writes lines to standard output, each as exactly one line.
///
/// # Errors
/// [`StdoutClosed`] on a broken pipe, or any other write error.
pub(crate) fn print(lines: &[impl std::fmt::Display]) -> anyhow::Result<()> {
    lines.iter().try_for_each(|line| print_escaped(&(escape_line(&line.to_string()) + "\n")))
}

/// Like [`print`], for whole lines that have been through [`escape_line`].
pub(crate) fn print_escaped(lines: &str) -> anyhow::Result<()> {
    match io::stdout().write_all(lines.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(StdoutClosed.into()),
        result => result.context("cannot write to standard output"),
    }
}

/// Like [`print`], for text whose line breaks are the command's own.
pub(crate) fn print_text(text: &str) -> anyhow::Result<()> {
    print(&text.split('\n').collect::<Vec<_>>())
}

/// Escapes the characters that could start a line or control a terminal. Tabs stay, since they separate columns. JSON
/// stays valid, and keeps its value.
pub(crate) fn escape_line(line: &str) -> String {
    let is_indented_json = line.contains(['\n', '\r']) && serde_json::from_str::<IgnoredAny>(line).is_ok();
    let line = if is_indented_json { line.replace(['\n', '\r'], " ") } else { line.to_owned() };
    line.split('\t').map(escape_controls).collect::<Vec<_>>().join("\t")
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

/// Like [`cell`], for a typed field.
pub(crate) fn optional_cell(value: Option<impl std::fmt::Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Like [`optional_cell`], for a list that may be empty.
pub(crate) fn list_cell(parts: impl IntoIterator<Item = impl std::fmt::Display>, separator: &str) -> String {
    let parts: Vec<String> = parts.into_iter().map(|part| part.to_string()).collect();
    if parts.is_empty() { "-".to_owned() } else { parts.join(separator) }
}

/// Formats a table. The first `left_aligned` columns are aligned left and the rest right. Control characters are
/// replaced, so that user-supplied names cannot inject terminal escapes.
pub(crate) fn table(headers: &[&str], left_aligned: usize, rows: impl Iterator<Item = Vec<String>>) -> Vec<String> {
    let rows: Vec<Vec<String>> =
        std::iter::once(headers.iter().map(|&name| name.to_owned()).collect()).chain(rows.map(sanitize_row)).collect();
    let width = |column: usize| {
        rows.iter()
            .map(|row| row[column].chars().count())
            .filter(|&chars| chars <= MAX_COLUMN_CHARS)
            .max()
            .unwrap_or_default()
    };
    let widths: Vec<_> = (0..headers.len()).map(width).collect();
    let format_row = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths).enumerate().map(|(column, (cell, width))| {
            if column < left_aligned { format!("{cell:<width$}") } else { format!("{cell:>width$}") }
        });
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().map(format_row).collect()
}

/// Formats the fields of one item as aligned `label: value` lines. The labels can be the headers of a table.
pub(crate) fn labelled_lines(fields: impl IntoIterator<Item = (&'static str, String)>) -> Vec<String> {
    let fields: Vec<_> = fields.into_iter().map(|(label, value)| (label.to_lowercase() + ":", value)).collect();
    let width = fields.iter().map(|(label, _)| label.len()).max().unwrap_or_default();
    fields.iter().map(|(label, value)| format!("{label:<width$}  {value}")).collect()
}

fn sanitize_row(row: Vec<String>) -> Vec<String> {
    row.into_iter().map(|cell| shorten(&cell, MAX_CELL_CHARS).replace(is_unsafe, "\u{fffd}")).collect()
}

/// Line separators and bidirectional controls would rearrange the text after them.
fn is_unsafe(char: char) -> bool {
    char.is_control() || matches!(char, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Writes one line to standard error.
pub(crate) fn eprint(line: &str) {
    // If standard error is closed, there is nowhere to report it.
    let _ = writeln!(io::stderr(), "{}", escape_line(line));
}

/// Replaces the progress line, if standard error is a terminal.
pub(crate) fn show_progress(line: &str) {
    if io::stderr().is_terminal() {
        // Progress is optional, so a failed write does not end the command.
        let _ = write!(io::stderr(), "\r{line:<20}\r");
    }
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
    writeln!(io::stderr(), "{}", escape_line(empty_notice)).context("cannot write to standard error")
}

/// Like [`print_result`], with a table that is made from the typed response. With `json`, the response is not decoded,
/// so it is printed whatever version the gateway has.
pub(crate) fn print_table<T: DeserializeOwned>(
    json: bool,
    response: Value,
    to_table: impl FnOnce(&T) -> Vec<String>,
    empty_notice: &str,
) -> anyhow::Result<()> {
    let table = if json { Vec::new() } else { to_table(&decode(&response)?) };
    print_result(json, response, &table, empty_notice)
}

/// Like [`print_table`], for the elements of all pages of a collection. With `json`, they are printed in `field`.
pub(crate) fn print_pages<T: DeserializeOwned>(
    json: bool,
    field: &str,
    elements: Vec<Value>,
    to_table: impl FnOnce(&[T]) -> Vec<String>,
    empty_notice: &str,
) -> anyhow::Result<()> {
    let table = if json { Vec::new() } else { to_table(&decode_all(&elements)?) };
    print_result(json, Value::from_iter([(field, elements)]), &table, empty_notice)
}

/// Prints the JSON response, or the lines that are made from its type.
pub(crate) fn print_response<T: DeserializeOwned>(
    json: bool,
    response: &Value,
    to_lines: impl FnOnce(&T) -> Vec<String>,
) -> anyhow::Result<()> {
    if json { print(&[response]) } else { print(&to_lines(&decode(response)?)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [["pumps", "7"], ["ü", "12345"]].map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(table(&["TOPIC", "N"], 1, rows.into_iter()), ["TOPIC      N", "pumps      7", "ü      12345"]);
    }

    #[test]
    fn huge_cell_is_shortened_and_does_not_pad_other_rows() {
        let huge = "ü".repeat(100_000);
        let rows = [vec![huge.clone(), huge], vec!["pump".to_owned(), "7".to_owned()]];
        let lines = table(&["NAME", "N"], 1, rows.into_iter());
        let shortened = "ü".repeat(MAX_CELL_CHARS) + "…";
        assert_eq!(lines, ["NAME  N", &format!("{shortened}  {shortened}"), "pump  7"]);
    }

    #[test]
    fn lines_are_escaped_and_json_stays_valid() {
        assert_eq!(escape_line("a\tb\nc\r\x1b[2J\u{202e}"), "a\tb\\nc\\r\\u001b[2J\\u202e");
        assert_eq!(escape_line("{\r\n\t\"a\": \"\u{9b}\"\n}"), "{  \t\"a\": \"\\u009b\" }");
    }
}
