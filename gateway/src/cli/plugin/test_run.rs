//! `tidegate plugin test`: runs the lines of a test file through a plugin in this process, and reports each result that
//! differs from the line's `expect`.

use std::path::PathBuf;

use anyhow::{Context as _, anyhow, ensure};
use clap::Args;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tidegate_api::plugins::sample_runner::{DecoderOptions, Sample, SampleRunner, check_takes_samples};
use tidegate_api::plugins::trial_outcome::BatchFault;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::text::file_kind::{ExpectedFile, FileKind};
use tidegate_engine::plugin_registry::EMPTY_SETTINGS;
use tidegate_plugin::{World, built_ins};
use tidegate_server::http::request::json_limits;

use super::arguments::read_local_file;
use super::expectation::{Expectation, comparable_result};
use super::offline::{LocalSandbox, PluginFileArgs};
use super::plain_values::{EXPECT_FIELD, SampleConverter, is_timers_line};
use super::sample_input;
use super::sample_input::InputSample;
use crate::cli::terminal::{print, text};

/// `tidegate plugin test`
#[derive(Args, Debug)]
pub(super) struct TestArgs {
    #[command(flatten)]
    plugin_file: PluginFileArgs,
    /// File with one message per line, as for `try`, and its result in the field `expect`
    #[arg(default_value = "tests.jsonl")]
    tests: PathBuf,
    /// For a decoder: the MQTT filter whose wildcards {1}, {2}, ... refer to (default: #)
    #[arg(long, value_name = "FILTER")]
    filter: Option<String>,
}

struct TestCase {
    location: String,
    /// `None` runs the timers that are set.
    sample: Option<Sample>,
    expectation: Expectation,
}

#[derive(Default, Serialize)]
struct TestReport {
    passed: usize,
    failures: Vec<TestFailure>,
}

#[derive(Serialize)]
struct TestFailure {
    location: String,
    differences: Vec<String>,
    /// What the plugin logged for this line.
    log: Vec<String>,
}

/// Runs `tidegate plugin test`.
///
/// # Errors
/// Fails if a gateway would refuse the plugin or its settings, if the test file is invalid or expects nothing, or if a
/// result differs. Differences are reported after all lines have run.
pub(super) async fn run(args: TestArgs, json: bool) -> anyhow::Result<()> {
    let TestArgs { plugin_file, tests, filter } = args;
    let file_name = tests.display().to_string();
    let contents = read_local_file(&tests)?;
    let is_built_in = |name: &&str| !plugin_file.file.is_file() && built_ins().any(|(built_in, _)| built_in == *name);
    let sandbox = LocalSandbox::open(&plugin_file, plugin_file.file.to_str().filter(is_built_in)).await?;
    let world = sandbox.plugin.world();
    check_takes_samples(world)?;
    ensure!(world != World::Driver, "a driver is tested with an exchange: use `tidegate plugin try`");
    ensure!(
        filter.is_none() || world == World::Decoder,
        "--filter is for decoders, but the plugin's kind is '{}'",
        world.name()
    );
    let decoder = DecoderOptions::new(filter.as_deref(), None)?;
    let cases = read_cases(&file_name, &contents, &sandbox, &decoder)?;
    let trials = sandbox.configure(plugin_file.settings.as_deref().map_or(EMPTY_SETTINGS, RawValue::get)).await?;
    let report = run_cases(SampleRunner::new(trials, world, &decoder, &sandbox.config), world, cases).await?;
    if json {
        print(&[serde_json::to_string(&report)?])?;
    } else {
        print(&report.lines())?;
    }
    let failed = report.failures.len();
    ensure!(failed == 0, "{failed} of {} tests failed", report.passed + failed);
    Ok(())
}

