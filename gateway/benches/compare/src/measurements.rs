//! The throughput of measurements that are sent to Cumulocity's APIs, compared with NATS JetStream.
//!
//! `docs/benchmarks.md` and `gateway/benches/README.md` state the numbers in this file.

use anyhow::Result;

use crate::jetstream::{FlushPolicy, JetStream};
use crate::peer::NATS;
use crate::rounds::{Comparison, Rounds, SystemResult, results_row};
use crate::slow_disk::Disk;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};
use crate::tidegate_http::TidegateHttp;
use crate::tidegate_mqtt::{self, PERSISTENT_TOPIC, TRANSIENT_TOPIC};

const CONSUMERS: [(&str, usize); 2] = [("1 consumer", 1), ("4 consumers", 4)];
const FAST_ROUNDS: Rounds = Rounds::new(3, 1_000);
const SLOW_ROUNDS: Rounds = Rounds::new(3, 600);
const NATS_SYNC_ALWAYS: &str = "NATS, sync always";

pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let nats = NATS.label()?;
    let mut rows = Vec::new();
    for (load, consumers) in CONSUMERS {
        let testbed = Testbed::new(run)?;
        let mut comparison = Comparison::new(&testbed, load);
        comparison.add("MQTT", tidegate_mqtt::start(&testbed, consumers, TRANSIENT_TOPIC)?);
        comparison.add("MQTT, with history", tidegate_mqtt::start(&testbed, consumers, PERSISTENT_TOPIC)?);
        comparison.add("HTTP", TidegateHttp::start(&testbed, consumers, 1)?);
        comparison.add("HTTP, 16 per request", TidegateHttp::start(&testbed, consumers, 16)?);
        comparison.add(&nats, JetStream::start(&testbed, consumers, FlushPolicy::Default)?);
        comparison.add(NATS_SYNC_ALWAYS, JetStream::start(&testbed, consumers, FlushPolicy::Always)?);
        let results = comparison.measure(Disk::Fast, FAST_ROUNDS)?;
        rows.push(results_row(load, Disk::Fast, &results, SystemResult::describe_rate));

        // The slow disk cannot delay NATS. That only matters for the server that waits for its flushes.
        comparison.stop(NATS_SYNC_ALWAYS);
        let results = comparison.measure(Disk::Slow, SLOW_ROUNDS)?;
        let (gateways, peer) = results.split_at(results.len() - 1);
        gateways.iter().try_for_each(SystemResult::ensure_flushed)?;
        let mut row = results_row(load, Disk::Slow, gateways, SystemResult::describe_rate);
        row.add(&nats, format!("{:.0}/s, not delayed", peer[0].median(|round| round.rate)));
        row.add(NATS_SYNC_ALWAYS, "not measured");
        rows.push(row);
    }
    Ok(rows)
}
