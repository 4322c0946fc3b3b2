//! `tidegate plugin try FILE` and `tidegate plugin check`: load a plugin in this process, without a gateway but under
//! the same limits.
//!
//! `try` runs samples through a file or a built-in plugin, and prints one outcome per line.

use std::path::PathBuf;
use std::sync::Arc;
use std::{env, iter};

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tempfile::TempDir;
use tidegate_api::inputs::raw_json::{InputMessage, parse_raw, render_raw};
use tidegate_api::plugins::sample_runner::{DecoderOptions, Sample, SampleRunner, check_takes_samples};
use tidegate_api::plugins::samples;
use tidegate_api::plugins::trial_outcome::{BatchFault, TrialOutcome, VerdictCounts};
use tidegate_base::clock::Clock;
use tidegate_base::config::Config;
use tidegate_base::digest::sha256_hex;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::Tenant;
use tidegate_base::process::current_process::{environment, executable_path};
use tidegate_engine::plugin_registry::{EMPTY_SETTINGS, plugin_source};
use tidegate_engine::tables::{LocalTables, TableOptions};
use tidegate_plugin::loading::compiler::Compiler;
use tidegate_plugin::{Plugin, PluginError, PluginId, PluginLimits, Plugins, TrialRunner, World, built_ins};
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_server::http::request::json_limits;

use super::new_project::is_valid_name;
use super::plain_values::{EXPECT_FIELD, SampleConverter, is_timers_line};
use super::raw_samples::{PayloadArgs, RemoteInput, fetch_frames};
use super::replay::Exchange;
use super::sample_devices::SampleDevices;
use super::sample_input;
use super::sample_input::InputSample;
use super::simulated_input::SimulatedInput;
use crate::cli::client::ClientArgs;
use crate::cli::lookup_table::TableFileArgs;
use crate::cli::plugin::arguments::{
    detect_language, parse_raw_json, parse_table_file, parse_version, read_local_file, read_plugin_file,
    wait_until_loaded,
};
use crate::cli::terminal::{eprint, print};
use crate::features::FEATURES;

/// `tidegate plugin try`
#[derive(Args, Debug)]
pub(super) struct TryArgs {
    #[command(flatten)]
    pub(crate) plugin_file: PluginFileArgs,
    /// For a gateway's plugin: version to use (default: latest)
    #[arg(long, value_name = "N", value_parser = parse_version)]
    pub(crate) version: Option<String>,
    /// For a gateway's plugin: use stored messages that this subscription selects, instead of standard input
    #[arg(long, value_name = "NAME|ID", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) subscription: Option<String>,
    /// With --subscription: number of most recent messages to use (default: 100)
    #[arg(long, value_name = "N", requires = "subscription")]
    pub(crate) last: Option<u32>,
    /// Use this input's samples or last frames instead of standard input, and by default its settings and filter
    #[arg(long, value_name = "NAME", conflicts_with = "subscription")]
    pub(super) input: Option<String>,
    /// For a decoder: the MQTT filter whose wildcards {1}, {2}, ... refer to (default: #)
    #[arg(long, value_name = "FILTER", conflicts_with = "subscription")]
    pub(super) filter: Option<String>,
    /// For a decoder: use one message with this topic and --payload or --hex, instead of standard input
    #[arg(long, value_name = "TOPIC", conflicts_with = "subscription")]
    topic: Option<String>,
    #[command(flatten)]
    payload: PayloadArgs,
}

impl TryArgs {
    /// The argument as the name of a gateway's plugin, or `None` if it refers to a file.
    pub(crate) fn gateway_plugin_name(&self) -> Option<&str> {
        let has_gateway_options = self.version.is_some() || self.subscription.is_some();
        let name = self.plugin_file.file.to_str().filter(|name| is_valid_name(name))?;
        (has_gateway_options || !self.plugin_file.file.is_file()).then_some(name)
    }

