//! `tidegate queue`: inspect queues, which the API calls topics, and change their settings.

use anyhow::ensure;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use serde_json::{Map, Value};
use tidegate_api::topics::{Persistence, TOPICS_PATH, Topic};
use tidegate_base::time::timestamps::format_duration;
use tidegate_server::http::open_enum::OpenEnum;
use tidegate_server::http::request::encode_path_segment;

use super::client::{ClientArgs, GatewayClient, decode_all};
use super::terminal::{cell, labelled_lines, optional_cell, print_pages, print_response, table};

const COLUMNS: [&str; 16] = [
    "QUEUE",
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

/// Options shared by `queue` and `consumer`.
#[derive(Args, Debug)]
pub(super) struct QueueScope {
    #[command(flatten)]
    pub(super) gateway: ClientArgs,
    /// Tenant to use (default: the logged-in user's tenant)
    #[arg(long, global = true, value_name = "NAME")]
    pub(super) tenant: Option<String>,
    /// Print the gateway's response as JSON
    #[arg(long, global = true)]
    pub(super) json: bool,
}

/// `tidegate queue`
#[derive(Args, Debug)]
pub(crate) struct QueueArgs {
    #[command(flatten)]
    scope: QueueScope,
    #[command(subcommand)]
    command: QueueCommand,
}

#[derive(Subcommand, Debug)]
enum QueueCommand {
    /// List the queues with their settings and backlogs
    List,
    /// Show a queue's settings and backlog
    Show {
        /// Queue name; an output's own queue is named output.NAME
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
        /// Use the non-persistent queue of this name
        #[arg(long)]
        non_persistent: bool,
    },
    /// Change the settings of a persistent queue, which need not exist yet; the value `default` resets a setting
    Update(QueueChange),
}

#[derive(Args, Debug)]
struct QueueChange {
    /// Queue name; an output's own queue is named output.NAME
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// Maximum size of the backlog
    #[arg(long, value_name = "BYTES")]
    quota_bytes: Option<String>,
    /// How long to keep an unacknowledged message
    #[arg(long, value_name = "SECONDS")]
    ttl_seconds: Option<String>,
    /// What to do when the quota is reached: refill, evict-oldest, park or reject
    #[arg(long, value_name = "POLICY")]
    on_full: Option<String>,
    /// Whether consumers get a gap message for messages that they missed: true or false
    #[arg(long, value_name = "BOOL")]
    gap_messages: Option<String>,
    /// Whose defaults the queue has: tidegate or cumulocity
    #[arg(long, value_name = "ORIGIN")]
    origin: Option<String>,
}

/// Runs `tidegate queue`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run(QueueArgs { scope, command }: QueueArgs) -> anyhow::Result<()> {
    let client = scope.gateway.client()?;
    match command {
        QueueCommand::List => list(&client, &scope).await,
        QueueCommand::Show { name, non_persistent } => show(&client, &scope, &name, non_persistent).await,
        QueueCommand::Update(change) => update(&client, &scope, change).await,
    }
}

async fn list(client: &GatewayClient, scope: &QueueScope) -> anyhow::Result<()> {
    let queues = scope.fetch_queues(client).await?;
    print_pages(scope.json, "topics", queues, queue_table, "there are no queues")
}

async fn show(client: &GatewayClient, scope: &QueueScope, name: &str, non_persistent: bool) -> anyhow::Result<()> {
    let persistence = Persistence::from_flag(non_persistent);
    // The API answers with the default settings for any name.
    let queues: Vec<Topic> = decode_all(&scope.fetch_queues(client).await?)?;
    let exists = queues.iter().any(|queue| queue.is_named(name) && queue.persistence == persistence);
    ensure!(exists, "there is no {persistence} queue {name}; `tidegate queue list` lists them");
    let queue = client.get_unlimited(&scope.queue_path(&persistence, name)).await?;
    print_response(scope.json, &queue, |queue| labelled_lines(COLUMNS.into_iter().zip(cells(queue))))
}

async fn update(client: &GatewayClient, scope: &QueueScope, change: QueueChange) -> anyhow::Result<()> {
    let QueueChange { name, quota_bytes, ttl_seconds, on_full, gap_messages, origin } = change;
    let fields = [
        ("quotaBytes", quota_bytes),
        ("ttlSeconds", ttl_seconds),
        ("onFull", on_full),
        ("gapMessages", gap_messages),
        ("origin", origin),
    ];
    let body: Map<_, _> =
        fields.into_iter().filter_map(|(name, text)| Some((name.to_owned(), parse_setting(&text?)))).collect();
    let queue = client.put(&scope.queue_path(&Persistence::Persistent.into(), &name), &body).await?;
    print_response(scope.json, &queue, |queue| queue_table(std::slice::from_ref(queue)))
}

impl QueueScope {
    pub(super) async fn fetch_queues(&self, client: &GatewayClient) -> anyhow::Result<Vec<Value>> {
        client.get_all_pages(&self.path_with_tenant(TOPICS_PATH), "topics").await
    }

    pub(super) fn queue_path(&self, persistence: &OpenEnum<Persistence>, name: &str) -> String {
        self.path_with_tenant(&format!("{TOPICS_PATH}/{persistence}/{}", encode_path_segment(name)))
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

fn queue_table(queues: &[Topic]) -> Vec<String> {
    table(&COLUMNS, 3, queues.iter().map(cells))
}

fn cells(queue: &Topic) -> Vec<String> {
    let Topic { policy, figures, .. } = queue;
    vec![
        queue.display_name().to_owned(),
        queue.persistence.to_string(),
        policy.on_full.to_string(),
        queue.subscriptions.to_string(),
        figures.consumers.to_string(),
        figures.clients.to_string(),
        figures.messages.to_string(),
        figures.held_messages.to_string(),
        figures.bytes.to_string(),
        optional_cell(policy.quota_bytes.or(figures.capacity_bytes).map(|bytes| bytes.to_string())),
        duration_cell(policy.ttl_seconds),
        policy.gap_messages.to_string(),
        duration_cell(figures.oldest_age_seconds),
        duration_cell(figures.expires_in_seconds),
        cell(&figures.rate_in.into()),
        cell(&figures.rate_out.into()),
    ]
}

pub(super) fn duration_cell(seconds: Option<u64>) -> String {
    optional_cell(seconds.map(format_duration))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn settings_parse_as_json_text_or_default() {
        for (text, value) in [("7", json!(7)), ("true", json!(true)), ("park", json!("park")), ("default", Value::Null)]
        {
            assert_eq!(parse_setting(text), value);
        }
    }
}
