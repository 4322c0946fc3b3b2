//! `tidegate plugin try NAME`, `explain` and `usage`: ask a running gateway what its plugins do with messages.
//!
//! The messages come from standard input, or are stored messages that a subscription selects, or an input's samples.

use std::sync::Arc;

use anyhow::{Context as _, anyhow, ensure};
use clap::builder::NonEmptyStringValueParser;
use hyper::Method;
use serde::Serialize;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use tempfile::TempDir;
use tidegate_api::outputs::OUTPUTS_PATH;
use tidegate_api::outputs::bodies::OutputResponse;
use tidegate_api::plugins::input_explain::InputExplanationRequest;
use tidegate_api::plugins::plugin_json::PluginSummary;
use tidegate_api::plugins::samples;
use tidegate_api::plugins::trial::{NewTrial, TrialReport};
use tidegate_api::plugins::usage::{SubscriptionPluginUsage, SubscriptionUsage};
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_plugin::World;
use tidegate_server::http::request::encode_path_segment;

use super::download::download;
use super::offline::{PluginFileArgs, TryArgs, print_summary};
use super::plain_values::{SampleConverter, is_timers_line};
use super::raw_samples::PayloadArgs;
use super::sample_devices::SampleDevices;
use super::sample_input::InputSample;
use super::{explain_input, explain_subscription, offline, raw_samples, sample_input};
use crate::cli::client;
use crate::cli::client::{ClientArgs, GatewayClient, decode, decode_all};
use crate::cli::plugin::arguments::{LATEST, input_path, plugin_path, subscription_path, versioned_name};
use crate::cli::terminal::{eprint, print, table, text};

/// Runs `tidegate plugin try` for a plugin of the gateway. Prints one JSON line per message and timer, and a summary
/// on standard error. A built-in plugin runs in this process if there is no gateway.
///
/// # Errors
/// Fails if the gateway refuses the request, if a sample is invalid, or if the plugin fails on a message or on the
/// batch of all messages.
pub(crate) async fn run_try(gateway: &ClientArgs, name: &str, args: TryArgs, json: bool) -> anyhow::Result<()> {
    if !args.plugin_file.tables.is_empty() {
        ensure!(
            args.built_in_name().is_some(),
            "--table only applies to a file or a built-in plugin that runs locally; on the gateway, '{name}' reads the \
             gateway's tables"
        );
        return offline::run_try(gateway, args).await;
    }
    let lookup = client_with_plugin(gateway, name).await;
    if let (Err(error), Some(_)) = (&lookup, args.built_in_name())
        && args.input.is_none()
    {
        match error.downcast_ref::<client::Error>() {
            // No password or no user is set.
            None | Some(client::Error::MissingUser) => return offline::run_try(gateway, args).await,
            Some(client::Error::Unreachable(_)) => {
                eprint(&format!("the gateway cannot be reached, so the built-in plugin '{name}' runs locally"));
                return offline::run_try(gateway, args).await;
            }
            Some(_) => {}
        }
    }
    // The name may be a mistyped file name.
    let not_found_context =
        || format!("there is no file '{name}', and no plugin of that name could be found on the gateway");
    let (client, plugin) =
        if args.plugin_file.file.is_file() { lookup? } else { lookup.with_context(not_found_context)? };
    let plugin: PluginSummary = decode(&plugin)?;
    // A newer gateway may have further worlds, and then validates the samples itself.
    let world = World::from_name(&plugin.world.to_string()).unwrap_or(World::Filter);
    args.check_world(world)?;
    if world == World::Driver {
        return replay_locally(gateway, &plugin, args).await;
    }
    let given_message = args.raw_message()?;
    let TryArgs { plugin_file, version, subscription, last, input, filter, .. } = args;
    let PluginFileArgs { settings, world: given_world, config, .. } = plugin_file;
    ensure!(given_world.is_none() && config.is_none(), "--world and --config only apply to a plugin in a file");
    let messages = match given_message {
        Some(message) => Some(vec![message]),
        None if subscription.is_some() || input.is_some() => None,
        None if world == World::Decoder => Some(raw_samples::read_stdin()?),
        None => Some(read_trial_samples()?),
    };
    let trial =
        NewTrial { settings, messages, subscription, place: None, last, input, topic: filter, with_bodies: None };
    let path = format!("{}/try", plugin_path(name, Some(version.as_deref().unwrap_or(LATEST))));
    let response = post_for_text(&client, &path, &trial).await?;
    if json {
        return print(&[response]);
    }
    let TrialReport { messages, tried, truncated, verdicts, batch, results, timers, .. } =
        serde_json::from_str(&response)?;
    print(&results)?;
    print(&timers)?;
    match truncated {
        Some(reason) if tried < messages => {
            eprint(&format!("only {tried} of {messages} messages were tried: {reason}"));
        }
        Some(reason) => eprint(&format!("not all timers were run: {reason}")),
        None if messages == 0 && trial.messages.is_none() && trial.input.is_some() => eprint(raw_samples::NO_SAMPLES),
        None => {}
    }
    print_summary(&verdicts, batch)
}

