//! `tidegate plugin try NAME|explain|usage`: what the plugins of a running gateway make of messages.
//!
//! ```text
//! samples of standard input, or what a subscription selects ─▶ gateway ─▶ an outcome a line
//! ```

use anyhow::{Context as _, anyhow, ensure};
use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use super::offline::{BenchArgs, TryArgs, sum_up};
use super::written_samples;
use super::written_samples::Sample;
use crate::base::json::Limits;
use crate::cli::client::{Client, ClientArgs};
use crate::cli::output::{cell, eprint, plugin_name, print, subscription_id, table, text};
use crate::cli::plugin::arguments::{LATEST, path};
use crate::http::request::path_segment;
use crate::operate::plugins::samples;
use crate::operate::plugins::samples::{Batched, Tally};
use crate::operate::plugins::validation::ValidationFailure;

/// What is asked for.
#[derive(Serialize)]
struct NewTrial {
    #[serde(skip_serializing_if = "Option::is_none")]
    settings: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    messages: Option<Vec<Box<RawValue>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    subscription: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    last: Option<u32>,
}

/// What is shown of a trial.
#[derive(Deserialize)]
struct Report {
    messages: usize,
    tried: usize,
    truncated: Option<String>,
    verdicts: Tally,
    batch: Option<Batched>,
    results: Vec<Box<RawValue>>,
}

/// Runs `tidegate plugin try` for a plugin of the gateway: a line of JSON for each message, and the sum on standard error.
///
/// # Errors
/// Refusals, with the reason; a text that is no sample, by its line; when the plugin has failed on a message, or on all of
/// them in a batch.
pub(crate) async fn try_out(gateway: &ClientArgs, name: &str, args: TryArgs, json: bool) -> anyhow::Result<()> {
    let TryArgs { bench: BenchArgs { file, settings, world, config }, version, subscription, last } = args;
    let found = find(gateway, name).await;
    // Its name may be that of a file that is not there.
    let no_file = || format!("there is no file '{name}' to be tried, and no plugin of a gateway");
    let client = if file.is_file() { found? } else { found.with_context(no_file)? };
    ensure!(world.is_none() && config.is_none(), "--world and --config are for a plugin in a file");
    let messages = if subscription.is_some() { None } else { Some(written()?) };
    let trial = NewTrial { settings, messages, subscription: subscription.map(|id| id.to_string()), last };
    let path = format!("{}/try", path(name, Some(version.as_deref().unwrap_or(LATEST))));
    let answer = ask(&client, &path, &trial).await?;
    if json {
        return print(&[answer]);
    }
    let Report { messages, tried, truncated, verdicts, batch, results } = serde_json::from_str(&answer)?;
    print(&results)?;
    if let Some(reason) = truncated {
        eprint(&format!("only {tried} of {messages} messages were tried: {reason}"));
    }
    sum_up(&verdicts, batch)
}

/// A gateway that has a plugin of this name.
async fn find(gateway: &ClientArgs, name: &str) -> anyhow::Result<Client> {
    let client = gateway.client()?;
    client.get(&path(name, None)).await?;
    Ok(client)
}

/// The samples of standard input.
fn written() -> anyhow::Result<Vec<Box<RawValue>>> {
    let read = |sample: Sample| {
        samples::sample(&sample.text, &Limits::default()).map_err(|error| anyhow!("{}: {error}", sample.place()))
    };
    written_samples::samples().map(|sample| sample.and_then(read)).collect()
}

/// What is shown of the way of a message.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Explained {
    message: Value,
    /// Older gateways do not validate, and do not say so.
    #[serde(default)]
    validated: bool,
    refusal: Option<ValidationFailure>,
    index: Hit,
    steps: Vec<Value>,
    outcome: String,
    body: Option<Box<RawValue>>,
    text: Option<String>,
    base64: Option<String>,
    frames: Vec<Frame>,
    wanted: bool,
    waits: bool,
    fits: bool,
    topic: Value,
}

