//! Formats results as a Markdown table.

use crate::report::{Target, format_ratios};
use crate::stats::median;

pub(crate) const TARGET_COLUMN: &str = "target";

/// The cells of a row, each with the heading of its column.
#[derive(Default)]
pub(crate) struct TableRow(Vec<(String, String)>);

impl TableRow {
    /// Adds text to a cell. Several texts in one cell are separated by semicolons.
    pub(crate) fn add(&mut self, column: &str, text: impl Into<String>) {
        self.0.push((column.to_owned(), text.into()));
    }

    /// Adds the ratios of all rounds, and returns their median.
    pub(crate) fn add_ratios(&mut self, ratios: Vec<f64>) -> f64 {
        self.add("ratio", format_ratios(&ratios));
        median(ratios)
    }

    pub(crate) fn add_target(&mut self, target: Target) {
        self.add(TARGET_COLUMN, target.to_string());
    }

    pub(crate) fn remove_column(&mut self, column: &str) {
        self.0.retain(|(heading, _)| heading != column);
    }

    pub(crate) fn first_cell(&self) -> String {
        self.0.first().map(|(column, _)| self.cell(column)).unwrap_or_default()
    }

    fn cell(&self, column: &str) -> String {
        let texts = self.0.iter().filter(|(heading, _)| heading == column).map(|(_, text)| text.replace('|', "\\|"));
        texts.collect::<Vec<_>>().join("; ")
    }
}

/// The columns are in the order of their first use. A column without any text is left out.
pub(crate) fn format_table(rows: &[TableRow]) -> String {
    let mut columns: Vec<&str> = Vec::new();
    for (column, _) in rows.iter().flat_map(|row| &row.0) {
        if !columns.contains(&column.as_str()) {
            columns.push(column);
        }
    }
    columns.retain(|column| rows.iter().any(|row| !row.cell(column).is_empty()));
    let mut text = format!("| {} |\n|{}\n", columns.join(" | "), "---|".repeat(columns.len()));
    for row in rows {
        let cells: Vec<String> = columns.iter().map(|column| row.cell(column)).collect();
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text
}
