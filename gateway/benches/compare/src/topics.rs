//! The throughput of ordinary MQTT topics, with connected sessions only and with one more that is offline.
//!
//! `docs/benchmarks.md` and `gateway/benches/README.md` state the numbers in this file.

use anyhow::Result;

use crate::mqtt_brokers::Broker;
use crate::mqtt_clients::{MqttSystem, leave_session};
use crate::peer::{MOSQUITTO, RUMQTTD};
use crate::report::Target;
use crate::rounds::{Comparison, Rounds, SystemResult, results_row};
use crate::slow_disk::Disk;
use crate::stats::median;
use crate::system::Selection;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};

const TOPIC: &str = "measurements";
/// The numbers of connected sessions.
pub(crate) const SESSIONS: [usize; 3] = [1, 4, 16];
/// The target, as a multiple of rumqttd's rate.
const MIN_RATIO: f64 = 1.0;
const ROUNDS: [(Disk, Rounds); 2] = [(Disk::Fast, Rounds::new(5, 800)), (Disk::Slow, Rounds::new(3, 400))];

pub(crate) fn measure_connected(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let mut rows = Vec::new();
    let mut memory_row = None;
    for sessions in SESSIONS {
        let load = format!("{sessions} connected");
        let testbed = Testbed::new(run)?;
        let mut comparison = Comparison::new(&testbed, &load);
        for binary in run.binaries() {
            comparison.add(&binary.name, connect(&testbed, Broker::tidegate(&testbed, binary)?, sessions)?);
        }
        comparison.add(&MOSQUITTO.label()?, connect(&testbed, Broker::mosquitto(&testbed)?, sessions)?);
        comparison.add(&RUMQTTD.label()?, connect(&testbed, Broker::rumqttd(&testbed)?, sessions)?);
        for (disk, rounds) in ROUNDS {
            let results = comparison.measure(disk, rounds)?;
            let rumqttd = &results[results.len() - 1];
            let mut row = results_row(&load, disk, &results, SystemResult::describe_rate);
            let ratio = row.add_ratios(results[0].ratios(rumqttd, |round| round.rate));
            if disk == Disk::Fast {
                row.add_target(Target::at_least(ratio, MIN_RATIO));
            }
            rows.push(row);
            if memory_row.is_none() {
                let name = format!("peak memory, {load}");
                memory_row = Some(results_row(&name, disk, &results, SystemResult::describe_peak_memory));
            }
        }
    }
    rows.extend(memory_row);
    Ok(rows)
}

pub(crate) fn measure_offline(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let mut rows = Vec::new();
    for sessions in SESSIONS {
        let load = format!("{sessions} connected, 1 offline");
        let testbed = Testbed::new(run)?;
        let mut comparison = Comparison::new(&testbed, &load);
        for binary in run.binaries() {
            let broker = Broker::tidegate(&testbed, binary)?;
            add_offline_session(&testbed, &broker)?;
            comparison.add(&binary.name, connect(&testbed, broker, sessions)?);
        }
        for (disk, rounds) in ROUNDS {
            let results = comparison.measure(disk, rounds)?;
            results.iter().try_for_each(SystemResult::ensure_flushed)?;
            let mut row = results_row(&load, disk, &results, SystemResult::describe_rate);
            if let [current, earlier] = &results[..]
                && disk == Disk::Fast
            {
                let ratio = median(current.ratios(earlier, |round| round.rate));
                row.add_target(Target::at_least(ratio, 1.0));
            }
            rows.push(row);
        }
    }
    Ok(rows)
}

pub(crate) fn add_offline_session(testbed: &Testbed<'_>, broker: &Broker) -> Result<()> {
    testbed.runtime.block_on(leave_session(broker.address, broker.login("offline"), TOPIC))
}

/// Connects one publisher, and persistent sessions that subscribe to its topic.
pub(crate) fn connect(testbed: &Testbed<'_>, broker: Broker, sessions: usize) -> Result<MqttSystem> {
    let consumers =
        (0..sessions).map(|number| (broker.login(&format!("consumer{number}")), TOPIC.to_owned())).collect();
    MqttSystem::connect(testbed, broker, TOPIC, consumers, Selection::All)
}