    /// The argument as the name of a built-in plugin, if no option needs it to run on a gateway.
    pub(super) fn built_in_name(&self) -> Option<&str> {
        let needs_gateway = self.version.is_some() || self.subscription.is_some();
        self.gateway_plugin_name().filter(|name| !needs_gateway && built_ins().any(|(built_in, _)| built_in == *name))
    }

    /// The raw message that the options describe, if any.
    pub(super) fn raw_message(&self) -> anyhow::Result<Option<Box<RawValue>>> {
        self.payload.to_message(self.topic.as_deref())
    }

    /// Checks that the options suit a plugin of this world.
    pub(super) fn check_world(&self, world: World) -> anyhow::Result<()> {
        check_takes_samples(world)?;
        if world == World::Driver {
            ensure!(
                self.subscription.is_none() && self.topic.is_none(),
                "a driver is tried on an exchange: pass one on standard input, or use --input"
            );
        } else if world == World::Decoder {
            ensure!(self.subscription.is_none(), "a decoder reads raw messages: use --input instead of --subscription");
        } else {
            ensure!(
                self.input.is_none() && self.filter.is_none() && self.topic.is_none(),
                "--input, --filter and --topic are for decoders, but the plugin's kind is '{}': pass its messages on \
                 standard input",
                world.name()
            );
        }
        Ok(())
    }
}

/// `tidegate plugin check`
#[derive(Args, Debug)]
pub(super) struct PluginCheckArgs {
    #[command(flatten)]
    plugin_file: PluginFileArgs,
}

#[derive(Args, Debug)]
pub(crate) struct PluginFileArgs {
    /// WebAssembly component or .js script; `try` and `test` also accept the name of a built-in plugin, and `try` that
    /// of an uploaded one
    pub(crate) file: PathBuf,
    /// JSON settings to pass to the plugin's `configure` (default: {})
    #[arg(long, value_name = "JSON", value_parser = parse_raw_json)]
    pub(crate) settings: Option<Box<RawValue>>,
    /// Kind of a script whose function names do not show it; components declare their own
    #[arg(long, value_enum)]
    pub(crate) world: Option<World>,
    /// Gateway configuration file to read the plugin limits from
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// CSV or JSON file to use as the lookup table of this name; can be repeated
    #[arg(long = "table", value_name = "NAME=FILE", value_parser = parse_table_file)]
    pub(crate) tables: Vec<(String, PathBuf)>,
    #[command(flatten)]
    pub(crate) table_options: TableFileArgs,
}

/// A sample, with its position if it was read from standard input.
struct LocatedSample {
    sample: Sample,
    line: Option<usize>,
    element: Option<usize>,
}

#[derive(Serialize)]
struct OutcomeLine {
    #[serde(skip_serializing_if = "Option::is_none")]
    line: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    element: Option<usize>,
    /// A raw message that has no `line`.
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<InputMessage>,
    /// The source key of a raw message.
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<String>,
    #[serde(flatten)]
    outcome: TrialOutcome,
}

/// Runs `tidegate plugin try` for a file or a built-in plugin. Prints one JSON line per message and timer, and a
/// summary on standard error. `gateway` is used only to read an input.
///
/// # Errors
/// - A gateway would refuse the plugin or its settings.
/// - A sample is invalid. Earlier samples are still run and summarised.
/// - The plugin fails on a message, or on the batch of all messages. This is reported after all samples have run.
pub(super) async fn run_try(gateway: &ClientArgs, args: TryArgs) -> anyhow::Result<()> {
    ensure!(
        args.version.is_none() && args.subscription.is_none(),
        "--version and --subscription are for plugins of the gateway: upload the file and pass its name; the upload \
         alone affects no subscription"
    );
    let given_message = args.raw_message()?;
    let sandbox = LocalSandbox::open(&args.plugin_file, args.built_in_name()).await?;
    let world = sandbox.plugin.world();
    args.check_world(world)?;
    let needs_samples = world == World::Decoder && given_message.is_none();
    let input = match &args.input {
        Some(name) => Some(RemoteInput::fetch(&gateway.client()?, name, needs_samples).await?),
        None => None,
    };
    let input = input.as_ref();
    let settings = args.plugin_file.settings.as_deref().or(input.and_then(|input| input.decoder.settings.as_deref()));
    let settings = settings.map_or(EMPTY_SETTINGS, RawValue::get);
    let trials = sandbox.configure(settings).await?;
    let decoder = DecoderOptions::new(
        args.filter.as_deref().or(input.map(|input| input.topic.as_str())),
        input.and_then(|input| input.source_key.as_deref()),
    )?;
    let runner = SampleRunner::new(trials, world, &decoder, &sandbox.config);
    if world == World::Driver {
        let exchange = read_exchange(gateway, args.input.as_deref()).await?;
        return sandbox.replay(exchange, settings, runner).await;
    }
    run_samples(runner, world, sandbox.read_samples(&decoder, given_message.as_deref(), input)).await
}