#[derive(Deserialize)]
struct Hit {
    types: Vec<String>,
    reason: Option<String>,
}

#[derive(Deserialize)]
struct Frame {
    headers: Vec<String>,
    bytes: usize,
}

/// The subscriptions that are asked about messages.
#[derive(clap::Args, Debug)]
pub(crate) struct Asked {
    /// Id of a subscription (default: all that there are)
    #[arg(value_parser = subscription_id)]
    subscription: Option<u64>,
    /// Only the subscriptions that send to this topic
    #[arg(long, value_name = "NAME", conflicts_with = "subscription")]
    topic: Option<String>,
}

/// Subscriptions that are asked one after the other; with more, somebody has to say which.
const MOST_ASKED: usize = 50;

impl Asked {
    /// Ids, and what to say of them.
    async fn find(&self, client: &Client) -> anyhow::Result<Vec<(String, Option<String>)>> {
        if let Some(id) = self.subscription {
            return Ok(vec![(id.to_string(), None)]);
        }
        let of_topic = self.topic.as_ref().map(|name| format!("?subscription={}", path_segment(name)));
        let path = format!("/notification2/subscriptions{}", of_topic.unwrap_or_default());
        let found = client.pages(&path, "subscriptions").await?;
        ensure!(
            !found.is_empty(),
            "no subscription is there to forward it; 'tidegate subscriptions' lists them with their topics"
        );
        ensure!(
            found.len() <= MOST_ASKED,
            "{} subscriptions are too many to ask: name an id or a --topic; 'tidegate subscriptions' lists them",
            found.len()
        );
        let head = |one: &Value| {
            let id = text(&one["id"]).to_owned();
            let line = format!("subscription {id} to the topic {}:", text(&one["subscription"]));
            (id, Some(line))
        };
        Ok(found.iter().map(head).collect())
    }
}

/// Runs `tidegate explain` and `tidegate plugin explain`: the way of each message of standard input through subscriptions, a step a
/// line.
///
/// # Errors
/// Refusals, with the reason; what is no sample.
pub(crate) async fn explain(client: &Client, asked: &Asked, json: bool) -> anyhow::Result<()> {
    let messages = written()?;
    ensure!(!messages.is_empty(), "standard input is empty: it must hold a message as JSON");
    let subscriptions = asked.find(client).await?;
    let mut first = true;
    for message in &messages {
        for (id, head) in &subscriptions {
            let answer = ask(client, &format!("/tidegate/v1/subscriptions/{id}/explain"), message).await?;
            if json {
                print(&[answer])?;
                continue;
            }
            let space = (!std::mem::take(&mut first)).then(String::new);
            let explained = serde_json::from_str::<Explained>(&answer)?.lines();
            // Reasons quote the message, which must not move the cursor.
            let explained =
                explained.iter().map(|line| line.replace(|c: char| c.is_control() && !"\n\t".contains(c), "\u{fffd}"));
            print(&space.into_iter().chain(head.clone()).chain(explained).collect::<Vec<_>>())?;
        }
    }
    Ok(())
}

impl Explained {
    fn lines(&self) -> Vec<String> {
        let Self { message, index, outcome, frames, .. } = self;
        let mut lines = vec![format!(
            "message: {} {} of {}, type {}, time {}",
            text(&message["api"]),
            text(&message["action"]),
            match text(&message["source"]) {
                "" => "nothing",
                source => source,
            },
            cell(&message["type"]),
            cell(&message["time"]),
        )];
        if let Some(ValidationFailure { status, message, .. }) = &self.refusal {
            lines.push(format!("outcome: refused, the API would answer {status}: {message}"));
            return lines;
        }
        if !self.validated {
            lines.push("validated: no, only the complete body of a CREATE is checked".to_owned());
        }
        lines.push(match &index.reason {
            Some(reason) => format!("selected: no, {reason}"),
            None => format!("selected: as {}", index.types.join(", ")),
        });
        lines.extend(self.steps.iter().map(step));
        lines.push(format!("outcome: {outcome}"));
        if let Some(body) = &self.body {
            lines.push(format!("body: {body}"));
        }
        let others = [("text", &self.text), ("base64", &self.base64)];
        lines.extend(others.into_iter().filter_map(|(name, text)| Some(format!("{name}: {}", text.as_ref()?))));
        lines.extend(
            frames.iter().map(|Frame { headers, bytes }| format!("frame: {}, {bytes} bytes", headers.join(" "))),
        );
        if !frames.is_empty() {
            lines.push(self.room());
        }
        lines
    }

