//! Durable POSTs per second compared with a no-op server, and the latency from POST to delivery.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::Plan;
use crate::gateway::Gateway;
use crate::http_client::{HttpClient, ParsedResponse};
use crate::load::Load;
use crate::noop_server::NoOpServer;
use crate::process::ChildGuard;
use crate::report::{Report, Row, Target, log_progress};
use crate::requests::{MAX_SEQUENCE_NUMBERS, RequestTemplate, SendTimes, TYPES, now, type_filter};
use crate::scenario::Scenario;
use crate::stats::{median, percentile};
use crate::websocket_consumer::BackgroundConsumer;

/// How long the consumer may take to receive everything that was posted.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The number of requests in flight at which the targets apply.
const TARGET_IN_FLIGHT: usize = 64;

/// A processing mode and its target at [`TARGET_IN_FLIGHT`], as a fraction of the no-op server's rate.
struct ProcessingMode {
    name: &'static str,
    min_ratio: f64,
}

const MODES: [ProcessingMode; 2] =
    [ProcessingMode { name: "TRANSIENT", min_ratio: 0.45 }, ProcessingMode { name: "PERSISTENT", min_ratio: 0.30 }];

/// The result of one load against one server.
struct RoundResult {
    rate: f64,
    /// The server's CPU time per POST, in microseconds.
    cpu: f64,
    /// Milliseconds from POST to delivery; empty for the no-op server.
    delays: Vec<f64>,
}

/// The servers, the consumer and the requests that all rounds use.
struct PostBench<'a> {
    plan: &'a Plan,
    gateway: Gateway,
    noop: NoOpServer,
    consumer: BackgroundConsumer,
    sent: Arc<SendTimes>,
    requests: [Arc<[RequestTemplate]>; 2],
}

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    log_progress("posts: setting up");
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let mut bench = PostBench::set_up(plan, Gateway::start(&dir.path().join("data"))?)?;
    bench.rounds(16, 1)?;
    for in_flight in plan.in_flight {
        log_progress(&format!("posts: {in_flight} in flight"));
        let rounds =
            bench.rounds(*in_flight, if *in_flight == TARGET_IN_FLIGHT { plan.target_rounds } else { plan.rounds })?;
        for (at, mode) in MODES.iter().enumerate() {
            mode.report(*in_flight, rounds.iter().map(|round| (&round[0], &round[1 + at])), report);
        }
    }
    let memory = bench.gateway.process.memory()?;
    report.add(Row {
        name: "memory after these POSTs".into(),
        measured: format!("{memory}, peak {:.1} MB", memory.peak),
        ..Row::default()
    });
    drop(bench.consumer);
    bench.gateway.stop()
}

impl PostBench<'_> {
    fn set_up(plan: &Plan, gateway: Gateway) -> Result<PostBench<'_>> {
        let scenario = Scenario::set_up(gateway.http, plan.devices, Some(&type_filter()))?;
        let time = now();
        let requests = MODES.map(|mode| -> Arc<[RequestTemplate]> {
            let typed = scenario.devices.iter().zip(TYPES.iter().cycle());
            typed.map(|(device, type_)| RequestTemplate::single(device, type_, &time, mode.name)).collect()
        });
        // No consumer has connected yet, so this POST leaves no message.
        let response = sample_response(gateway.http, &requests[0][0])?;
        let sent = Arc::new(SendTimes::new());
        let consumer = BackgroundConsumer::connect(gateway.http, &scenario.token, sent.clone())?;
        Ok(PostBench { plan, noop: NoOpServer::start(&response)?, gateway, consumer, sent, requests })
    }

    /// Measures the no-op server and each mode in sequence, `rounds` times.
    fn rounds(&mut self, in_flight: usize, rounds: usize) -> Result<Vec<[RoundResult; 3]>> {
        let mut round = || -> Result<[RoundResult; 3]> {
            let noop = self.load(&self.noop.process, self.noop.http, &self.requests[0], in_flight)?.1;
            Ok([noop, self.run_mode(0, in_flight)?, self.run_mode(1, in_flight)?])
        };
        (0..rounds).map(|_| round()).collect()
    }

    fn run_mode(&mut self, mode: usize, in_flight: usize) -> Result<RoundResult> {
        let (created, round) = self.load(&self.gateway.process, self.gateway.http, &self.requests[mode], in_flight)?;
        let received = self.consumer.take(created, DRAIN_TIMEOUT).context(MODES[mode].name)?;
        Ok(RoundResult { delays: received.delays, ..round })
    }

    fn load(
        &self,
        server: &ChildGuard,
        to: SocketAddr,
        requests: &Arc<[RequestTemplate]>,
        in_flight: usize,
    ) -> Result<(u64, RoundResult)> {
        self.sent.clear();
        let before = server.cpu();
        let load = Load {
            to,
            requests,
            sent: &self.sent,
            in_flight,
            max_messages: MAX_SEQUENCE_NUMBERS,
            per_second: None,
            duration: self.plan.round_duration,
        };
        let posted = load.run()?;
        let cpu = (server.cpu() - before).as_secs_f64() * 1e6 / posted.created as f64;
        Ok((posted.created, RoundResult { rate: posted.per_second(), cpu, delays: Vec::new() }))
    }
}

/// The gateway's raw response to one POST, including the headers.
fn sample_response(to: SocketAddr, request: &RequestTemplate) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    request.write(0, &mut bytes);
    let response = HttpClient::connect(to)?.exchange(&bytes)?;
    let status = ParsedResponse::parse(&response)?.context("incomplete response")?.status;
    ensure!(status == 201, "the first POST failed: {}", String::from_utf8_lossy(&response));
    Ok(response)
}

impl ProcessingMode {
    fn report<'a>(
        &self,
        in_flight: usize,
        rounds: impl Iterator<Item = (&'a RoundResult, &'a RoundResult)>,
        report: &mut Report,
    ) {
        let (noops, ours): (Vec<_>, Vec<_>) = rounds.unzip();
        let ratios: Vec<f64> = ours.iter().zip(&noops).map(|(ours, noop)| ours.rate / noop.rate).collect();
        let target =
            (in_flight == TARGET_IN_FLIGHT).then(|| Target::at_least(median(ratios.iter().copied()), self.min_ratio));
        report.add(Row {
            name: format!("POST {}, {in_flight} in flight", self.name),
            measured: describe_rate(&ours),
            baseline: format!("no-op {}", describe_rate(&noops)),
            ratios,
            target,
        });
        let delay = |rank| median(ours.iter().map(|round| percentile(round.delays.clone(), rank)));
        report.add(Row {
            name: format!("POST to delivery {}, {in_flight} in flight", self.name),
            measured: format!("p50 {:.2} ms, p99 {:.2} ms", delay(0.5), delay(0.99)),
            ..Row::default()
        });
    }
}

fn describe_rate(rounds: &[&RoundResult]) -> String {
    let rate = median(rounds.iter().map(|round| round.rate));
    let cpu = median(rounds.iter().map(|round| round.cpu));
    format!("{rate:.0}/s, {cpu:.1} µs CPU")
}
