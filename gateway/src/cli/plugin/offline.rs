//! `tidegate plugin try FILE` and `tidegate plugin check`: load a plugin in this process, without a gateway but under
//! the same limits.
//!
//! `try` runs the samples from standard input through the plugin and prints one outcome per line.

use std::path::PathBuf;
use std::sync::Arc;
use std::{env, fs};

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::Args;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::new_project::is_valid_name;
use super::sample_input;
use crate::access::DEFAULT_TENANT;
use crate::admin::plugins::samples;
use crate::admin::plugins::samples::{BatchFault, TrialOutcome, VerdictCounts};
use crate::base::config::Config;
use crate::base::current_process::environment;
use crate::base::current_process::executable_path;
use crate::base::message::Tenant;
use crate::cli::output::{eprint, parse_subscription_id, print};
use crate::cli::plugin::arguments::{detect_language, parse_raw_json, parse_version, wait_until_loaded};
use crate::engine::plugin_registry::{EMPTY_SETTINGS, plugin_source};
use crate::http::request::json_limits;
use crate::plugin::compiler::Compiler;
use crate::plugin::{Plugin, PluginError, PluginId, PluginLimits, Plugins, TrialRunner, World, digest};

/// `tidegate plugin try`
#[derive(Args, Debug)]
pub(super) struct TryArgs {
    #[command(flatten)]
    pub(crate) plugin_file: PluginFileArgs,
    /// For a gateway's plugin: version to use (default: latest)
    #[arg(long, value_name = "N", value_parser = parse_version)]
    pub(crate) version: Option<String>,
    /// For a gateway's plugin: use stored messages that this subscription selects, instead of standard input
    #[arg(long, value_name = "ID", value_parser = parse_subscription_id)]
    pub(crate) subscription: Option<u64>,
    /// With --subscription: number of most recent messages to use (default: 100)
    #[arg(long, value_name = "N", requires = "subscription")]
    pub(crate) last: Option<u32>,
}

impl TryArgs {
    /// The argument as the name of a gateway's plugin, or `None` if it refers to a file.
    pub(crate) fn gateway_plugin_name(&self) -> Option<&str> {
        let has_gateway_options = self.version.is_some() || self.subscription.is_some();
        let name = self.plugin_file.file.to_str().filter(|name| is_valid_name(name))?;
        (has_gateway_options || !self.plugin_file.file.is_file()).then_some(name)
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
    /// WebAssembly component or .js script; `try` also accepts the name of a gateway's plugin
    pub(crate) file: PathBuf,
    /// JSON settings to pass to the plugin's `configure` (default: {})
    #[arg(long, value_name = "JSON", value_parser = parse_raw_json)]
    pub(crate) settings: Option<Box<RawValue>>,
    /// World of a script whose function is not named filter or transform; components declare their own
    #[arg(long, value_enum)]
    pub(crate) world: Option<World>,
    /// Gateway configuration file to read the plugin limits from
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

/// Runs `tidegate plugin try` for a file. Prints one JSON line per message, and a summary on standard error.
///
/// # Errors
/// - A gateway would refuse the plugin or its settings.
/// - A sample is invalid. Earlier samples are still run and summarised.
/// - The plugin fails on a message, or on the batch of all messages. This is reported after all samples have run.
pub(super) async fn run_try(args: TryArgs) -> anyhow::Result<()> {
    #[derive(Serialize)]
    struct OutcomeLine {
        line: usize,
        #[serde(skip_serializing_if = "Option::is_none")]
        element: Option<usize>,
        #[serde(flatten)]
        outcome: TrialOutcome,
    }
    ensure!(
        args.version.is_none() && args.subscription.is_none(),
        "--version and --subscription are for plugins of the gateway: upload the file and pass its name; the upload \
         alone affects no subscription"
    );
    let sandbox = LocalSandbox::open(&args.plugin_file).await?;
    let mut runner =
        sandbox.configure(args.plugin_file.settings.as_deref().map_or(EMPTY_SETTINGS, RawValue::get)).await?;
    let limits = json_limits(&sandbox.config);
    let mut verdicts = VerdictCounts::new(sandbox.plugin.world());
    for sample in sample_input::from_stdin() {
        let parsed = sample.and_then(|sample| {
            let message = samples::parse_message_or_body(&sandbox.tenant, sample.text.as_bytes(), &limits);
            message
                .map(|message| (message, sample.line, sample.element))
                .map_err(|error| anyhow!("{}: {error}", sample.location()))
        });
        // On an invalid sample, still summarise the earlier ones.
        let (message, line, element) = parsed.inspect_err(|_| eprint(&verdicts.to_string()))?;
        let outcome = TrialOutcome::from_trial(&runner.run(Arc::new(message)).await?);
        verdicts.count(&outcome);
        print(&[serde_json::to_string(&OutcomeLine { line, element, outcome })?])?;
    }
    print_summary(&verdicts, runner.finish().await?.map(|fault| BatchFault { fault }))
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
    let sandbox = LocalSandbox::open(&args.plugin_file).await?;
    let mut report = json!({
        "world": sandbox.plugin.world().name(),
        "language": detect_language(file).name(),
        "size": sandbox.body.len(),
        "digest": digest(&sandbox.body),
        "imports": sandbox.plugin.imports(),
    });
    match sandbox.try_configure(settings.as_deref().map_or(EMPTY_SETTINGS, RawValue::get)).await {
        Ok(runner) => report["interest"] = json!(runner.interest()),
        // Without `--settings`, report the error but do not fail. An upload without settings behaves the same way.
        Err(PluginError::Settings(text)) if settings.is_none() => report["configure"] = String::from(text).into(),
        Err(error) => return Err(to_rejection(error)),
    }
    Ok(report)
}

/// A plugin loaded into its own sandbox.
struct LocalSandbox {
    plugins: Plugins,
    plugin: Plugin,
    body: Vec<u8>,
    tenant: Tenant,
    config: Config,
    /// Holds the compiled code if the user has no cache directory.
    _cache: Option<TempDir>,
}

impl LocalSandbox {
    async fn open(args: &PluginFileArgs) -> anyhow::Result<Self> {
        let PluginFileArgs { file, world, config, .. } = args;
        let config = Config::load(config.as_deref(), environment())?;
        let body = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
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
        let tenant = Tenant::from(DEFAULT_TENANT);
        let name = file.file_stem().unwrap_or_default().to_string_lossy();
        let id = PluginId { tenant: Some(tenant.clone()), name: (&*name).into(), version: 1 };
        let load_result = wait_until_loaded(detect_language(file), plugins.load(id, source)).await;
        // Do not keep the compiled code: the author's next build will have a different digest.
        plugins.remove_compiled(&digest(&body)).await;
        let plugin = load_result.map_err(to_rejection)?;
        if let Some(world) = world.filter(|world| *world != plugin.world()) {
            bail!("--world is '{}', but the component is for the world '{}'", world.name(), plugin.world().name());
        }
        Ok(Self { plugins, plugin, body, tenant, config, _cache: temp_dir })
    }

    async fn configure(&self, settings: &str) -> anyhow::Result<TrialRunner> {
        self.try_configure(settings).await.map_err(to_rejection)
    }

    async fn try_configure(&self, settings: &str) -> Result<TrialRunner, PluginError> {
        self.plugins.start_trials(&self.tenant, &self.plugin, settings).await
    }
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
