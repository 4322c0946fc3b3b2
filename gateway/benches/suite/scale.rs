//! The memory that many subscriptions and consumers take, and the cost of non-matching subscriptions for each POST.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::Plan;
use crate::gateway::{Gateway, PASSWORD, USER};
use crate::http_client::{HttpClient, post};
use crate::load::Load;
use crate::report::{Report, Row, Target, log_progress};
use crate::requests::{MAX_SEQUENCE_NUMBERS, RequestTemplate, SendTimes, TYPES, now};
use crate::scenario::{SUBSCRIPTIONS, create_device, create_token};
use crate::stats::median;
use crate::websocket_consumer::ConsumerSocket;

const IN_FLIGHT: usize = 64;
/// The target for a POST's CPU time, relative to a gateway without subscriptions.
const MAX_CPU_RATIO: f64 = 1.2;
const CREATE_TIMEOUT: Duration = Duration::from_secs(600);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between two polls of all consumer connections.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const SETTLE_TIME: Duration = Duration::from_secs(1);
const JSON: &str = "Content-Type: application/json\r\n";

/// The reason why the subscriptions do not match the posted messages.
#[derive(Clone, Copy, PartialEq)]
enum Mismatch {
    Source,
    Api,
    Tenant,
}

impl Mismatch {
    const ALL: [(Self, &str); 3] = [(Self::Source, "source"), (Self::Api, "api"), (Self::Tenant, "tenant")];

    /// Requests that create `count` subscriptions, each with its own topic. `sources` must not include the posting
    /// device.
    fn subscriptions(self, count: usize, sources: &[String]) -> Arc<[RequestTemplate]> {
        let user = if self == Self::Tenant { "other/admin" } else { USER };
        let subscription = |number| match self {
            Self::Source => json!({"context": "mo", "subscription": topic(number), "source": {"id": sources[number]}}),
            Self::Api => subscription(number, "events"),
            Self::Tenant => subscription(number, "measurements"),
        };
        let request = |number| {
            RequestTemplate::new(post(user, SUBSCRIPTIONS, JSON, &subscription(number).to_string()).into_bytes())
        };
        (0..count).map(request).collect()
    }
}

fn topic(number: usize) -> String {
    format!("topic{number}")
}

fn subscription(number: usize, api: &str) -> serde_json::Value {
    json!({"context": "tenant", "subscription": topic(number), "subscriptionFilter": {"apis": [api]}})
}

/// A gateway with subscriptions, and requests that match none of them.
struct Fixture {
    label: String,
    gateway: Gateway,
    /// The sources of its subscriptions, for [`Mismatch::Source`].
    sources: Vec<String>,
    requests: Arc<[RequestTemplate]>,
    rates: Vec<f64>,
    /// CPU time per POST in each round, in microseconds.
    cpu: Vec<f64>,
}

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    log_progress("scale: setting up");
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let mut baseline = Fixture::set_up(&dir.path().join("none"), Mismatch::Source, "", 0, report)?;
    let mut fixtures = Vec::new();
    for (mismatch, name) in Mismatch::ALL {
        for count in plan.subscriptions {
            fixtures.push(Fixture::set_up(&dir.path().join(format!("{name}{count}")), mismatch, name, count, report)?);
        }
    }
    let sent = Arc::new(SendTimes::new());
    for _ in 0..plan.rounds {
        baseline.round(plan, &sent)?;
        fixtures.iter_mut().try_for_each(|fixture| fixture.round(plan, &sent))?;
    }
    fixtures.iter().for_each(|fixture| fixture.report(&baseline, report));
    // Reuse the largest fixture with other sources, in which each source has its own topic.
    let largest = plan.subscriptions.len() - 1;
    measure_consumers(
        plan,
        fixtures.swap_remove(largest),
        &dir.path().join(format!("source{}", plan.subscriptions[largest])),
        report,
    )
}

impl Fixture {
    fn set_up(data: &Path, mismatch: Mismatch, name: &str, count: usize, report: &mut Report) -> Result<Self> {
        let gateway = Gateway::start(data)?;
        let mut client = HttpClient::connect(gateway.http)?;
        let poster = create_device(&mut client, 0)?;
        let sources = if mismatch == Mismatch::Source { count } else { 0 };
        let sources = (0..sources).map(|number| create_device(&mut client, number)).collect::<Result<Vec<_>>>()?;
        if mismatch == Mismatch::Tenant {
            client.create("/tidegate/v1/tenants", &json!({"id": "other", "adminPassword": PASSWORD}))?;
        }
        let requests = [RequestTemplate::single(&poster, TYPES[0], &now(), "TRANSIENT")].into();
        let label = format!("{count} subscriptions for another {name}");
        if count > 0 {
            let before = settled_memory(&gateway, &requests)?;
            let created = create(gateway.http, &mismatch.subscriptions(count, &sources))?;
            let kb_each = (settled_memory(&gateway, &requests)? - before) * 1e3 / count as f64;
            let measured = format!("{kb_each:.1} KB each, created at {created:.0}/s");
            report.add(Row { name: label.clone(), measured, ..Row::default() });
        }
        Ok(Self { label, gateway, sources, requests, rates: Vec::new(), cpu: Vec::new() })
    }

    fn round(&mut self, plan: &Plan, sent: &Arc<SendTimes>) -> Result<()> {
        let before = self.gateway.process.cpu();
        let posted = load(self.gateway.http, &self.requests, sent, plan.round_duration).run().context("posting")?;
        self.rates.push(posted.per_second());
        self.cpu.push((self.gateway.process.cpu() - before).as_secs_f64() * 1e6 / posted.created as f64);
        Ok(())
    }

