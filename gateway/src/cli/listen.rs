//! `tidegate listen`: a consumer for the terminal.
//!
//! Frames of the consumer protocol enter, lines on standard output leave. A message is acknowledged after its
//! line is written out and flushed, never before, so that what a pipe did not take comes again. Everything else that there
//! is to say goes to standard error, each reason once.

use std::io::{self, Write};
use std::time::Instant;

use clap::Args;
use serde_json::{Value, json};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::client::consumer::{Consumer, Notification, Subscriber, stop_token, unless_stopped};
use super::client::setback::{LONGEST_PAUSE, Pauses, Setback};
use super::client::{Client, ClientArgs};
use crate::base::random::random;
use crate::cumulocity::fields::parse_id;
use crate::http::request::path_segment;

/// Subscriptions that are looked at to see whether one sends to the topic.
const LOOKED_AT: usize = 100;

/// Prints the messages of a topic, one a line, and acknowledges each once its line is written.
#[derive(Args, Debug)]
pub(crate) struct ListenArgs {
    /// The gateway, and who listens
    #[command(flatten)]
    pub(crate) gateway: ClientArgs,
    /// The topic: the `subscription` of the subscriptions that feed it
    #[arg(long, value_name = "NAME")]
    pub(crate) subscription: String,
    /// Name of this consumer, under which the gateway keeps what it has not acknowledged yet
    #[arg(long, value_name = "NAME")]
    pub(crate) subscriber: String,
    /// Share the messages, by their source, with other clients that listen as this consumer
    #[arg(long)]
    pub(crate) shared: bool,
    /// With --shared: the name of this client, which keeps its sources when it comes back under the same one
    #[arg(long, value_name = "NAME", requires = "shared")]
    pub(crate) consumer: Option<String>,
    /// Listen to the non-persistent topic of that name, which keeps nothing for those who are not connected
    #[arg(long)]
    pub(crate) non_persistent: bool,
    /// Receive over MQTT; the gateway is reached at the same URL
    #[arg(long)]
    pub(crate) mqtt: bool,
    /// Create the subscription first; one that exists already stays as it is
    #[arg(long)]
    pub(crate) subscribe: bool,
    /// With --subscribe: only messages of this object; without it, the subscription is one of the tenant
    #[arg(long, value_name = "ID", requires = "subscribe", value_parser = object_id)]
    pub(crate) source: Option<u64>,
    /// With --subscribe: which APIs, such as `measurements,managedobjects`; by default all, but measurements only
    /// with --source
    #[arg(long, value_name = "API", value_delimiter = ',', requires = "subscribe")]
    pub(crate) apis: Vec<String>,
    /// With --subscribe: which types, such as `"'temperature' or 'pressure'"`
    #[arg(long, value_name = "TEXT", requires = "subscribe")]
    pub(crate) type_filter: Option<String>,
    /// With --subscribe: which fragments the messages keep
    #[arg(long, value_name = "FRAGMENT", value_delimiter = ',', requires = "subscribe")]
    pub(crate) fragments: Vec<String>,
    /// Print the frames as they are, each followed by a blank line
    #[arg(long)]
    pub(crate) raw: bool,
    /// Stop after N messages; 0 only creates the consumer
    #[arg(long, value_name = "N")]
    pub(crate) count: Option<u64>,
    /// At the end, unsubscribe the consumer: the gateway drops what is left for it
    #[arg(long)]
    pub(crate) unsubscribe: bool,
}

/// Listens until SIGINT, SIGTERM, `--count` messages or the end of whoever reads standard output.
///
/// # Errors
/// What no further attempt can cure: arguments, credentials, refusals by the gateway's REST API, a full disk behind
/// standard output.
pub(crate) async fn run(args: ListenArgs) -> anyhow::Result<()> {
    let stop = stop_token()?;
    let client = args.gateway.client()?;
    // Two programs of the same name would take the consumer from each other for ever; the same one takes over from itself.
    let mqtt = args.mqtt.then(|| format!("tidegate{:08x}", u32::from_be_bytes(random())));
    let (pauses, said) = (Pauses::default(), String::new());
    let mut listener = Listener { client, args, stop, mqtt, looked: false, printed: 0, pauses, said };
    listener.listen().await?;
    if listener.args.unsubscribe {
        listener.subscriber().unsubscribe(&listener.client).await?;
    }
    Ok(())
}

