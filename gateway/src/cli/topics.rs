//! `tidegate topics`, `tidegate consumers` and `tidegate subscriptions`: inspect and manage them on a running gateway.

use std::io::{self, Write as _};

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};
use hyper::StatusCode;
use serde_json::{Map, Value, json};

use super::client::{Client, ClientArgs};
use super::plugin::rollout;
use crate::base::timestamps::format_duration;
use crate::cli::output::{cell, plugin_name, print, subscription_id, table, text};
use crate::http::request::encode_path_segment;

const TOPICS: &str = "/tidegate/v1/topics";

/// Options shared by `topics` and `consumers`.
#[derive(Args, Debug)]
struct GatewayArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Tenant to use (default: the logged-in user's tenant)
    #[arg(long, global = true, value_name = "NAME")]
    tenant: Option<String>,
    /// Print the gateway's response as JSON
    #[arg(long, global = true)]
    json: bool,
}

/// `tidegate topics`
#[derive(Args, Debug)]
pub(crate) struct TopicsArgs {
    #[command(flatten)]
    place: GatewayArgs,
    #[command(subcommand)]
    command: Option<TopicsCommand>,
}

#[derive(Subcommand, Debug)]
enum TopicsCommand {
    /// Change the settings of a persistent topic, which need not exist yet; the value `default` resets a setting
    Set {
        /// Topic name
        name: String,
        /// Maximum size of the backlog
        #[arg(long, value_name = "BYTES")]
        quota_bytes: Option<String>,
        /// How long to keep an unacknowledged message
        #[arg(long, value_name = "SECONDS")]
        ttl_seconds: Option<String>,
        /// What to do when the quota is reached: reject, evict-oldest or park
        #[arg(long, value_name = "POLICY")]
        on_full: Option<String>,
        /// Whether consumers get a gap message for messages that they missed: true or false
        #[arg(long, value_name = "BOOL")]
        gap_messages: Option<String>,
    },
}

/// `tidegate consumers`
#[derive(Args, Debug)]
pub(crate) struct ConsumersArgs {
    #[command(flatten)]
    place: GatewayArgs,
    /// Only the consumers of this topic; required for `remove`
    #[arg(long, global = true, value_name = "NAME")]
    topic: Option<String>,
    #[command(subcommand)]
    command: Option<ConsumersCommand>,
}

#[derive(Subcommand, Debug)]
enum ConsumersCommand {
    /// Unsubscribe a consumer and delete the messages that no other consumer needs
    Remove {
        /// Use the non-persistent topic of this name
        #[arg(long)]
        non_persistent: bool,
        /// Consumer name
        name: String,
    },
}

/// `tidegate subscriptions`
#[derive(Args, Debug)]
pub(crate) struct SubscriptionsArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Print the gateway's responses as JSON, including each subscription's canary
    #[arg(long)]
    json: bool,
    #[command(subcommand)]
    command: Option<SubscriptionsCommand>,
}

#[derive(Subcommand, Debug)]
enum SubscriptionsCommand {
    /// Delete all subscriptions that feed a topic; its consumers and pending messages remain
    Remove {
        /// Topic name, which is also the name of its subscriptions
        #[arg(long, value_name = "NAME")]
        topic: String,
    },
}

/// Runs `tidegate topics`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn topics(args: TopicsArgs) -> anyhow::Result<()> {
    let TopicsArgs { place, command } = args;
    let client = place.gateway.client()?;
    let Some(TopicsCommand::Set { name, quota_bytes, ttl_seconds, on_full, gap_messages }) = command else {
        let topics = place.topics(&client).await?;
        return show(place.json, json!({"topics": topics}), &topic_table(&topics), "there are no topics");
    };
    let members =
        [("quotaBytes", quota_bytes), ("ttlSeconds", ttl_seconds), ("onFull", on_full), ("gapMessages", gap_messages)];
    let body: Map<_, _> =
        members.into_iter().filter_map(|(name, text)| Some((name.to_owned(), setting(&text?)))).collect();
    let path = place.path(&format!("{TOPICS}/persistent/{}", encode_path_segment(&name)));
    let topic = client.put(&path, &body).await?;
    if place.json { print(&[topic]) } else { print(&topic_table(&[topic])) }
}

