//! Memory use for the largest requests, and restart time with a large backlog.

use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::Plan;
use crate::gateway::Gateway;
use crate::http_client::{HttpClient, ParsedResponse};
use crate::load::Load;
use crate::report::{Report, Row, Target, log_progress};
use crate::requests::{RequestTemplate, SendTimes, type_filter};
use crate::scenario::{Scenario, create_device};
use crate::websocket_consumer::ConsumerSocket;

const BULK: usize = 1_000;
const CONCURRENT_LARGE_REQUESTS: [usize; 2] = [4, 40];
/// The most measurements that one request may have. Together they take about 16 MB.
const MAX_MEASUREMENTS: usize = 10_000;
const MEASUREMENT_BYTES: usize = 1_600;
const FILL_TIMEOUT: Duration = Duration::from_secs(600);
const FIRST_FRAME_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    large_bodies(dir.path(), report)?;
    backlog(plan, &dir.path().join("backlog"), report)
}

/// Measures peak memory for concurrent requests of the maximum size. Requests that time out waiting for the body budget
/// are refused, and could be retried.
fn large_bodies(dir: &Path, report: &mut Report) -> Result<()> {
    let mut baseline_peak = None;
    for count in CONCURRENT_LARGE_REQUESTS {
        log_progress(&format!("footprint: {count} bodies of 16 MB"));
        let gateway = Gateway::start(&dir.join(format!("large{count}")))?;
        let source = create_device(&mut HttpClient::connect(gateway.http)?, 0)?;
        let request = RequestTemplate::large(&source, MAX_MEASUREMENTS, MEASUREMENT_BYTES);
        let send = || {
            let response = HttpClient::connect(gateway.http)?.exchange(&request)?;
            Ok(ParsedResponse::parse(&response)?.context("incomplete response")?.status)
        };
        let statuses: Vec<Result<u16>> = thread::scope(|scope| {
            let senders: Vec<_> = (0..count).map(|_| scope.spawn(send)).collect();
            senders.into_iter().map(|sender| sender.join().expect("invariant: a sender does not panic")).collect()
        });
        let stored = statuses.iter().filter(|status| matches!(status, Ok(201))).count();
        ensure!(stored > 0, "no large request was stored: {:?}", statuses.first());
        let peak = gateway.process.memory()?.peak;
        let baseline = *baseline_peak.get_or_insert(peak);
        report.add(Row {
            name: format!("{count} bodies of 16 MB at once"),
            measured: format!("peak {peak:.0} MB, {} refused", count - stored),
            baseline: format!("{} bodies: peak {baseline:.0} MB", CONCURRENT_LARGE_REQUESTS[0]),
            ratios: vec![peak / baseline],
            ..Row::default()
        });
        gateway.stop()?;
    }
    Ok(())
}

/// Fills the backlog of a disconnected consumer, then restarts the gateway after a clean stop and after a kill.
fn backlog(plan: &Plan, data: &Path, report: &mut Report) -> Result<()> {
    log_progress(&format!("footprint: a backlog of {}", plan.backlog));
    let gateway = Gateway::start(data)?;
    let scenario = Scenario::set_up(gateway.http, BULK, Some(&type_filter()))?;
    ConsumerSocket::connect(gateway.http, &scenario.token)?.close()?;
    fill(plan, &gateway, &scenario, report)?;
    gateway.stop()?;

    let gateway = Gateway::start(data)?;
    first_frame(plan, &gateway, &scenario, "after a clean stop", report)?;
    drop(gateway);
    let gateway = Gateway::start(data)?;
    first_frame(plan, &gateway, &scenario, "after a kill", report)?;
    gateway.stop()
}

fn fill(plan: &Plan, gateway: &Gateway, scenario: &Scenario, report: &mut Report) -> Result<()> {
    let requests = plan.backlog.div_ceil(BULK as u64);
    let load = Load {
        to: gateway.http,
        requests: &[RequestTemplate::bulk(&scenario.devices, "TRANSIENT")].into(),
        sent: &Arc::new(SendTimes::new()),
        in_flight: 4,
        max_messages: requests,
        per_second: None,
        duration: FILL_TIMEOUT,
    };
    let posted = load.run()?;
    ensure!(posted.created == requests, "only {} of {requests} bulk requests within {FILL_TIMEOUT:?}", posted.created);
    let memory = gateway.process.memory()?;
    report.add(Row {
        name: format!("bulk POSTs of {BULK} TRANSIENT, 4 in flight"),
        measured: format!("{:.0} messages/s, then {memory}", posted.per_second() * BULK as f64),
        ..Row::default()
    });
    Ok(())
}

fn first_frame(plan: &Plan, gateway: &Gateway, scenario: &Scenario, label: &str, report: &mut Report) -> Result<()> {
    let arrived: Instant =
        ConsumerSocket::connect(gateway.http, &scenario.token)?.first_notification(FIRST_FRAME_TIMEOUT)?;
    let seconds = arrived.duration_since(gateway.spawned).as_secs_f64();
    report.add(Row {
        name: format!("first delivery from a backlog of {} {label}", plan.backlog),
        measured: format!("{seconds:.3} s, ready after {:.3} s", gateway.ready_after.as_secs_f64()),
        target: Some(Target::at_most(seconds, 2.0, " s")),
        ..Row::default()
    });
    Ok(())
}
