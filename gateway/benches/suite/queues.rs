//! Long queues in the two builds of `BENCH_BINARIES`: the rate of a refill against that of a replay, and the start with
//! a gigabyte against that with a million messages.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use serde_json::{Value, json};

use crate::Plan;
use crate::gateway::{Gateway, GatewayBinary, USER};
use crate::http_client::{self, HttpClient};
use crate::report::{Report, Row, Target, log_progress};
use crate::requests::{RequestTemplate, now};
use crate::scenario::{OWN_SUBSCRIPTIONS, SUBSCRIPTION, Scenario};
use crate::stats::median;
use crate::websocket_consumer::ConsumerSocket;

const DEVICES: usize = 1_000;
const ROUNDS: usize = 5;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);
/// Small enough that nearly all readings of a round come from history.
const SMALL_QUOTA_BYTES: u64 = 64 << 10;
const LARGE_QUOTA_BYTES: u64 = 4 << 30;
/// The size of the long backlog, for each message of the short one.
const BYTES_PER_BASELINE_MESSAGE: u64 = 1_000;

/// A gateway with one of Tidegate's own queues, and an absent consumer.
struct Subject<'a> {
    binary: &'a GatewayBinary,
    data: PathBuf,
    gateway: Gateway,
    scenario: Scenario,
}

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let binaries = <[GatewayBinary; 2]>::try_from(GatewayBinary::all()?)
        .map_err(|_| anyhow!("BENCH_BINARIES must name two binaries, as in before=PATH,after=PATH"))?;
    compare_rates(plan, &binaries, dir.path(), report)?;
    compare_starts(plan, &binaries, dir.path(), report)
}

fn compare_rates(plan: &Plan, [before, after]: &[GatewayBinary; 2], dir: &Path, report: &mut Report) -> Result<()> {
    log_progress("queues: refills and replays");
    let replaying = Subject::start(before, dir.join("replay"), LARGE_QUOTA_BYTES)?;
    let refilling = Subject::start(after, dir.join("refill"), SMALL_QUOTA_BYTES)?;
    let count = plan.backlog / 4;
    let mut replays = Vec::new();
    let mut refills = Vec::new();
    for _ in 0..ROUNDS {
        let from = now();
        replaying.post(count, "PERSISTENT")?;
        replaying.drain(count, || Ok(()))?;
        let path = format!("{}/consumers/{SUBSCRIPTION}/replay", queue_path());
        let period = json!({"from": from, "to": now()});
        replays.push(replaying.drain(count, || replaying.http()?.create(&path, &period).map(drop))?);
        refilling.post(count, "PERSISTENT")?;
        refills.push(refilling.drain(count, || Ok(()))?);
    }
    let ratios: Vec<f64> = refills.iter().zip(&replays).map(|(refill, replay)| refill / replay).collect();
    report.add(Row {
        name: format!("{count} readings from history"),
        measured: format!("{}, refill: {:.0}/s", after.name, median(refills)),
        baseline: format!("{}, replay: {:.0}/s", before.name, median(replays)),
        target: Some(Target::at_least(median(ratios.iter().copied()), 1.0)),
        ratios,
    });
    Ok(())
}

fn compare_starts(plan: &Plan, [before, after]: &[GatewayBinary; 2], dir: &Path, report: &mut Report) -> Result<()> {
    log_progress("queues: long backlogs");
    let mut short = Subject::start(before, dir.join("short"), LARGE_QUOTA_BYTES)?;
    short.post(plan.backlog, "TRANSIENT")?;
    let mut long = Subject::start(after, dir.join("long"), LARGE_QUOTA_BYTES)?;
    long.post(plan.backlog / 10, "TRANSIENT")?;
    long = long.restart()?;
    let early = long.describe()?;
    while long.figure("bytes")? < plan.backlog * BYTES_PER_BASELINE_MESSAGE {
        long.post(plan.backlog / 100, "TRANSIENT")?;
    }
    let mut ratios = Vec::new();
    for _ in 0..ROUNDS {
        short = short.restart()?;
        long = long.restart()?;
        ratios.push(long.gateway.ready_after.div_duration_f64(short.gateway.ready_after));
    }
    report.add(Row { name: "start with a short backlog".to_owned(), measured: early, ..Row::default() });
    report.add(Row {
        name: "start with a long backlog".to_owned(),
        measured: long.describe()?,
        baseline: short.describe()?,
        target: Some(Target::at_most(median(ratios.iter().copied()), 2.0, "")),
        ratios,
    });
    Ok(())
}

