//! The run that measures everything for `docs/benchmarks.md`, and the choice of rows for that page.

use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};

use crate::comparison::{self, Comparison, PUBLISHED_SYSTEMS, TOPIC_SYSTEMS};
use crate::executables::{binary, build_gateway, build_suite};
use crate::page::{self, NOT_MEASURED, Page, table};
use crate::report::{Cells, NOT_MET, Report, describe_machine, log_progress};
use crate::{Failures, fanout, inputs, outputs};

/// A table of results from the suite.
struct SuiteSection {
    /// The name in the section's marker.
    name: &'static str,
    parts: &'static [&'static str],
    /// The names of the published rows. A `*` matches any text; of several matches, the last one is published.
    rows: &'static [&'static str],
}

const SUITE_SECTIONS: [SuiteSection; 6] = [
    SuiteSection {
        name: "broker",
        parts: &["broker"],
        rows: &[
            "* idle clients, clean session",
            "* idle clients, persistent session",
            "publication to a clean session, *",
            "publication to a persistent session, *",
        ],
    },
    SuiteSection {
        name: "console",
        parts: &["console"],
        rows: &[
            "console: first page",
            "console: gateway with an open overview",
            "console: median latency *",
            "console: maximum rate *",
        ],
    },
    SuiteSection {
        name: "resources",
        parts: &["box", "footprint"],
        rows: &[
            "binary size",
            "start to ready, cold, standard",
            "start to ready, warm, standard",
            "first delivery from a backlog of * after a kill",
            "idle, standard",
            "idle, small",
            "* subscriptions, standard",
            "* subscriptions, small",
            "each additional idle MQTT consumer, standard",
            "40 bodies of 16 MB at once",
        ],
    },
    SuiteSection {
        name: "requests",
        parts: &["posts", "scale", "entities"],
        rows: &[
            "POST PERSISTENT, 1 in flight",
            "POST to delivery PERSISTENT, 1 in flight",
            "POST TRANSIENT, 64 in flight",
            "POST PERSISTENT, 64 in flight",
            "memory after these POSTs",
            "POST with * subscriptions for another source",
            "*: round-robin delivery",
            "entity updates to MQTT, 1 subscription",
            "entity updates to MQTT, 5000 subscriptions",
        ],
    },
    SuiteSection {
        name: "plugins",
        parts: &["plugins"],
        rows: &[
            "type-filter, 64 per call",
            "fragments-to-copy, 64 per call",
            "threshold in Rust, uploaded, 1 per call",
            "threshold in Rust, uploaded, 64 per call",
            "JavaScript by type, 64 per call",
            "JavaScript by body, 64 per call",
            "threshold in Rust, uploaded, interpreted, 64 per call",
            "JavaScript by body, interpreted, 64 per call",
            "100 versions of a Rust filter",
            "100 scripts",
        ],
    },
    SuiteSection {
        name: "queries",
        parts: &["lists", "queries", "streams"],
        rows: &[
            "list: devices sorted by name",
            "list: text search",
            "list: value without a match",
            "measurements: newest of a device",
            "measurements: daily series for one year",
            "measurements: a fragment of all devices, counted",
            "entities: first page",
            "entities: type and one id",
            "entities: q with one match",
            "entities: geo-query",
            "*: memory per value, after a restart",
            "* values: restart",
            "*: subscribe to #",
            "*: write over MQTT",
            "*: ?key= of one record",
            "streams: POSTs of 1000 records",
        ],
    },
];

