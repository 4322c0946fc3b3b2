//! `tidegate demo`: a one-minute, end-to-end demonstration against a temporary gateway.
//!
//! Devices post messages, a filter drops the unwanted ones, and consumers receive and acknowledge the rest. Halfway
//! through, the gateway is killed and restarted. At the end, the counts of the devices, the consumers and the gateway
//! must agree.

mod own_gateway;
mod tally;
mod traffic;

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use clap::Args;
use serde_json::json;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};
use tokio_util::sync::CancellationToken;

use self::own_gateway::OwnGateway;
use self::tally::{Account, Counted, Figures, Kind, Topic};
use self::traffic::{PERIOD, TANK, Traffic, kind_name, path, subscription};
use super::client::consumer::{stop_token, unless_stopped};
use super::client::{Client, Error};
use crate::cli::output::print;

/// Number of simulated devices.
const DEVICES: u32 = 30;
/// How long the gateway stays down after the kill.
const OUTAGE: Duration = Duration::from_secs(1);
/// At the end, messages count as lost after this long without progress.
const DRAIN_WAIT: Duration = Duration::from_secs(10);

/// `tidegate demo`
#[derive(Args, Debug)]
pub(crate) struct DemoArgs {
    /// How long the devices send, in seconds
    #[arg(long, value_name = "N", default_value_t = 60, value_parser = clap::value_parser!(u64).range(10..=600))]
    pub(crate) seconds: u64,
}

/// Runs the demo until its time is up or SIGINT or SIGTERM arrives, then prints a summary.
///
/// # Errors
/// Fails if a message was lost, reordered or unexpected, if the gateway's statistics differ from the demo's counts, or
/// if the gateway, a device or a consumer fails.
pub(crate) async fn run(args: DemoArgs) -> anyhow::Result<()> {
    let stop = stop_token()?;
    let mut gateway = OwnGateway::new()?;
    let Some(client) = unless_stopped(&stop, gateway.start()).await else { return Ok(()) };
    let client = client?;
    let rate = f64::from(DEVICES) / PERIOD.as_secs_f64();
    say(&format!("{DEVICES} devices send {rate} messages a second for {} s, one of them over MQTT.", args.seconds))?;
    say(&format!("The gateway's data is in {}.", gateway.directory().display()))?;
    let Some(devices) = unless_stopped(&stop, prepare(&client)).await else { return Ok(()) };
    let devices = devices?;
    let (current, receiver) = watch::channel((client, 0));
    let traffic = Traffic::new(receiver);
    let mut tasks = Tasks::default();
    tasks.connect_consumers(&traffic).await?;
    let started = Instant::now();
    for (at, device) in (0..).zip(&devices) {
        let kind: fn(u64) -> Kind = if at == 0 { |_| Kind::Level } else { Kind::of };
        tasks.devices.spawn(traffic.clone().device(*device, kind, PERIOD / DEVICES * at));
    }
    let show = Show { stop, started, length: Duration::from_secs(args.seconds) };
    let told = show.run(&mut gateway, &current, &traffic, &mut tasks).await;
    let lasted = started.elapsed();
    told?;
    traffic.quiet.cancel();
    finished(&mut tasks.devices).await?;
    drain(&traffic).await?;
    traffic.over.cancel();
    finished(&mut tasks.consumers).await?;
    let (client, life) = current.borrow().clone();
    let figures = figures(&client, devices.len()).await.context("cannot read the gateway's statistics")?;
    gateway.kill();
    let account = traffic.account();
    summary(&account, lasted)?;
    let mut faults = account.faults();
    faults.extend(figures.differences(&account, life));
    if faults.is_empty() {
        say("Nothing was lost, and each device's messages came in order.\nThe gateway's metrics and lists agree.")?;
        return Ok(());
    }
    bail!("the demo's checks failed:\n  {}", faults.join("\n  "))
}

/// Creates the devices and subscriptions. Returns the device ids; the first is the MQTT device.
async fn prepare(client: &Client) -> anyhow::Result<Vec<u64>> {
    let mut devices = Vec::new();
    for number in 1..=DEVICES {
        let mut device = json!({"name": format!("device {number}"), "c8y_IsDevice": {}});
        if number == 1 {
            device["externalIds"] = json!([{"type": "c8y_Serial", "externalId": TANK}]);
        }
        let created = client.post("/inventory/managedObjects", &device).await?;
        devices.push(
            created["id"]
                .as_str()
                .and_then(|id| id.parse().ok())
                .context("the gateway returned no id for a new device")?,
        );
    }
    for topic in Topic::ALL {
        client.post("/notification2/subscriptions", &subscription(topic)).await?;
    }
    Ok(devices)
}

