//! How filtered and sorted lists of managed objects scale with ten times as many devices.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::json;

use crate::Plan;
use crate::gateway::{Gateway, USER};
use crate::http::{Answer, Client, get, post};
use crate::load::Load;
use crate::measurement::{Request, SendTimes};
use crate::report::{Report, Row, note};
use crate::stats::median;

const PATH: &str = "/inventory/managedObjects";
const IN_FLIGHT: usize = 16;
const CREATED_WITHIN: Duration = Duration::from_secs(600);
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
    client: Client,
}

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let [few, many] = plan.inventory;
    let mut few = Inventory::set_up(&folder.path().join("few"), few, report)?;
    let mut many = Inventory::set_up(&folder.path().join("many"), many, report)?;
    // The gateway has closed the first connection, which was idle during the second setup.
    few.client = Client::connect(few.gateway.http)?;
    for (figure, query) in LISTS {
        let mut round = || -> Result<(f64, f64)> { Ok((few.list(query)?, many.list(query)?)) };
        let rounds = (0..plan.rounds).map(|_| round()).collect::<Result<Vec<_>>>()?;
        let (beside, measured): (Vec<f64>, Vec<f64>) = rounds.into_iter().unzip();
        report.add(Row {
            figure: format!("list: {figure}"),
            measured: format!("{} devices {:.1} ms", many.devices, median(measured.iter().copied())),
            beside: format!("{} devices {:.1} ms", few.devices, median(beside.iter().copied())),
            ratios: measured.iter().zip(&beside).map(|(many, few)| many / few).collect(),
            target: None,
        });
    }
    let rounds = (0..plan.rounds).map(|_| Ok((many.post(false)?, many.post(true)?))).collect::<Result<Vec<_>>>()?;
    let (alone, beside): (Vec<f64>, Vec<f64>) = rounds.into_iter().unzip();
    report.add(Row {
        figure: "POST during lists sorted by a value".to_owned(),
        measured: format!("{:.1} ms", median(beside.iter().copied())),
        beside: format!("without lists {:.1} ms", median(alone.iter().copied())),
        ratios: beside.iter().zip(&alone).map(|(beside, alone)| beside / alone).collect(),
        target: None,
    });
    few.gateway.stop()?;
    many.gateway.stop()
}

impl Inventory {
    fn set_up(data: &Path, devices: usize, report: &mut Report) -> Result<Self> {
        note(&format!("lists: {devices} devices"));
        // Raise the limit, because the timed POSTs create more objects.
        let gateway = Gateway::start_with(data, &[("TIDEGATE_LIMITS__OBJECTS_PER_TENANT", "1000000")])?;
        let load = Load {
            to: gateway.http,
            requests: &(0..MODELS).map(device).collect(),
            sent: &Arc::new(SendTimes::new()),
            in_flight: IN_FLIGHT,
            most: devices as u64,
            per_second: None,
            time: CREATED_WITHIN,
        };
        let posted = load.run()?;
        ensure!(posted.created == devices as u64, "only {} of {devices} devices were created", posted.created);
        report.add(Row {
            figure: format!("{devices} devices of 2.9 KB"),
            measured: format!("created at {:.0}/s", posted.per_second()),
            ..Row::default()
        });
        let client = Client::connect(gateway.http)?;
        Ok(Self { devices, gateway, client })
    }

    /// The median time of a POST in milliseconds. If `is_busy`, another client requests the slowest list in a loop.
    fn post(&self, is_busy: bool) -> Result<f64> {
        let ended = AtomicBool::new(false);
        let (_, longest) = LISTS[LISTS.len() - 1];
        std::thread::scope(|scope| {
            let list = || -> Result<()> {
                let mut client = Client::connect(self.gateway.http)?;
                while is_busy && !ended.load(Ordering::Relaxed) {
                    client.exchange(get(USER, &format!("{PATH}?{longest}")).as_bytes())?;
                }
                Ok(())
            };
            let listing = scope.spawn(list);
            let mut client = Client::connect(self.gateway.http)?;
            let request = post(USER, PATH, "Content-Type: application/json\r\n", r#"{"name":"beside"}"#);
            let times = (0..POSTS).map(|_| {
                let begun = Instant::now();
                let answer = client.exchange(request.as_bytes())?;
                let time = begun.elapsed();
                let status = Answer::parse(&answer)?.context("incomplete response")?.status;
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
    fn list(&mut self, query: &str) -> Result<f64> {
        let begun = Instant::now();
        let answer = self.client.exchange(get(USER, &format!("{PATH}?{query}")).as_bytes())?;
        let time = begun.elapsed();
        let status = Answer::parse(&answer)?.context("incomplete response")?.status;
        ensure!(status == 200, "{query}: {}", String::from_utf8_lossy(&answer));
        Ok(time.as_secs_f64() * 1e3)
    }
}

/// A request that creates a device named after the request's sequence number.
fn device(model: usize) -> Request {
    let mut body = json!({"name": "#0000000", "type": format!("model{model}"), "c8y_IsDevice": {}});
    body["c8y_Hardware"] = json!({"model": format!("M{model}"), "revision": "1.0"});
    for fragment in 0..FRAGMENTS {
        body[format!("c8y_Setting{fragment}")] = json!({"value": fragment, "description": "x".repeat(80)});
    }
    Request::new(post(USER, PATH, "Content-Type: application/json\r\n", &body.to_string()).into_bytes())
}