/// A driver always runs in this process, so an uploaded one is downloaded first.
async fn replay_locally(gateway: &ClientArgs, plugin: &PluginSummary, mut args: TryArgs) -> anyhow::Result<()> {
    let directory = TempDir::new()?;
    let version = args.version.take().unwrap_or_else(|| LATEST.to_owned());
    let is_uploaded = !plugin.versions.is_empty();
    if is_uploaded || version != LATEST {
        let name = args.plugin_file.file.to_string_lossy().into_owned();
        let in_directory = |file| directory.path().join(file);
        args.plugin_file.file = download(&gateway.client()?, &name, &version, in_directory).await?;
        args.plugin_file.world = Some(World::Driver);
    }
    offline::run_try(gateway, args).await
}

/// Returns a client and the plugin's description, if the gateway has a plugin of this name.
async fn client_with_plugin(gateway: &ClientArgs, name: &str) -> anyhow::Result<(GatewayClient, Value)> {
    let client = gateway.client()?;
    let plugin = client.get(&plugin_path(name, None)).await?;
    Ok((client, plugin))
}

/// Like [`read_samples`], but also accepts plain values and test files.
fn read_trial_samples() -> anyhow::Result<Vec<Box<RawValue>>> {
    let limits = JsonLimits::default();
    let devices = Arc::new(SampleDevices::default());
    let mut converter = SampleConverter::new(devices.clone(), limits);
    let mut messages = Vec::new();
    for line in sample_input::from_stdin() {
        let line = line?;
        let locate = |error: InvalidInput| anyhow!("{}: {error}", line.location());
        let fields = JsonFields::parse(line.text.as_bytes(), &limits).map_err(locate)?;
        if !is_timers_line(&fields) {
            let text = converter.convert(&fields).map_err(locate)?;
            messages.push(samples::to_sample(&text, &limits).map_err(locate)?);
        }
    }
    if devices.has_details() {
        eprint(
            "on the gateway, the plugin does not see the device, name, area and attributes of these lines: pass a \
             plugin file, or use `tidegate plugin test`",
        );
    }
    Ok(messages)
}

/// Reads all samples from standard input.
fn read_samples() -> anyhow::Result<Vec<Box<RawValue>>> {
    let to_sample = |sample: InputSample| {
        samples::to_sample(&sample.text, &JsonLimits::default())
            .map_err(|error| anyhow!("{}: {error}", sample.location()))
    };
    sample_input::from_stdin().map(|sample| sample.and_then(to_sample)).collect()
}

/// Selects the subscriptions or the input to explain a message for.
#[derive(clap::Args, Debug)]
pub(crate) struct ExplainTarget {
    /// Name or id of a subscription or an output (default: all)
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    subscription: Option<String>,
    /// Only the subscriptions that feed this queue
    #[arg(long, value_name = "NAME", conflicts_with_all = ["subscription", "input", "topic"])]
    queue: Option<String>,
    /// With --input: the MQTT topic of --payload or --hex
    #[arg(long, conflicts_with = "subscription")]
    topic: Option<String>,
    /// Show what this input makes of a raw message (default: its newest sample)
    #[arg(long, value_name = "NAME", conflicts_with = "subscription")]
    input: Option<String>,
    #[command(flatten)]
    payload: PayloadArgs,
    /// Start the plugins with a copy of their stored state
    #[arg(long)]
    with_state: bool,
    /// With --input: read raw messages from standard input
    #[arg(long, requires = "input", conflicts_with = "topic")]
    stdin: bool,
}

/// Maximum subscriptions to explain, since each takes a request. If more match, the user must narrow the selection.
const MAX_SUBSCRIPTIONS: usize = 50;

impl ExplainTarget {
    /// The request bodies for an input.
    fn raw_messages(&self) -> anyhow::Result<Vec<Box<RawValue>>> {
        if !self.stdin {
            let given_message = self.payload.to_message(self.topic.as_deref())?;
            let newest_sample = || to_raw_value(&InputExplanationRequest::NewestSample {});
            return Ok(vec![given_message.map_or_else(newest_sample, Ok)?]);
        }
        let messages = raw_samples::read_stdin()?;
        ensure!(!messages.is_empty(), "standard input is empty: expected a raw message as JSON");
        Ok(messages)
    }

