//! `tidegate listen`: consumes a queue, or replays history for it, and prints one line per message.
//!
//! A message is acknowledged only after its line has been written and flushed, so anything that a pipe did not accept
//! is redelivered. Status messages go to standard error, without consecutive repeats.

use std::io;
use std::io::Write;
use std::time::Instant;

use clap::Args;
use serde_json::{Value, json};
use tidegate_api::topics::{Persistence, TOPICS_PATH};
use tidegate_base::net::backoff::ExponentialBackoff;
use tidegate_base::random::random;
use tidegate_core::fields::parse_id;
use tidegate_server::http::request::encode_path_segment;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::client::consumer::{Consumer, ConsumerSpec, Notification, stop_token, unless_stopped};
use super::client::retry::{ConnectError, MAX_BACKOFF, RECONNECT_BACKOFF, next_delay};
use super::client::{ClientArgs, GatewayClient};
use super::message_lines::MessageLines;
use super::replay::print_history;
use super::terminal::{eprint, escape_line};

/// How many subscriptions to fetch when checking whether any of them feeds the queue.
const MAX_SUBSCRIPTIONS_CHECKED: usize = 100;

/// `tidegate listen`
#[derive(Args, Debug)]
pub(crate) struct ListenArgs {
    /// Gateway address and login
    #[command(flatten)]
    pub(crate) gateway: ClientArgs,
    /// Queue to consume: the `subscription` field of the subscriptions that feed it
    #[arg(long, value_name = "NAME")]
    pub(crate) subscription: String,
    /// Consumer name, under which the gateway retains unacknowledged messages
    #[arg(long, value_name = "NAME", required_unless_present = "from")]
    pub(crate) subscriber: Option<String>,
    /// Instead of consuming, replay history from this date, time, or duration before now such as 7d, and exit
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    #[arg(conflicts_with_all = ["subscriber", "shared", "mqtt", "subscribe", "raw", "unsubscribe"])]
    pub(crate) from: Option<String>,
    /// With --from: end of the period, which is not included (default: now)
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, requires = "from", conflicts_with = "subscriber")]
    pub(crate) to: Option<String>,
    /// With --from: print each message as one JSON object, with its device, time and values
    #[arg(long, requires = "from", conflicts_with = "subscriber")]
    pub(crate) json: bool,
    /// Share the messages with other clients of this consumer, partitioned by source
    #[arg(long)]
    pub(crate) shared: bool,
    /// With --shared: name of this client; reconnecting under the same name keeps its sources
    #[arg(long, value_name = "NAME", requires = "shared")]
    pub(crate) consumer: Option<String>,
    /// Consume the non-persistent queue of this name, which retains nothing for disconnected consumers
    #[arg(long)]
    pub(crate) non_persistent: bool,
    /// Receive over MQTT, using the same URL
    #[arg(long)]
    pub(crate) mqtt: bool,
    /// Create the subscription first; an existing one is left unchanged
    #[arg(long)]
    pub(crate) subscribe: bool,
    /// With --subscribe: subscribe to this managed object instead of the whole tenant
    #[arg(long, value_name = "ID", requires = "subscribe", value_parser = parse_object_id)]
    pub(crate) source: Option<u64>,
    /// With --subscribe: APIs to include, such as `measurements,managedobjects` (default: all, except that measurements
    /// need --source)
    #[arg(long, value_name = "API", value_delimiter = ',', requires = "subscribe")]
    pub(crate) apis: Vec<String>,
    /// With --subscribe: types to include, such as `"'temperature' or 'pressure'"`
    #[arg(long, value_name = "TEXT", requires = "subscribe")]
    pub(crate) type_filter: Option<String>,
    /// With --subscribe: fragments to keep in each message
    #[arg(long, value_name = "FRAGMENT", value_delimiter = ',', requires = "subscribe")]
    pub(crate) fragments: Vec<String>,
    /// Print raw frames, each followed by a blank line
    #[arg(long)]
    pub(crate) raw: bool,
    /// Stop after N messages; 0 only creates the consumer
    #[arg(long, value_name = "N")]
    pub(crate) count: Option<u64>,
    /// Unsubscribe the consumer on exit, which drops its pending messages
    #[arg(long)]
    pub(crate) unsubscribe: bool,
}

