//! Messages with QoS 0 that reach many clients at once, over the Messaging API and over Mosquitto, from one load generator: `-- --only-fanout`.
//!
//! A publisher has only so many messages on their way, and each counts once all subscribers have it.

mod clients;
mod tidegate;

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tokio::runtime;

use self::clients::{Credentials, Round, Shape};
use crate::binary::binary;
use crate::broker;
use crate::process::Guarded;
use crate::report::{Report, Row, Target, note};
use crate::stats::median;

/// What is measured, and how much of Mosquitto's processor time it may take.
const SHAPES: [(Shape, f64); 5] = [
    (Shape { publishers: 1, subscribers: 1, window: 1 }, 1.0),
    (Shape { publishers: 1, subscribers: 1, window: 16 }, 1.0),
    (Shape { publishers: 1, subscribers: 50, window: 16 }, 0.33),
    (Shape { publishers: 1, subscribers: 50, window: 256 }, 0.33),
    (Shape { publishers: 50, subscribers: 50, window: 16 }, 0.33),
];
const ROUNDS: usize = 3;
/// Of one message at a time: the median of three varies by more than the systems differ.
const PING_PONG_ROUNDS: usize = 21;

/// A server that is measured.
struct System {
    server: Guarded,
    address: SocketAddr,
    /// One for each client.
    credentials: Vec<Credentials>,
}

pub(crate) fn run(quick: bool) -> Result<()> {
    let time = Duration::from_millis(if quick { 500 } else { 2_000 });
    // One thread makes the load, so that it is the same for both.
    let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
    let folder = tempfile::tempdir_in(binary().parent().context("the binary has no folder")?)?;
    let systems = [tidegate::start(&folder.path().join("tidegate"))?, mosquitto(&folder.path().join("mosquitto"))?];
    let mut report = Report::default();
    for (shape, most) in SHAPES {
        let mut rounds = [Vec::new(), Vec::new()];
        let count = if shape.window == 1 && !quick { PING_PONG_ROUNDS } else { ROUNDS };
        for number in 0..=count {
            for at in [number % 2, (number + 1) % 2] {
                let System { server, address, credentials } = &systems[at];
                let round = runtime.block_on(clients::round(*address, credentials, shape, time, || server.cpu()))?;
                // The first one warms up.
                if number > 0 {
                    rounds[at].push(round);
                }
            }
        }
        report.add(row(shape, most, &rounds));
    }
    for (system, name) in systems.iter().zip(["Tidegate", "Mosquitto"]) {
        note(&format!("{name}: {:.0} MB", system.server.memory()?.resident));
    }
    report.print()?;
    Ok(())
}

fn row(shape: Shape, most: f64, [tidegate, mosquitto]: &[Vec<Round>; 2]) -> Row {
    let cell = |rounds: &[Round]| {
        let of = |figure: fn(&Round) -> f64| median(rounds.iter().map(figure));
        format!("{:.2} us CPU, {:.0}/s", of(|round| round.cpu), of(|round| round.rate))
    };
    let ratios: Vec<_> = tidegate.iter().zip(mosquitto).map(|(ours, theirs)| ours.cpu / theirs.cpu).collect();
    let Shape { publishers, subscribers, window } = shape;
    Row {
        figure: format!("{publishers} to {subscribers}, {window} on their way"),
        measured: cell(tidegate),
        beside: cell(mosquitto),
        target: Some(Target::at_most(median(ratios.iter().copied()), most, "")),
        ratios,
    }
}

fn mosquitto(folder: &Path) -> Result<System> {
    std::fs::create_dir(folder)?;
    let address = broker::free_address()?;
    let file = folder.join("mosquitto.conf");
    let config = format!(
        "listener {} 127.0.0.1\nallow_anonymous true\nset_tcp_nodelay true\nmax_queued_messages 0\nuser root\n",
        address.port()
    );
    std::fs::write(&file, config)?;
    let server = broker::start(Command::new("mosquitto").arg("-c").arg(&file), folder, address)?;
    let credentials = (0..clients::MOST).map(|number| Credentials { id: format!("c{number}"), password: None });
    Ok(System { server, address, credentials: credentials.collect() })
}
