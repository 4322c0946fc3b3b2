//! The cost per message of plugins, compared with native code, in CPU time as the gateway accounts it. The caller's
//! wall time is shown too, because a single call has to wake the plugin thread, which takes longer than most calls.

use std::fs;
use std::hint::black_box;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fragments_to_copy::Projection;
use nix::time::{ClockId, clock_gettime};
use serde_json::Value;
use tidegate::base::config::PluginEngine;
use tidegate::base::message::{Action, Message, Tenant};
use tidegate::core::api::Api;
use tidegate::plugin::compiler::Compiler;
use tidegate::plugin::{
    BuiltInPlugin, Plugin, PluginFault, PluginId, PluginInstance, PluginLimits, PluginSource, Plugins, World,
};
use tokio::runtime::Runtime;

use crate::Plan;
use crate::process;
use crate::report::{Report, Row, Target, log_progress};
use crate::requests::{TYPES, body, now, type_filter};
use crate::stats::median;

const FRAGMENTS: &str = r#"["c8y_Temperature"]"#;
const MAX_BATCH: usize = 256;
const TENANT: &str = "edge";

/// Pairs of messages per call, and calls submitted to the plugin thread at once.
const CASES: [(usize, usize); 5] = [(1, 1), (16, 1), (16, 16), (64, 1), (256, 1)];

/// Like [`CASES`], for uploaded and interpreted filters.
const UPLOADED_CASES: [(usize, usize); 2] = [(1, 1), (64, 1)];

/// A filter that a user could upload, and its native equivalent.
struct UploadedFilter {
    name: &'static str,
    source: PluginSource<'static>,
    settings: &'static str,
    native_fn: fn(&Message) -> bool,
    /// The target in nanoseconds per message, for compiled code and large batches.
    limit: Option<f64>,
}

const THRESHOLD: &[u8] = include_bytes!("../../components/threshold.wasm");
const THRESHOLD_SETTINGS: &str = r#"{"value":"/c8y_Temperature/inside/value","above":20}"#;

const FILTERS: [UploadedFilter; 3] = [
    UploadedFilter {
        name: "threshold in Rust, uploaded",
        source: PluginSource::Component(THRESHOLD),
        settings: THRESHOLD_SETTINGS,
        native_fn: by_body,
        limit: None,
    },
    UploadedFilter {
        name: "JavaScript by type",
        source: script("(message) => message.type === 'temperature' || message.type === 'pressure'"),
        settings: "null",
        native_fn: by_type,
        limit: Some(5_000.0),
    },
    UploadedFilter {
        name: "JavaScript by body",
        source: script("(message) => message.body.c8y_Temperature.inside.value > 20"),
        settings: "null",
        native_fn: by_body,
        limit: Some(20_000.0),
    },
];

const fn script(text: &str) -> PluginSource<'_> {
    PluginSource::Script { world: World::Filter, text }
}

fn by_type(message: &Message) -> bool {
    message.kind.as_deref().is_some_and(|kind| TYPES.contains(&kind))
}

fn by_body(message: &Message) -> bool {
    let body: Option<Value> = serde_json::from_slice(&message.body).ok();
    body.and_then(|body| body.pointer("/c8y_Temperature/inside/value")?.as_f64()).is_some_and(|value| value > 20.0)
}

/// Each round is split into this many slices, because the median of many short rounds is steadier on a busy machine.
const SLICES_PER_ROUND: usize = 8;

/// The number of plugins that are loaded to measure their memory.
const MEMORY_TEST_PLUGINS: usize = 100;

type Batches = Vec<(PluginInstance, Vec<Arc<Message>>)>;

/// Nanoseconds per message.
#[derive(Clone, Copy)]
struct Cost {
    cpu: f64,
    wall: f64,
}

/// For each round, the plugin's cost and the baseline's nanoseconds per message.
type Costs = Vec<(Cost, f64)>;

