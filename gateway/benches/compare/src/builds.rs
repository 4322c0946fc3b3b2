//! Compares two gateway binaries on ordinary topics, inputs and rules, to show what a change costs or gains.

use anyhow::Result;

use crate::gateway::GatewayBinary;
use crate::inputs::clients::ReadingLoad;
use crate::inputs::tidegate::{self, Decoder};
use crate::mqtt_brokers::Broker;
use crate::rounds::{Comparison, Rounds, SystemResult, results_row};
use crate::slow_disk::Disk;
use crate::system::System;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};
use crate::{rules, topics};

/// `gateway/benches/README.md` states these numbers.
const ROUNDS: [(Disk, Rounds); 2] = [(Disk::Fast, Rounds::new(15, 1_000)), (Disk::Slow, Rounds::new(15, 1_000))];

/// The run must have an earlier binary.
pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let mut rows = Vec::new();
    for sessions in topics::SESSIONS {
        rows.extend(compare(run, &format!("ordinary topic, {sessions} connected"), |testbed, binary| {
            topics::connect(testbed, Broker::tidegate(testbed, binary)?, sessions)
        })?);
    }
    for decoder in [Decoder::Json, Decoder::Zigbee2Mqtt, Decoder::JavaScript] {
        rows.extend(compare(run, &format!("input with {}", decoder.name()), |testbed, binary| {
            tidegate::start(testbed, binary, decoder, ReadingLoad::SATURATING)
        })?);
    }
    rows.extend(compare(run, "reading to command", |testbed, binary| {
        rules::start_gateway(testbed, binary, rules::SATURATING)
    })?);
    Ok(rows)
}

fn compare<S: System + 'static>(
    run: &BenchmarkRun,
    load: &str,
    start: impl Fn(&Testbed<'_>, &GatewayBinary) -> Result<S>,
) -> Result<Vec<TableRow>> {
    let testbed = Testbed::new(run)?;
    let mut comparison = Comparison::new(&testbed, load);
    for binary in run.binaries() {
        comparison.add(&binary.name, start(&testbed, binary)?);
    }
    let describe =
        |result: &SystemResult| format!("{}, {:.0} B written", result.describe_rate(), result.mean_written_bytes());
    let mut rows = Vec::new();
    for (disk, rounds) in ROUNDS {
        let results = comparison.measure(disk, rounds)?;
        let mut row = results_row(load, disk, &results, describe);
        row.add_ratios(results[0].ratios(&results[1], |round| round.rate));
        rows.push(row);
    }
    Ok(rows)
}
