//! How long a gateway with a year of history takes until it shows its current values: after a kill, and after an upgrade.
//!
//! `docs/benchmarks.md` and `gateway/benches/README.md` state the numbers in this file.

use anyhow::{Result, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::data_sets::ROOM;
use super::fleet::{Fleet, first_of_sealable_days};
use super::store::{HistoryStore, MEASUREMENTS};
use crate::admin_requests::{exchange, get, put};
use crate::gateway::{Gateway, USER};
use crate::http_client::{self, HttpClient};
use crate::report::Target;
use crate::rounds::flush_disks;
use crate::stats::median;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};

const DEVICES: usize = 4;
const VALUES_PER_MESSAGE: usize = 8;
/// The days in the large store and in the small one.
const DAYS: [usize; 2] = [365, 36];
const QUICK_DAYS: [usize; 2] = [2, 1];
const DAYS_PER_COMPACTION: usize = 60;
const ROUNDS: usize = 11;
const MESSAGES_BEFORE_KILL: usize = 400;
/// "No slower", within the noise of a start.
const MAX_SLOWDOWN: f64 = 1.1;
/// A value that the first device has reported only on the first day.
const RARE: &str = "rare";
const RULE_PATH: &str = "/tidegate/v1/rules/rare";

/// With an earlier binary, that one writes the history, and the current one upgrades it.
pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let [days, fewer_days] = if run.is_quick { QUICK_DAYS } else { DAYS };
    let first_day_ms = first_of_sealable_days(days);
    let fleet =
        &Fleet { data: ROOM.generate(), devices: DEVICES, values_per_message: VALUES_PER_MESSAGE, first_day_ms };
    let testbed = Testbed::new(run)?;
    let mut large = HistoryStore::create_with(&testbed, fleet, run.earlier.as_ref().unwrap_or(&run.current))?;
    large.add_sealed_days(0..fewer_days, DAYS_PER_COMPACTION)?;
    let mut small = large.copy()?;
    large.add_sealed_days(fewer_days..days, DAYS_PER_COMPACTION)?;
    let upgrade = run.earlier.is_some().then(|| measure_upgrade(run, &mut large, first_day_ms)).transpose()?;
    small.binary = &run.current;
    flush_disks()?;

    let messages = fleet.messages(days);
    let mut times = [Vec::new(), Vec::new()];
    for recent in messages.chunks(MESSAGES_BEFORE_KILL).take(ROUNDS) {
        for (store, times) in [&large, &small].into_iter().zip(&mut times) {
            let killed = store.start()?;
            store.post_all(&killed, recent)?;
            let before = read_values(&killed)?;
            drop(killed);
            let gateway = store.start()?;
            ensure!(read_values(&gateway)? == before, "a kill has changed the current values");
            times.push(milliseconds_since_start(&gateway));
            gateway.stop()?;
        }
    }
    let mut row = TableRow::default();
    row.add("start", "after a kill");
    row.add("Tidegate", format!("{days} days: {:.0} ms", median(times[0].clone())));
    row.add("baseline", format!("{fewer_days} days: {:.0} ms", median(times[1].clone())));
    let ratio = row.add_ratios(times[0].iter().zip(&times[1]).map(|(large, small)| large / small).collect());
    row.add_target(Target::at_most(ratio, MAX_SLOWDOWN, ""));
    Ok([row].into_iter().chain(upgrade).collect())
}

/// Fails if the upgrade changes a current value, misses the rare one, or makes a rule fire.
fn measure_upgrade<'a>(run: &'a BenchmarkRun, store: &mut HistoryStore<'a>, first_day_ms: i64) -> Result<TableRow> {
    let earlier = store.start()?;
    let mut http = HttpClient::connect(earlier.http)?;
    let source = &store.sources[0];
    let time = Timestamp::from_millisecond(first_day_ms)?.to_string();
    http.create(
        MEASUREMENTS,
        &json!({"source": {"id": source}, "type": "t", "time": time, RARE: {RARE: {"value": 7}}}),
    )?;
    let rule = json!({"values": {"v": format!("id:{source}/{RARE}")}, "when": "v > 0", "then": [{"event": "Fired"}]});
    put(&mut http, RULE_PATH, &rule)?;
    earlier.stop()?;
    let earlier = store.start()?;
    let mut expected = read_values(&earlier)?;
    let earlier_ms = milliseconds_since_start(&earlier);
    earlier.stop()?;

    store.binary = &run.current;
    let gateway = store.start()?;
    let mut values = read_values(&gateway)?;
    let values_ms = milliseconds_since_start(&gateway);
    let take_rare = |values: &mut [Value]| values.iter_mut().find_map(|device| device.as_object_mut()?.remove(RARE));
    take_rare(&mut expected);
    ensure!(take_rare(&mut values).is_some_and(|rare| rare["value"] == 7), "the upgrade has missed the rare value");
    ensure!(values == expected, "the upgrade has changed the current values from {expected:?} to {values:?}");
    let status = get(&mut HttpClient::connect(gateway.http)?, RULE_PATH)?["status"].take();
    ensure!(status["firings"] == json!([]) && status["instances"][0]["values"]["v"] == 7.0, "the rule shows {status}");

    // The small store has no rule, and loading one would count towards the later starts.
    exchange(&mut HttpClient::connect(gateway.http)?, &http_client::get(USER, RULE_PATH).replacen("GET", "DELETE", 1))?;

    let mut row = TableRow::default();
    row.add("start", "after an upgrade");
    row.add("Tidegate", format!("{values_ms:.0} ms, ready after {} ms", gateway.ready_after.as_millis()));
    row.add("baseline", format!("without the upgrade: {earlier_ms:.0} ms"));
    row.add_ratios(vec![values_ms / earlier_ms]);
    gateway.stop()?;
    Ok(row)
}

/// The values of each device.
fn read_values(gateway: &Gateway) -> Result<Vec<Value>> {
    let list = get(&mut HttpClient::connect(gateway.http)?, "/tidegate/v1/devices")?;
    let values: Vec<_> =
        list["devices"].as_array().into_iter().flatten().map(|device| device["values"].clone()).collect();
    let count: usize = values.iter().filter_map(Value::as_object).map(serde_json::Map::len).sum();
    ensure!(count >= DEVICES * VALUES_PER_MESSAGE, "the gateway shows only {count} values");
    Ok(values)
}

fn milliseconds_since_start(gateway: &Gateway) -> f64 {
    gateway.spawned.elapsed().as_secs_f64() * 1000.0
}