struct PluginBench {
    runtime: Runtime,
    plugins: Plugins,
    filter: PluginInstance,
    transform: PluginInstance,
    projection: Projection,
    messages: Vec<Arc<Message>>,
    round: Duration,
}

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    log_progress("plugins");
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let rounds = plan.rounds * SLICES_PER_ROUND;
    let bench =
        PluginBench::set_up(dir.path(), PluginEngine::Cranelift, plan.round_duration / (6 * SLICES_PER_ROUND as u32))?;
    bench.check()?;
    for (size, calls) in CASES {
        // Warm up, so that the first cases do not pay for lazy initialization.
        bench.time_type_filter(size, calls)?;
        let costs = (0..rounds)
            .map(|_| Ok((bench.time_type_filter(size, calls)?, bench.time_native_parse()?)))
            .collect::<Result<_>>()?;
        let limit = (size >= 16).then_some(CostLimit::Ratio(0.2));
        report.add(row("type-filter", size, calls, costs, "serde_json", limit));
    }
    let cached =
        (0..rounds).map(|_| Ok((bench.time_cached_filter(16)?, bench.time_native_parse()?))).collect::<Result<_>>()?;
    report.add(row("type-filter with cached verdicts", 16, 1, cached, "serde_json", None));
    for (size, calls) in CASES {
        bench.time_transform(size, calls)?;
        let costs = (0..rounds)
            .map(|_| Ok((bench.time_transform(size, calls)?, bench.time_native_projection()?)))
            .collect::<Result<_>>()?;
        let limit = (size >= 16).then_some(CostLimit::Ratio(4.0));
        report.add(row("fragments-to-copy", size, calls, costs, "native", limit));
    }
    bench.measure_uploaded("", true, rounds, report)?;
    bench.compare_with_built_in(
        FILTERS[0].name,
        PluginSource::Component(THRESHOLD),
        THRESHOLD_SETTINGS,
        1.1,
        rounds,
        report,
    )?;
    match threshold_in_c(dir.path()) {
        Ok(component) => {
            let source = PluginSource::Component(&component);
            bench.compare_with_built_in("threshold in C, uploaded", source, r#"{"limit":20}"#, 2.0, rounds, report)?;
        }
        Err(error) => log_progress(&format!("skipping the C filter: {error:#}")),
    }
    let limits: Vec<String> =
        (0..MEMORY_TEST_PLUGINS).map(|number| THRESHOLD_SETTINGS.replace("20", &number.to_string())).collect();
    let threshold = bench.upload("threshold", 2, PluginSource::Component(THRESHOLD), THRESHOLD_SETTINGS)?;
    bench.measure_memory("settings of a Rust filter", 15.0, report, |number| {
        bench.configure(threshold.plugin(), &limits[number])
    })?;
    let version =
        |number| bench.upload("threshold", 3 + number as u32, PluginSource::Component(THRESHOLD), THRESHOLD_SETTINGS);
    bench.measure_memory("versions of a Rust filter", 15.0, report, version)?;
    let texts: Vec<String> =
        (0..MEMORY_TEST_PLUGINS).map(|number| format!("(message) => message.type !== 't{number}'")).collect();
    let upload_script = |number: usize| bench.upload("script", 1 + number as u32, script(&texts[number]), "null");
    bench.measure_memory("scripts", 80.0, report, upload_script)?;
    bench.plugins.stop();

    let interpreted = PluginBench::set_up(dir.path(), PluginEngine::Pulley, bench.round)?;
    interpreted.check()?;
    let filter = &interpreted.filter;
    interpreted.compare_with_native(filter, by_type, rounds, |size, costs| {
        report.add(row("type-filter, interpreted", size, 1, costs, "native", None));
    })?;
    interpreted.measure_uploaded(", interpreted", false, rounds, report)?;
    interpreted.plugins.stop();
    Ok(())
}

enum CostLimit {
    /// A multiple of the baseline.
    Ratio(f64),
    Nanoseconds(f64),
}