/// Runs `tidegate consumers`.
///
/// # Errors
/// The same as for [`run_topics`].
pub(crate) async fn consumers(args: ConsumersArgs) -> anyhow::Result<()> {
    let ConsumersArgs { place, topic, command } = args;
    let client = place.gateway.client()?;
    if let Some(ConsumersCommand::Remove { non_persistent, name }) = command {
        let topic = topic.context("--topic is required: name the topic of the consumer")?;
        let tenant = place.tenant.as_deref().unwrap_or(place.gateway.tenant());
        let persistence = if non_persistent { "non-persistent" } else { "persistent" };
        let path = format!(
            "/service/messaging-management/tenants/{}/namespaces/relnotif/topics/{}/types/{persistence}/subscribers/{}",
            encode_path_segment(tenant),
            encode_path_segment(&topic),
            encode_path_segment(&name)
        );
        client.delete(&path).await?;
        return print(&[format!("{name} is unsubscribed from {topic}")]);
    }
    let mut topics = place.topics(&client).await?;
    if let Some(topic) = &topic {
        topics.retain(|one| one["name"] == **topic);
        if topics.is_empty() {
            bail!("there is no topic '{topic}'");
        }
    }
    topics.retain(|one| one["figures"]["consumers"] != 0);
    for topic in &mut topics {
        let (persistence, name) = (text(&topic["persistence"]), encode_path_segment(text(&topic["name"])));
        *topic = client.get(&place.path(&format!("{TOPICS}/{persistence}/{name}"))).await?;
    }
    let table = consumer_table(&topics);
    show(place.json, json!({"topics": topics}), &table, "there are no consumers")
}