fn queue_path() -> String {
    format!("/tidegate/v1/topics/persistent/{SUBSCRIPTION}")
}

fn start_gateway(binary: &GatewayBinary, data: &Path) -> Result<Gateway> {
    let max_bytes = (4 * LARGE_QUOTA_BYTES).to_string();
    Gateway::start_program(binary, data, &[binary.compile_plugins()?, ("TIDEGATE_STORE__MAX_BYTES", &max_bytes)])
}

impl<'a> Subject<'a> {
    fn start(binary: &'a GatewayBinary, data: PathBuf, quota_bytes: u64) -> Result<Self> {
        let gateway = start_gateway(binary, &data)?;
        let scenario = Scenario::set_up_at(OWN_SUBSCRIPTIONS, gateway.http, DEVICES, None)?;
        ConsumerSocket::connect(gateway.http, &scenario.token)?.close()?;
        let subject = Self { binary, data, gateway, scenario };
        let body = json!({"quotaBytes": quota_bytes}).to_string();
        let head = http_client::head("PUT", USER, &queue_path());
        let request = format!("{head}Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        subject.http()?.download(&request, &mut |_| ())?;
        Ok(subject)
    }

    fn restart(self) -> Result<Self> {
        let Self { binary, data, gateway, scenario } = self;
        gateway.stop()?;
        Ok(Self { gateway: start_gateway(binary, &data)?, binary, data, scenario })
    }

    fn http(&self) -> Result<HttpClient> {
        HttpClient::connect(self.gateway.http)
    }

    /// Posts this many readings, one of each device in a request.
    fn post(&self, count: u64, mode: &str) -> Result<()> {
        let mut http = self.http()?;
        for _ in 0..count / DEVICES as u64 {
            let mut request = Vec::new();
            RequestTemplate::bulk(&self.scenario.devices, mode).write(0, &mut request);
            http.download(str::from_utf8(&request)?, &mut |_| ())?;
        }
        Ok(())
    }

    /// Connects the consumer, calls `begin`, and returns the rate at which `count` messages arrive.
    fn drain(&self, count: u64, begin: impl FnOnce() -> Result<()>) -> Result<f64> {
        let mut socket = ConsumerSocket::connect(self.gateway.http, &self.scenario.token)?;
        let started = Instant::now();
        begin()?;
        let mut received = 0;
        while received < count {
            socket.read_and_ack(|_, _| received += 1)?;
            ensure!(started.elapsed() < DRAIN_TIMEOUT, "received only {received} of {count} messages");
        }
        let rate = count as f64 / started.elapsed().as_secs_f64();
        // The gateway ends a replay or a refill only while the consumer is connected.
        std::thread::sleep(Duration::from_secs(1));
        socket.close()?;
        ensure!(received == count, "received {received} messages, but {count} were sent");
        Ok(rate)
    }

    fn figure(&self, name: &str) -> Result<u64> {
        let mut body = Vec::new();
        self.http()?.download(&http_client::get(USER, &queue_path()), &mut |bytes| body.extend_from_slice(bytes))?;
        serde_json::from_slice::<Value>(&body)?["figures"][name].as_u64().context("the queue has no figures")
    }

    /// The size of the backlog, with the time and the memory that the last start has taken.
    fn describe(&self) -> Result<String> {
        Ok(format!(
            "{}, {} messages of {} MB: {:.3} s, {:.1} MB anonymous",
            self.binary.name,
            self.figure("messages")?,
            self.figure("bytes")? / 1_000_000,
            self.gateway.ready_after.as_secs_f64(),
            self.gateway.process.memory()?.anonymous
        ))
    }
}
