//! `tidegate plugin`: defines the subcommands, and implements listing and uploading.
//!
//! [`inspect`] runs messages through a gateway's plugins, [`rollout`] changes versions, and [`offline`] and
//! [`test_run`] work without a gateway.

pub(super) mod arguments;
pub(super) mod choice;
mod compile;
mod download;
pub(super) mod ended_state;
mod expectation;
mod explain_input;
mod explain_steps;
mod explain_subscription;
mod inspect;
mod logs;
mod new_project;
mod offline;
mod plain_values;
mod ranking;
mod raw_samples;
mod replay;
pub(super) mod rollout;
mod sample_devices;
mod sample_input;
mod simulated_input;
mod state;
mod test_run;

use std::path::PathBuf;

use bytes::Bytes;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::value::RawValue;
use tidegate_api::plugins::PLUGINS_PATH;
use tidegate_api::plugins::plugin_json::{PluginQuarantine, PluginSummary, VersionSummary};
use tidegate_api::plugins::ranking::PLUGIN_USES_PATH;
use tidegate_plugin::World;

use self::compile::CompileArgs;
use self::download::download;
use self::inspect::ExplainTarget;
use self::new_project::NewArgs;
use self::offline::{PluginCheckArgs, TryArgs};
use self::rollout::RolloutCommand;
use self::state::StateArgs;
use self::test_run::TestArgs;
use super::client::{ClientArgs, GatewayClient, decode, decode_all};
use super::terminal::{eprint, optional_cell, print, print_response, table};
use crate::cli::plugin::arguments::{LATEST, field_lines, parse_raw_json, parse_version, plugin_path};

/// `tidegate plugin`
#[derive(Args, Debug)]
pub(crate) struct PluginArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Print the gateway's response as JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: PluginCommand,
}

#[derive(Subcommand, Debug)]
enum PluginCommand {
    /// List plugins and their versions, including the built-in ones, and rank their uses by cost
    List,
    /// Show a plugin and its versions, or one version
    Show {
        /// Plugin name
        name: String,
        /// Show only this version (a number or `latest`)
        #[arg(long, value_name = "N", value_parser = parse_version)]
        version: Option<String>,
    },
    /// Delete a plugin or version that no subscription, input or rule uses
    Delete {
        /// Plugin name
        name: String,
        /// Delete only this version (a number or `latest`)
        #[arg(long, value_name = "N", value_parser = parse_version)]
        version: Option<String>,
    },
    /// Create a project for a new plugin
    New(NewArgs),
    /// Upload a component or a .js script as the next version of a plugin
    Upload {
        /// WebAssembly component or .js script
        file: PathBuf,
        /// Plugin name (default: the file's stem, with underscores replaced by hyphens)
        #[arg(long)]
        name: Option<String>,
        /// Kind of a script whose function names do not show it; components declare their own
        #[arg(long, value_enum)]
        world: Option<World>,
        /// JSON settings that the plugin must accept for the upload to succeed
        #[arg(long, value_name = "JSON", value_parser = parse_raw_json)]
        settings: Option<Box<RawValue>>,
    },
    /// Download a version exactly as it was uploaded
    Download {
        /// Plugin name
        name: String,
        /// Version to download
        #[arg(long, value_name = "N", value_parser = parse_version, default_value = LATEST)]
        version: String,
        /// File to create; it must not exist (default: the plugin name plus .wasm or .js)
        #[arg(long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
    /// Release a plugin or version from quarantine and retry its held messages
    Release {
        /// Plugin name
        name: String,
        /// Release only this version (a number or `latest`)
        #[arg(long, value_name = "N", value_parser = parse_version)]
        version: Option<String>,
    },
    /// Run sample messages, or a driver's exchange, through a local plugin file or a plugin of a running gateway
    Try(TryArgs),
    /// Run messages through a local or built-in plugin, and compare the results with the expected ones
    Test(TestArgs),
    /// Show what subscriptions or an input would do with a message; same as `tidegate explain`
    Explain(ExplainTarget),
    /// Show message counts and CPU time for the plugins of a subscription
    Usage {
        /// Name or id of a subscription or an output
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        subscription: String,
    },
    /// Show or reset the stored state of the plugins of a subscription, an output or an input
    State(StateArgs),
    /// Show the lines that a plugin has recently logged, and its faults with their stacks
    Logs {
        /// Plugin name
        name: String,
        /// Keep printing new lines; with --json, one response per line
        #[arg(long, short)]
        follow: bool,
    },
    /// Validate a plugin file with the checks that a gateway applies to uploads
    Check(PluginCheckArgs),
    /// Precompile components for gateways that have no compiler or should not spend the time
    Compile(CompileArgs),
    #[command(flatten)]
    Rollout(RolloutCommand),
}

/// `tidegate explain`
#[derive(Args, Debug)]
pub(crate) struct ExplainArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Print the gateway's responses as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: ExplainTarget,
}