    fn report(&self, baseline: &Self, report: &mut Report) {
        let ratios: Vec<f64> = self.cpu.iter().zip(&baseline.cpu).map(|(ours, baseline)| ours / baseline).collect();
        report.add(Row {
            name: format!("POST with {}", self.label),
            measured: self.summary(),
            baseline: format!("no subscriptions {}", baseline.summary()),
            target: Some(Target::at_most(median(ratios.iter().copied()), MAX_CPU_RATIO, " of the CPU")),
            ratios,
        });
    }

    fn summary(&self) -> String {
        let median = |values: &[f64]| median(values.iter().copied());
        format!("{:.0}/s, {:.1} µs CPU", median(&self.rates), median(&self.cpu))
    }
}

fn load<'a>(
    to: SocketAddr,
    requests: &'a Arc<[RequestTemplate]>,
    sent: &'a Arc<SendTimes>,
    duration: Duration,
) -> Load<'a> {
    Load { to, requests, sent, in_flight: IN_FLIGHT, max_messages: MAX_SEQUENCE_NUMBERS, per_second: None, duration }
}

/// Resident memory in MB after a short load of non-matching POSTs, so that all readings are taken in the same state.
fn settled_memory(gateway: &Gateway, requests: &Arc<[RequestTemplate]>) -> Result<f64> {
    load(gateway.http, requests, &Arc::new(SendTimes::new()), SETTLE_TIME).run()?;
    Ok(gateway.process.memory()?.resident)
}

/// Sends each request once, and returns the rate per second.
fn create(to: SocketAddr, requests: &Arc<[RequestTemplate]>) -> Result<f64> {
    let sent = Arc::new(SendTimes::new());
    let posted = Load { max_messages: requests.len() as u64, ..load(to, requests, &sent, CREATE_TIMEOUT) }.run()?;
    ensure!(posted.created == requests.len() as u64, "only {} of {} were created", posted.created, requests.len());
    Ok(posted.per_second())
}

/// Measures many connected consumers, each with its own topic and one device that posts to it.
fn measure_consumers(plan: &Plan, fixture: Fixture, data: &Path, report: &mut Report) -> Result<()> {
    let Fixture { gateway, sources, requests, .. } = fixture;
    let label = format!("{} consumers, {} subscriptions", plan.connected_consumers, sources.len());
    log_progress(&format!("scale: {label}"));
    let mut client = HttpClient::connect(gateway.http)?;
    let tokens = (0..plan.connected_consumers).map(|number| create_token(&mut client, &topic(number), "crowd"));
    let tokens = tokens.collect::<Result<Vec<_>>>()?;
    let before = settled_memory(&gateway, &requests)?;
    let sockets = tokens.iter().map(|token| ConsumerSocket::connect(gateway.http, token));
    let mut sockets = sockets.collect::<Result<Vec<_>>>()?;
    sockets.iter().try_for_each(ConsumerSocket::set_nonblocking)?;
    let kb_each = (settled_memory(&gateway, &requests)? - before) * 1e3 / plan.connected_consumers as f64;
    report.add(Row {
        name: format!("{label}: connecting"),
        measured: format!("{kb_each:.1} KB each"),
        ..Row::default()
    });

    let time = now();
    let single = |source: &String| RequestTemplate::single(source, TYPES[0], &time, "TRANSIENT");
    let matching = sources[..plan.connected_consumers].iter().map(single).collect();
    let (mut rates, mut cpu) = (Vec::new(), Vec::new());
    for _ in 0..plan.rounds {
        let (before, started) = (gateway.process.cpu(), Instant::now());
        let count = post_and_drain(gateway.http, &matching, &mut sockets, plan.round_duration)?;
        rates.push(count as f64 / started.elapsed().as_secs_f64());
        cpu.push((gateway.process.cpu() - before).as_secs_f64() * 1e6 / count as f64);
    }
    let memory = gateway.process.memory()?;
    report.add(Row {
        name: format!("{label}: round-robin delivery"),
        measured: format!("{:.0}/s, {:.1} µs CPU, {memory}", median(rates), median(cpu)),
        ..Row::default()
    });
    drop(sockets);
    gateway.stop()?;
    let gateway = Gateway::start(data)?;
    report.add(Row {
        name: format!("{label}: start to ready"),
        measured: format!("{:.1} ms", gateway.ready_after.as_secs_f64() * 1e3),
        ..Row::default()
    });
    gateway.stop()
}

/// Runs a load, waits until the consumers have acknowledged every message, and returns the number of messages.
fn post_and_drain(
    to: SocketAddr,
    requests: &Arc<[RequestTemplate]>,
    sockets: &mut [ConsumerSocket],
    time: Duration,
) -> Result<u64> {
    let sent = Arc::new(SendTimes::new());
    std::thread::scope(|scope| {
        let posting = scope.spawn(|| load(to, requests, &sent, time).run());
        let deadline = Instant::now() + time + DRAIN_TIMEOUT;
        let mut messages = 0;
        while !posting.is_finished() {
            messages += poll_consumers(sockets)?;
        }
        let created = posting.join().map_err(|_| anyhow::anyhow!("the load panicked"))??.created;
        while messages < created {
            ensure!(Instant::now() < deadline, "received {messages} messages for {created} successful POSTs");
            messages += poll_consumers(sockets)?;
        }
        ensure!(messages == created, "received {messages} messages for {created} successful POSTs");
        Ok(created)
    })
}

/// Reads and acknowledges the pending messages of every consumer, and returns their number.
fn poll_consumers(sockets: &mut [ConsumerSocket]) -> Result<u64> {
    std::thread::sleep(POLL_INTERVAL);
    let mut messages = 0;
    sockets.iter_mut().try_for_each(|socket| socket.read_and_ack(|_, _| messages += 1))?;
    Ok(messages)
}
