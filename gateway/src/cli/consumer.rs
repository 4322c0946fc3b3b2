//! `tidegate consumer`: inspect and unsubscribe the consumers of queues, and manage their dead letters.

use anyhow::{Context as _, ensure};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::Value;
use tidegate_api::topics::{Persistence, TOPICS_PATH, Topic, TopicConsumer, TopicWithConsumers};
use tidegate_base::text::pluralize;
use tidegate_monitoring::status::UNFED_QUEUE;
use tidegate_server::http::request::encode_path_segment;

use super::client::{GatewayClient, decode, decode_all};
use super::dead_letters::{DeadLetterCommand, dead_letter_lines};
use super::queue::{QueueScope, duration_cell};
use super::replay::ReplayOptions;
use super::terminal::{cell, labelled_lines, list_cell, optional_cell, print, print_pages, print_response, table};

const COLUMNS: [&str; 11] = [
    "QUEUE",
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

/// `tidegate consumer`
#[derive(Args, Debug)]
pub(crate) struct ConsumerArgs {
    #[command(flatten)]
    scope: QueueScope,
    /// Only the consumers of this queue; required for `delete`
    #[arg(long, global = true, value_name = "NAME")]
    queue: Option<String>,
    #[command(subcommand)]
    command: ConsumerCommand,
}

#[derive(Subcommand, Debug)]
enum ConsumerCommand {
    /// List the consumers with their backlogs
    List,
    /// Show a consumer's state and backlog
    Show(ConsumerName),
    /// Unsubscribe a consumer of the queue in --queue, and delete the messages that no other consumer needs
    Delete(ConsumerName),
    /// Set aside the oldest message of a consumer as a dead letter, so that the later ones can be delivered
    Skip {
        #[command(flatten)]
        consumer: PersistentConsumer,
        /// Skip nothing unless the oldest message has this id
        message_id: Option<u64>,
    },
    /// Send a period of history to a consumer, through the plugins of its subscriptions
    Replay {
        #[command(flatten)]
        consumer: PersistentConsumer,
        #[command(flatten)]
        options: ReplayOptions,
    },
    #[command(flatten)]
    DeadLetters(DeadLetterCommand<PersistentConsumer>),
}

#[derive(Args, Debug)]
struct PersistentConsumer {
    /// Consumer name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
}

#[derive(Args, Debug)]
struct ConsumerName {
    /// Consumer name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// The consumer reads a non-persistent queue
    #[arg(long)]
    non_persistent: bool,
}

/// Runs `tidegate consumer`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run(args: ConsumerArgs) -> anyhow::Result<()> {
    let client = args.scope.gateway.client()?;
    match &args.command {
        ConsumerCommand::List => list(&client, &args).await,
        ConsumerCommand::Show(consumer) => show(&client, &args, consumer).await,
        ConsumerCommand::Delete(consumer) => delete(&client, &args, consumer).await,
        ConsumerCommand::Skip { consumer, message_id } => skip(&client, &args, consumer, *message_id).await,
        ConsumerCommand::Replay { consumer, options } => {
            options.run(&client, &consumer_path(&client, &args, consumer).await?, args.scope.json).await
        }
        ConsumerCommand::DeadLetters(command) => {
            command.run(&client, &consumer_path(&client, &args, command.owner()).await?, args.scope.json).await
        }
    }
}

async fn list(client: &GatewayClient, args: &ConsumerArgs) -> anyhow::Result<()> {
    let queues = fetch_consumed_queues(client, args).await?;
    print_pages(args.scope.json, "topics", queues, consumer_table, "there are no consumers")
}

async fn show(client: &GatewayClient, args: &ConsumerArgs, selected: &ConsumerName) -> anyhow::Result<()> {
    let (queue, consumer) = find(client, args, &selected.name, selected.non_persistent).await?;
    if args.scope.json {
        return print(&[consumer]);
    }
    let fields = COLUMNS.into_iter().zip(cells(&queue, &decode(&consumer)?));
    print(&labelled_lines(fields.chain(queue.unfed.then(|| ("PROBLEM", UNFED_QUEUE.to_owned())))))
}

async fn skip(
    client: &GatewayClient,
    args: &ConsumerArgs,
    consumer: &PersistentConsumer,
    message_id: Option<u64>,
) -> anyhow::Result<()> {
    let query = message_id.map(|id| format!("?messageId={id}")).unwrap_or_default();
    let path = format!("{}/skip{query}", consumer_path(client, args, consumer).await?);
    let skipped: Value = client.call(Method::POST, &path).await?;
    print_response(args.scope.json, &skipped, dead_letter_lines)
}

