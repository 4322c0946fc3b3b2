//! The throughput of inputs, compared with Mosquitto and Node-RED.
//!
//! `docs/benchmarks.md` and `gateway/benches/README.md` state the numbers in this file.

pub(crate) mod clients;
pub(crate) mod node_red;
pub(crate) mod readings;
pub(crate) mod tidegate;

use anyhow::{Context as _, Result};

use self::clients::ReadingLoad;
use self::tidegate::Decoder;
use crate::peer::{MOSQUITTO, NODE_RED};
use crate::report::Target;
use crate::rounds::{Comparison, Rounds, SystemResult, results_row};
use crate::slow_disk::Disk;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};

/// Each decoder, and its target as a multiple of Node-RED's rate.
const DECODERS: [(Decoder, f64); 2] = [(Decoder::Json, 4.0), (Decoder::JavaScript, 1.3)];
const MIN_SLOW_JSON_RATIO: f64 = 0.9;
const ROUNDS: [(Disk, Rounds); 2] = [(Disk::Fast, Rounds::new(5, 1_500)), (Disk::Slow, Rounds::new(3, 600))];

pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let testbed = Testbed::new(run)?;
    let mut comparison = Comparison::new(&testbed, "inputs with `json`, and with JavaScript");
    for (decoder, _) in DECODERS {
        for binary in run.binaries() {
            comparison.add(&binary.name, tidegate::start(&testbed, binary, decoder, ReadingLoad::SATURATING)?);
        }
    }
    let peers = format!("{} and {}", MOSQUITTO.label()?, NODE_RED.label()?);
    comparison.add(&peers, node_red::start(&testbed, ReadingLoad::SATURATING)?);
    let mut rows = Vec::new();
    let mut memory_rows = Vec::new();
    for (disk, rounds) in ROUNDS {
        let results = comparison.measure(disk, rounds)?;
        let (node_red, gateways) = results.split_last().context("no results")?;
        gateways.iter().try_for_each(SystemResult::ensure_flushed)?;
        for ((decoder, min_ratio), gateways) in DECODERS.into_iter().zip(gateways.chunks(run.binaries().count())) {
            let columns = || gateways.iter().chain([node_red]);
            let mut row = results_row(decoder.name(), disk, columns(), SystemResult::describe_rate);
            let ratio = row.add_ratios(gateways[0].ratios(node_red, |round| round.rate));
            if disk == Disk::Fast {
                row.add_target(Target::at_least(ratio, min_ratio));
                let name = format!("peak memory, {}", decoder.name());
                memory_rows.push(results_row(&name, disk, columns(), SystemResult::describe_peak_memory));
            } else if matches!(decoder, Decoder::Json) {
                row.add_target(Target::at_least(ratio, MIN_SLOW_JSON_RATIO));
            }
            rows.push(row);
        }
    }
    rows.extend(memory_rows);
    Ok(rows)
}
