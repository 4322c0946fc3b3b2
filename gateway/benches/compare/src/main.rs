//! Tidegate beside NATS JetStream and Mosquitto, in interleaved rounds on one machine:
//! `cargo run --release --manifest-path gateway/benches/compare/Cargo.toml`.
//!
//! `nats-server` and `mosquitto` have to be installed; the gateway is built first. A run replaces the table in `docs/benchmarks.md`;
//! `-- --quick` takes about two minutes besides the build and only prints it. `-- --profile NAME` measures the binary of another Cargo profile
//! than `dist`, and the variable `BENCH_BINARY` names another binary. `-- --only-mqtt` shows the rounds of Tidegate over MQTT alone,
//! `-- --only-fanout` how the Messaging API brings messages to many clients.

mod binary;
mod broker;
mod fanout;
mod jetstream;
mod mosquitto;
mod mqtt;
mod system;
mod table;
mod tidegate;
mod tidegate_mqtt;

// What the benchmark `line` has already; it uses all of it.
#[path = "../../suite/consumer.rs"]
#[allow(dead_code, reason = "shared")]
mod consumer;
#[path = "../../suite/gateway.rs"]
#[allow(dead_code, reason = "shared")]
mod gateway;
#[path = "../../suite/http.rs"]
#[allow(dead_code, reason = "shared")]
mod http;
#[path = "../../suite/inbox.rs"]
mod inbox;
#[path = "../../suite/load.rs"]
#[allow(dead_code, reason = "shared")]
mod load;
#[path = "../../suite/measurement.rs"]
#[allow(dead_code, reason = "shared")]
mod measurement;
#[path = "../../suite/process.rs"]
#[allow(dead_code, reason = "shared")]
mod process;
#[path = "../../suite/report.rs"]
#[allow(dead_code, reason = "shared")]
mod report;
#[path = "../../suite/scene.rs"]
#[allow(dead_code, reason = "shared")]
mod scene;
#[path = "../../suite/stats.rs"]
mod stats;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::runtime::{self, Runtime};

use binary::binary;
use jetstream::JetStream;
use measurement::SendTimes;
use mosquitto::Mosquitto;
use report::note;
use system::{Round, System};
use table::{Cell, Table};
use tidegate::{How, Tidegate};
use tidegate_mqtt::TidegateMqtt;

/// How many consumers get each message.
const CONSUMERS: [usize; 3] = [1, 4, 16];
const ROUNDS: usize = 3;
/// With one consumer: the median of three varies by more than the systems differ.
const CLOSE_ROUNDS: usize = 11;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match run(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            note(&format!("failed: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn run(args: &[String]) -> Result<()> {
    let (mut quick, mut only_mqtt, mut only_fanout, mut profile) = (false, false, false, "dist");
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--quick" => quick = true,
            "--only-mqtt" => only_mqtt = true,
            "--only-fanout" => only_fanout = true,
            "--profile" => profile = args.next().context("--profile needs the name of a Cargo profile")?,
            other => bail!("unknown argument {other:?}: --quick, --only-mqtt, --only-fanout, --profile NAME"),
        }
    }
    binary::build(profile)?;
    if only_fanout {
        return fanout::run(quick);
    }
    let time = Duration::from_millis(if quick { 700 } else { 4_000 });
    let mut table = Table::default();
    for consumers in CONSUMERS {
        note(&format!("{consumers} consumers"));
        // On the disk of the build: a temporary folder may be memory.
        let folder = tempfile::tempdir_in(binary().parent().context("the binary has no folder")?)?;
        let count = if consumers == 1 && !quick { CLOSE_ROUNDS } else { ROUNDS };
        table.add(consumers, measure(folder.path(), consumers, count, time, only_mqtt)?);
    }
    if only_mqtt {
        return Ok(());
    }
    let text = table.render();
    if quick { table::print(&text) } else { table::replace(&text) }
}

/// All systems with so many consumers each, or the first alone, one after the other, for `count` rounds.
fn measure(folder: &Path, consumers: usize, count: usize, time: Duration, only_mqtt: bool) -> Result<Vec<Cell>> {
    let runtime = runtime::Builder::new_multi_thread().enable_all().build()?;
    let sent = Arc::new(SendTimes::new());
    let mut systems: Vec<Box<dyn System>> =
        vec![Box::new(TidegateMqtt::start(&folder.join("mqtt"), consumers, &sent, &runtime)?)];
    if !only_mqtt {
        systems.extend(others(folder, consumers, &sent, &runtime)?);
    }
    for system in &systems {
        system::round(system.as_ref(), &sent, time / 2).context(system.name())?;
    }
    let mut rounds: Vec<Vec<Round>> = systems.iter().map(|_| Vec::new()).collect();
    for first in 0..count {
        // Each time another one begins.
        for at in (0..systems.len()).map(|at| (first + at) % systems.len()) {
            let system = systems[at].as_ref();
            let round = system::round(system, &sent, time).context(system.name())?;
            note(&format!("  {}: {round}", system.name()));
            rounds[at].push(round);
        }
    }
    let cell = |(system, rounds): (Box<dyn System>, Vec<Round>)| {
        Ok(Cell { name: system.name(), resident: system.server().memory()?.resident, rounds })
    };
    systems.into_iter().zip(rounds).map(cell).collect()
}

fn others<'a>(
    folder: &Path,
    consumers: usize,
    sent: &Arc<SendTimes>,
    runtime: &'a Runtime,
) -> Result<[Box<dyn System + 'a>; 5]> {
    Ok([
        Box::new(Tidegate::start(&folder.join("singly"), consumers, sent, How::Singly)?),
        Box::new(Tidegate::start(&folder.join("together"), consumers, sent, How::Together)?),
        Box::new(Tidegate::start(&folder.join("filtered"), consumers, sent, How::Filtered)?),
        Box::new(JetStream::start(&folder.join("jetstream"), consumers, sent, runtime)?),
        Box::new(Mosquitto::start(&folder.join("mosquitto"), consumers, sent, runtime)?),
    ])
}