async fn consumer_path(
    client: &GatewayClient,
    args: &ConsumerArgs,
    consumer: &PersistentConsumer,
) -> anyhow::Result<String> {
    ensure!(
        args.scope.tenant.is_none(),
        "--tenant cannot be used here: only a tenant's own users can read its messages"
    );
    let queue = match &args.queue {
        Some(queue) => queue.clone(),
        None => find(client, args, &consumer.name, false).await?.0.name,
    };
    let [queue, name] = [&queue, &consumer.name].map(|name| encode_path_segment(name));
    Ok(format!("{TOPICS_PATH}/persistent/{queue}/consumers/{name}"))
}

/// Returns the only consumer of this name, with its queue.
async fn find(
    client: &GatewayClient,
    args: &ConsumerArgs,
    name: &str,
    non_persistent: bool,
) -> anyhow::Result<(Topic, Value)> {
    let persistence = Persistence::from_flag(non_persistent);
    let mut found = Vec::new();
    for response in fetch_consumed_queues(client, args).await? {
        let queue: Topic = decode(&response)?;
        let mut consumers = response["consumers"].as_array().into_iter().flatten();
        if queue.persistence == persistence
            && let Some(consumer) = consumers.find(|consumer| consumer["name"] == *name)
        {
            found.push((queue, consumer.clone()));
        }
    }
    let queues: Vec<_> = found.iter().map(|(queue, _)| queue.display_name()).collect();
    ensure!(queues.len() <= 1, "several queues have a consumer {name}: add --queue with one of {}", queues.join(", "));
    found.pop().with_context(|| {
        format!("found no consumer {name} of a {persistence} queue; `tidegate consumer list` lists them")
    })
}

async fn delete(client: &GatewayClient, args: &ConsumerArgs, consumer: &ConsumerName) -> anyhow::Result<()> {
    let queue = args.queue.as_ref().context("--queue is required: name the queue of the consumer")?;
    let persistence = Persistence::from_flag(consumer.non_persistent);
    let name = &consumer.name;
    let tenant = args.scope.tenant.as_deref().unwrap_or(args.scope.gateway.tenant());
    // Unsubscribing an output would also delete its settings and dead letters.
    let current: TopicWithConsumers =
        decode(&client.get_unlimited(&args.scope.queue_path(&persistence, queue)).await?)?;
    let is_output = current.consumers.iter().any(|found| found.name == *name && found.push);
    ensure!(!is_output, "{name} is an output; to delete it with its dead letters, run `tidegate output delete {name}`");
    let path = format!(
        "/service/messaging-management/tenants/{}/namespaces/relnotif/topics/{}/types/{persistence}/subscribers/{}",
        encode_path_segment(tenant),
        encode_path_segment(queue),
        encode_path_segment(name)
    );
    client.delete(&path).await?;
    if args.scope.json { Ok(()) } else { print(&[format!("unsubscribed {name} from {queue}")]) }
}

/// The selected queues that have consumers, as plain JSON for `--json`.
async fn fetch_consumed_queues(client: &GatewayClient, args: &ConsumerArgs) -> anyhow::Result<Vec<Value>> {
    let mut queues: Vec<Topic> = decode_all(&args.scope.fetch_queues(client).await?)?;
    if let Some(name) = &args.queue {
        queues.retain(|queue| queue.is_named(name));
        ensure!(!queues.is_empty(), "there is no queue '{name}'");
    }
    let mut responses = Vec::new();
    for queue in queues.iter().filter(|queue| queue.figures.consumers > 0) {
        responses.push(client.get(&args.scope.queue_path(&queue.persistence, &queue.name)).await?);
    }
    Ok(responses)
}

fn consumer_table(queues: &[TopicWithConsumers]) -> Vec<String> {
    let rows = queues.iter().flat_map(|queue| queue.consumers.iter().map(|consumer| cells(&queue.topic, consumer)));
    table(&COLUMNS, 5, rows)
}

fn cells(queue: &Topic, consumer: &TopicConsumer) -> Vec<String> {
    vec![
        queue.display_name().to_owned(),
        queue.persistence.to_string(),
        consumer.name.clone(),
        state_cell(consumer),
        optional_cell(consumer.last_acknowledged.as_ref()),
        consumer.clients.to_string(),
        consumer.waiting_messages().to_string(),
        consumer.bytes.to_string(),
        duration_cell(consumer.oldest_age_seconds),
        duration_cell(consumer.expires_in_seconds),
        cell(&consumer.ack_rate.into()),
    ]
}

fn state_cell(consumer: &TopicConsumer) -> String {
    let mut states = Vec::new();
    if consumer.push {
        states.push("output".to_owned());
    }
    if consumer.parked {
        states.push("parked".to_owned());
    }
    if let Some(gap) = &consumer.catching_up {
        states.push(format!("{} from history", gap.messages));
    }
    if let Some(bytes) = consumer.refused_bytes {
        states.push(format!("refuses {bytes} bytes"));
    }
    if let Some(count) = consumer.dead_letters {
        states.push(pluralize(count, "dead letter"));
    }
    list_cell(states, ",")
}