/// Runs `tidegate explain`.
///
/// # Errors
/// Fails if the gateway refuses the request, or if the input is not a message.
pub(crate) async fn explain(args: ExplainArgs) -> anyhow::Result<()> {
    inspect::explain(&args.gateway.client()?, &args.target, args.json).await
}

/// Runs `tidegate plugin`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request, on a file I/O error, or if a plugin fails during `try`
/// or `test`.
pub(crate) async fn run(args: PluginArgs) -> anyhow::Result<()> {
    let PluginArgs { gateway, json, command } = args;
    let client = || gateway.client();
    match command {
        PluginCommand::New(args) => new_project::run(&args),
        PluginCommand::List => {
            let client = client()?;
            let plugins = client.get_all_pages(PLUGINS_PATH, "plugins").await?;
            let mut ranking = client.get(PLUGIN_USES_PATH).await?;
            if json {
                return print(&[serde_json::json!({"plugins": plugins, "uses": ranking["uses"].take()})]);
            }
            print(&[plugin_table(&decode_all(&plugins)?), ranking::ranking_lines(&decode(&ranking)?)].concat())
        }
        PluginCommand::Show { name, version: None } => {
            let plugin = client()?.get(&plugin_path(&name, None)).await?;
            print_response(json, &plugin, |plugin| plugin_table(std::slice::from_ref(plugin)))
        }
        PluginCommand::Show { name, version } => {
            let version = client()?.get(&plugin_path(&name, version.as_deref())).await?;
            print_response(json, &version, field_lines)
        }
        PluginCommand::Upload { file, name, world, settings } => {
            let client = client()?;
            let version = choice::upload(&client, &file, name, world, settings).await?;
            let uploaded = decode(&version)?;
            let needs_settings = version.get("configure").is_some();
            print_response(json, &version, field_lines)?;
            if needs_settings {
                eprint("the plugin was uploaded; it needs settings where it is used, as the line `configure` says");
            }
            note_earlier_versions(&client, &uploaded).await;
            Ok(())
        }
        PluginCommand::Download { name, version, output } => {
            download(&client()?, &name, &version, |name| output.unwrap_or(name)).await.map(drop)
        }
        PluginCommand::Release { name, version } => {
            let path = format!("{}/release", plugin_path(&name, version.as_deref()));
            let response = client()?.upload(&path, "application/json", Bytes::new()).await?;
            print_response(json, &response, field_lines)
        }
        PluginCommand::Try(args) => match args.gateway_plugin_name() {
            Some(name) => {
                let name = name.to_owned();
                inspect::run_try(&gateway, &name, args, json).await
            }
            None => offline::run_try(&gateway, args).await,
        },
        PluginCommand::Test(args) => test_run::run(args, json).await,
        PluginCommand::Explain(target) => inspect::explain(&client()?, &target, json).await,
        PluginCommand::Usage { subscription } => {
            let usage = inspect::fetch_usage(&client()?, &subscription).await?;
            print_response(json, &usage, inspect::usage_table)
        }
        PluginCommand::State(args) => state::run(&client()?, &args, json).await,
        PluginCommand::Logs { name, follow } => logs::run(&client()?, &name, follow, json).await,
        PluginCommand::Check(args) => {
            let report = offline::check(args).await?;
            print_response(json, &report, field_lines)
        }
        PluginCommand::Compile(args) => compile::run(&args),
        PluginCommand::Delete { name, version } => {
            Ok(client()?.delete(&plugin_path(&name, version.as_deref())).await?)
        }
        PluginCommand::Rollout(command) => rollout::run(&client()?, command, json).await,
    }
}

