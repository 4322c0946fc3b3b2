//! Outputs: how fast an HTTP output drains a backlog over a slow link, with and without batches.
//!
//! `docs/benchmarks.md` states the numbers in this file.

mod endpoint;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use self::endpoint::DelayedEndpoint;
use crate::admin_requests::{exchange, get, put};
use crate::executables::data_dir;
use crate::gateway::Gateway;
use crate::http_client::HttpClient;
use crate::report::{Report, Row, Target, log_progress};
use crate::requests::RequestTemplate;
use crate::scenario::{SUBSCRIPTION, SUBSCRIPTIONS, create_device};
use crate::stats::median;
use crate::system::flush_disks;

const ROUND_TRIP: Duration = Duration::from_millis(100);
/// Each request that builds a backlog has one measurement of each device, so a backlog is a multiple of their number.
const MAX_DEVICES: usize = 100;
const MIN_SPEEDUP: f64 = 50.0;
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

pub(crate) fn measure(quick: bool, report: &mut Report) -> Result<()> {
    let (rounds, single_backlog, batched_backlog) = if quick { (1, 10, 2_000) } else { (5, 30, 20_000) };
    log_progress("outputs: one request per message, batches, and batches with gzip");
    let dir = data_dir()?;
    let mut systems = [
        OutputSystem::start(&dir.path().join("single"), json!({}), single_backlog)?,
        OutputSystem::start(&dir.path().join("batches"), json!({"batch": {}}), batched_backlog)?,
        OutputSystem::start(&dir.path().join("gzip"), json!({"batch": {}, "gzip": true}), batched_backlog)?,
    ];
    let mut results = [const { Vec::new() }; 3];
    for number in 0..rounds {
        // The order rotates, so that no system always runs first.
        for index in [0, 1, 2].map(|offset| (number + offset) % 3) {
            let system = &mut systems[index];
            results[index].push(system.run_round().with_context(|| system.gateway.log_tail())?);
        }
        let cells = results.each_ref().map(|rounds| describe(&rounds[number..]));
        log_progress(&format!("  round {} of {rounds}: {}", number + 1, cells.join("; ")));
    }
    let [single, batches, gzip] = &results;
    for (name, measured) in [("batches", batches), ("batches with gzip", gzip)] {
        let ratios: Vec<f64> = measured.iter().zip(single).map(|(ours, single)| ours.rate / single.rate).collect();
        report.add(Row {
            name: name.to_owned(),
            measured: describe(measured),
            baseline: format!("one request per message: {}", describe(single)),
            target: Some(Target::at_least(median(ratios.iter().copied()), MIN_SPEEDUP)),
            ratios,
        });
    }
    Ok(())
}

fn describe(rounds: &[Round]) -> String {
    let rate = median(rounds.iter().map(|round| round.rate));
    format!("{rate:.1}/s, {:.0} B", median(rounds.iter().map(|round| round.bytes)))
}

impl OutputSystem {
    /// `push` has the fields of the output other than its URI.
    fn start(data: &Path, mut push: Value, backlog: u64) -> Result<Self> {
        let gateway = Gateway::start_with(data, &[("TIDEGATE_PUSH__ALLOWED_NETWORKS", "127.0.0.1")])?;
        let (mut http, endpoint) = (HttpClient::connect(gateway.http)?, DelayedEndpoint::start(ROUND_TRIP)?);
        let numbers = 0..MAX_DEVICES.min(backlog as usize);
        let devices: Vec<_> = numbers.map(|number| create_device(&mut http, number)).collect::<Result<_>>()?;
        let filter = json!({"apis": ["measurements"]});
        let subscription = json!({"context": "tenant", "subscription": SUBSCRIPTION, "subscriptionFilter": filter});
        http.create(SUBSCRIPTIONS, &subscription)?;
        push["uri"] = format!("http://{}/", endpoint.address).into();
        let output = json!({"subscription": SUBSCRIPTION, "subscriber": "cloud", "paused": true, "push": push});
        let output = format!("{CONSUMERS}/{}", http.create(CONSUMERS, &output)?["id"].as_str().context("no id")?);
        let request = RequestTemplate::numbered(&devices, "TRANSIENT");
        Ok(Self { gateway, http, endpoint, output, request, backlog, posted: 0 })
    }

    fn run_round(&mut self) -> Result<Round> {
        // The gateway closes connections that were idle during the rounds of the other systems.
        self.http = HttpClient::connect(self.gateway.http)?;
        self.build_backlog()?;
        flush_disks()?;
        ensure!(self.endpoint.take_bytes() == 0, "the paused output has sent a request");
        let started = Instant::now();
        put(&mut self.http, &self.output, &json!({"paused": false}))?;
        self.endpoint.wait_for(self.posted, DRAIN_TIMEOUT)?;
        let elapsed = started.elapsed();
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
