//! `tidegate demo`: a one-minute, end-to-end demonstration against a temporary gateway.
//!
//! Devices post messages, a filter drops the unwanted ones, and consumers receive and acknowledge the rest. Halfway
//! through, the gateway is killed and restarted. At the end, the counts of the devices, the consumers and the gateway
//! must agree. With `--keep-running`, the command runs [`site`] instead.

mod gateway_process;
mod site;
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

use self::gateway_process::GatewayProcess;
use self::tally::{DemoTopic, GatewayStats, MessageKind, Tally, TopicCounts};
use self::traffic::{DemoTraffic, MQTT_DEVICE_SERIAL, SEND_INTERVAL, rest_path, subscription, type_name};
use super::client::consumer::{stop_token, unless_stopped};
use super::client::{Error, GatewayClient};
use super::terminal::print_text;

/// Number of simulated devices.
const DEVICE_COUNT: u32 = 30;
/// How long the gateway stays down after the kill.
const OUTAGE: Duration = Duration::from_secs(1);
/// At the end, messages count as lost after this long without progress.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// `tidegate demo`
#[derive(Args, Debug)]
pub(crate) struct DemoArgs {
    /// How long the devices send, in seconds
    #[arg(long, value_name = "N", default_value_t = 60, value_parser = clap::value_parser!(u64).range(10..=600))]
    pub(crate) seconds: u64,
    /// Instead of the crash test, run a small simulated site until Ctrl-C, and print the console's address and login
    #[arg(long, conflicts_with = "seconds")]
    pub(crate) keep_running: bool,
}

/// Runs the demo until its time is up or SIGINT or SIGTERM arrives, then prints a summary.
///
/// # Errors
/// Fails if a message was lost, reordered or unexpected, if the gateway's statistics differ from the demo's counts, or
/// if the gateway, a device or a consumer fails.
pub(crate) async fn run(args: DemoArgs) -> anyhow::Result<()> {
    if args.keep_running {
        return site::run().await;
    }
    let stop = stop_token()?;
    // MQTT over WebSocket is enough, and leaves the default MQTT port free for the user's own gateway.
    let mut gateway = GatewayProcess::new(&[("TIDEGATE_MQTT__ADDR", "off")])?;
    let Some(client) = unless_stopped(&stop, gateway.start()).await else { return Ok(()) };
    let client = client?;
    let rate = f64::from(DEVICE_COUNT) / SEND_INTERVAL.as_secs_f64();
    print_text(&format!(
        "{DEVICE_COUNT} devices send {rate} messages a second for {} s, one of them over MQTT.",
        args.seconds
    ))?;
    print_text(&format!("The gateway's data is in {}.", gateway.directory().display()))?;
    let Some(devices) = unless_stopped(&stop, create_devices_and_subscriptions(&client)).await else { return Ok(()) };
    let devices = devices?;
    let (current_gateway, receiver) = watch::channel((client, 0));
    let traffic = DemoTraffic::new(receiver);
    let mut tasks = DemoTasks::default();
    tasks.connect_consumers(&traffic).await?;
    let started = Instant::now();
    for (index, device) in (0..).zip(&devices) {
        let kind: fn(u64) -> MessageKind = if index == 0 { |_| MessageKind::Level } else { MessageKind::from_sequence };
        tasks.devices.spawn(traffic.clone().run_device(*device, kind, SEND_INTERVAL / DEVICE_COUNT * index));
    }
    let phase = SendPhase { stop, started, duration: Duration::from_secs(args.seconds) };
    let result = phase.run(&mut gateway, &current_gateway, &traffic, &mut tasks).await;
    let elapsed = started.elapsed();
    result?;
    traffic.stop_devices.cancel();
    join_all(&mut tasks.devices).await?;
    drain(&traffic).await?;
    traffic.stop_consumers.cancel();
    join_all(&mut tasks.consumers).await?;
    let (client, generation) = current_gateway.borrow().clone();
    let stats = fetch_stats(&client, devices.len()).await.context("cannot read the gateway's statistics")?;
    gateway.kill();
    let tally = traffic.tally();
    print_summary(&tally, elapsed)?;
    let mut violations = tally.violations();
    violations.extend(stats.differences(&tally, generation));
    if violations.is_empty() {
        print_text(
            "Nothing was lost, and each device's messages came in order.\nThe gateway's metrics and lists agree.",
        )?;
        return Ok(());
    }
    bail!("the demo's checks failed:\n  {}", violations.join("\n  "))
}