/// The device and consumer tasks.
#[derive(Default)]
struct Tasks {
    devices: JoinSet<anyhow::Result<()>>,
    consumers: JoinSet<anyhow::Result<()>>,
}

impl Tasks {
    /// Starts the consumers and waits until all have connected, because a topic retains nothing for a consumer that has
    /// never connected.
    async fn connect_consumers(&mut self, traffic: &Traffic) -> anyhow::Result<()> {
        let shared = ["one", "two"].map(|name| (Topic::Watch, Some(name)));
        let all = [&[(Topic::Temperatures, None), (Topic::Levels, None)], &shared[..]].concat();
        let (connected, mut connections) = mpsc::channel(all.len());
        for &(topic, name) in &all {
            let connected = connected.clone();
            let connected = move || {
                // The channel only fills up on reconnects, when nothing is waiting on it.
                let _ = connected.try_send(());
            };
            self.consumers.spawn(traffic.clone().consumer(topic, name, connected));
        }
        for _ in 0..all.len() {
            tokio::select! {
                _ = connections.recv() => {}
                ended = self.consumers.join_next() => return unexpected(ended),
            }
        }
        Ok(())
    }

    /// Resolves with an error as soon as any task ends.
    async fn end(&mut self) -> anyhow::Result<()> {
        tokio::select! {
            ended = self.devices.join_next() => unexpected(ended),
            ended = self.consumers.join_next() => unexpected(ended),
        }
    }
}

fn unexpected(ended: Option<Result<anyhow::Result<()>, tokio::task::JoinError>>) -> anyhow::Result<()> {
    ended.context("no task is running")???;
    bail!("a device or a consumer ended too early")
}

async fn finished(tasks: &mut JoinSet<anyhow::Result<()>>) -> anyhow::Result<()> {
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    Ok(())
}

/// The phase in which the devices send.
struct Show {
    stop: CancellationToken,
    started: Instant,
    length: Duration,
}

impl Show {
    /// Prints progress every second, and kills and restarts the gateway halfway through. Returns when the time is up or
    /// on a signal.
    async fn run(
        &self,
        gateway: &mut OwnGateway,
        current: &watch::Sender<traffic::Current>,
        traffic: &Traffic,
        tasks: &mut Tasks,
    ) -> anyhow::Result<()> {
        let killing = async {
            sleep(self.length / 2).await;
            gateway.kill();
            self.tell("kill -9: the gateway is down, the devices keep retrying")?;
            sleep(OUTAGE).await;
            let client = gateway.start().await?;
            let life = current.borrow().1 + 1;
            current.send_replace((client, life));
            self.tell("the gateway is back, the consumers resume where they left off")?;
            sleep(self.length.saturating_sub(self.started.elapsed())).await;
            anyhow::Ok(())
        };
        let lines = async {
            let mut seconds = interval(Duration::from_secs(1));
            seconds.tick().await;
            loop {
                seconds.tick().await;
                self.count(traffic)?;
            }
        };
        tokio::select! {
            over = killing => over,
            told = lines => told,
            ended = tasks.end() => ended,
            () = self.stop.cancelled() => say("Stopped early."),
        }
    }

    fn count(&self, traffic: &Traffic) -> anyhow::Result<()> {
        let line = {
            let account = traffic.account();
            format!(
                "sent {:6}  accepted {:6}  delivered {:6}  in flight {:4}",
                account.sent(),
                account.accepted_all(),
                Topic::ALL.iter().map(|topic| account.counted(*topic).delivered).sum::<u64>(),
                account.owed_all(),
            )
        };
        self.tell(&line)
    }

    fn tell(&self, what: &str) -> anyhow::Result<()> {
        say(&format!("{:3} s  {what}", self.started.elapsed().as_secs()))
    }
}

