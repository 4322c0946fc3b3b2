//! Rules: from a reading to its command beside Mosquitto and Node-RED, the cost of idle rules, and trials.
//!
//! `docs/benchmarks.md` and `gateway/benches/README.md` state the numbers in this file.

mod trials;

use anyhow::Result;
use serde_json::{Map, Value, json};

use crate::admin_requests::put;
use crate::gateway::GatewayBinary;
use crate::http_client::HttpClient;
use crate::inputs::clients::{MAX_UNDELIVERED, ReadingLoad, ReadingSystem, Subscriber};
use crate::inputs::node_red;
use crate::inputs::readings::FILTER;
use crate::inputs::tidegate::{self, Decoder};
use crate::latency::{self, PACED};
use crate::mqtt_brokers::Broker;
use crate::report::Target;
use crate::rounds::{Comparison, Rounds, SystemResult, results_row};
use crate::slow_disk::Disk;
use crate::system::DEVICES;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};

/// For each of [`ROUNDS`].
const MIN_RATE_RATIOS: [f64; 2] = [1.6, 0.8];
const MAX_FLUSHES: f64 = 1.3;
const IDLE_RULES: usize = 10_000;
const MAX_IDLE_CPU_RATIO: f64 = 1.2;

const ROUNDS: [(Disk, Rounds); 2] = [(Disk::Fast, Rounds::new(7, 1_500)), (Disk::Slow, Rounds::new(3, 600))];
/// A plug waits for its command before it sends another reading, so each undelivered reading needs its own plug.
pub(crate) const SATURATING: ReadingLoad = ReadingLoad { plugs: MAX_UNDELIVERED, ..ReadingLoad::SATURATING };
/// The default limits are there to stop a load like this one.
const RATE_LIMITS: [(&str, &str); 2] =
    [("TIDEGATE_COMMANDS__PER_SECOND", "1000000"), ("TIDEGATE_RULES__FIRINGS_PER_MINUTE", "1000000")];
const BASELINE: &str = "baseline";
const SITE_PATH: &str = "/tidegate/v1/site";
const COMMAND_FILTER: &str = "cmnd/+/level";

/// Does the same as the rule in [`start_gateway`].
const NODE_RED_FUNCTION: &str = "
if (!(msg.payload.ENERGY.Power > 30)) return null;
return { topic: `cmnd/${msg.topic.split('/')[1]}/level`, payload: { C1: msg.payload.COUNTER.C1 } };
";

pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let mut rows = measure_rate(run)?;
    rows.extend(measure_latency(run)?);
    rows.extend(measure_idle_rules(run)?);
    rows.extend(trials::measure(run)?);
    Ok(rows)
}

/// Each reading causes a command that carries its sequence number.
pub(crate) fn start_gateway(testbed: &Testbed<'_>, binary: &GatewayBinary, load: ReadingLoad) -> Result<ReadingSystem> {
    let gateway = testbed.start_gateway(binary, &RATE_LIMITS)?;
    let level = json!({
        "topic": "cmnd/{device}/level", "payload": r#"{"C1":{value}}"#, "devices": ["plug*"], "confirmation": "sending",
    });
    let decoder = json!({"plugin": "json", "settings": {"device": "{1}", "commands": {"level": level}}});
    let rule = json!({
        "values": {"power": "*/ENERGY.Power", "count": "*/COUNTER.C1"}, "on": "count", "when": "power > 30",
        "then": [{"set": "*/level", "compute": "count"}],
    });
    let site = json!({"inputs": {"plugs": {"topic": FILTER, "decoder": decoder}}, "rules": {"follow": rule}});
    put(&mut HttpClient::connect(gateway.http)?, SITE_PATH, &site)?;
    connect_plugs(testbed, Broker::from_gateway(gateway)?, load)
}

fn connect_plugs(testbed: &Testbed<'_>, broker: Broker, load: ReadingLoad) -> Result<ReadingSystem> {
    let subscriber = Subscriber::Commands { login: broker.login("subscriber"), filter: COMMAND_FILTER };
    ReadingSystem::connect(testbed, broker, Some(subscriber), load)
}

fn compare_with_node_red<'a>(testbed: &'a Testbed<'a>, name: &str, load: ReadingLoad) -> Result<Comparison<'a>> {
    let mut comparison = Comparison::new(testbed, name);
    for binary in testbed.run.binaries() {
        comparison.add(&binary.name, start_gateway(testbed, binary, load)?);
    }
    comparison.add(BASELINE, connect_plugs(testbed, node_red::start_servers(testbed, NODE_RED_FUNCTION)?, load)?);
    Ok(comparison)
}

fn measure_rate(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let name = "reading to command, rate";
    let testbed = Testbed::new(run)?;
    let mut comparison = compare_with_node_red(&testbed, name, SATURATING)?;
    let mut rows = Vec::new();
    for ((disk, rounds), min_ratio) in ROUNDS.into_iter().zip(MIN_RATE_RATIOS) {
        let results = comparison.measure(disk, rounds)?;
        results[0].ensure_flushed()?;
        let mut row = results_row(name, disk, &results, SystemResult::describe_rate);
        let ratio = row.add_ratios(results[0].ratios(&results[results.len() - 1], |round| round.rate));
        row.add_target(Target::at_least(ratio, min_ratio));
        rows.push(row);
    }
    Ok(rows)
}

fn measure_latency(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let name = "reading to command, latency";
    let testbed = Testbed::new(run)?;
    let mut comparison = compare_with_node_red(&testbed, name, PACED)?;
    let mut rows = Vec::new();
    for (disk, rounds) in latency::ROUNDS {
        let results = comparison.measure(disk, rounds)?;
        rows.push(latency::latency_row(run, name, disk, &results, MAX_FLUSHES, None));
    }
    Ok(rows)
}

/// The rules read other values of the plugs that publish, which is harder than reading other devices.
fn measure_idle_rules(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let name = format!("{IDLE_RULES} rules on other values");
    let testbed = Testbed::new(run)?;
    let gateway = testbed.start_gateway(&run.current, &[])?;
    tidegate::create_input(&gateway, Decoder::Json)?;
    let rules: Map<String, Value> =
        (0..IDLE_RULES).map(|number| (format!("idle{number}"), idle_rule(number))).collect();
    put(&mut HttpClient::connect(gateway.http)?, SITE_PATH, &json!({"rules": rules}))?;
    let consumer = Some(tidegate::create_consumer(&gateway)?);
    let load = ReadingLoad::SATURATING;

    let mut comparison = Comparison::new(&testbed, &name);
    comparison
        .add(&run.current.name, ReadingSystem::connect(&testbed, Broker::from_gateway(gateway)?, consumer, load)?);
    comparison.add(BASELINE, tidegate::start(&testbed, &run.current, Decoder::Json, load)?);
    let (disk, rounds) = ROUNDS[0];
    let results = comparison.measure(disk, rounds)?;
    let mut row = results_row(&format!("{name}, CPU time"), disk, &results, SystemResult::describe_rate);
    let ratio = row.add_ratios(results[0].ratios(&results[1], |round| round.server_cpu));
    row.add_target(Target::at_most(ratio, MAX_IDLE_CPU_RATIO, ""));
    Ok(vec![row, results_row(&format!("{name}, peak memory"), disk, &results, SystemResult::describe_peak_memory)])
}

fn idle_rule(number: usize) -> Value {
    json!({
        "values": {"v": format!("plug{}/other{}", number % DEVICES, number / DEVICES)},
        "when": format!("v > {number}"),
        "then": [{"alarm": "Too high: {v}"}],
    })
}
