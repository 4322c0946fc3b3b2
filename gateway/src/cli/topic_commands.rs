//! `tidegate topics` and `tidegate consumers`: inspect and manage them on a running gateway.

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};
use tidegate_base::time::timestamps::format_duration;
use tidegate_server::http::request::encode_path_segment;

use super::client::{ClientArgs, GatewayClient};
use super::terminal::{cell, print, print_result, table, text};

const TOPICS_PATH: &str = "/tidegate/v1/topics";

/// Options shared by `topics` and `consumers`.
#[derive(Args, Debug)]
struct CommonArgs {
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
    common: CommonArgs,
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
    common: CommonArgs,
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

/// Runs `tidegate topics`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run_topics(args: TopicsArgs) -> anyhow::Result<()> {
    let TopicsArgs { common, command } = args;
    let client = common.gateway.client()?;
    let Some(TopicsCommand::Set { name, quota_bytes, ttl_seconds, on_full, gap_messages }) = command else {
        let topics = common.fetch_topics(&client).await?;
        return print_result(common.json, json!({"topics": topics}), &topic_table(&topics), "there are no topics");
    };
    let fields =
        [("quotaBytes", quota_bytes), ("ttlSeconds", ttl_seconds), ("onFull", on_full), ("gapMessages", gap_messages)];
    let body: Map<_, _> =
        fields.into_iter().filter_map(|(name, text)| Some((name.to_owned(), parse_setting(&text?)))).collect();
    let path = common.path_with_tenant(&format!("{TOPICS_PATH}/persistent/{}", encode_path_segment(&name)));
    let topic = client.put(&path, &body).await?;
    if common.json { print(&[topic]) } else { print(&topic_table(&[topic])) }
}

/// Runs `tidegate consumers`.
///
/// # Errors
/// The same as for [`run_topics`].
pub(crate) async fn run_consumers(args: ConsumersArgs) -> anyhow::Result<()> {
    let ConsumersArgs { common, topic, command } = args;
    let client = common.gateway.client()?;
    if let Some(ConsumersCommand::Remove { non_persistent, name }) = command {
        let topic = topic.context("--topic is required: name the topic of the consumer")?;
        let tenant = common.tenant.as_deref().unwrap_or(common.gateway.tenant());
        let persistence = if non_persistent { "non-persistent" } else { "persistent" };
        let path = format!(
            "/service/messaging-management/tenants/{}/namespaces/relnotif/topics/{}/types/{persistence}/subscribers/{}",
            encode_path_segment(tenant),
            encode_path_segment(&topic),
            encode_path_segment(&name)
        );
        client.delete(&path).await?;
        return print(&[format!("unsubscribed {name} from {topic}")]);
    }
    let mut topics = common.fetch_topics(&client).await?;
    if let Some(topic) = &topic {
        topics.retain(|entry| entry["name"] == **topic);
        if topics.is_empty() {
            bail!("there is no topic '{topic}'");
        }
    }
    topics.retain(|entry| entry["figures"]["consumers"] != 0);
    for topic in &mut topics {
        let (persistence, name) = (text(&topic["persistence"]), encode_path_segment(text(&topic["name"])));
        *topic = client.get(&common.path_with_tenant(&format!("{TOPICS_PATH}/{persistence}/{name}"))).await?;
    }
    let table = consumer_table(&topics);
    print_result(common.json, json!({"topics": topics}), &table, "there are no consumers")
}

impl CommonArgs {
    async fn fetch_topics(&self, client: &GatewayClient) -> anyhow::Result<Vec<Value>> {
        client.get_all_pages(&self.path_with_tenant(TOPICS_PATH), "topics").await
    }

    fn path_with_tenant(&self, path: &str) -> String {
        match &self.tenant {
            Some(tenant) => format!("{path}?tenant={}", encode_path_segment(tenant)),
            None => path.to_owned(),
        }
    }
}

/// Converts a command-line value to JSON. The gateway validates it.
fn parse_setting(text: &str) -> Value {
    match text {
        "default" => Value::Null,
        _ => serde_json::from_str(text).unwrap_or_else(|_| text.into()),
    }
}

fn topic_table(topics: &[Value]) -> Vec<String> {
    const HEADERS: &[&str] = &[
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
        let (policy, stats) = (&topic["policy"], &topic["figures"]);
        let mut row = vec![
            cell(&topic["name"]),
            cell(&topic["persistence"]),
            cell(&policy["onFull"]),
            cell(&topic["subscriptions"]),
        ];
        row.extend(["consumers", "clients", "messages", "heldMessages", "bytes"].map(|name| cell(&stats[name])));
        row.extend([cell(&policy["quotaBytes"]), duration_cell(&policy["ttlSeconds"]), cell(&policy["gapMessages"])]);
        row.extend(["oldestAgeSeconds", "expiresInSeconds"].map(|name| duration_cell(&stats[name])));
        row.extend(["rateIn", "rateOut"].map(|name| cell(&stats[name])));
        row
    };
    table(HEADERS, 3, topics.iter().map(row))
}

fn consumer_table(topics: &[Value]) -> Vec<String> {
    const HEADERS: &[&str] = &[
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
            row.extend([state_cell(consumer), cell(&consumer["lastAcknowledged"])]);
            row.extend(["clients", "messages", "bytes"].map(|name| cell(&consumer[name])));
            row.extend(["oldestAgeSeconds", "expiresInSeconds"].map(|name| duration_cell(&consumer[name])));
            row.push(cell(&consumer["ackRate"]));
            row
        })
    });
    table(HEADERS, 5, rows)
}

fn state_cell(consumer: &Value) -> String {
    let mut states: Vec<_> =
        ["push", "parked"].into_iter().filter(|name| consumer[name] == true).map(str::to_owned).collect();
    states.extend(consumer["refusedBytes"].as_u64().map(|bytes| format!("refuses {bytes} bytes")));
    if states.is_empty() { "-".to_owned() } else { states.join(",") }
}

fn duration_cell(seconds: &Value) -> String {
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
    fn settings_parse_as_json_text_or_default() {
        for (text, value) in [("7", json!(7)), ("true", json!(true)), ("park", json!("park")), ("default", Value::Null)]
        {
            assert_eq!(parse_setting(text), value);
        }
    }
}