async fn read_exchange(gateway: &ClientArgs, input: Option<&str>) -> anyhow::Result<Exchange> {
    let text = match input {
        Some(name) => fetch_frames(&gateway.client()?, name).await?,
        None => sample_input::text_from_stdin()?,
    };
    Exchange::parse(&text)
}

async fn run_samples(
    mut runner: SampleRunner<'_>,
    world: World,
    samples: impl Iterator<Item = anyhow::Result<LocatedSample>>,
) -> anyhow::Result<()> {
    let mut verdicts = VerdictCounts::new(world);
    for parsed in samples {
        // On an invalid sample, still summarise the earlier ones.
        let LocatedSample { sample, line, element } = parsed.inspect_err(|_| eprint(&verdicts.to_string()))?;
        let (source, outcome) = runner.run(&sample).await?;
        verdicts.count(&outcome);
        let message = match &sample {
            Sample::Raw(message) if line.is_none() => Some(render_raw(message)),
            _ => None,
        };
        print(&[serde_json::to_string(&OutcomeLine { line, element, message, source, outcome })?])?;
    }
    for timer in runner.timers() {
        let result = runner.run_timer(timer).await?;
        verdicts.count(&result.outcome);
        print(&[serde_json::to_string(&result)?])?;
    }
    print_summary(&verdicts, runner.finish().await?)
}

/// Prints the summary on standard error.
///
/// # Errors
/// Fails if the plugin failed on a message, or on the batch of all messages.
pub(crate) fn print_summary(verdicts: &VerdictCounts, batch: Option<BatchFault>) -> anyhow::Result<()> {
    eprint(&verdicts.to_string());
    match (verdicts.faults(), batch) {
        (0, None) => Ok(()),
        (0, Some(BatchFault { fault })) => {
            bail!("the plugin handles each message alone, but fails on them as one batch: {fault}")
        }
        (1, _) => bail!("the plugin failed on 1 message"),
        (faults, _) => bail!("the plugin failed on {faults} messages"),
    }
}

/// Runs `tidegate plugin check`. Returns the plugin's properties, including the `interest` that it declares.
///
/// # Errors
/// Fails if a gateway would refuse the plugin, or if the plugin rejects the given settings.
pub(super) async fn check(args: PluginCheckArgs) -> anyhow::Result<Value> {
    let PluginFileArgs { file, settings, .. } = &args.plugin_file;
    let sandbox = LocalSandbox::open(&args.plugin_file, None).await?;
    let mut report = json!({
        "world": sandbox.plugin.world().name(),
        "language": detect_language(file).name(),
        "size": sandbox.body.len(),
        "digest": sha256_hex(&sandbox.body),
        "imports": sandbox.plugin.imports(),
    });
    match sandbox.try_configure(settings.as_deref().map_or(EMPTY_SETTINGS, RawValue::get)).await {
        Ok(runner) => {
            report["interest"] = json!(runner.interest());
            if !runner.command_topics().is_empty() || !runner.default_settables().is_empty() {
                report["commands"] = json!({"topics": runner.command_topics(), "values": runner.default_settables()});
            }
        }
        // Without `--settings`, report the error but do not fail. An upload without settings behaves the same way.
        Err(PluginError::Settings(text)) if settings.is_none() => report["configure"] = String::from(text).into(),
        Err(error) => return Err(to_rejection(error)),
    }
    Ok(report)
}