fn read_cases(
    file_name: &str,
    contents: &[u8],
    sandbox: &LocalSandbox,
    decoder: &DecoderOptions,
) -> anyhow::Result<Vec<TestCase>> {
    let tests_file = ExpectedFile { accepts: &[FileKind::Json, FileKind::Empty], ..ExpectedFile::JSON };
    tests_file.check(contents).with_context(|| format!("cannot read {file_name}"))?;
    let mut converter = sandbox.converter();
    let mut cases = Vec::new();
    for line in sample_input::from_bytes(contents) {
        let line = line.with_context(|| file_name.to_owned())?;
        let location = format!("{file_name}, {}", line.location());
        let parsed = parse_line(&line, sandbox, &mut converter, decoder);
        let (sample, expectation) = parsed.map_err(|error| anyhow!("{location}: {error}"))?;
        cases.push(TestCase { location, sample, expectation });
    }
    ensure!(
        cases.iter().any(|case| case.expectation != Expectation::NoFault),
        "{file_name} has no line with the field `expect`, so it tests nothing: write lines such as \
         {{\"temperature\": 21.5, \"expect\": \"pass\"}}"
    );
    Ok(cases)
}

fn parse_line(
    line: &InputSample,
    sandbox: &LocalSandbox,
    converter: &mut SampleConverter,
    decoder: &DecoderOptions,
) -> Result<(Option<Sample>, Expectation), InvalidInput> {
    let world = sandbox.plugin.world();
    let fields = JsonFields::parse(line.text.as_bytes(), &json_limits(&sandbox.config))?;
    // As a text value, a misspelt field would be ignored, and its line would always pass.
    if let Some(field) = fields.iter().find(|field| ["expected", "expects"].contains(&&*field.name))
        && fields.get(EXPECT_FIELD).is_none()
    {
        return Err(InvalidInput::new(&field.name, "is not a known field: write `expect`"));
    }
    let expectation = match fields.get(EXPECT_FIELD) {
        Some(raw) => Expectation::parse(raw, world)?,
        None => Expectation::NoFault,
    };
    if !is_timers_line(&fields) {
        let sample = sandbox.parse_sample(&fields.without(&[EXPECT_FIELD]), converter, decoder)?;
        return Ok((Some(sample), expectation));
    }
    if world != World::Processor {
        return Err(InvalidInput::new("timers", "only processors have timers"));
    }
    Ok((None, expectation))
}

async fn run_cases(mut runner: SampleRunner<'_>, world: World, cases: Vec<TestCase>) -> anyhow::Result<TestReport> {
    let mut report = TestReport::default();
    for TestCase { location, sample, expectation } in cases {
        let outcome = match &sample {
            Some(sample) => serde_json::to_value(runner.run(sample).await?.1)?,
            None => run_timers(&mut runner).await?,
        };
        let differences = expectation.differences(&comparable_result(&outcome, world));
        if !differences.is_empty() {
            let log = outcome["log"].as_array().into_iter().flatten();
            let log = log.map(|line| format!("{}: {}", text(&line["level"]), text(&line["text"]))).collect();
            report.failures.push(TestFailure { location, differences, log });
        } else if expectation != Expectation::NoFault {
            report.passed += 1;
        }
    }
    if let Some(BatchFault { fault }) = runner.finish().await? {
        let location = "all messages as one batch".to_owned();
        report.failures.push(TestFailure { location, differences: vec![fault], log: Vec::new() });
    }
    Ok(report)
}

/// Runs each timer that is set, and joins their outcomes. Returns the outcome of the first one that fails, if any.
async fn run_timers(runner: &mut SampleRunner<'_>) -> anyhow::Result<Value> {
    let mut messages = Vec::new();
    let mut log = Vec::new();
    for timer in runner.timers() {
        let outcome = runner.run_timer(timer).await?.outcome;
        if outcome.fault.is_some() {
            return Ok(serde_json::to_value(outcome)?);
        }
        messages.extend(outcome.messages.unwrap_or_default());
        log.extend(outcome.log);
    }
    Ok(json!({"messages": messages, "log": log}))
}

impl TestReport {
    fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for TestFailure { location, differences, log } in &self.failures {
            lines.push(format!("{location}:"));
            // A fault's reason can have a stack trace. The indentation keeps it apart from the report's own lines.
            let details = differences.iter().chain(log).flat_map(|detail| detail.lines());
            lines.extend(details.map(|detail| format!("  {detail}")));
        }
        lines.push(format!("{} passed, {} failed", self.passed, self.failures.len()));
        lines
    }
}
