//! `tidegate topics` and `tidegate consumers`: inspect and manage them on a running gateway.

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};
use serde_json::{Map, Value};
use tidegate_admin::api::topics::{Persistence, TOPICS_PATH, Topic, TopicConsumer, TopicWithConsumers};
use tidegate_base::time::timestamps::format_duration;
use tidegate_server::http::request::encode_path_segment;

use super::client::{ClientArgs, GatewayClient, decode_all};
use super::terminal::{cell, optional_cell, print, print_pages, print_response, table};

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
        return print_pages(common.json, "topics", topics, topic_table, "there are no topics");
    };
    let fields =
        [("quotaBytes", quota_bytes), ("ttlSeconds", ttl_seconds), ("onFull", on_full), ("gapMessages", gap_messages)];
    let body: Map<_, _> =
        fields.into_iter().filter_map(|(name, text)| Some((name.to_owned(), parse_setting(&text?)))).collect();
    let path = common.path_with_tenant(&format!("{TOPICS_PATH}/persistent/{}", encode_path_segment(&name)));
    let topic = client.put(&path, &body).await?;
    print_response(common.json, &topic, |topic: &Topic| topic_table(std::slice::from_ref(topic)))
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
        let persistence = Persistence::from_flag(non_persistent);
        let path = format!(
            "/service/messaging-management/tenants/{}/namespaces/relnotif/topics/{}/types/{persistence}/subscribers/{}",
            encode_path_segment(tenant),
            encode_path_segment(&topic),
            encode_path_segment(&name)
        );
        client.delete(&path).await?;
        return print(&[format!("unsubscribed {name} from {topic}")]);
    }
    let mut topics: Vec<Topic> = decode_all(&common.fetch_topics(&client).await?)?;
    if let Some(topic) = &topic {
        topics.retain(|entry| entry.name == *topic);
        if topics.is_empty() {
            bail!("there is no topic '{topic}'");
        }
    }
    let mut responses = Vec::new();
    for topic in topics.iter().filter(|topic| topic.figures.consumers > 0) {
        let path = format!("{TOPICS_PATH}/{}/{}", topic.persistence, encode_path_segment(&topic.name));
        responses.push(client.get(&common.path_with_tenant(&path)).await?);
    }
    print_pages(common.json, "topics", responses, consumer_table, "there are no consumers")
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

fn topic_table(topics: &[Topic]) -> Vec<String> {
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
    let row = |topic: &Topic| {
        let Topic { policy, figures, .. } = topic;
        vec![
            topic.name.clone(),
            topic.persistence.to_string(),
            policy.on_full.to_string(),
            topic.subscriptions.to_string(),
            figures.consumers.to_string(),
            figures.clients.to_string(),
            figures.messages.to_string(),
            figures.held_messages.to_string(),
            figures.bytes.to_string(),
            policy.quota_bytes.to_string(),
            format_duration(policy.ttl_seconds),
            policy.gap_messages.to_string(),
            duration_cell(figures.oldest_age_seconds),
            duration_cell(figures.expires_in_seconds),
            cell(&figures.rate_in.into()),
            cell(&figures.rate_out.into()),
        ]
    };
    table(HEADERS, 3, topics.iter().map(row))
}

fn consumer_table(topics: &[TopicWithConsumers]) -> Vec<String> {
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
    let rows = topics.iter().flat_map(|TopicWithConsumers { topic, consumers, .. }| {
        consumers.iter().map(move |consumer| {
            vec![
                topic.name.clone(),
                topic.persistence.to_string(),
                consumer.name.clone(),
                state_cell(consumer),
                optional_cell(consumer.last_acknowledged.as_ref()),
                consumer.clients.to_string(),
                consumer.messages.to_string(),
                consumer.bytes.to_string(),
                duration_cell(consumer.oldest_age_seconds),
                duration_cell(consumer.expires_in_seconds),
                cell(&consumer.ack_rate.into()),
            ]
        })
    });
    table(HEADERS, 5, rows)
}

fn state_cell(consumer: &TopicConsumer) -> String {
    let mut states = Vec::new();
    if consumer.push {
        states.push("push".to_owned());
    }
    if consumer.parked {
        states.push("parked".to_owned());
    }
    if let Some(bytes) = consumer.refused_bytes {
        states.push(format!("refuses {bytes} bytes"));
    }
    if states.is_empty() { "-".to_owned() } else { states.join(",") }
}

fn duration_cell(seconds: Option<u64>) -> String {
    optional_cell(seconds.map(format_duration))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
