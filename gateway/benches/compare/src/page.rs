//! Updates the generated sections of `docs/benchmarks.md`. The text outside their markers is left unchanged.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use crate::executables::ROOT;

pub(crate) const PATH: &str = "docs/benchmarks.md";
pub(crate) const NOT_MEASURED: &str = "not measured";
const MAX_LINES: usize = 330;
const END_MARKER: &str = "<!-- end -->\n";

/// The text of the page.
pub(crate) struct Page(pub(crate) String);

impl Page {
    pub(crate) fn read() -> Result<Self> {
        std::fs::read_to_string(file()).map(Self).with_context(|| format!("cannot read {PATH}"))
    }

    /// Replaces the text between `<!-- generated: NAME -->` and the next end marker.
    pub(crate) fn set_section(&mut self, name: &str, text: &str) -> Result<()> {
        let marker = format!("<!-- generated: {name} -->\n");
        let start = self.0.find(&marker).with_context(|| format!("{PATH} has no line {}", marker.trim_end()))?;
        let start = start + marker.len();
        let length = self.0[start..].find("<!-- ").filter(|length| self.0[start + length..].starts_with(END_MARKER));
        let length = length.with_context(|| format!("the section {name:?} in {PATH} has no end marker"))?;
        self.0.replace_range(start..start + length, text);
        Ok(())
    }

    pub(crate) fn check_length(&self) -> Result<()> {
        let lines = self.0.lines().count();
        ensure!(lines <= MAX_LINES, "{PATH} would have {lines} lines, but the limit is {MAX_LINES}");
        Ok(())
    }

    pub(crate) fn write(&self) -> Result<()> {
        self.check_length()?;
        std::fs::write(file(), &self.0).with_context(|| format!("cannot write {PATH}"))
    }
}

fn file() -> PathBuf {
    Path::new(ROOT).join(PATH)
}

/// Formats a Markdown table.
pub(crate) fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut text = format!("| {} |\n|{}\n", header.join(" | "), "---|".repeat(header.len()));
    for row in rows {
        let cells: Vec<String> = row.iter().map(|cell| cell.replace('|', "\\|").replace('\n', " ")).collect();
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text
}