/// Waits until every accepted message has been delivered, or progress stops.
async fn drain(traffic: &Traffic) -> anyhow::Result<()> {
    let mut left = u64::MAX;
    let mut deadline = Instant::now() + DRAIN_WAIT;
    loop {
        let waiting = traffic.account().owed_all();
        if waiting == 0 {
            return Ok(());
        }
        if waiting < left {
            (left, deadline) = (waiting, Instant::now() + DRAIN_WAIT);
        } else if Instant::now() > deadline {
            return say(&format!("{left} messages did not arrive."));
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Reads the gateway's metrics and object counts.
async fn figures(client: &Client, devices: usize) -> anyhow::Result<Figures> {
    let metrics = client.text("/metrics").await?;
    let metric = |name: &str| sum(&metrics, name);
    let mut listed = [0; Kind::ALL.len()];
    for (count, kind) in listed.iter_mut().zip(Kind::ALL) {
        *count = in_lists(client, kind, devices).await?;
    }
    Ok(Figures {
        appended: metric("tidegate_messages_appended_total"),
        delivered: metric("tidegate_messages_delivered_total"),
        acknowledged: metric("tidegate_messages_acknowledged_total"),
        listed,
    })
}

/// Sums a metric over all its labels. Returns 0 if it is absent.
fn sum(metrics: &str, name: &str) -> u64 {
    let samples = metrics.lines().filter_map(|line| {
        let (sample, value) = line.rsplit_once(' ')?;
        value.parse::<u64>().ok().filter(|_| sample.split('{').next() == Some(name))
    });
    samples.sum()
}

/// Counts the objects of one kind in the REST API. Alarms are deduplicated per device, so their `count` fields are
/// summed.
async fn in_lists(client: &Client, kind: Kind, devices: usize) -> Result<u64, Error> {
    let list = format!("{}?type={}&withTotalElements=true", path(kind), kind_name(kind));
    if kind != Kind::Overheat {
        let page = client.get(&format!("{list}&pageSize=1")).await?;
        return Ok(page["statistics"]["totalElements"].as_u64().unwrap_or_default());
    }
    let page = client.get(&format!("{list}&pageSize={devices}")).await?;
    Ok(page["alarms"].as_array().into_iter().flatten().filter_map(|alarm| alarm["count"].as_u64()).sum())
}

fn summary(account: &Account, lasted: Duration) -> anyhow::Result<()> {
    #[allow(clippy::cast_precision_loss, reason = "only displayed")]
    let rate = account.accepted_all() as f64 / lasted.as_secs_f64();
    say(&format!(
        "\nThe devices sent {} messages, {rate:.0} a second. {} were accepted.\n{} requests got no response while the gateway was down, and were retried.\n",
        account.sent(),
        account.accepted_all(),
        account.unanswered,
    ))?;
    let line = |name: &str, cells: [String; Topic::ALL.len()], meaning: &str| {
        let [temperatures, watch, levels] = cells;
        say(format!("{name:12}{temperatures:>14}{watch:>14}{levels:>10}  {meaning}").trim_end())
    };
    let count = |name: &str, of: &dyn Fn(Topic, &Counted) -> u64, meaning: &str| {
        line(name, Topic::ALL.map(|topic| of(topic, account.counted(topic)).to_string()), meaning)
    };
    let latency = |name: &str, percent: usize, meaning: &str| {
        let latency = |topic| format!("{} ms", account.counted(topic).latency(percent).as_millis());
        line(name, Topic::ALL.map(latency), meaning)
    };
    let filtered =
        |topic, _: &Counted| if topic == Topic::Temperatures { account.accepted_of(Kind::Humidity) } else { 0 };
    line("topic", Topic::ALL.map(|topic| topic.name().to_owned()), "")?;
    line("consumers", ["WebSocket", "2 WebSockets", "MQTT"].map(str::to_owned), "")?;
    count("filtered", &filtered, "dropped, not stored")?;
    count("stored", &|_, counted| counted.stored(), "")?;
    count("delivered", &|_, counted| counted.delivered, "")?;
    count("redelivered", &|_, counted| counted.redelivered, "sent again after the kill")?;
    count("acknowledged", &|_, counted| counted.acknowledged, "")?;
    count("repeated", &|_, counted| counted.repeated, "retried, so stored twice")?;
    count("lost", &|topic, _| account.owed(topic), "")?;
    count("disordered", &|_, counted| counted.disordered, "")?;
    latency("p50", 50, "from sending to arrival")?;
    latency("p99", 99, "")?;
    say("")
}

/// Prints a line. The error from a closed standard output ends the demo.
fn say(line: &str) -> anyhow::Result<()> {
    print(&[line])
}