/// The names and texts of the generated sections.
type Sections = Vec<(&'static str, String)>;

/// The name of a section that can be measured on its own, and the function that returns its table.
type SeparateSection = (&'static str, fn(bool, &mut Failures) -> String);

pub(crate) const INPUTS: SeparateSection = ("inputs", inputs_table);
pub(crate) const OUTPUTS: SeparateSection = ("outputs", outputs_table);

/// Measures everything and writes the page. With `quick`, prints the page instead.
pub(crate) fn run(quick: bool, failures: &mut Failures) -> Result<()> {
    // Report missing markers and peers before the long builds and measurements.
    let names = ["machine", "brokers", "topics", "inputs", "outputs", "fanout"]
        .into_iter()
        .chain(SUITE_SECTIONS.map(|section| section.name));
    fill_page(&names.map(|name| (name, String::new())).collect())?;
    let systems = comparison::installed(&PUBLISHED_SYSTEMS, failures);
    let topic_systems = comparison::installed(&TOPIC_SYSTEMS, failures);
    let suite = failures.check("suite", build_suite());
    build_gateway()?;

    let mut progress = Progress::new();
    progress.add("machine", format!("```\n{}```\n", describe_machine()));
    progress.add("brokers", Comparison::measure(&systems, quick, failures).summary());
    progress.add("topics", Comparison::measure(&topic_systems, quick, failures).summary());
    for (name, measure) in [INPUTS, OUTPUTS] {
        progress.add(name, measure(quick, failures));
    }
    let mut report = Report::new(false);
    let fanout = failures.check("fanout", fanout::measure(quick, &mut report));
    let rows = report.cells().chain(fanout.is_none().then(|| text_row("remaining cases", NOT_MEASURED)));
    progress.add("fanout", results_table(rows));
    for section in &SUITE_SECTIONS {
        let mut rows = Vec::new();
        if let Some(suite) = &suite {
            for part in section.parts {
                progress.log(&format!("running {part}"));
                failures.check(part, run_suite_part(suite, part, quick, &mut rows));
            }
        }
        progress.add(section.name, results_table(section.select(&rows, failures)));
    }

    // Read the page again, because its text may have been edited during the run.
    let page = fill_page(&progress.sections)?;
    if quick {
        io::stdout().write_all(page.0.as_bytes())?;
        return page.check_length();
    }
    page.write()?;
    progress.log(&format!("wrote {}", page::PATH));
    Ok(())
}

/// Measures only one section, and prints it. With `write`, also replaces that section of the page.
pub(crate) fn run_section(
    (name, measure): SeparateSection,
    quick: bool,
    write: bool,
    failures: &mut Failures,
) -> Result<()> {
    fill_page(&vec![(name, String::new())])?;
    build_gateway()?;
    let machine = describe_machine();
    let section = format!("{}\nThese rows are from a separate run:\n\n```\n{machine}```\n", measure(quick, failures));
    io::stdout().write_all(section.as_bytes())?;
    if write {
        ensure!(failures.0.is_empty(), "{} is unchanged, because the run failed", page::PATH);
        fill_page(&vec![(name, section)])?.write()?;
        log_progress(&format!("wrote {}", page::PATH));
    }
    Ok(())
}

fn inputs_table(quick: bool, failures: &mut Failures) -> String {
    let mut report = Report::new(false);
    let mut missing = Vec::new();
    for (name, measure) in inputs::BENCHMARKS {
        if failures.check(name, measure(quick, &mut report)).is_none() {
            missing.push(text_row(name, NOT_MEASURED));
        }
    }
    results_table(report.cells().chain(missing))
}

fn outputs_table(quick: bool, failures: &mut Failures) -> String {
    let mut report = Report::new(false);
    let measured = failures.check("outputs", outputs::measure(quick, &mut report));
    results_table(report.cells().chain(measured.is_none().then(|| text_row("batches", NOT_MEASURED))))
}

fn fill_page(sections: &Sections) -> Result<Page> {
    let mut page = Page::read()?;
    sections.iter().try_for_each(|(name, text)| page.set_section(name, text))?;
    Ok(page)
}

/// The sections that are finished.
struct Progress {
    started: Instant,
    sections: Sections,
}

impl Progress {
    fn new() -> Self {
        Self { started: Instant::now(), sections: Vec::new() }
    }

    fn log(&self, text: &str) {
        let seconds = self.started.elapsed().as_secs();
        log_progress(&format!("[{}:{:02}] {text}", seconds / 60, seconds % 60));
    }

    /// Also logs the section, so that its results survive if the run is interrupted or the page cannot be written.
    fn add(&mut self, name: &'static str, text: String) {
        self.log(&format!("finished the section {name}:\n{text}"));
        self.sections.push((name, text));
    }
}

/// Runs one part in its own process. The rows that it has printed are added to `rows` even if it fails.
fn run_suite_part(suite: &Path, part: &str, quick: bool, rows: &mut Vec<Cells>) -> Result<()> {
    let output = Command::new(suite)
        .args(["--publish", part])
        .args(quick.then_some("--quick"))
        .env("BENCH_BINARY", binary())
        .env_remove("BENCH_BINARIES")
        .stderr(Stdio::inherit())
        .output()?;
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        rows.push(serde_json::from_str(line).with_context(|| format!("the suite printed {line:?} instead of a row"))?);
    }
    ensure!(output.status.success(), "the suite failed ({})", output.status);
    Ok(())
}

impl SuiteSection {
    /// Selects the published rows. A last row names the other benchmarks that do not meet their target.
    fn select(&self, rows: &[Cells], failures: &mut Failures) -> Vec<Cells> {
        let (mut selected, mut missing) = (Vec::new(), Vec::<&str>::new());
        for pattern in self.rows {
            let row = rows.iter().rfind(|[name, ..]| matches_pattern(pattern, name));
            missing.extend(row.is_none().then_some(*pattern));
            selected.push(row.cloned().unwrap_or_else(|| text_row(&pattern.replace('*', "…"), NOT_MEASURED)));
        }
        if !missing.is_empty() {
            failures.check::<()>(self.name, Err(anyhow!("no results for {missing:?}")));
        }
        let not_met = rows.iter().filter(|row @ [.., status]| status == NOT_MET && !selected.contains(row));
        let not_met: Vec<&str> = not_met.map(|[name, ..]| name.as_str()).collect();
        if !not_met.is_empty() {
            selected.push(text_row("other targets that are not met", &not_met.join("; ")));
        }
        selected
    }
}

fn matches_pattern(pattern: &str, name: &str) -> bool {
    match pattern.split_once('*') {
        Some((prefix, suffix)) => name.strip_prefix(prefix).is_some_and(|rest| rest.ends_with(suffix)),
        None => name == pattern,
    }
}

fn text_row(name: &str, text: &str) -> Cells {
    [name, text, "", "", "", ""].map(String::from)
}

fn results_table(rows: impl IntoIterator<Item = Cells>) -> String {
    let rows = rows.into_iter().map(|[name, result, baseline, ratio, target, status]| {
        let target = if target.is_empty() { target } else { format!("{target}: {status}") };
        vec![name, result, baseline, ratio, target]
    });
    table(&["benchmark", "result", "baseline", "ratio", "target"], rows)
}