struct Listener {
    client: Client,
    args: ListenArgs,
    stop: CancellationToken,
    /// The client id for MQTT.
    mqtt: Option<String>,
    /// Whether it was looked for a subscription that sends to the topic.
    looked: bool,
    /// Messages printed and acknowledged.
    printed: u64,
    /// Since the last attempt that brought anything.
    pauses: Pauses,
    /// What standard error said last.
    said: String,
}

impl Listener {
    fn subscriber(&self) -> Subscriber<'_> {
        Subscriber {
            subscription: &self.args.subscription,
            subscriber: &self.args.subscriber,
            shared: self.args.shared,
            non_persistent: self.args.non_persistent,
            consumer: self.args.consumer.as_deref(),
            mqtt: self.mqtt.as_deref(),
        }
    }

    async fn listen(&mut self) -> anyhow::Result<()> {
        loop {
            let opened = Instant::now();
            match self.session().await {
                Ok(()) => return Ok(()),
                Err(Setback::Final(error)) => return Err(error),
                Err(Setback::Passing(reason)) => self.say(format!("{reason}; trying again")),
            }
            if opened.elapsed() > LONGEST_PAUSE {
                self.pauses = Pauses::default();
            }
            if unless_stopped(&self.stop, sleep(self.pauses.next())).await.is_none() {
                return Ok(());
            }
        }
    }

    /// One connection, from the token to its end. `Ok` is the wanted end.
    async fn session(&mut self) -> Result<(), Setback> {
        let stop = self.stop.clone();
        let Some(consumer) = unless_stopped(&stop, self.open()).await else { return Ok(()) };
        let mut consumer = consumer?;
        self.say(format!("listening to {} as {}", self.args.subscription, self.args.subscriber));
        self.receive(&mut consumer).await?;
        consumer.close().await;
        Ok(())
    }

    async fn open(&mut self) -> Result<Consumer, Setback> {
        if self.args.subscribe {
            self.subscribe().await?;
            self.args.subscribe = false;
        }
        let consumer = self.subscriber().open(&self.client).await?;
        if !self.looked {
            self.looked = true;
            self.tell_if_nothing_is_sent().await;
        }
        Ok(consumer)
    }

    /// Who waits for a topic to which nothing is sent waits for ever. What the gateway does not tell is no reason not to listen.
    async fn tell_if_nothing_is_sent(&mut self) {
        let ListenArgs { subscription, non_persistent, .. } = &self.args;
        let name = path_segment(subscription);
        let path = format!("/notification2/subscriptions?subscription={name}&pageSize={LOOKED_AT}");
        let Ok(page) = self.client.get(&path).await else { return };
        let Some(named) = page["subscriptions"].as_array() else { return };
        // Among more than these there may be one.
        if named.len() < LOOKED_AT && named.iter().all(|one| one["nonPersistent"] != *non_persistent) {
            let kind = if *non_persistent { "non-persistent" } else { "persistent" };
            let similar = self.similar_topic().await.map(|name| format!(" (did you mean {name}?)"));
            // Messages would wait for it for ever, once there are any.
            let left = (!non_persistent && !self.args.unsubscribe).then(|| {
                let subscriber = &self.args.subscriber;
                format!("; 'tidegate consumers remove --topic {subscription} {subscriber}' removes the consumer that now exists")
            });
            self.say(format!(
                "no subscription of the tenant sends to the {kind} topic {subscription} yet{}{}",
                similar.unwrap_or_default(),
                left.unwrap_or_default()
            ));
        }
    }

    /// The topic of a subscription whose name looks most like the one that is listened to, if it looks like it at all.
    async fn similar_topic(&self) -> Option<String> {
        let wanted = &self.args.subscription;
        let all = self.client.get(&format!("/notification2/subscriptions?pageSize={LOOKED_AT}")).await.ok()?;
        let known =
            all["subscriptions"].as_array()?.iter().filter(|one| one["nonPersistent"] == self.args.non_persistent);
        let distance = |name: &str| strsim::damerau_levenshtein(&name.to_lowercase(), &wanted.to_lowercase());
        let nearest = known.filter_map(|one| one["subscription"].as_str()).min_by_key(|name| distance(name))?;
        (distance(nearest) <= wanted.len() / 3).then(|| nearest.to_owned())
    }

    async fn subscribe(&mut self) -> Result<(), Setback> {
        match self.client.post("/notification2/subscriptions", &subscription(&self.args)).await {
            Ok(made) => {
                let id = made["id"].as_str().unwrap_or_default();
                self.say(format!("subscription {} created, with the id {id}", self.args.subscription));
                if self.args.source.is_none() && self.args.apis.iter().all(|api| api == "*") {
                    let named = "of a whole tenant it gets no measurements, unless --apis names them: --apis measurements,events";
                    self.say(named.to_owned());
                }
                if let Some(one) = self.args.type_filter.as_deref().filter(|filter| looks_like_several(filter)) {
                    let several = one.replace(" or ", "' or '");
                    self.say(format!("{one} is one type, since it has no quotes; several would be '{several}'"));
                }
            }
            Err(error) if error.status() == Some(hyper::StatusCode::CONFLICT) => {
                self.say(format!(
                    "subscription {} exists already and stays as it is, whatever the other options say",
                    self.args.subscription
                ));
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Prints and acknowledges until there is a reason to stop (`Ok`) or the connection is lost.
    async fn receive(&mut self, consumer: &mut Consumer) -> Result<(), Setback> {
        let stop = self.stop.clone();
        while self.args.count != Some(self.printed) {
            let Some(notification) = unless_stopped(&stop, consumer.next()).await else { return Ok(()) };
            let notification = notification?;
            self.pauses = Pauses::default();
            if !self.print(&notification)? {
                return Ok(());
            }
            consumer.acknowledge(&notification).await?;
            self.printed += 1;
        }
        Ok(())
    }

    /// Writes a message out; `false` when nobody reads any more.
    fn print(&self, notification: &Notification) -> Result<bool, Setback> {
        let shown = if self.args.raw { format!("{}\n\n", notification.text) } else { notification.frame().line() };
        let mut out = io::stdout().lock();
        match out.write_all(shown.as_bytes()).and_then(|()| out.flush()) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
            Err(error) => Err(Setback::Final(anyhow::Error::new(error).context("standard output cannot be written"))),
        }
    }

    /// Tells on standard error what has changed.
    fn say(&mut self, text: String) {
        if text != self.said {
            // Nothing is left to tell it to when standard error is closed, and listening goes on.
            let _ = writeln!(io::stderr(), "tidegate listen: {text}");
            self.said = text;
        }
    }
}

fn object_id(text: &str) -> Result<u64, &'static str> {
    parse_id(text).ok_or("the id of a managed object is a number; GET /inventory/managedObjects lists them")
}

