//! Updates the generated sections of `docs/benchmarks.md`. The text outside their markers is left unchanged.

use std::ops::Range;

use anyhow::{Context, Result, ensure};

use crate::table::{TARGET_COLUMN, TableRow, format_table};
use crate::testbed::BenchmarkRun;

const PATH: &str = "docs/benchmarks.md";
const END_MARKER: &str = "<!-- end -->\n";
/// The section that describes the run of all tables that have no description of their own.
const RUN_SECTION: &str = "run";

pub(crate) fn check_section(name: &str) -> Result<()> {
    find_section(&read()?, name).map(drop)
}

/// The page compares only with peers, so this leaves out the targets and the earlier binary. To keep the page short, it
/// writes only the rows whose first cell is already in the section.
pub(crate) fn write_section(name: &str, mut rows: Vec<TableRow>, run: &BenchmarkRun) -> Result<()> {
    let mut page = read()?;
    let section = find_section(&page, name)?;
    let old_text = &page[section.clone()];
    rows.retain(|row| old_text.contains(&format!("\n| {} |", row.first_cell())));
    ensure!(!rows.is_empty(), "the section {name:?} in {PATH} has none of the measured rows");
    for row in &mut rows {
        row.remove_column(TARGET_COLUMN);
        if let Some(earlier) = &run.earlier {
            row.remove_column(&earlier.name);
        }
    }
    page.replace_range(section, &format!("{}\n{}", format_table(&rows), run.description));
    write(&page)
}

/// Moves the description of a full run from below its tables to the top. The tables of failed parts are older, so they
/// get the description that is replaced.
pub(crate) fn describe_run_once(description: &str, failed: &[&str]) -> Result<()> {
    let mut page = read()?.replace(&format!("|\n\n{description}"), "|\n");
    let run_section = find_section(&page, RUN_SECTION)?;
    let previous = format!("\n{}", &page[run_section.clone()]);
    page.replace_range(run_section, description);
    for name in failed {
        let end = find_section(&page, name)?.end;
        if page[..end].ends_with("|\n") {
            page.insert_str(end, &previous);
        }
    }
    write(&page)
}

fn write(page: &str) -> Result<()> {
    std::fs::write(PATH, page).with_context(|| format!("cannot write {PATH}"))
}

fn read() -> Result<String> {
    std::fs::read_to_string(PATH).with_context(|| format!("cannot read {PATH}; run this in the repository's root"))
}

/// The text between `<!-- generated: NAME -->` and the next end marker.
fn find_section(page: &str, name: &str) -> Result<Range<usize>> {
    let marker = format!("<!-- generated: {name} -->\n");
    let start = page.find(&marker).with_context(|| format!("{PATH} has no line {}", marker.trim_end()))?;
    let start = start + marker.len();
    let length = page[start..].find("<!-- ").filter(|length| page[start + length..].starts_with(END_MARKER));
    let length = length.with_context(|| format!("the section {name:?} in {PATH} has no end marker"))?;
    Ok(start..start + length)
}