/// Runs `tidegate subscriptions`.
///
/// # Errors
/// The same as for [`run_topics`].
pub(crate) async fn subscriptions(args: SubscriptionsArgs) -> anyhow::Result<()> {
    let SubscriptionsArgs { gateway, json, command } = args;
    let client = gateway.client()?;
    let mut subscriptions = client.pages("/notification2/subscriptions", "subscriptions").await?;
    if let Some(SubscriptionsCommand::Remove { topic }) = command {
        subscriptions.retain(|one| one["subscription"] == *topic);
        if subscriptions.is_empty() {
            bail!("there is no subscription '{topic}'; `tidegate subscriptions` lists them");
        }
        for id in subscriptions.iter().map(|one| text(&one["id"])) {
            client.delete(&format!("/notification2/subscriptions/{}", encode_path_segment(id))).await?;
            print(&[format!("subscription {id} of {topic} is deleted")])?;
        }
        return Ok(());
    }
    for subscription in subscriptions.iter_mut().filter(|one| plugins(one).next().is_some()) {
        let id = subscription_id(text(&subscription["id"])).map_err(anyhow::Error::msg)?;
        match client.get(&rollout::path(id)).await {
            Ok(canary) => subscription["canary"] = canary,
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let table = subscription_table(&subscriptions);
    show(json, json!({"subscriptions": subscriptions}), &table, "there are no subscriptions")
}

impl GatewayArgs {
    async fn topics(&self, client: &Client) -> anyhow::Result<Vec<Value>> {
        Ok(client.pages(&self.path(TOPICS), "topics").await?)
    }

    fn path(&self, path: &str) -> String {
        match &self.tenant {
            Some(tenant) => format!("{path}?tenant={}", encode_path_segment(tenant)),
            None => path.to_owned(),
        }
    }
}

/// Prints the JSON response or the table. An empty table prints `empty_notice` on standard error instead, so that empty
/// standard output means no rows.
fn show(json: bool, answer: Value, table: &[String], none: &str) -> anyhow::Result<()> {
    if json {
        return print(&[answer]);
    }
    if table.len() > 1 {
        return print(table);
    }
    writeln!(io::stderr(), "{none}").context("standard error cannot be written")
}

/// Converts a command-line value to JSON. The gateway validates it.
fn setting(text: &str) -> Value {
    match text {
        "default" => Value::Null,
        _ => serde_json::from_str(text).unwrap_or_else(|_| text.into()),
    }
}

fn topic_table(topics: &[Value]) -> Vec<String> {
    const HEAD: &[&str] = &[
        "TOPIC",
        "PERSISTENCE",
        "ON FULL",
        "SUBSCRIPTIONS",
        "CONSUMERS",
        "CLIENTS",
        "MESSAGES",
        "HELD",
        "BYTES",
        "QUOTA",
        "TTL",
        "GAP",
        "OLDEST",
        "EXPIRES IN",
        "IN/S",
        "OUT/S",
    ];
    let row = |topic: &Value| {
        let (policy, figures) = (&topic["policy"], &topic["figures"]);
        let mut row = vec![
            cell(&topic["name"]),
            cell(&topic["persistence"]),
            cell(&policy["onFull"]),
            cell(&topic["subscriptions"]),
        ];
        row.extend(["consumers", "clients", "messages", "heldMessages", "bytes"].map(|name| cell(&figures[name])));
        row.extend([cell(&policy["quotaBytes"]), age(&policy["ttlSeconds"]), cell(&policy["gapMessages"])]);
        row.extend(["oldestAgeSeconds", "expiresInSeconds"].map(|name| age(&figures[name])));
        row.extend(["rateIn", "rateOut"].map(|name| cell(&figures[name])));
        row
    };
    table(HEAD, 3, topics.iter().map(row))
}

fn consumer_table(topics: &[Value]) -> Vec<String> {
    const HEAD: &[&str] = &[
        "TOPIC",
        "PERSISTENCE",
        "CONSUMER",
        "STATE",
        "LAST ACK",
        "CLIENTS",
        "MESSAGES",
        "BYTES",
        "OLDEST",
        "EXPIRES IN",
        "ACK/S",
    ];
    let rows = topics.iter().flat_map(|topic| {
        topic["consumers"].as_array().into_iter().flatten().map(move |consumer| {
            let mut row = vec![cell(&topic["name"]), cell(&topic["persistence"]), cell(&consumer["name"])];
            row.extend([state(consumer), cell(&consumer["lastAcknowledged"])]);
            row.extend(["clients", "messages", "bytes"].map(|name| cell(&consumer[name])));
            row.extend(["oldestAgeSeconds", "expiresInSeconds"].map(|name| age(&consumer[name])));
            row.push(cell(&consumer["ackRate"]));
            row
        })
    });
    table(HEAD, 5, rows)
}

fn subscription_table(subscriptions: &[Value]) -> Vec<String> {
    const HEAD: &[&str] = &["ID", "TOPIC", "PERSISTENCE", "CONTEXT", "SOURCE", "APIS", "TYPES", "PLUGINS", "CANARY"];
    let row = |one: &Value| {
        let persistence = if one["nonPersistent"] == true { "non-persistent" } else { "persistent" };
        let plugins = steps(one);
        let plugins = if plugins.is_empty() { "-".to_owned() } else { plugins.join(", ") };
        let filter = &one["subscriptionFilter"];
        let apis: Vec<_> = filter["apis"].as_array().into_iter().flatten().map(text).collect();
        // The source of a tenant subscription is the tenant itself.
        let source = if one["context"] == "mo" { &one["source"]["id"] } else { &Value::Null };
        vec![
            cell(&one["id"]),
            cell(&one["subscription"]),
            persistence.to_owned(),
            cell(&one["context"]),
            cell(source),
            if apis.is_empty() { "*".to_owned() } else { apis.join(",") },
            cell(&filter["typeFilter"]),
            plugins,
            canary(&one["canary"]),
        ]
    };
    table(HEAD, HEAD.len(), subscriptions.iter().map(row))
}

/// All plugins that a subscription's messages pass through, in order, including the implicit built-in ones.
fn steps(subscription: &Value) -> Vec<String> {
    let of_types = subscription["subscriptionFilter"].get("typeFilter").map(|_| "type-filter".to_owned());
    let mut steps: Vec<_> = of_types.into_iter().chain(plugins(subscription).map(plugin_name)).collect();
    let copying = "fragments-to-copy".to_owned();
    if subscription.get("fragmentsToCopy").is_some() && !steps.contains(&copying) {
        steps.push(copying);
    }
    steps
}

/// The plugins that a subscription lists, in evaluation order.
fn plugins(subscription: &Value) -> impl Iterator<Item = &Value> {
    ["filters", "transforms"]
        .into_iter()
        .flat_map(|list| subscription["tidegate"][list].as_array().into_iter().flatten())
}

fn canary(canary: &Value) -> String {
    let (current, last) = (&canary["plugin"], &canary["rolledBack"]);
    match (current.is_null(), last.is_null()) {
        (false, _) => format!("{} on {}", plugin_name(canary), canary["share"]),
        (true, false) => format!("{} was rolled back", plugin_name(last)),
        (true, true) => "-".to_owned(),
    }
}

fn state(consumer: &Value) -> String {
    let mut states: Vec<_> =
        ["push", "parked"].into_iter().filter(|name| consumer[name] == true).map(str::to_owned).collect();
    states.extend(consumer["refusedBytes"].as_u64().map(|bytes| format!("refuses {bytes} bytes")));
    if states.is_empty() { "-".to_owned() } else { states.join(",") }
}

fn age(seconds: &Value) -> String {
    seconds.as_u64().map_or_else(|| "-".to_owned(), format_duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [["pumps", "7"], ["ü", "12345"]].map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(table(&["TOPIC", "N"], 1, rows.into_iter()), ["TOPIC      N", "pumps      7", "ü      12345"]);
    }

    #[test]
    fn settings_are_numbers_words_and_nothing() {
        for (text, value) in [("7", json!(7)), ("true", json!(true)), ("park", json!("park")), ("default", Value::Null)]
        {
            assert_eq!(setting(text), value);
        }
    }
}
