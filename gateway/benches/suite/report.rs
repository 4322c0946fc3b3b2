//! Prints a description of the machine and the table of results, with each target and whether it was met.

use std::fmt::{self, Write as _};
use std::io::{self, Write as _};
use std::process::Command;

use crate::gateway;
use crate::stats::median;

/// One row of the table.
#[derive(Default)]
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) measured: String,
    /// The result that `measured` is compared with, from the same rounds.
    pub(crate) baseline: String,
    /// The ratio of measured to baseline, for each round.
    pub(crate) ratios: Vec<f64>,
    pub(crate) target: Option<Target>,
}

/// A performance target and whether it was met.
pub(crate) struct Target {
    text: String,
    met: bool,
}

impl Target {
    pub(crate) fn at_least(value: f64, limit: f64) -> Self {
        Self { text: format!(">= {limit}"), met: value >= limit }
    }

    pub(crate) fn at_most(value: f64, limit: f64, unit: &str) -> Self {
        Self { text: format!("<= {limit}{unit}"), met: value <= limit }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.text, if self.met { "met" } else { "not met" })
    }
}

/// The rows measured so far.
pub(crate) struct Report {
    rows: Vec<Row>,
    prints_json: bool,
}

pub(crate) const COLUMNS: [&str; 5] = ["benchmark", "result", "baseline", "ratio", "target"];

/// The text of a row in each of [`COLUMNS`].
pub(crate) type Cells = [String; 5];

impl Report {
    /// With `prints_json`, each row is printed at once as a JSON array of its [`Cells`], so that a later crash does not
    /// lose it.
    pub(crate) fn new(prints_json: bool) -> Self {
        Self { rows: Vec::new(), prints_json }
    }

    pub(crate) fn add(&mut self, row: Row) {
        log_progress(&format!("  {}: {} {}", row.name, row.measured, format_ratios(&row.ratios)));
        if self.prints_json {
            let _ = writeln!(io::stdout(), "{}", serde_json::json!(row.cells()));
        }
        self.rows.push(row);
    }

    /// Prints the table, unless the rows have been printed as JSON.
    pub(crate) fn print(&self) -> io::Result<()> {
        if self.prints_json {
            return Ok(());
        }
        let mut lines = vec![COLUMNS.map(String::from)];
        lines.extend(self.rows.iter().map(Row::cells));
        let widths =
            [0, 1, 2, 3, 4].map(|column| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0));
        let mut text = describe_machine() + "\n";
        for line in &lines {
            for (cell, width) in line.iter().zip(widths) {
                let _ = write!(text, "{cell:width$}  ");
            }
            text.truncate(text.trim_end().len());
            text.push('\n');
        }
        let not_met = self.rows.iter().filter(|row| row.target.as_ref().is_some_and(|target| !target.met)).count();
        let _ = writeln!(text, "\n{not_met} targets not met");
        io::stdout().lock().write_all(text.as_bytes())
    }
}

impl Row {
    fn cells(&self) -> Cells {
        let target = self.target.as_ref().map(Target::to_string).unwrap_or_default();
        [self.name.clone(), self.measured.clone(), self.baseline.clone(), format_ratios(&self.ratios), target]
    }
}

pub(crate) fn format_ratios(ratios: &[f64]) -> String {
    let min = ratios.iter().copied().fold(f64::INFINITY, f64::min);
    let max = ratios.iter().copied().fold(0.0, f64::max);
    match ratios.len() {
        0 => String::new(),
        1 => format!("{min:.2}"),
        _ => format!("{:.2} ({min:.2}..{max:.2})", median(ratios.iter().copied())),
    }
}

/// Prints a progress line to standard error.
pub(crate) fn log_progress(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}

pub(crate) fn describe_machine() -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let cpu_info = read("/proc/cpuinfo");
    let model = cpu_info.lines().find_map(|line| line.strip_prefix("model name")).unwrap_or("unknown");
    let commit = git(&["rev-parse", "--short=12", "HEAD"]);
    // The results of an earlier run do not count as a change.
    let status = git(&["--no-optional-locks", "status", "--porcelain", ":/", ":/!docs/benchmarks.md"]);
    let changes = if status.is_empty() { "" } else { " with changes" };
    format!(
        "Measured on {} at commit {}{changes}, profile {}.\nMachine: {cores} cores, {}, Linux {}, load {}.\n",
        jiff::Timestamp::now().strftime("%Y-%m-%d"),
        if commit.is_empty() { "unknown" } else { &commit },
        gateway::profile(),
        model.trim_start_matches([' ', '\t', ':']),
        read("/proc/sys/kernel/osrelease").trim(),
        read("/proc/loadavg").split(' ').next().unwrap_or_default(),
    )
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn git(args: &[&str]) -> String {
    let output = Command::new("git").args(args).output();
    output.map_or_else(|_| String::new(), |output| String::from_utf8_lossy(&output.stdout).trim().into())
}