fn row(guest: &str, size: usize, calls: usize, costs: Costs, baseline_name: &str, limit: Option<CostLimit>) -> Row {
    let (ours, baselines): (Vec<Cost>, Vec<f64>) = costs.into_iter().unzip();
    let ratios: Vec<f64> = ours.iter().zip(&baselines).map(|(ours, baseline)| ours.cpu / baseline).collect();
    let concurrency = if calls > 1 { format!(", {calls} calls at once") } else { String::new() };
    let wall = median(ours.iter().map(|cost| cost.wall));
    let ours = median(ours.iter().map(|cost| cost.cpu));
    Row {
        name: format!("{guest}, {size} per call{concurrency}"),
        measured: format!("{ours:.0} ns CPU, {wall:.0} ns wall time per message"),
        baseline: format!("{baseline_name} {:.0} ns", median(baselines)),
        target: limit.map(|limit| match limit {
            CostLimit::Ratio(limit) => Target::at_most(median(ratios.iter().copied()), limit, ""),
            CostLimit::Nanoseconds(limit) => Target::at_most(ours, limit, " ns"),
        }),
        ratios,
    }
}

impl PluginBench {
    fn set_up(cache: &Path, engine: PluginEngine, round: Duration) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        let limits = PluginLimits { engine, ..PluginLimits::default() };
        let plugins = Plugins::start(&limits, &Compiler::InProcess, cache, None)?;
        let tenant = Tenant::from(TENANT);
        let configure = |plugin, settings: &str| {
            runtime.block_on(plugins.configure(&tenant, plugins.built_in(plugin), settings, 1))
        };
        let filter = configure(BuiltInPlugin::TypeFilter, &type_filter())?;
        let transform = configure(BuiltInPlugin::FragmentsToCopy, FRAGMENTS)?;
        let projection = Projection::parse(FRAGMENTS)?;
        let messages = (0..MAX_BATCH).map(|number| Arc::new(message(&tenant, number))).collect();
        Ok(Self { runtime, plugins, filter, transform, projection, messages, round })
    }

    /// Checks that the plugins produce the same results as their native equivalents.
    fn check(&self) -> Result<()> {
        let verdicts = self.runtime.block_on(self.plugins.filter_uncached(self.batches(&self.filter, MAX_BATCH, 1)));
        ensure!(
            verdicts[0].per_message.iter().all(|verdict| *verdict == Ok(true)),
            "type-filter does not pass every message"
        );
        let transformed = self.runtime.block_on(self.plugins.transform(self.batches(&self.transform, MAX_BATCH, 1)));
        for (message, body) in self.messages.iter().zip(&transformed[0].per_message) {
            let guest = body.as_ref().map_err(PluginFault::clone)?;
            ensure!(*guest == self.projected(message)?, "fragments-to-copy differs from the native code");
            ensure!(guest.len() < message.body.len(), "fragments-to-copy removes nothing");
        }
        Ok(())
    }

    /// Adds the rows for uploaded filters.
    fn measure_uploaded(&self, suffix: &str, limited: bool, rounds: usize, report: &mut Report) -> Result<()> {
        for (version, UploadedFilter { name, source, settings, native_fn, limit }) in (1..).zip(&FILTERS) {
            let filter = self.upload("uploaded", version, *source, settings)?;
            let verdicts = self.runtime.block_on(self.plugins.filter_uncached(self.batches(&filter, MAX_BATCH, 1)));
            for (message, verdict) in self.messages.iter().zip(&verdicts[0].per_message) {
                ensure!(*verdict == Ok(native_fn(message)), "{name} differs from the native code");
            }
            self.compare_with_native(&filter, *native_fn, rounds, |size, costs| {
                let limit = limit.filter(|_| limited && size >= 16).map(CostLimit::Nanoseconds);
                report.add(row(&format!("{name}{suffix}"), size, 1, costs, "native", limit));
            })?;
        }
        Ok(())
    }

    fn upload(&self, name: &str, version: u32, source: PluginSource<'_>, settings: &str) -> Result<PluginInstance> {
        let id = PluginId { tenant: Some(TENANT.into()), name: name.into(), version };
        let plugin = self.runtime.block_on(self.plugins.load(id, source))?;
        self.configure(&plugin, settings)
    }

    fn configure(&self, plugin: &Plugin, settings: &str) -> Result<PluginInstance> {
        Ok(self.runtime.block_on(self.plugins.configure(&TENANT.into(), plugin, settings, 1))?)
    }

    /// Adds rows that compare an uploaded filter with a built-in one that has the same logic.
    fn compare_with_built_in(
        &self,
        name: &str,
        source: PluginSource<'_>,
        settings: &str,
        limit: f64,
        rounds: usize,
        report: &mut Report,
    ) -> Result<()> {
        let uploaded = self.upload(name, 1, source, settings)?;
        let built_in = self.runtime.block_on(self.plugins.load_built_in("threshold"));
        let built_in =
            self.configure(&built_in.context("the built-in threshold filter is missing")??, THRESHOLD_SETTINGS)?;
        for (size, calls) in UPLOADED_CASES {
            self.time_filter(&uploaded, size, calls)?;
            let both =
                || Ok((self.time_filter(&uploaded, size, calls)?, self.time_filter(&built_in, size, calls)?.cpu));
            let costs = (0..rounds).map(|_| both()).collect::<Result<_>>()?;
            let limit = (size >= 16).then_some(CostLimit::Ratio(limit));
            report.add(row(&format!("{name}, against built-in"), size, calls, costs, "built-in", limit));
        }
        Ok(())
    }

    /// Measures the memory that [`MEMORY_TEST_PLUGINS`] filters add after each has evaluated one message.
    fn measure_memory(
        &self,
        label: &str,
        limit: f64,
        report: &mut Report,
        filter: impl Fn(usize) -> Result<PluginInstance>,
    ) -> Result<()> {
        let before = process::memory("self")?;
        let mut held = Vec::with_capacity(MEMORY_TEST_PLUGINS);
        for number in 0..MEMORY_TEST_PLUGINS {
            let filter = filter(number)?;
            let verdicts = self.runtime.block_on(self.plugins.filter_uncached(self.batches(&filter, 1, 1)));
            ensure!(verdicts[0].per_message[0].is_ok(), "{filter:?} failed");
            held.push(filter);
        }
        ensure!(self.plugins.live_instances() >= MEMORY_TEST_PLUGINS, "not all {label} are live");
        let after = process::memory("self")?;
        let (resident, anonymous) = (after.resident - before.resident, after.anonymous - before.anonymous);
        report.add(Row {
            name: format!("{MEMORY_TEST_PLUGINS} {label}"),
            measured: format!("{resident:.1} MB ({anonymous:.1} anonymous, {:.1} file-backed)", resident - anonymous),
            target: Some(Target::at_most(resident, limit, " MB")),
            ..Row::default()
        });
        Ok(())
    }

    /// Measures a filter and its native equivalent for each call size.
    fn compare_with_native(
        &self,
        filter: &PluginInstance,
        native_fn: fn(&Message) -> bool,
        rounds: usize,
        mut add: impl FnMut(usize, Costs),
    ) -> Result<()> {
        for (size, calls) in UPLOADED_CASES {
            self.time_filter(filter, size, calls)?;
            let native = || self.time_native(|message| Ok(native_fn(message)));
            let costs =
                (0..rounds).map(|_| Ok((self.time_filter(filter, size, calls)?, native()?))).collect::<Result<_>>()?;
            add(size, costs);
        }
        Ok(())
    }

    fn time_type_filter(&self, size: usize, calls: usize) -> Result<Cost> {
        self.time_filter(&self.filter, size, calls)
    }

    fn time_filter(&self, filter: &PluginInstance, size: usize, calls: usize) -> Result<Cost> {
        self.cost(filter, || {
            let verdicts = self.runtime.block_on(self.plugins.filter_uncached(self.batches(filter, size, calls)));
            ensure!(verdicts.iter().flat_map(|answered| &answered.per_message).all(Result::is_ok), "{filter:?} failed");
            Ok(size * calls)
        })
    }

    /// Like [`PluginBench::time_filter`], but through the verdict cache that the engine uses for types it has seen
    /// before.
    fn time_cached_filter(&self, size: usize) -> Result<Cost> {
        let (before, started) = (thread_cpu_time()?, Instant::now());
        let messages = self.repeat_for_round(|| {
            let verdicts = self.runtime.block_on(self.plugins.filter(self.batches(&self.filter, size, 1)));
            ensure!(verdicts[0].per_message.iter().all(|verdict| *verdict == Ok(true)), "type-filter failed");
            Ok(size)
        })?;
        let used = thread_cpu_time()?.saturating_sub(before);
        Ok(Cost { wall: nanos_per_message(started.elapsed(), messages), cpu: nanos_per_message(used, messages) })
    }

    fn time_transform(&self, size: usize, calls: usize) -> Result<Cost> {
        self.cost(&self.transform, || {
            let batches = self.batches(&self.transform, size, calls);
            let bodies = self.runtime.block_on(self.plugins.transform(batches));
            ensure!(
                bodies.iter().flat_map(|answered| &answered.per_message).all(Result::is_ok),
                "fragments-to-copy failed"
            );
            Ok(size * calls)
        })
    }

    fn time_native_parse(&self) -> Result<f64> {
        self.time_native(|message| Ok(serde_json::from_slice::<Value>(&message.body)?))
    }

    fn time_native_projection(&self) -> Result<f64> {
        self.time_native(|message| self.projected(message))
    }

    fn time_native<T>(&self, work: impl Fn(&Message) -> Result<T>) -> Result<f64> {
        let before = thread_cpu_time()?;
        let messages = self.repeat_for_round(|| {
            for message in &self.messages {
                black_box(work(black_box(message))?);
            }
            Ok(self.messages.len())
        })?;
        Ok(nanos_per_message(thread_cpu_time()?.saturating_sub(before), messages))
    }

    fn projected(&self, message: &Message) -> Result<Vec<u8>> {
        let mut body = message.body.to_vec();
        self.projection.project(message.api.as_str(), &mut body)?;
        Ok(body)
    }

    fn batches(&self, instance: &PluginInstance, size: usize, calls: usize) -> Batches {
        (0..calls).map(|_| (instance.clone(), self.messages[..size].to_vec())).collect()
    }

    /// The cost per message of the calls that `work` makes to `instance`.
    fn cost(&self, instance: &PluginInstance, work: impl FnMut() -> Result<usize>) -> Result<Cost> {
        let used = || self.plugins.usage(instance.tenant(), instance.plugin().id()).cpu_time;
        let (before, started) = (used(), Instant::now());
        let messages = self.repeat_for_round(work)?;
        Ok(Cost {
            wall: nanos_per_message(started.elapsed(), messages),
            cpu: nanos_per_message(used().saturating_sub(before), messages),
        })
    }

    /// Calls `work` repeatedly for one round, and returns the sum of the message counts that it returns.
    fn repeat_for_round(&self, mut work: impl FnMut() -> Result<usize>) -> Result<usize> {
        let until = Instant::now() + self.round;
        let mut messages = 0;
        while Instant::now() < until {
            messages += work()?;
        }
        Ok(messages)
    }
}

