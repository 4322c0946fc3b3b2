//! How filtered and sorted lists of managed objects scale with ten times as many devices.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::json;

use crate::Plan;
use crate::gateway::{Gateway, USER};
use crate::http_client::{HttpClient, ParsedResponse, get, post};
use crate::load::Load;
use crate::report::{Report, Row, log_progress};
use crate::requests::{RequestTemplate, SendTimes};
use crate::stats::median;

const PATH: &str = "/inventory/managedObjects";
const IN_FLIGHT: usize = 16;
const CREATE_TIMEOUT: Duration = Duration::from_secs(600);
/// The number of distinct device models.
const MODELS: usize = 100;
const FRAGMENTS: usize = 20;
/// The number of POSTs that are timed during a slow list.
const POSTS: usize = 500;

/// The name and the query string of each list.
const LISTS: [(&str, &str); 11] = [
    ("first page", ""),
    ("page 1000", "currentPage=1000"),
    ("devices sorted by name", "q=$filter=+$orderby=name%20desc"),
    ("one type, counted", "type=model7&withTotalPages=true"),
    ("one name", "query=name%20eq%20'%230000777'"),
    ("substring of the name", "query=name%20eq%20'*777*'"),
    ("text search", "text=0000777"),
    ("absent fragment, sorted by name", "query=has(c8y_None)%20$orderby=name"),
    (
        "filtered and sorted by last update",
        "query=lastUpdated.date%20gt%20'2026-01-01T00:00:00Z'%20$orderby=lastUpdated%20desc",
    ),
    ("value without a match", "query=c8y_Hardware.model%20eq%20'none'"),
    ("all sorted by a value", "query=$orderby=c8y_Hardware.model"),
];

/// A gateway that holds `devices` devices.
struct Inventory {
    devices: usize,
    gateway: Gateway,
    client: HttpClient,
}

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let [few, many] = plan.inventory;
    let mut few = Inventory::set_up(&dir.path().join("few"), few, report)?;
    let mut many = Inventory::set_up(&dir.path().join("many"), many, report)?;
    // The gateway has closed the first connection, which was idle during the second setup.
    few.client = HttpClient::connect(few.gateway.http)?;
    for (name, query) in LISTS {
        let mut round = || -> Result<(f64, f64)> { Ok((few.time_list(query)?, many.time_list(query)?)) };
        let rounds = (0..plan.rounds).map(|_| round()).collect::<Result<Vec<_>>>()?;
        let (baseline, measured): (Vec<f64>, Vec<f64>) = rounds.into_iter().unzip();
        report.add(Row {
            name: format!("list: {name}"),
            measured: format!("{} devices {:.1} ms", many.devices, median(measured.iter().copied())),
            baseline: format!("{} devices {:.1} ms", few.devices, median(baseline.iter().copied())),
            ratios: measured.iter().zip(&baseline).map(|(many, few)| many / few).collect(),
            target: None,
        });
    }
    let rounds =
        (0..plan.rounds).map(|_| Ok((many.time_post(false)?, many.time_post(true)?))).collect::<Result<Vec<_>>>()?;
    let (idle, busy): (Vec<f64>, Vec<f64>) = rounds.into_iter().unzip();
    report.add(Row {
        name: "POST during lists sorted by a value".to_owned(),
        measured: format!("{:.1} ms", median(busy.iter().copied())),
        baseline: format!("without lists {:.1} ms", median(idle.iter().copied())),
        ratios: busy.iter().zip(&idle).map(|(busy, idle)| busy / idle).collect(),
        target: None,
    });
    few.gateway.stop()?;
    many.gateway.stop()
}

impl Inventory {
    fn set_up(data: &Path, devices: usize, report: &mut Report) -> Result<Self> {
        log_progress(&format!("lists: {devices} devices"));
        // Raise the limit, because the timed POSTs create more objects.
        let gateway = Gateway::start_with(data, &[("TIDEGATE_LIMITS__OBJECTS_PER_TENANT", "1000000")])?;
        let load = Load {
            to: gateway.http,
            requests: &(0..MODELS).map(device_request).collect(),
            sent: &Arc::new(SendTimes::new()),
            in_flight: IN_FLIGHT,
            max_messages: devices as u64,
            per_second: None,
            duration: CREATE_TIMEOUT,
        };
        let posted = load.run()?;
        ensure!(posted.created == devices as u64, "only {} of {devices} devices were created", posted.created);
        report.add(Row {
            name: format!("{devices} devices of 2.9 KB"),
            measured: format!("created at {:.0}/s", posted.per_second()),
            ..Row::default()
        });
        let client = HttpClient::connect(gateway.http)?;
        Ok(Self { devices, gateway, client })
    }

    /// The median time of a POST in milliseconds. If `is_busy`, another client requests the slowest list in a loop.
    fn time_post(&self, is_busy: bool) -> Result<f64> {
        let ended = AtomicBool::new(false);
        let (_, slowest) = LISTS[LISTS.len() - 1];
        std::thread::scope(|scope| {
            let list = || -> Result<()> {
                let mut client = HttpClient::connect(self.gateway.http)?;
                while is_busy && !ended.load(Ordering::Relaxed) {
                    client.exchange(get(USER, &format!("{PATH}?{slowest}")).as_bytes())?;
                }
                Ok(())
            };
            let listing = scope.spawn(list);
            let mut client = HttpClient::connect(self.gateway.http)?;
            let request = post(USER, PATH, "Content-Type: application/json\r\n", r#"{"name":"beside"}"#);
            let times = (0..POSTS).map(|_| {
                let started = Instant::now();
                let response = client.exchange(request.as_bytes())?;
                let time = started.elapsed();
                let status = ParsedResponse::parse(&response)?.context("incomplete response")?.status;
                ensure!(status == 201, "a POST was refused: {status}");
                Ok(time.as_secs_f64() * 1e3)
            });
            let times = times.collect::<Result<Vec<_>>>();
            ended.store(true, Ordering::Relaxed);
            listing.join().map_err(|_| anyhow!("the list thread panicked"))??;
            Ok(median(times?))
        })
    }

    /// The time of one list request, in milliseconds.
    fn time_list(&mut self, query: &str) -> Result<f64> {
        let started = Instant::now();
        let response = self.client.exchange(get(USER, &format!("{PATH}?{query}")).as_bytes())?;
        let time = started.elapsed();
        let status = ParsedResponse::parse(&response)?.context("incomplete response")?.status;
        ensure!(status == 200, "{query}: {}", String::from_utf8_lossy(&response));
        Ok(time.as_secs_f64() * 1e3)
    }
}

/// A request that creates a device named after the request's sequence number.
fn device_request(model: usize) -> RequestTemplate {
    let mut body = json!({"name": "#0000000", "type": format!("model{model}"), "c8y_IsDevice": {}});
    body["c8y_Hardware"] = json!({"model": format!("M{model}"), "revision": "1.0"});
    for fragment in 0..FRAGMENTS {
        body[format!("c8y_Setting{fragment}")] = json!({"value": fragment, "description": "x".repeat(80)});
    }
    RequestTemplate::new(post(USER, PATH, "Content-Type: application/json\r\n", &body.to_string()).into_bytes())
}