/// A plugin loaded into its own sandbox.
pub(super) struct LocalSandbox {
    plugins: Plugins,
    pub(super) plugin: Plugin,
    /// The file's contents. Empty for a built-in plugin.
    body: Vec<u8>,
    tenant: Tenant,
    pub(super) config: Config,
    /// What the samples have said about their devices.
    devices: Arc<SampleDevices>,
    /// Holds the compiled code if the user has no cache directory.
    _cache: Option<TempDir>,
}

impl LocalSandbox {
    /// Loads the built-in plugin of that name, or else the file.
    pub(super) async fn open(args: &PluginFileArgs, built_in: Option<&str>) -> anyhow::Result<Self> {
        let PluginFileArgs { file, world, config, tables, table_options, .. } = args;
        let config = Config::load(&FEATURES.settings(), config.as_deref(), environment())?;
        let body = match built_in {
            Some(_) => Vec::new(),
            None => read_plugin_file(file)?,
        };
        let tables = read_tables(tables, &table_options.to_options())?;
        let source = plugin_source(detect_language(file), *world, &body)?;
        let (cache, temp_dir) = match user_cache_dir() {
            Some(cache) => (cache, None),
            None => TempDir::new().map(|dir| (dir.path().to_owned(), Some(dir)))?,
        };
        let limits = PluginLimits { log_lines_per_second: u32::MAX, ..PluginLimits::from(&config) };
        let compiler = Compiler::Child(executable_path().context("cannot find the tidegate binary")?);
        let builtin_dir = config.plugins.builtin_dir.clone();
        let start = move || Plugins::start(&limits, &compiler, &cache, builtin_dir.as_deref());
        let plugins = tokio::task::spawn_blocking(start).await??;
        let devices = Arc::new(SampleDevices::default());
        plugins.set_source_directory(devices.clone());
        plugins.set_device_directory(devices.clone());
        plugins.set_table_directory(Arc::new(tables));
        let tenant = Tenant::from(DEFAULT_TENANT);
        let load_result = if let Some(name) = built_in {
            plugins.load_built_in(name).await.expect("invariant: the name is that of a built-in plugin")
        } else {
            let name = file.file_stem().unwrap_or_default().to_string_lossy();
            let id = PluginId { tenant: Some(tenant.clone()), name: (&*name).into(), version: 1 };
            let load_result = wait_until_loaded(detect_language(file), plugins.load(id, source)).await;
            // Do not keep the compiled code: the author's next build will have a different digest.
            plugins.remove_compiled(&sha256_hex(&body)).await;
            load_result
        };
        let plugin = load_result.map_err(to_rejection)?;
        if let Some(world) = world.filter(|world| *world != plugin.world()) {
            bail!("--world is '{}', but the component is of the kind '{}'", world.name(), plugin.world().name());
        }
        Ok(Self { plugins, plugin, body, tenant, config, devices, _cache: temp_dir })
    }

    /// Returns a converter whose samples can describe their devices to this sandbox's plugin.
    pub(super) fn converter(&self) -> SampleConverter {
        SampleConverter::new(self.devices.clone(), json_limits(&self.config))
    }

    /// Parses a line of input as the kind of message that the plugin takes.
    pub(super) fn parse_sample(
        &self,
        fields: &JsonFields<'_>,
        converter: &mut SampleConverter,
        decoder: &DecoderOptions,
    ) -> Result<Sample, InvalidInput> {
        if self.plugin.world() == World::Decoder {
            return decoder.parse_sample(&fields.without(&[EXPECT_FIELD]), Clock::system().now_ms());
        }
        let text = converter.convert(fields)?;
        let message = samples::parse_message_or_body(&self.tenant, text.as_bytes(), &json_limits(&self.config))?;
        Ok(Sample::Message(message.into()))
    }

