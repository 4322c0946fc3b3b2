//! The cost per message of uploaded filters, in CPU time as the gateway accounts it, and the memory of scripts.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tidegate_base::config::PluginEngine;
use tidegate_base::message::{Action, Message, Tenant};
use tidegate_core::api::Api;
use tidegate_plugin::loading::compiler::Compiler;
use tidegate_plugin::{PluginId, PluginInstance, PluginLimits, PluginSource, Plugins, World};
use tokio::runtime::Runtime;

use crate::Plan;
use crate::process;
use crate::report::{Report, Row, log_progress};
use crate::requests::{TYPES, body, now};
use crate::stats::median;

const MESSAGES_PER_CALL: usize = 64;
const TENANT: &str = "edge";

/// A filter that a user could upload. It passes every message of the benchmark.
struct UploadedFilter {
    name: &'static str,
    source: PluginSource<'static>,
    settings: &'static str,
}

const THRESHOLD: &[u8] = include_bytes!("../../components/threshold.wasm");
const THRESHOLD_SETTINGS: &str = r#"{"value":"/c8y_Temperature/inside/value","above":20}"#;

const FILTERS: [UploadedFilter; 3] = [
    UploadedFilter {
        name: "threshold in Rust",
        source: PluginSource::Component(THRESHOLD),
        settings: THRESHOLD_SETTINGS,
    },
    UploadedFilter {
        name: "JavaScript by type",
        source: script("(message) => message.type === 'temperature' || message.type === 'pressure'"),
        settings: "null",
    },
    UploadedFilter {
        name: "JavaScript by body",
        source: script("(message) => message.body.c8y_Temperature.inside.value > 20"),
        settings: "null",
    },
];

const fn script(text: &str) -> PluginSource<'_> {
    PluginSource::Script { world: World::Filter, text }
}

/// The median of many short rounds is steadier on a busy machine. `README.md` states these numbers.
const ROUNDS: usize = 24;
const ROUND_DURATION: Duration = Duration::from_millis(20);
/// The number of scripts that are loaded to measure their memory.
const SCRIPTS: usize = 100;

struct PluginBench {
    runtime: Runtime,
    plugins: Plugins,
    messages: Vec<Arc<Message>>,
}

pub(crate) fn measure(_: &Plan, report: &mut Report) -> Result<()> {
    log_progress("plugins");
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let compiled = PluginBench::set_up(dir.path(), PluginEngine::Cranelift)?;
    compiled.measure_filters("", report)?;
    compiled.measure_memory(report)?;
    compiled.plugins.stop();
    let interpreted = PluginBench::set_up(dir.path(), PluginEngine::Pulley)?;
    interpreted.measure_filters(", interpreted", report)?;
    interpreted.plugins.stop();
    Ok(())
}

impl PluginBench {
    fn set_up(cache: &Path, engine: PluginEngine) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().build()?;
        let limits = PluginLimits { engine, ..PluginLimits::default() };
        // Compiling in this process would leave freed memory, whose later release would hide what the scripts add.
        let compiler = Compiler::Child(crate::binary().to_owned());
        let plugins = Plugins::start(&limits, &compiler, cache, None)?;
        let tenant = Tenant::from(TENANT);
        let messages = (0..MESSAGES_PER_CALL).map(|number| Arc::new(message(&tenant, number))).collect();
        Ok(Self { runtime, plugins, messages })
    }

    fn measure_filters(&self, suffix: &str, report: &mut Report) -> Result<()> {
        for (version, UploadedFilter { name, source, settings }) in (1..).zip(&FILTERS) {
            let filter = self.upload("uploaded", version, *source, settings)?;
            // The first call creates the instance.
            self.call(&filter, &self.messages)?;
            let rounds = (0..ROUNDS).map(|_| self.micros_per_message(&filter)).collect::<Result<Vec<_>>>()?;
            let measured = format!("{:.1} µs CPU", median(rounds));
            report.add(Row { name: format!("{name}{suffix}"), measured, ..Row::default() });
        }
        Ok(())
    }

    /// Measures the memory that [`SCRIPTS`] filters add after each has evaluated one message.
    fn measure_memory(&self, report: &mut Report) -> Result<()> {
        let before = process::memory("self")?;
        let mut filters = Vec::new();
        for version in (1..).take(SCRIPTS) {
            let text = format!("(message) => message.type !== 't{version}'");
            let filter = self.upload("script", version, script(&text), "null")?;
            self.call(&filter, &self.messages[..1])?;
            filters.push(filter);
        }
        ensure!(self.plugins.live_instances() >= filters.len(), "not all scripts are live");
        let after = process::memory("self")?;
        let resident = after.resident - before.resident;
        let anonymous = after.anonymous - before.anonymous;
        report.add(Row {
            name: format!("{SCRIPTS} scripts"),
            measured: format!("{resident:.1} MB ({anonymous:.1} anonymous, {:.1} file-backed)", resident - anonymous),
            ..Row::default()
        });
        Ok(())
    }

    fn upload(&self, name: &str, version: u32, source: PluginSource<'_>, settings: &str) -> Result<PluginInstance> {
        let id = PluginId { tenant: Some(TENANT.into()), name: name.into(), version };
        let plugin = self.runtime.block_on(self.plugins.load(id, source))?;
        Ok(self.runtime.block_on(self.plugins.configure(&TENANT.into(), &plugin, settings, 1))?)
    }

    fn call(&self, filter: &PluginInstance, messages: &[Arc<Message>]) -> Result<()> {
        let results = self.runtime.block_on(self.plugins.filter_uncached(vec![(filter.clone(), messages.to_vec())]));
        let passes_all = results[0].per_message.iter().all(|verdict| *verdict == Ok(true));
        ensure!(passes_all, "{filter:?} does not pass every message");
        Ok(())
    }

    /// Calls the filter for one round, and returns its CPU time.
    fn micros_per_message(&self, filter: &PluginInstance) -> Result<f64> {
        let used = || self.plugins.usage(filter.tenant(), filter.plugin().id()).cpu_time;
        let before = used();
        let started = Instant::now();
        let mut messages = 0;
        while started.elapsed() < ROUND_DURATION {
            self.call(filter, &self.messages)?;
            messages += self.messages.len();
        }
        Ok(used().saturating_sub(before).as_secs_f64() * 1e6 / messages as f64)
    }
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
        record: None,
    }
}