    /// What becomes of what is forwarded.
    fn room(&self) -> String {
        let mut found =
            vec![if self.wanted { "stored for its consumers" } else { "not stored: the topic has no consumer" }];
        found.extend(self.shortage());
        found.extend(self.waits.then_some("it waits behind a held message of its source"));
        format!("topic {}: {}", text(&self.topic["name"]), found.join("; "))
    }
}

impl Explained {
    /// What a full topic does with it.
    fn shortage(&self) -> Option<&'static str> {
        let policy = &self.topic["policy"];
        let needed: usize = self.frames.iter().map(|frame| frame.bytes).sum();
        let too_long = policy["quotaBytes"].as_u64().is_some_and(|quota| needed as u64 > quota);
        (!self.fits).then(|| match text(&policy["onFull"]) {
            "evict-oldest" if !too_long => "its quota has no room, and the oldest messages go to make some",
            "park" if !too_long => "its quota has no room, and the consumers that lag most are parked to make some",
            _ => "its quota has no room, and the request is refused with 500",
        })
    }
}

fn step(step: &Value) -> String {
    let reason = step["fault"]["reason"].as_str().map(|reason| format!(", {reason}")).unwrap_or_default();
    let (world, verdict, took) = (text(&step["world"]), text(&step["verdict"]), &step["processorMicroseconds"]);
    let wanted = step["settings"].as_str().map(|settings| match text(&step["plugin"]) {
        "type-filter" => format!(", since it wants the type {settings}"),
        _ => format!(", by its settings {settings}"),
    });
    format!("{world} {}: {verdict}{reason} ({took} µs){}", plugin_name(step), wanted.unwrap_or_default())
}

/// What the plugins of a subscription have used.
///
/// # Errors
/// Refusals, with the reason.
pub(crate) async fn usage(client: &Client, subscription: u64) -> anyhow::Result<Value> {
    Ok(client.get(&format!("/tidegate/v1/subscriptions/{subscription}/usage")).await?)
}

/// A line for each plugin, in the order in which they are asked, and one for what waits.
pub(crate) fn usage_table(usage: &Value) -> Vec<String> {
    const HEAD: &[&str] = &["PLUGIN", "WORLD", "FAULTS", "MESSAGES", "DROPPED", "PROCESSOR µs"];
    let row = |share: &Value| {
        let faults = share["faults"].as_object().into_iter().flatten();
        let faults: Vec<_> = faults.map(|(kind, count)| format!("{count} {kind}")).collect();
        let faults = if faults.is_empty() { "-".to_owned() } else { faults.join(", ") };
        let mut row = vec![plugin_name(share), cell(&share["world"]), faults];
        row.extend(["messages", "dropped", "processorMicroseconds"].map(|name| cell(&share[name])));
        row
    };
    let mut rows = table(HEAD, 3, usage["plugins"].as_array().into_iter().flatten().map(row));
    rows.push(format!("{} messages are held", usage["heldMessages"]));
    rows
}

/// The answer to a POST, as it was written.
async fn ask(client: &Client, path: &str, body: &impl Serialize) -> anyhow::Result<String> {
    let mut answer = Vec::new();
    client.download(Method::POST, path, serde_json::to_vec(body)?.into(), &mut answer).await?;
    Ok(String::from_utf8(answer)?)
}