    /// Returns the given message, or else the input's samples, or else the samples from standard input.
    fn read_samples<'a>(
        &'a self,
        decoder: &'a DecoderOptions,
        given_message: Option<&RawValue>,
        input: Option<&'a RemoteInput>,
    ) -> Box<dyn Iterator<Item = anyhow::Result<LocatedSample>> + 'a> {
        let (limits, now_ms) = (json_limits(&self.config), Clock::system().now_ms());
        if let Some(message) = given_message {
            let fields = JsonFields::parse(message.get().as_bytes(), &limits);
            return Box::new(iter::once(unlocated(fields.and_then(|fields| decoder.parse_sample(&fields, now_ms)))));
        }
        if let Some(input) = input {
            // A sample may be older than the input's filter, so it need not match.
            return Box::new(input.samples.iter().map(move |message| {
                let fields = JsonFields::parse(message.get().as_bytes(), &limits);
                unlocated(fields.and_then(|fields| parse_raw(&fields, now_ms)).map(|raw| Sample::Raw(Arc::new(raw))))
            }));
        }
        let lines: Box<dyn Iterator<Item = anyhow::Result<InputSample>>> = match self.plugin.world() {
            World::Decoder => Box::new(sample_input::raw_from_stdin()),
            _ => Box::new(sample_input::from_stdin()),
        };
        let mut converter = self.converter();
        let mut parse = move |line: InputSample| -> anyhow::Result<Option<LocatedSample>> {
            let locate = |error: InvalidInput| anyhow!("{}: {error}", line.location());
            let fields = JsonFields::parse(line.text.as_bytes(), &limits).map_err(locate)?;
            // `try` runs the timers after the last message in any case.
            if is_timers_line(&fields) {
                return Ok(None);
            }
            let sample = self.parse_sample(&fields, &mut converter, decoder).map_err(locate)?;
            Ok(Some(LocatedSample { sample, line: Some(line.line), element: line.element }))
        };
        Box::new(lines.filter_map(move |line| line.and_then(&mut parse).transpose()))
    }

    async fn replay(&self, exchange: Exchange, settings: &str, decoder: SampleRunner<'_>) -> anyhow::Result<()> {
        let instance = self.plugins.configure(&self.tenant, &self.plugin, settings, 0).await?;
        let driver = self.plugins.start_driver(&instance).await?;
        let start_ms = exchange.start_ms().unwrap_or_else(|| Clock::system().now_ms());
        let mut input = SimulatedInput::new(driver, decoder, start_ms);
        let replayed = exchange.replay(&mut input).await;
        let summary = print_summary(&input.verdicts, None);
        replayed.and(summary)
    }

    pub(super) async fn configure(&self, settings: &str) -> anyhow::Result<TrialRunner> {
        self.try_configure(settings).await.map_err(to_rejection)
    }

    async fn try_configure(&self, settings: &str) -> Result<TrialRunner, PluginError> {
        self.plugins.start_trials(&self.tenant, &self.plugin, settings).await
    }
}

fn unlocated(sample: Result<Sample, InvalidInput>) -> anyhow::Result<LocatedSample> {
    Ok(LocatedSample { sample: sample?, line: None, element: None })
}

fn read_tables(files: &[(String, PathBuf)], options: &TableOptions) -> anyhow::Result<LocalTables> {
    let mut tables = LocalTables::default();
    for (name, file) in files {
        let contents = read_local_file(file)?;
        let argument = format!("--table {name}={}", file.display());
        for warning in tables.insert(name, &contents, options).map_err(|reason| anyhow!("{argument}: {reason}"))? {
            eprint(&format!("warning: {argument}: {warning}"));
        }
    }
    Ok(tables)
}

fn to_rejection(error: PluginError) -> anyhow::Error {
    samples::to_user_error(error).map_or_else(Into::into, Into::into)
}

/// The user's cache directory, per the XDG Base Directory Specification. Cached compiled code is trusted, so a
/// directory shared with other users would be unsafe.
fn user_cache_dir() -> Option<PathBuf> {
    let directory = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let base = directory("XDG_CACHE_HOME").or_else(|| Some(directory("HOME")?.join(".cache")));
    base.map(|base| base.join("tidegate/plugins"))
}