/// Listens until SIGINT or SIGTERM arrives, `--count` is reached, or standard output is closed.
///
/// # Errors
/// Fails on errors that a retry cannot fix: invalid arguments or credentials, a refused REST request, or a failed write
/// to standard output.
pub(crate) async fn run(args: ListenArgs) -> anyhow::Result<()> {
    let client = args.gateway.client()?;
    let Some(subscriber) = args.subscriber.clone() else {
        return print_history(&client, args.gateway.tenant(), &replay_path(&args), args.json, args.count).await;
    };
    let stop = stop_token()?;
    // The client id is random; otherwise two processes would keep taking the consumer over from each other. It is
    // stable within this process, so that a reconnect replaces the old connection.
    let mqtt_client_id = args.mqtt.then(|| format!("tidegate{:08x}", u32::from_be_bytes(random())));
    let (backoff, last_notice) = (RECONNECT_BACKOFF, String::new());
    let mut listener = TopicListener {
        client,
        args,
        subscriber,
        stop,
        mqtt_client_id,
        has_checked_subscriptions: false,
        lines: MessageLines::for_stdout(),
        printed_count: 0,
        backoff,
        last_notice,
    };
    listener.listen().await?;
    if listener.args.unsubscribe {
        listener.consumer_spec().unsubscribe(&listener.client).await?;
    }
    Ok(())
}

fn replay_path(ListenArgs { subscription, non_persistent, from, to, .. }: &ListenArgs) -> String {
    let mut query = form_urlencoded::Serializer::new(String::new());
    for (name, text) in [("from", from), ("to", to)] {
        query.extend_pairs(text.iter().map(|text| (name, text)));
    }
    let persistence = Persistence::from_flag(*non_persistent);
    format!("{TOPICS_PATH}/{persistence}/{}/replay?{}", encode_path_segment(subscription), query.finish())
}

struct TopicListener {
    client: GatewayClient,
    args: ListenArgs,
    subscriber: String,
    stop: CancellationToken,
    mqtt_client_id: Option<String>,
    /// Whether we have checked that a subscription feeds the queue.
    has_checked_subscriptions: bool,
    lines: MessageLines,
    /// Messages printed and acknowledged.
    printed_count: u64,
    /// Reset whenever a message arrives.
    backoff: ExponentialBackoff,
    /// The last message written to standard error.
    last_notice: String,
}

