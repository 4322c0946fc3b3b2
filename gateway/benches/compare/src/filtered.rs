//! The path from devices through a subscription's filter to consumers.
//!
//! `docs/benchmarks.md` and `gateway/benches/README.md` state the numbers in this file.

use anyhow::{Context as _, Result};
use serde_json::json;

use crate::admin_requests::exchange;
use crate::gateway::USER;
use crate::http_client::{HttpClient, post};
use crate::inputs::clients::{ReadingLoad, ReadingSystem, Subscriber};
use crate::inputs::tidegate::{Decoder, create_input};
use crate::jetstream::JetStream;
use crate::mqtt_brokers::Broker;
use crate::mqtt_clients::{Login, MqttSystem};
use crate::peer::NATS;
use crate::report::Target;
use crate::rounds::{Comparison, Rounds, SystemResult, results_row};
use crate::scenario::{create_token, subscribe_with_plugins};
use crate::slow_disk::Disk;
use crate::system::Selection;
use crate::table::TableRow;
use crate::tenths::{LIMIT, WATCHED_VALUES};
use crate::testbed::{BenchmarkRun, Testbed};
use crate::tidegate_mqtt::{PERSISTENT_TOPIC, TRANSIENT_TOPIC};

const ROUNDS: [(Disk, Rounds); 2] = [(Disk::Fast, Rounds::new(5, 1_500)), (Disk::Slow, Rounds::new(3, 600))];
const MIN_RATIO_TO_NATS: f64 = 2.0;
const SCRIPT: &str = "(message) => message.values['ENERGY.Power'] > 0";

/// Readings pass the `json` decoder and a filter that accepts all of them.
pub(crate) fn measure_path(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let testbed = Testbed::new(run)?;
    let mut comparison = Comparison::new(&testbed, "from a device through a filter to a consumer");
    comparison.add("Rust filter", start_path(&testbed, false)?);
    comparison.add("JavaScript filter", start_path(&testbed, true)?);
    let mut rows = Vec::new();
    for (disk, rounds) in ROUNDS {
        let results = comparison.measure(disk, rounds)?;
        results.iter().try_for_each(SystemResult::ensure_flushed)?;
        rows.push(results_row("rate", disk, &results, SystemResult::describe_rate));
        if disk == Disk::Fast {
            rows.push(results_row("peak memory", disk, &results, SystemResult::describe_peak_memory));
        }
    }
    Ok(rows)
}

fn start_path(testbed: &Testbed<'_>, is_script: bool) -> Result<ReadingSystem> {
    let gateway = testbed.start_gateway(&testbed.run.current, &[])?;
    create_input(&gateway, Decoder::Json)?;
    let mut http = HttpClient::connect(gateway.http)?;
    let filter = if is_script {
        let path = "/tidegate/v1/plugins?name=on&world=filter";
        exchange(&mut http, &post(USER, path, "Content-Type: text/javascript\r\n", SCRIPT)).context(path)?;
        json!({"plugin": "on"})
    } else {
        json!({"plugin": "threshold", "settings": {"value": "ENERGY.Power", "above": 0}})
    };
    let (login, topic) = subscribe(&mut http, "on", &filter)?;
    let consumer = Subscriber::Measurements { login, topic };
    ReadingSystem::connect(testbed, Broker::from_gateway(gateway)?, Some(consumer), ReadingLoad::SATURATING)
}

/// Returns the login and the topic of the subscription's consumer.
fn subscribe(http: &mut HttpClient, name: &str, filter: &serde_json::Value) -> Result<(Login, String)> {
    subscribe_with_plugins(http, name, &json!({"filters": [filter]}))?;
    let token = create_token(http, name, name)?;
    let login = Login { client_id: name.to_owned(), credentials: Some((String::new(), token)) };
    Ok((login, format!("notification2/{name}")))
}

/// Four consumers want a tenth of the messages each. Those of NATS get all messages, and filter them themselves.
pub(crate) fn measure_tenths(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let testbed = Testbed::new(run)?;
    let mut comparison = Comparison::new(&testbed, "four filtered consumers");
    comparison.add("Tidegate", start_tenths(&testbed, TRANSIENT_TOPIC)?);
    comparison.add("Tidegate with history", start_tenths(&testbed, PERSISTENT_TOPIC)?);
    comparison.add(&NATS.label()?, JetStream::start_filtering(&testbed)?);
    let mut rows = Vec::new();
    for (disk, rounds) in ROUNDS {
        let results = comparison.measure(disk, rounds)?;
        let (nats, gateways) = results.split_last().context("no results")?;
        let mut row = results_row("4 consumers", disk, gateways, SystemResult::describe_rate);
        if disk == Disk::Fast {
            row.add(&nats.name, nats.describe_rate());
            let ratio = row.add_ratios(gateways[0].ratios(nats, |round| round.rate));
            row.add_target(Target::at_least(ratio, MIN_RATIO_TO_NATS));
        } else {
            row.add(&nats.name, format!("{:.0}/s, not delayed", nats.median(|round| round.rate)));
        }
        rows.push(row);
    }
    Ok(rows)
}

fn start_tenths(testbed: &Testbed<'_>, topic: &'static str) -> Result<MqttSystem> {
    let gateway = testbed.start_gateway(&testbed.run.current, &[])?;
    let mut http = HttpClient::connect(gateway.http)?;
    let mut consumers = Vec::new();
    for (number, watched) in WATCHED_VALUES.iter().enumerate() {
        let filter = json!({"plugin": "threshold", "settings": {"value": watched.pointer, "above": LIMIT}});
        consumers.push(subscribe(&mut http, &format!("high{number}"), &filter)?);
    }
    MqttSystem::connect(testbed, Broker::from_gateway(gateway)?, topic, consumers, Selection::Tenths)
}