/// An upload changes no subscription, output, input or rule, which users do not expect.
async fn note_earlier_versions(client: &GatewayClient, VersionSummary { name, version, .. }: &VersionSummary) {
    // The upload has succeeded, so this request must not fail the command.
    let Ok(plugin) = client.get(&plugin_path(name, None)).await else { return };
    let Ok(PluginSummary { versions, .. }) = decode(&plugin) else { return };
    if versions.iter().any(|earlier| earlier.subscriptions > 0) {
        eprint(&format!(
            "subscriptions and outputs keep their version until you run `tidegate plugin roll NAME {name} {version}`"
        ));
    }
    if versions.iter().any(|earlier| earlier.inputs > 0) {
        eprint(&format!(
            "inputs keep their version until you run `tidegate plugin roll --input NAME {name} {version}`"
        ));
    }
    if versions.iter().any(|earlier| earlier.rules > 0) {
        eprint(&format!("rules keep their version until you save them with version {version}"));
    }
}

/// One row per version, or a single row for a built-in plugin, which has no versions.
fn plugin_table(plugins: &[PluginSummary]) -> Vec<String> {
    const HEADERS: &[&str] = &[
        "PLUGIN",
        "KIND",
        "VERSION",
        "LANGUAGE",
        "BYTES",
        "SUBSCRIPTIONS",
        "INPUTS",
        "HELD IN THEIR QUEUES",
        "AUTHOR",
        "CREATED",
        "IN QUARANTINE",
    ];
    let mut rows = Vec::new();
    for plugin in plugins {
        if plugin.versions.is_empty() {
            rows.push(built_in_row(plugin));
        }
        rows.extend(plugin.versions.iter().map(|version| version_row(plugin, version)));
    }
    table(HEADERS, HEADERS.len(), rows.into_iter())
}

fn version_row(plugin: &PluginSummary, version: &VersionSummary) -> Vec<String> {
    vec![
        plugin.name.clone(),
        plugin.world.to_string(),
        version.version.to_string(),
        version.language.to_string(),
        version.size.to_string(),
        version.subscriptions.to_string(),
        version.inputs.to_string(),
        version.held_messages.to_string(),
        version.author.clone(),
        version.creation_time.clone(),
        quarantine_cell(version.quarantine.as_ref()),
    ]
}

fn built_in_row(plugin: &PluginSummary) -> Vec<String> {
    let blank = || "-".to_owned();
    vec![
        plugin.name.clone(),
        plugin.world.to_string(),
        "built-in".to_owned(),
        blank(),
        blank(),
        optional_cell(plugin.subscriptions),
        optional_cell(plugin.inputs),
        optional_cell(plugin.held_messages),
        blank(),
        blank(),
        quarantine_cell(plugin.quarantine.as_ref()),
    ]
}

fn quarantine_cell(quarantine: Option<&PluginQuarantine>) -> String {
    optional_cell(quarantine.map(|quarantine| &quarantine.reason))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;
    use tidegate_engine::plugin_registry::PluginLanguage;

    use super::*;

    #[test]
    fn built_in_plugins_are_listed_without_a_version() {
        let version = json!({
            "name": "mine", "world": "transform",
            "version": 2, "language": "wasm", "size": 7, "subscriptions": 0, "inputs": 5, "heldMessages": 3,
            "author": "ann", "creationTime": "2026-11-30T00:00:00.000Z", "quarantine": {"reason": "it failed"},
        });
        let plugins = decode_all(&[
            json!({"name": "deadband", "world": "filter", "versions": [], "subscriptions": 4, "heldMessages": 1}),
            json!({"name": "mine", "world": "transform", "versions": [version]}),
        ]);
        let lines = plugin_table(&plugins.unwrap());
        let words = |line: &String| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>().join(" ");
        assert!(words(&lines[0]).contains("SUBSCRIPTIONS INPUTS HELD IN THEIR QUEUES"), "{}", lines[0]);
        assert_eq!(words(&lines[1]), "deadband filter built-in - - 4 - 1 - - -");
        assert_eq!(words(&lines[2]), "mine transform 2 wasm 7 0 5 3 ann 2026-11-30T00:00:00.000Z it failed");
    }

    #[test]
    fn version_is_a_number_or_latest() {
        for (text, expected) in
            [("1", Some("1")), ("007", Some("7")), ("latest", Some("latest")), ("0", None), ("x", None)]
        {
            assert_eq!(parse_version(text).ok().as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn language_comes_from_the_file_extension() {
        for (file, language) in [
            ("a/b.js", PluginLanguage::JavaScript),
            ("b.MJS", PluginLanguage::JavaScript),
            ("b.wasm", PluginLanguage::Wasm),
            ("b", PluginLanguage::Wasm),
        ] {
            assert_eq!(super::arguments::detect_language(std::path::Path::new(file)), language, "{file}");
        }
    }
}
