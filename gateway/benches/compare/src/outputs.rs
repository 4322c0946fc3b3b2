//! Outputs: how fast an HTTP output drains a backlog over a slow link, with and without batches.
//!
//! `docs/benchmarks.md` and `gateway/benches/README.md` state the numbers in this file.

pub(crate) mod endpoint;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use self::endpoint::DelayedEndpoint;
use crate::admin_requests::{exchange, get, put};
use crate::gateway::Gateway;
use crate::http_client::HttpClient;
use crate::report::log_progress;
use crate::requests::RequestTemplate;
use crate::rounds::flush_disks;
use crate::scenario::{SUBSCRIPTION, SUBSCRIPTIONS, create_device};
use crate::slow_disk::{Disk, SlowDisk};
use crate::stats::median;
use crate::system::bulk_request;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};

const ROUND_TRIP: Duration = Duration::from_millis(100);
/// Each request that builds a backlog has one measurement of each device, so a backlog is a multiple of their number.
const MAX_DEVICES: usize = 100;
const CONSUMERS: &str = "/tidegate/v1/consumers";
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);

/// A gateway with one output, which is paused between rounds.
struct OutputSystem {
    gateway: Gateway,
    http: HttpClient,
    endpoint: DelayedEndpoint,
    /// The path of the output in the API.
    output: String,
    request: RequestTemplate,
    /// The number of messages in a round.
    backlog: u64,
    /// The number of messages in all rounds so far, which is the next sequence number.
    posted: u64,
}

struct Round {
    /// Messages per second, from resuming the output until the last response is sent.
    rate: f64,
    /// The size of the requests, with their headers, per message.
    bytes: f64,
}

pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let rounds = if run.is_quick { 1 } else { 3 };
    let batched_backlog = if run.is_quick { 2_000 } else { 10_000 };
    let testbed = Testbed::new(run)?;
    let mut rows = Vec::new();
    for (name, push, backlog) in [
        ("one request per message", json!({}), 10),
        ("batches", json!({"batch": {}}), batched_backlog),
        ("batches with gzip", json!({"batch": {}, "gzip": true}), batched_backlog),
    ] {
        log_progress(&format!("outputs: {name}"));
        let mut system = OutputSystem::start(&testbed, push, backlog)?;
        let mut row = TableRow::default();
        row.add("output", name);
        for disk in [Disk::Fast, Disk::Slow] {
            let results = (0..rounds).map(|_| system.run_round(&run.slow_disk, disk)).collect::<Result<Vec<_>>>();
            let results = results.with_context(|| system.gateway.log_tail())?;
            row.add(&format!("{} disk", disk.name()), describe(&results));
        }
        rows.push(row);
    }
    Ok(rows)
}

fn describe(rounds: &[Round]) -> String {
    let rate = median(rounds.iter().map(|round| round.rate));
    format!("{rate:.1}/s, {:.0} B", median(rounds.iter().map(|round| round.bytes)))
}

impl OutputSystem {
    /// `push` has the fields of the output other than its URI.
    fn start(testbed: &Testbed<'_>, mut push: Value, backlog: u64) -> Result<Self> {
        let gateway =
            testbed.start_gateway(&testbed.run.current, &[("TIDEGATE_PUSH__ALLOWED_NETWORKS", "127.0.0.1")])?;
        let (mut http, endpoint) = (HttpClient::connect(gateway.http)?, DelayedEndpoint::start(ROUND_TRIP)?);
        let numbers = 0..MAX_DEVICES.min(backlog as usize);
        let devices: Vec<_> = numbers.map(|number| create_device(&mut http, number)).collect::<Result<_>>()?;
        let filter = json!({"apis": ["measurements"]});
        let subscription = json!({"context": "tenant", "subscription": SUBSCRIPTION, "subscriptionFilter": filter});
        http.create(SUBSCRIPTIONS, &subscription)?;
        push["uri"] = format!("http://{}/", endpoint.address).into();
        let output = json!({"subscription": SUBSCRIPTION, "subscriber": "cloud", "paused": true, "push": push});
        let output = format!("{CONSUMERS}/{}", http.create(CONSUMERS, &output)?["id"].as_str().context("no id")?);
        let request = bulk_request(&devices, "TRANSIENT");
        Ok(Self { gateway, http, endpoint, output, request, backlog, posted: 0 })
    }

    fn run_round(&mut self, slow_disk: &SlowDisk, disk: Disk) -> Result<Round> {
        self.build_backlog()?;
        flush_disks()?;
        ensure!(self.endpoint.take_bytes() == 0, "the paused output has sent a request");
        let (elapsed, _) = slow_disk.run(disk, &[], || {
            let started = Instant::now();
            put(&mut self.http, &self.output, &json!({"paused": false}))?;
            self.endpoint.wait_for(self.posted, DRAIN_TIMEOUT)?;
            Ok(started.elapsed())
        })?;
        self.wait_until_acknowledged()?;
        put(&mut self.http, &self.output, &json!({"paused": true}))?;
        // Fails if a duplicate has arrived after the last message.
        self.endpoint.wait_for(self.posted, Duration::ZERO)?;
        let messages = self.backlog as f64;
        Ok(Round { rate: messages / elapsed.as_secs_f64(), bytes: self.endpoint.take_bytes() as f64 / messages })
    }

    fn build_backlog(&mut self) -> Result<()> {
        let (end, mut request) = (self.posted + self.backlog, Vec::new());
        while self.posted < end {
            self.request.write(self.posted, &mut request);
            exchange(&mut self.http, std::str::from_utf8(&request)?)?;
            self.posted += self.request.sequence_count();
        }
        Ok(())
    }

    fn wait_until_acknowledged(&mut self) -> Result<()> {
        let (topic, started) = (format!("/tidegate/v1/topics/persistent/{SUBSCRIPTION}"), Instant::now());
        while get(&mut self.http, &topic)?["figures"]["messages"] != 0 {
            ensure!(started.elapsed() < DRAIN_TIMEOUT, "delivered messages remain in the topic");
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }
}
