//! How long a single message takes to reach a connected subscriber.
//!
//! `docs/benchmarks.md` and `gateway/benches/README.md` state the numbers in this file.

use anyhow::Result;
use rumqttc::QoS;

use crate::inputs::clients::{ReadingLoad, ReadingSystem, Subscriber};
use crate::inputs::node_red;
use crate::inputs::tidegate::{self, Decoder};
use crate::mqtt_brokers::Broker;
use crate::peer::MOSQUITTO;
use crate::report::Target;
use crate::rounds::{Comparison, Rounds, SystemResult, results_row};
use crate::slow_disk::Disk;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};

/// Long enough for five messages of [`PACED`].
const ROUND_MILLISECONDS: u64 = 420;
pub(crate) const ROUNDS: [(Disk, Rounds); 2] =
    [(Disk::Fast, Rounds::new(3, ROUND_MILLISECONDS)), (Disk::Slow, Rounds::new(5, ROUND_MILLISECONDS))];
const ONE_IN_FLIGHT: ReadingLoad = ReadingLoad { plugs: 1, in_flight: 1, ..ReadingLoad::SATURATING };
pub(crate) const PACED: ReadingLoad = ReadingLoad { per_second: Some(10.0), ..ONE_IN_FLIGHT };

// The targets on the slow disk. The ratios are to Mosquitto.
const MAX_LIVE_FLUSHES: f64 = 0.1;
const MAX_LIVE_LATENCY_RATIO: f64 = 2.0;
const MAX_DECODED_FLUSHES: f64 = 1.2;
const MIN_RATE_RATIO: f64 = 0.4;

#[derive(Clone, Copy, PartialEq)]
enum Route {
    /// The subscriber receives the published message.
    Live,
    /// The same, while an input also reads the topic.
    LiveWithInput,
    /// The subscriber receives the measurement that the message is decoded to.
    Decoded,
}

const CASES: [(&str, Route, ReadingLoad); 6] = [
    ("QoS 0, retained", Route::Live, ReadingLoad { qos: QoS::AtMostOnce, retain: true, ..PACED }),
    ("QoS 1, retained", Route::Live, ReadingLoad { retain: true, ..PACED }),
    ("QoS 0, also read by an input", Route::LiveWithInput, ReadingLoad { qos: QoS::AtMostOnce, ..PACED }),
    ("QoS 1, also read by an input", Route::LiveWithInput, PACED),
    ("QoS 1, decoded, to a consumer", Route::Decoded, PACED),
    ("QoS 1, one in flight", Route::Live, ONE_IN_FLIGHT),
];

pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let mut rows = Vec::new();
    for (name, route, load) in CASES {
        let testbed = Testbed::new(run)?;
        let mut comparison = start_systems(&testbed, name, route, load)?;
        for (disk, rounds) in ROUNDS {
            let results = comparison.measure(disk, rounds)?;
            rows.push(match load.per_second {
                Some(_) if route == Route::Decoded => latency_row(run, name, disk, &results, MAX_DECODED_FLUSHES, None),
                Some(_) => latency_row(run, name, disk, &results, MAX_LIVE_FLUSHES, Some(MAX_LIVE_LATENCY_RATIO)),
                None => rate_row(name, disk, &results),
            });
        }
    }
    Ok(rows)
}

/// Starts the gateways, and then Mosquitto.
fn start_systems<'a>(testbed: &'a Testbed<'a>, name: &str, route: Route, load: ReadingLoad) -> Result<Comparison<'a>> {
    let connect_live = |broker: Broker| {
        let subscriber = Subscriber::Readings(broker.login("subscriber"));
        ReadingSystem::connect(testbed, broker, Some(subscriber), load)
    };
    let mut comparison = Comparison::new(testbed, name);
    for binary in testbed.run.binaries() {
        let system = if route == Route::Decoded {
            tidegate::start(testbed, binary, Decoder::Json, load)?
        } else {
            let gateway = testbed.start_gateway(binary, &[])?;
            if route == Route::LiveWithInput {
                tidegate::create_input(&gateway, Decoder::Json)?;
            }
            connect_live(Broker::from_gateway(gateway)?)?
        };
        comparison.add(&binary.name, system);
    }
    let peer = match route {
        Route::Decoded => node_red::start(testbed, load)?,
        Route::Live | Route::LiveWithInput => connect_live(Broker::mosquitto(testbed)?)?,
    };
    comparison.add(&MOSQUITTO.label()?, peer);
    Ok(comparison)
}

/// The targets apply to the slow disk.
pub(crate) fn latency_row(
    run: &BenchmarkRun,
    name: &str,
    disk: Disk,
    results: &[SystemResult],
    max_flushes: f64,
    max_ratio: Option<f64>,
) -> TableRow {
    let latency = |result: &SystemResult| result.median(|round| round.latency);
    let flushes = |result: &SystemResult| latency(result) / run.slow_flush_ms;
    let mut row = results_row(name, disk, results, |result| match disk {
        Disk::Fast => format!("{:.2} ms", latency(result)),
        Disk::Slow => format!("{:.2} ms, {:.2} flush times", latency(result), flushes(result)),
    });
    let current = &results[0];
    let mosquitto = &results[results.len() - 1];
    let ratio = row.add_ratios(current.ratios(mosquitto, |round| round.latency));
    if disk == Disk::Slow {
        row.add_target(Target::at_most(flushes(current), max_flushes, " flush times"));
        if let Some(max_ratio) = max_ratio {
            row.add_target(Target::at_most(ratio, max_ratio, ""));
        }
    }
    row
}

fn rate_row(name: &str, disk: Disk, results: &[SystemResult]) -> TableRow {
    let mut row = results_row(name, disk, results, SystemResult::describe_rate);
    let mosquitto = &results[results.len() - 1];
    let ratio = row.add_ratios(results[0].ratios(mosquitto, |round| round.rate));
    if disk == Disk::Slow {
        row.add_target(Target::at_least(ratio, MIN_RATE_RATIO));
    }
    row
}