fn thread_cpu_time() -> Result<Duration> {
    Ok(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)?.into())
}

fn nanos_per_message(time: Duration, messages: usize) -> f64 {
    time.as_nanos() as f64 / messages as f64
}

/// Builds the project that `tidegate plugin new --lang c` generates, as its README describes.
fn threshold_in_c(dir: &Path) -> Result<Vec<u8>> {
    let new = ["plugin", "new", "--lang", "c", "--world", "filter", "in-c"];
    run(Command::new(crate::binary()).args(new).current_dir(dir))?;
    let project = dir.join("in-c");
    let source = project.join("plugin.c");
    let text = fs::read_to_string(&source)?;
    let adapted = text.replace("/c8y_Temperature/T/value", "/c8y_Temperature/inside/value");
    ensure!(adapted != text, "the generated project no longer reads the expected value");
    fs::write(&source, adapted)?;
    run(Command::new("make").current_dir(&project))?;
    Ok(fs::read(project.join("in-c.wasm"))?)
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("{command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn message(tenant: &Tenant, number: usize) -> Message {
    let kind = TYPES[number % TYPES.len()];
    let source = (1_000 + number).to_string();
    let time = now();
    Message {
        tenant: tenant.clone(),
        api: Api::Measurements.into(),
        action: Action::Create,
        source: source.as_str().into(),
        kind: Some(kind.into()),
        body: body(&source, kind, &time).into(),
        time: time.into(),
    }
}