/// Creates the devices and subscriptions. Returns the device ids; the first is the MQTT device.
async fn create_devices_and_subscriptions(client: &GatewayClient) -> anyhow::Result<Vec<u64>> {
    let mut devices = Vec::new();
    for number in 1..=DEVICE_COUNT {
        let mut device = json!({"name": format!("device {number}"), "c8y_IsDevice": {}});
        if number == 1 {
            device["externalIds"] = json!([{"type": "c8y_Serial", "externalId": MQTT_DEVICE_SERIAL}]);
        }
        let created = client.post("/inventory/managedObjects", &device).await?;
        devices.push(
            created["id"]
                .as_str()
                .and_then(|id| id.parse().ok())
                .context("the gateway returned no id for a new device")?,
        );
    }
    for topic in DemoTopic::ALL {
        client.post("/notification2/subscriptions", &subscription(topic)).await?;
    }
    Ok(devices)
}

/// The device and consumer tasks.
#[derive(Default)]
struct DemoTasks {
    devices: JoinSet<anyhow::Result<()>>,
    consumers: JoinSet<anyhow::Result<()>>,
}

impl DemoTasks {
    /// Starts the consumers and waits until all have connected, because a topic retains nothing for a consumer that has
    /// never connected.
    async fn connect_consumers(&mut self, traffic: &DemoTraffic) -> anyhow::Result<()> {
        let shared = ["one", "two"].map(|name| (DemoTopic::Watch, Some(name)));
        let consumers = [&[(DemoTopic::Temperatures, None), (DemoTopic::Levels, None)], &shared[..]].concat();
        let (connected, mut connections) = mpsc::channel(consumers.len());
        for &(topic, name) in &consumers {
            let connected = connected.clone();
            let connected = move || {
                // The channel only fills up on reconnects, when nothing reads it any more.
                let _ = connected.try_send(());
            };
            self.consumers.spawn(traffic.clone().run_consumer(topic, name, connected));
        }
        for _ in 0..consumers.len() {
            tokio::select! {
                _ = connections.recv() => {}
                exit = self.consumers.join_next() => return early_exit_error(exit),
            }
        }
        Ok(())
    }

    /// Resolves with an error as soon as any task ends.
    async fn wait_for_early_exit(&mut self) -> anyhow::Result<()> {
        tokio::select! {
            exit = self.devices.join_next() => early_exit_error(exit),
            exit = self.consumers.join_next() => early_exit_error(exit),
        }
    }
}

fn early_exit_error(exit: Option<Result<anyhow::Result<()>, tokio::task::JoinError>>) -> anyhow::Result<()> {
    exit.context("no task is running")???;
    bail!("a device or a consumer ended too early")
}

async fn join_all(tasks: &mut JoinSet<anyhow::Result<()>>) -> anyhow::Result<()> {
    while let Some(exit) = tasks.join_next().await {
        exit??;
    }
    Ok(())
}

/// The phase in which the devices send.
struct SendPhase {
    stop: CancellationToken,
    started: Instant,
    duration: Duration,
}

impl SendPhase {
    /// Prints progress every second, and kills and restarts the gateway halfway through. Returns when the time is up or
    /// on a signal.
    async fn run(
        &self,
        gateway: &mut GatewayProcess,
        current_gateway: &watch::Sender<traffic::CurrentGateway>,
        traffic: &DemoTraffic,
        tasks: &mut DemoTasks,
    ) -> anyhow::Result<()> {
        let crash_and_restart = async {
            sleep(self.duration / 2).await;
            gateway.kill();
            self.print_timestamped("kill -9: the gateway is down, the devices keep retrying")?;
            sleep(OUTAGE).await;
            let client = gateway.start().await?;
            let generation = current_gateway.borrow().1 + 1;
            current_gateway.send_replace((client, generation));
            self.print_timestamped("the gateway is back, the consumers resume where they left off")?;
            sleep(self.duration.saturating_sub(self.started.elapsed())).await;
            anyhow::Ok(())
        };
        let progress = async {
            let mut ticks = interval(Duration::from_secs(1));
            ticks.tick().await;
            loop {
                ticks.tick().await;
                self.print_progress(traffic)?;
            }
        };
        tokio::select! {
            outcome = crash_and_restart => outcome,
            result = progress => result,
            exit = tasks.wait_for_early_exit() => exit,
            () = self.stop.cancelled() => print_text("Stopped early."),
        }
    }

    fn print_progress(&self, traffic: &DemoTraffic) -> anyhow::Result<()> {
        let line = {
            let tally = traffic.tally();
            format!(
                "sent {:6}  accepted {:6}  delivered {:6}  in flight {:4}",
                tally.total_sent(),
                tally.total_accepted(),
                DemoTopic::ALL.iter().map(|topic| tally.topic_counts(*topic).delivered).sum::<u64>(),
                tally.total_pending(),
            )
        };
        self.print_timestamped(&line)
    }

    fn print_timestamped(&self, message: &str) -> anyhow::Result<()> {
        print_text(&format!("{:3} s  {message}", self.started.elapsed().as_secs()))
    }
}