impl TopicListener {
    fn consumer_spec(&self) -> ConsumerSpec<'_> {
        ConsumerSpec {
            subscription: &self.args.subscription,
            subscriber: &self.subscriber,
            shared: self.args.shared,
            non_persistent: self.args.non_persistent,
            consumer: self.args.consumer.as_deref(),
            mqtt_client_id: self.mqtt_client_id.as_deref(),
        }
    }

    async fn listen(&mut self) -> anyhow::Result<()> {
        loop {
            let started_at = Instant::now();
            match self.run_session().await {
                Ok(()) => return Ok(()),
                Err(ConnectError::Fatal(error)) => return Err(error),
                Err(ConnectError::Transient(reason)) => self.notify(format!("{reason}; trying again")),
            }
            if started_at.elapsed() > MAX_BACKOFF {
                self.backoff.reset();
            }
            if unless_stopped(&self.stop, sleep(next_delay(&mut self.backoff))).await.is_none() {
                return Ok(());
            }
        }
    }

    /// Runs one connection, from the token request to the close. `Ok` means that the command is done.
    async fn run_session(&mut self) -> Result<(), ConnectError> {
        let stop = self.stop.clone();
        let Some(consumer) = unless_stopped(&stop, self.open()).await else { return Ok(()) };
        let mut consumer = consumer?;
        self.notify(format!("listening to {} as {}", self.args.subscription, self.subscriber));
        self.receive(&mut consumer).await?;
        consumer.close().await;
        Ok(())
    }

    async fn open(&mut self) -> Result<Consumer, ConnectError> {
        if self.args.subscribe {
            self.subscribe().await?;
            self.args.subscribe = false;
        }
        let consumer = self.consumer_spec().open(&self.client).await?;
        if !self.has_checked_subscriptions {
            self.has_checked_subscriptions = true;
            self.warn_if_no_subscription().await;
        }
        Ok(consumer)
    }

    /// Warns if no subscription feeds the queue, since the command would then wait forever. Best effort: lookup errors
    /// are ignored.
    async fn warn_if_no_subscription(&mut self) {
        let ListenArgs { subscription, non_persistent, .. } = &self.args;
        let name = encode_path_segment(subscription);
        let path = format!("/notification2/subscriptions?subscription={name}&pageSize={MAX_SUBSCRIPTIONS_CHECKED}");
        let Ok(page) = self.client.get(&path).await else { return };
        let Some(matching) = page["subscriptions"].as_array() else { return };
        // If the page is full, a match may be on a later page.
        if matching.len() < MAX_SUBSCRIPTIONS_CHECKED
            && matching.iter().all(|entry| entry["nonPersistent"] != *non_persistent)
        {
            let kind = if *non_persistent { "non-persistent" } else { "persistent" };
            let suggestion = self.similar_topic().await.map(|name| format!(" (did you mean {name}?)"));
            // An abandoned consumer would accumulate a backlog once the queue gets messages.
            let cleanup_hint = (!non_persistent && !self.args.unsubscribe).then(|| {
                let subscriber = &self.subscriber;
                format!("; 'tidegate consumer delete --queue {subscription} {subscriber}' removes the new consumer")
            });
            self.notify(format!(
                "no subscription of the tenant sends to the {kind} queue {subscription} yet{}{}",
                suggestion.unwrap_or_default(),
                cleanup_hint.unwrap_or_default()
            ));
        }
    }

    /// Finds the subscribed queue whose name is closest to the requested one, if it is close enough to be a typo.
    async fn similar_topic(&self) -> Option<String> {
        let topic = &self.args.subscription;
        let page = self
            .client
            .get(&format!("/notification2/subscriptions?pageSize={MAX_SUBSCRIPTIONS_CHECKED}"))
            .await
            .ok()?;
        let candidates =
            page["subscriptions"].as_array()?.iter().filter(|entry| entry["nonPersistent"] == self.args.non_persistent);
        let distance = |name: &str| strsim::damerau_levenshtein(&name.to_lowercase(), &topic.to_lowercase());
        let nearest =
            candidates.filter_map(|entry| entry["subscription"].as_str()).min_by_key(|name| distance(name))?;
        (distance(nearest) <= topic.len() / 3).then(|| nearest.to_owned())
    }

    async fn subscribe(&mut self) -> Result<(), ConnectError> {
        match self.client.post("/notification2/subscriptions", &subscription_body(&self.args)).await {
            Ok(created) => {
                let id = created["id"].as_str().unwrap_or_default();
                self.notify(format!("subscription {} created, with the id {id}", self.args.subscription));
                if self.args.source.is_none() && self.args.apis.iter().all(|api| api == "*") {
                    let warning = "a tenant subscription gets no measurements unless you list them, as in --apis \
                                   measurements,events";
                    self.notify(warning.to_owned());
                }
                if let Some(type_filter) = self.args.type_filter.as_deref().filter(|filter| looks_like_a_list(filter)) {
                    let quoted = type_filter.replace(" or ", "' or '");
                    self.notify(format!(
                        "{type_filter} is one type, since it has no quotes; for several types, write '{quoted}'"
                    ));
                }
            }
            Err(error) if error.status() == Some(hyper::StatusCode::CONFLICT) => {
                self.notify(format!(
                    "subscription {} already exists and was left unchanged; the filter options are ignored",
                    self.args.subscription
                ));
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Prints and acknowledges messages until the command is done (`Ok`) or the connection is lost.
    async fn receive(&mut self, consumer: &mut Consumer) -> Result<(), ConnectError> {
        let stop = self.stop.clone();
        while self.args.count != Some(self.printed_count) {
            let Some(notification) = unless_stopped(&stop, consumer.next()).await else { return Ok(()) };
            let notification = notification?;
            self.backoff.reset();
            if !self.print(&notification).await? {
                return Ok(());
            }
            consumer.acknowledge(&notification).await?;
            self.printed_count += 1;
        }
        Ok(())
    }

    /// Prints a message. Returns `false` if standard output is closed.
    async fn print(&mut self, notification: &Notification) -> Result<bool, ConnectError> {
        let output = if self.args.raw {
            format_raw(&notification.text)
        } else {
            self.lines.format(&self.client, &notification.frame()).await
        };
        let mut out = io::stdout().lock();
        match out.write_all(output.as_bytes()).and_then(|()| out.flush()) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
            Err(error) => {
                Err(ConnectError::Fatal(anyhow::Error::new(error).context("cannot write to standard output")))
            }
        }
    }

    /// Writes `text` to standard error, unless it repeats the previous message.
    fn notify(&mut self, text: String) {
        if text != self.last_notice {
            eprint(&format!("tidegate listen: {text}"));
            self.last_notice = text;
        }
    }
}

/// Formats a complete frame and a blank line. The body takes one line, so that it cannot pass for further frames.
fn format_raw(frame: &str) -> String {
    let (headers, body) = frame.split_once("\n\n").unwrap_or((frame, ""));
    let headers: Vec<_> = headers.split('\n').map(escape_line).collect();
    format!("{}\n\n{}\n\n", headers.join("\n"), escape_line(body))
}

fn parse_object_id(text: &str) -> Result<u64, &'static str> {
    parse_id(text).ok_or("the id of a managed object is a number; GET /inventory/managedObjects lists them")
}