/// Whether somebody may have meant a list where a text without quotes is one type, compared as a whole.
fn looks_like_several(type_filter: &str) -> bool {
    type_filter.contains(" or ") && !type_filter.contains('\'')
}

/// The subscription that `--subscribe` creates.
fn subscription(args: &ListenArgs) -> Value {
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
        let always = ["listen", "--user", "edge/admin", "--subscription", "Sub1", "--subscriber", "subA"];
        Cli::try_parse_from(always.into_iter().chain(flags.split_whitespace())).map(|cli| cli.listen)
    }

    #[test]
    fn subscribe_makes_a_tenant_subscription_or_with_a_source_one_of_an_object() {
        assert_eq!(subscription(&args("--subscribe").unwrap()), json!({"context": "tenant", "subscription": "Sub1"}));
        assert_eq!(
            subscription(&args("--subscribe --non-persistent").unwrap()),
            json!({"context": "tenant", "subscription": "Sub1", "nonPersistent": true})
        );
        let all =
            args("--subscribe --source 1001 --apis measurements,managedobjects --type-filter c8y_T --fragments a,b");
        assert_eq!(
            subscription(&all.unwrap()),
            json!({
                "context": "mo", "source": {"id": "1001"}, "subscription": "Sub1",
                "subscriptionFilter": {"apis": ["measurements", "managedobjects"], "typeFilter": "c8y_T"},
                "fragmentsToCopy": ["a", "b"],
            })
        );
    }

    #[test]
    fn the_filter_needs_subscribe() {
        for flags in ["--source 1", "--apis measurements", "--type-filter x", "--fragments a"] {
            assert!(args(flags).is_err(), "{flags}");
        }
        assert!(args("--consumer a").is_err(), "a name is for those who share");
        assert_eq!(args("--shared --consumer a").unwrap().consumer.as_deref(), Some("a"));
        assert_eq!(args("--count 3").unwrap().count, Some(3));
    }
}