/// Waits until every accepted message has been delivered, or progress stops.
async fn drain(traffic: &DemoTraffic) -> anyhow::Result<()> {
    let mut last_pending = u64::MAX;
    let mut deadline = Instant::now() + DRAIN_TIMEOUT;
    loop {
        let pending = traffic.tally().total_pending();
        if pending == 0 {
            return Ok(());
        }
        if pending < last_pending {
            (last_pending, deadline) = (pending, Instant::now() + DRAIN_TIMEOUT);
        } else if Instant::now() > deadline {
            return print_text(&format!("{last_pending} messages did not arrive."));
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Reads the gateway's metrics and object counts.
async fn fetch_stats(client: &GatewayClient, device_count: usize) -> anyhow::Result<GatewayStats> {
    let metrics = client.get_text("/metrics").await?;
    let metric = |name: &str| sum_metric(&metrics, name);
    let mut listed = [0; MessageKind::ALL.len()];
    for (count, kind) in listed.iter_mut().zip(MessageKind::ALL) {
        *count = count_listed(client, kind, device_count).await?;
    }
    Ok(GatewayStats {
        appended: metric("tidegate_messages_appended_total"),
        delivered: metric("tidegate_messages_delivered_total"),
        acknowledged: metric("tidegate_messages_acknowledged_total"),
        listed,
    })
}

/// Sums a metric over all its labels. Returns 0 if it is absent.
fn sum_metric(metrics: &str, name: &str) -> u64 {
    let samples = metrics.lines().filter_map(|line| {
        let (sample, value) = line.rsplit_once(' ')?;
        value.parse::<u64>().ok().filter(|_| sample.split('{').next() == Some(name))
    });
    samples.sum()
}

/// Counts the objects of one kind in the REST API. Alarms are deduplicated per device, so their `count` fields are
/// summed.
async fn count_listed(client: &GatewayClient, kind: MessageKind, device_count: usize) -> Result<u64, Error> {
    let list_path = format!("{}?type={}&withTotalElements=true", rest_path(kind), type_name(kind));
    if kind != MessageKind::Overheat {
        let page = client.get(&format!("{list_path}&pageSize=1")).await?;
        return Ok(page["statistics"]["totalElements"].as_u64().unwrap_or_default());
    }
    let page = client.get(&format!("{list_path}&pageSize={device_count}")).await?;
    Ok(page["alarms"].as_array().into_iter().flatten().filter_map(|alarm| alarm["count"].as_u64()).sum())
}

fn print_summary(tally: &Tally, elapsed: Duration) -> anyhow::Result<()> {
    #[allow(clippy::cast_precision_loss, reason = "only displayed")]
    let rate = tally.total_accepted() as f64 / elapsed.as_secs_f64();
    print_text(&format!(
        "\nThe devices sent {} messages, {rate:.0} a second. {} were accepted.\n{} requests got no response while the \
         gateway was down, and were retried.\n",
        tally.total_sent(),
        tally.total_accepted(),
        tally.unanswered,
    ))?;
    let print_row = |name: &str, cells: [String; DemoTopic::ALL.len()], note: &str| {
        let [temperatures, watch, levels] = cells;
        print_text(format!("{name:12}{temperatures:>14}{watch:>14}{levels:>10}  {note}").trim_end())
    };
    let print_counts = |name: &str, value_of: &dyn Fn(DemoTopic, &TopicCounts) -> u64, note: &str| {
        print_row(name, DemoTopic::ALL.map(|topic| value_of(topic, tally.topic_counts(topic)).to_string()), note)
    };
    let print_latency = |name: &str, percent: usize, note: &str| {
        let latency = |topic| format!("{} ms", tally.topic_counts(topic).latency_percentile(percent).as_millis());
        print_row(name, DemoTopic::ALL.map(latency), note)
    };
    let filtered = |topic, _: &TopicCounts| {
        if topic == DemoTopic::Temperatures { tally.accepted_by_kind(MessageKind::Humidity) } else { 0 }
    };
    print_row("queue", DemoTopic::ALL.map(|topic| topic.name().to_owned()), "")?;
    print_row("consumers", ["WebSocket", "2 WebSockets", "MQTT"].map(str::to_owned), "")?;
    print_counts("filtered", &filtered, "dropped, not stored")?;
    print_counts("stored", &|_, counts| counts.stored(), "")?;
    print_counts("delivered", &|_, counts| counts.delivered, "")?;
    print_counts("redelivered", &|_, counts| counts.redelivered, "sent again after the kill")?;
    print_counts("acknowledged", &|_, counts| counts.acknowledged, "")?;
    print_counts("repeated", &|_, counts| counts.duplicated, "retried, so stored twice")?;
    print_counts("lost", &|topic, _| tally.pending(topic), "")?;
    print_counts("disordered", &|_, counts| counts.out_of_order, "")?;
    print_latency("p50", 50, "from sending to arrival")?;
    print_latency("p99", 99, "")?;
    print_text("")
}
