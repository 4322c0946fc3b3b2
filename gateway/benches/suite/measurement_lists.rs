//! How lists, charts and deletion of measurements scale with ten times as many measurements.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::Plan;
use crate::gateway::{Gateway, USER};
use crate::http_client::{HttpClient, ParsedResponse, get, post, request};
use crate::report::{Report, Row, log_progress};
use crate::scenario::create_device;
use crate::stats::median;

const PATH: &str = "/measurement/measurements";
const DEVICES: usize = 100;
const TYPES: usize = 10;
/// Measurements per request.
const BULK: usize = 2_000;
/// The measurements are spread over 300 days, starting on 1 January.
const TIME_SPAN_SECONDS: usize = 300 * 24 * 60 * 60;

/// The name and the query string of each list. `{}` is replaced by a device id.
const LISTS: [(&str, &str); 7] = [
    ("newest of a device", "?source={}"),
    ("one type of a device", "?source={}&type=t3"),
    ("one type of all devices", "?type=t3"),
    ("page 50 of a device", "?source={}&currentPage=50&pageSize=20"),
    ("one month of a device, oldest first", "?source={}&dateFrom=2026-03-01&dateTo=2026-04-01&revert=false"),
    ("a fragment of all devices, counted", "?valueFragmentType=c8y_T&withTotalPages=true"),
    ("daily series for one year", "/series?source={}&dateFrom=2026-01-01&dateTo=2027-01-01&aggregationInterval=1d"),
];

/// A gateway that holds `count` measurements.
struct History {
    count: usize,
    gateway: Gateway,
    device: String,
}

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let [few, many] = plan.measurements;
    let few = History::set_up(&dir.path().join("few"), few)?;
    let many = History::set_up(&dir.path().join("many"), many)?;
    let mut compare = |name: &str, rounds: usize, time_request: &dyn Fn(&History) -> Result<f64>| -> Result<()> {
        let rounds =
            (0..rounds).map(|_| Ok((time_request(&few)?, time_request(&many)?))).collect::<Result<Vec<_>>>()?;
        let (baseline, measured): (Vec<f64>, Vec<f64>) = rounds.into_iter().unzip();
        report.add(Row {
            name: format!("measurements: {name}"),
            measured: format!("{} measurements {:.1} ms", many.count, median(measured.iter().copied())),
            baseline: format!("{} measurements {:.1} ms", few.count, median(baseline.iter().copied())),
            ratios: measured.iter().zip(&baseline).map(|(many, few)| many / few).collect(),
            target: None,
        });
        Ok(())
    };
    for (name, query) in LISTS {
        compare(name, plan.rounds, &|history| {
            history.time_request(&get(USER, &format!("{PATH}{}", query.replace("{}", &history.device))))
        })?;
    }
    compare("deletion of a tenth, by type", 1, &|history| {
        history.time_request(&request("DELETE", USER, &format!("{PATH}?dateFrom=1970-01-01&type=t3")))
    })?;
    few.gateway.stop()?;
    many.gateway.stop()
}

impl History {
    fn set_up(data: &Path, count: usize) -> Result<Self> {
        log_progress(&format!("lists: {count} measurements"));
        // The measurements have fixed dates, which the default retention will pass.
        let gateway = Gateway::start_with(data, &[("TIDEGATE_RETENTION__MEASUREMENTS_DAYS", "36500")])?;
        let mut client = HttpClient::connect(gateway.http)?;
        let devices = (0..DEVICES).map(|number| create_device(&mut client, number)).collect::<Result<Vec<_>>>()?;
        let start: jiff::Timestamp = "2026-01-01T00:00:00Z".parse()?;
        for first in (0..count).step_by(BULK) {
            let measurements = (first..first + BULK).map(|number| {
                let time = start + jiff::SignedDuration::from_secs((number * (TIME_SPAN_SECONDS / count)) as i64);
                json!({
                    "source": {"id": devices[number % DEVICES]},
                    "type": format!("t{}", number / DEVICES % TYPES),
                    "time": time.to_string(),
                    "c8y_T": {"T": {"value": number % 50, "unit": "C"}},
                })
            });
            let body = json!({"measurements": measurements.collect::<Vec<_>>()}).to_string();
            let response = client.exchange(post(USER, PATH, "Content-Type: application/json\r\n", &body).as_bytes())?;
            let status = ParsedResponse::parse(&response)?.context("incomplete response")?.status;
            ensure!(status == 201, "the measurements were refused: {}", String::from_utf8_lossy(&response));
        }
        let device = devices.into_iter().nth(7).context("no device")?;
        Ok(Self { count, gateway, device })
    }

    /// The time of one request, in milliseconds.
    fn time_request(&self, request: &str) -> Result<f64> {
        let mut client = HttpClient::connect(self.gateway.http)?;
        let started = Instant::now();
        let response = client.exchange(request.as_bytes())?;
        let time = started.elapsed();
        let status = ParsedResponse::parse(&response)?.context("incomplete response")?.status;
        ensure!(matches!(status, 200 | 204), "{}", String::from_utf8_lossy(&response));
        Ok(time.as_secs_f64() * 1e3)
    }
}