/// Whether the filter looks like a list of types with the quotes forgotten. Unquoted text is matched as a single type.
fn looks_like_a_list(type_filter: &str) -> bool {
    type_filter.contains(" or ") && !type_filter.contains('\'')
}

/// The subscription that `--subscribe` creates.
fn subscription_body(args: &ListenArgs) -> Value {
    let mut subscription = json!({"context": "tenant", "subscription": args.subscription});
    if args.non_persistent {
        subscription["nonPersistent"] = json!(true);
    }
    if let Some(source) = &args.source {
        subscription["context"] = json!("mo");
        subscription["source"] = json!({"id": source.to_string()});
    }
    if !args.apis.is_empty() {
        subscription["subscriptionFilter"]["apis"] = json!(args.apis);
    }
    if let Some(filter) = &args.type_filter {
        subscription["subscriptionFilter"]["typeFilter"] = json!(filter);
    }
    if !args.fragments.is_empty() {
        subscription["fragmentsToCopy"] = json!(args.fragments);
    }
    subscription
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        listen: ListenArgs,
    }

    fn args(flags: &str) -> Result<ListenArgs, clap::Error> {
        let required = ["listen", "--user", "edge/admin", "--subscription", "Sub1", "--subscriber", "subA"];
        Cli::try_parse_from(required.into_iter().chain(flags.split_whitespace())).map(|cli| cli.listen)
    }

    #[test]
    fn subscription_context_depends_on_source() {
        assert_eq!(
            subscription_body(&args("--subscribe").unwrap()),
            json!({"context": "tenant", "subscription": "Sub1"})
        );
        assert_eq!(
            subscription_body(&args("--subscribe --non-persistent").unwrap()),
            json!({"context": "tenant", "subscription": "Sub1", "nonPersistent": true})
        );
        let all =
            args("--subscribe --source 1001 --apis measurements,managedobjects --type-filter c8y_T --fragments a,b");
        assert_eq!(
            subscription_body(&all.unwrap()),
            json!({
                "context": "mo", "source": {"id": "1001"}, "subscription": "Sub1",
                "subscriptionFilter": {"apis": ["measurements", "managedobjects"], "typeFilter": "c8y_T"},
                "fragmentsToCopy": ["a", "b"],
            })
        );
    }

    #[test]
    fn filter_options_require_subscribe() {
        for flags in ["--source 1", "--apis measurements", "--type-filter x", "--fragments a"] {
            assert!(args(flags).is_err(), "{flags}");
        }
        assert!(args("--consumer a").is_err(), "--consumer requires --shared");
        assert_eq!(args("--shared --consumer a").unwrap().consumer.as_deref(), Some("a"));
        assert_eq!(args("--count 3").unwrap().count, Some(3));
    }
}