    /// Returns the id of each selected subscription, with an optional heading to print.
    async fn resolve(&self, client: &GatewayClient) -> anyhow::Result<Vec<(String, Option<String>)>> {
        if let Some(id) = &self.subscription {
            return Ok(vec![(id.clone(), None)]);
        }
        ensure!(self.topic.is_none(), "--topic is for a raw message, and needs --input; select a queue with --queue");
        let queue = self.queue.as_ref();
        let query = queue.map(|name| format!("?subscription={}", encode_path_segment(name)));
        let path = format!("/notification2/subscriptions{}", query.unwrap_or_default());
        let with_heading = |subscription: &Value| {
            let id = text(&subscription["id"]);
            (id.to_owned(), Some(format!("subscription {id} to the queue {}:", text(&subscription["subscription"]))))
        };
        let mut subscriptions: Vec<_> =
            client.get_all_pages(&path, "subscriptions").await?.iter().map(with_heading).collect();
        if queue.is_none() {
            let outputs: Vec<OutputResponse> = decode_all(&client.get_all_pages(OUTPUTS_PATH, "consumers").await?)?;
            for output in outputs.into_iter().filter(|output| output.owns_queue) {
                subscriptions.push((output.id, Some(format!("output {}:", output.subscriber))));
            }
        }
        ensure!(
            !subscriptions.is_empty(),
            "no subscription could forward the message; 'tidegate subscription list' lists them with their queues"
        );
        ensure!(
            subscriptions.len() <= MAX_SUBSCRIPTIONS,
            "too many subscriptions to explain ({}): pass an id or --queue; 'tidegate subscription list' lists them",
            subscriptions.len()
        );
        Ok(subscriptions)
    }
}

/// Runs `tidegate explain` and `tidegate plugin explain`. Traces each message from standard input through the
/// subscriptions, or raw messages through an input, one step per line.
///
/// # Errors
/// Fails if the gateway refuses the request, or if a sample is invalid.
pub(crate) async fn explain(client: &GatewayClient, target: &ExplainTarget, json: bool) -> anyhow::Result<()> {
    let route = if target.with_state { "explain?withState=true" } else { "explain" };
    if let Some(name) = &target.input {
        for (index, message) in target.raw_messages()?.iter().enumerate() {
            let response = post_for_text(client, &format!("{}/{route}", input_path(name)), message).await?;
            let separator = (index > 0 && !json).then(String::new);
            let lines = if json { vec![response] } else { explain_input::lines(name, &response)? };
            print(&separator.into_iter().chain(lines).collect::<Vec<_>>())?;
        }
        return Ok(());
    }
    ensure!(!target.payload.is_given(), "--payload and --hex describe a raw message: name its input with --input");
    let messages = read_samples()?;
    ensure!(!messages.is_empty(), "standard input is empty: expected a message as JSON");
    let subscriptions = target.resolve(client).await?;
    let mut is_first = true;
    for message in &messages {
        for (id, heading) in &subscriptions {
            let response = post_for_text(client, &format!("{}/{route}", subscription_path(id)), message).await?;
            if json {
                print(&[response])?;
                continue;
            }
            let separator = (!std::mem::take(&mut is_first)).then(String::new);
            let lines = explain_subscription::lines(&serde_json::from_str(&response)?);
            print(&separator.into_iter().chain(heading.clone()).chain(lines).collect::<Vec<_>>())?;
        }
    }
    Ok(())
}

/// Fetches the usage statistics of a subscription's plugins.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn fetch_usage(client: &GatewayClient, subscription: &str) -> anyhow::Result<Value> {
    Ok(client.get(&format!("{}/usage", subscription_path(subscription))).await?)
}

/// One line per plugin in evaluation order, then notes on late messages and state, and the number of held messages.
pub(crate) fn usage_table(usage: &SubscriptionUsage) -> Vec<String> {
    const HEADERS: &[&str] = &["PLUGIN", "KIND", "FAULTS", "MESSAGES", "DROPPED", "PROCESSOR µs"];
    let row = |SubscriptionPluginUsage { plugin, version, world, counters, .. }: &SubscriptionPluginUsage| {
        let faults: Vec<_> = counters.faults.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        vec![
            versioned_name(plugin, *version),
            world.to_string(),
            if faults.is_empty() { "-".to_owned() } else { faults.join(", ") },
            counters.messages.to_string(),
            counters.dropped.to_string(),
            counters.processor_microseconds.to_string(),
        ]
    };
    let mut rows = table(HEADERS, 3, usage.plugins.iter().map(row));
    for SubscriptionPluginUsage { plugin, version, counters, .. } in &usage.plugins {
        let name = versioned_name(plugin, *version);
        if counters.late > 0 {
            rows.push(format!("{} messages were late for {name}", counters.late));
        }
        if counters.state_in_instance == Some(true) {
            rows.push(format!("{name} keeps state in its instance, where a restart or a crash loses it"));
        }
    }
    rows.push(format!("{} messages are held", usage.held_messages));
    rows
}

/// Posts `body` and returns the response text verbatim.
async fn post_for_text(client: &GatewayClient, path: &str, body: &impl Serialize) -> anyhow::Result<String> {
    let mut response = Vec::new();
    client.download(Method::POST, path, serde_json::to_vec(body)?.into(), &mut response).await?;
    Ok(String::from_utf8(response)?)
}
