//! Memory use for the largest requests, and restart time with a large backlog.

use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::Plan;
use crate::consumer::Socket;
use crate::gateway::Gateway;
use crate::http::{Answer, Client};
use crate::load::Load;
use crate::measurement::{Request, SendTimes, type_filter};
use crate::report::{Report, Row, Target, note};
use crate::scene::{Scene, device};

const BULK: usize = 1_000;
const LARGE: [usize; 2] = [4, 40];
/// The most measurements that one request may have. Together they take about 16 MB.
const MOST_MEASUREMENTS: usize = 10_000;
const MEASUREMENT_BYTES: usize = 1_600;
const FILLED_WITHIN: Duration = Duration::from_secs(600);
const FIRST_FRAME_WITHIN: Duration = Duration::from_secs(60);

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    large_bodies(folder.path(), report)?;
    backlog(plan, &folder.path().join("backlog"), report)
}

/// Measures peak memory for concurrent requests of the maximum size. Requests that time out waiting for the body budget
/// are refused, and could be retried.
fn large_bodies(folder: &Path, report: &mut Report) -> Result<()> {
    let mut of_few = None;
    for count in LARGE {
        note(&format!("footprint: {count} bodies of 16 MB"));
        let gateway = Gateway::start(&folder.join(format!("large{count}")))?;
        let source = device(&mut Client::connect(gateway.http)?, 0)?;
        let request = Request::large(&source, MOST_MEASUREMENTS, MEASUREMENT_BYTES);
        let send = || {
            let answer = Client::connect(gateway.http)?.exchange(&request)?;
            Ok(Answer::parse(&answer)?.context("incomplete response")?.status)
        };
        let statuses: Vec<Result<u16>> = thread::scope(|scope| {
            let senders: Vec<_> = (0..count).map(|_| scope.spawn(send)).collect();
            senders.into_iter().map(|sender| sender.join().expect("invariant: a sender does not panic")).collect()
        });
        let stored = statuses.iter().filter(|status| matches!(status, Ok(201))).count();
        ensure!(stored > 0, "no large request was stored: {:?}", statuses.first());
        let peak = gateway.process.memory()?.peak;
        let few = *of_few.get_or_insert(peak);
        report.add(Row {
            figure: format!("{count} bodies of 16 MB at once"),
            measured: format!("peak {peak:.0} MB, {} refused", count - stored),
            beside: format!("{} bodies: peak {few:.0} MB", LARGE[0]),
            ratios: vec![peak / few],
            ..Row::default()
        });
        gateway.stop()?;
    }
    Ok(())
}

/// Fills the backlog of a disconnected consumer, then restarts the gateway after a clean stop and after a kill.
fn backlog(plan: &Plan, data: &Path, report: &mut Report) -> Result<()> {
    note(&format!("footprint: a backlog of {}", plan.backlog));
    let gateway = Gateway::start(data)?;
    let scene = Scene::set_up(gateway.http, BULK, Some(&type_filter()))?;
    Socket::connect(gateway.http, &scene.token)?.leave()?;
    fill(plan, &gateway, &scene, report)?;
    gateway.stop()?;

    let gateway = Gateway::start(data)?;
    first_frame(plan, &gateway, &scene, "after a clean stop", report)?;
    drop(gateway);
    let gateway = Gateway::start(data)?;
    first_frame(plan, &gateway, &scene, "after a kill", report)?;
    gateway.stop()
}

fn fill(plan: &Plan, gateway: &Gateway, scene: &Scene, report: &mut Report) -> Result<()> {
    let requests = plan.backlog.div_ceil(BULK as u64);
    let load = Load {
        to: gateway.http,
        requests: &[Request::bulk(&scene.devices, "TRANSIENT")].into(),
        sent: &Arc::new(SendTimes::new()),
        in_flight: 4,
        most: requests,
        per_second: None,
        time: FILLED_WITHIN,
    };
    let posted = load.run()?;
    ensure!(posted.created == requests, "only {} of {requests} bulk requests within {FILLED_WITHIN:?}", posted.created);
    let memory = gateway.process.memory()?;
    report.add(Row {
        figure: format!("bulk POSTs of {BULK} TRANSIENT, 4 in flight"),
        measured: format!("{:.0} messages/s, then RSS {:.1} MB", posted.per_second() * BULK as f64, memory.resident),
        ..Row::default()
    });
    Ok(())
}

fn first_frame(plan: &Plan, gateway: &Gateway, scene: &Scene, how: &str, report: &mut Report) -> Result<()> {
    let came: Instant = Socket::connect(gateway.http, &scene.token)?.first_notification(FIRST_FRAME_WITHIN)?;
    let seconds = came.duration_since(gateway.spawned).as_secs_f64();
    report.add(Row {
        figure: format!("first delivery from a backlog of {} {how}", plan.backlog),
        measured: format!("{seconds:.3} s, ready after {:.3} s", gateway.ready_after.as_secs_f64()),
        target: Some(Target::at_most(seconds, 2.0, " s")),
        ..Row::default()
    });
    Ok(())
}
