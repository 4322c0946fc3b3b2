//! Prints a description of the machine and the table of results, with each target and whether it was met.

use std::fmt::Write as _;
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
    pub(crate) fn at_least(value: f64, limit: f64, goal: f64) -> Self {
        Self { text: format!(">= {limit} (goal {goal})"), met: value >= limit }
    }

    pub(crate) fn at_most(value: f64, limit: f64, unit: &str) -> Self {
        Self { text: format!("<= {limit}{unit}"), met: value <= limit }
    }
}

/// The rows measured so far.
#[derive(Default)]
pub(crate) struct Report {
    rows: Vec<Row>,
}

impl Report {
    pub(crate) fn add(&mut self, row: Row) {
        log_progress(&format!("  {}: {} {}", row.name, row.measured, format_ratios(&row.ratios)));
        self.rows.push(row);
    }

    pub(crate) fn print(&self) -> io::Result<()> {
        let mut lines =
            vec![["benchmark", "result", "baseline", "ratio (min..max)", "target", "status"].map(String::from)];
        lines.extend(self.rows.iter().map(Row::cells));
        let widths = [0, 1, 2, 3, 4, 5].map(|column| lines.iter().map(|line| line[column].len()).max().unwrap_or(0));
        let mut text = describe_machine();
        for line in &lines {
            for (cell, width) in line.iter().zip(widths) {
                let _ = write!(text, "{cell:width$}  ");
            }
            text.truncate(text.trim_end().len());
            text.push('\n');
        }
        let missed = self.rows.iter().filter(|row| row.target.as_ref().is_some_and(|target| !target.met)).count();
        let _ = writeln!(text, "\n{missed} targets not met");
        io::stdout().lock().write_all(text.as_bytes())
    }
}

impl Row {
    fn cells(&self) -> [String; 6] {
        let (target, verdict) = match &self.target {
            Some(target) => (target.text.clone(), if target.met { "met" } else { "not met" }),
            None => (String::new(), ""),
        };
        [
            self.name.clone(),
            self.measured.clone(),
            self.baseline.clone(),
            format_ratios(&self.ratios),
            target,
            verdict.into(),
        ]
    }
}

pub(crate) fn format_ratios(ratios: &[f64]) -> String {
    let min = ratios.iter().copied().fold(f64::INFINITY, f64::min);
    let max = ratios.iter().copied().fold(0.0, f64::max);
    match ratios.len() {
        0 => String::new(),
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
    let changes = if git(&["status", "--porcelain"]).is_empty() { "" } else { " with changes" };
    format!(
        "machine  {cores} cores, {}, Linux {}, load {}\ncommit   {}{changes}, profile {}\ndate     {:.0}\n\n",
        model.trim_start_matches([' ', '\t', ':']),
        read("/proc/sys/kernel/osrelease").trim(),
        read("/proc/loadavg").split(' ').next().unwrap_or_default(),
        if commit.is_empty() { "unknown" } else { &commit },
        gateway::profile(),
        jiff::Timestamp::now(),
    )
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn git(args: &[&str]) -> String {
    let output = Command::new("git").args(args).current_dir(env!("CARGO_MANIFEST_DIR")).output();
    output.map_or_else(|_| String::new(), |output| String::from_utf8_lossy(&output.stdout).trim().into())
}
