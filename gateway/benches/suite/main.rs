//! The gateway's benchmarks. `cargo bench --bench suite` measures every published result in one run on one machine.
//!
//! Each measurement alternates with its baseline in interleaved rounds. The table shows each target and whether it was
//! met.
//!
//! - `-- --quick` takes only a few minutes.
//! - `-- PART` runs one of `posts`, `plugins`, `filters`, `box`, `wear`, `footprint`, `scale`, `lists`, `devices`,
//!   `entities`, `queries` and `streams`.
//! - `-- soak` runs only on request, for `BENCH_MINUTES` (default 10). So does `-- builds`, which compares binaries.
//! - `BENCH_BACKLOG` sets the size of the backlog at the restart (default 1,000,000 messages).
//! - `BENCH_BINARY` names a binary to measure instead of this build's.
//! - `cargo bench --profile dist --bench suite` measures the binary of the packages.

mod builds;
mod chart;
mod entity_notifications;
mod entity_queries;
mod filters;
mod flash_wear;
mod footprint;
mod gateway;
mod http_client;
mod inbox;
mod inventory_lists;
mod load;
mod measurement_lists;
mod mqtt_consumer;
mod mqtt_devices;
mod mqtt_sink;
mod noop_server;
mod plugins;
mod posts;
mod process;
mod report;
mod requests;
mod scale;
mod scenario;
mod soak;
mod startup_and_memory;
mod stats;
mod streams;
mod websocket_consumer;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};

use report::Report;

/// The gateway's allocator, because plugins are measured in this process.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The parts to run, and the sizes, durations and repetitions of the measurements.
struct Plan {
    parts: Vec<Part>,
    devices: usize,
    /// Rows that each device sends over MQTT, one per second.
    rows: usize,
    in_flight: &'static [usize],
    rounds: usize,
    /// Rounds for the POST results that have a target. The median of three rounds varies by more than their margin to
    /// the target.
    target_rounds: usize,
    round_duration: Duration,
    starts: usize,
    /// How long disk writes are counted.
    wear_duration: Duration,
    backlog: u64,
    /// Numbers of non-matching subscriptions.
    subscriptions: [usize; 2],
    /// Consumers that are connected at the same time.
    connected_consumers: usize,
    /// The number of devices, or entities, in the two gateways whose lists are compared.
    inventory: [usize; 2],
    /// The number of measurements in the two gateways whose lists are compared.
    measurements: [usize; 2],
    /// The number of latest values in the two streams that are compared. Their logs are compared with ten times as many
    /// records.
    latest_values: [usize; 2],
    soak_duration: Duration,
}

#[derive(Clone, Copy, PartialEq)]
enum Part {
    Posts,
    Plugins,
    Filters,
    Resources,
    Wear,
    Builds,
    Footprint,
    Scale,
    Lists,
    Devices,
    Entities,
    Queries,
    Streams,
    Soak,
}

impl Plan {
    fn from_args(args: &[String]) -> Result<Self> {
        let quick = args.iter().any(|arg| arg == "--quick");
        let mut parts = Vec::new();
        for arg in args {
            match arg.as_str() {
                "posts" => parts.push(Part::Posts),
                "plugins" => parts.push(Part::Plugins),
                "filters" => parts.push(Part::Filters),
                "box" => parts.push(Part::Resources),
                "wear" => parts.push(Part::Wear),
                "builds" => parts.push(Part::Builds),
                "footprint" => parts.push(Part::Footprint),
                "scale" => parts.push(Part::Scale),
                "lists" => parts.push(Part::Lists),
                "devices" => parts.push(Part::Devices),
                "entities" => parts.push(Part::Entities),
                "queries" => parts.push(Part::Queries),
                "streams" => parts.push(Part::Streams),
                "soak" => parts.push(Part::Soak),
                // Cargo adds `--bench`.
                "--quick" | "--bench" => {}
                other => {
                    bail!(
                        "unknown argument {other:?}: --quick, posts, plugins, filters, box, wear, builds, footprint, scale, lists, devices, entities, queries, streams, soak"
                    )
                }
            }
        }
        if parts.is_empty() {
            parts = vec![
                Part::Posts,
                Part::Plugins,
                Part::Filters,
                Part::Resources,
                Part::Wear,
                Part::Footprint,
                Part::Scale,
                Part::Lists,
                Part::Devices,
                Part::Entities,
                Part::Queries,
                Part::Streams,
            ];
        }
        let minutes: f64 = env_number("BENCH_MINUTES")?.unwrap_or(10.0);
        Ok(Self {
            parts,
            devices: 1_000,
            rows: if quick { 5 } else { 60 },
            in_flight: &[1, 16, 64, 256],
            rounds: 3,
            target_rounds: if quick { 3 } else { 21 },
            round_duration: Duration::from_millis(if quick { 500 } else { 3_000 }),
            starts: if quick { 3 } else { 9 },
            wear_duration: Duration::from_secs(if quick { 20 } else { 120 }),
            backlog: env_number("BENCH_BACKLOG")?.unwrap_or(if quick { 100_000 } else { 1_000_000 }),
            subscriptions: if quick { [100, 1_000] } else { [1_000, 10_000] },
            connected_consumers: if quick { 100 } else { 1_000 },
            measurements: if quick { [10_000, 100_000] } else { [100_000, 1_000_000] },
            inventory: if quick { [1_000, 10_000] } else { [10_000, 100_000] },
            latest_values: if quick { [1_000, 10_000] } else { [10_000, 100_000] },
            soak_duration: Duration::from_secs_f64(minutes * 60.0),
        })
    }

    fn run(&self, report: &mut Report) -> Result<()> {
        for part in &self.parts {
            match part {
                Part::Posts => posts::measure(self, report)?,
                Part::Plugins => plugins::measure(self, report)?,
                Part::Filters => filters::measure(self, report)?,
                Part::Resources => startup_and_memory::measure(self, report)?,
                Part::Wear => flash_wear::measure(self, report)?,
                Part::Builds => builds::measure(self, report)?,
                Part::Footprint => footprint::measure(self, report)?,
                Part::Scale => scale::measure(self, report)?,
                Part::Lists => {
                    inventory_lists::measure(self, report)?;
                    measurement_lists::measure(self, report)?;
                }
                Part::Devices => mqtt_devices::measure(self, report)?,
                Part::Entities => entity_notifications::measure(self, report)?,
                Part::Queries => entity_queries::measure(self, report)?,
                Part::Streams => streams::measure(self, report)?,
                Part::Soak => soak::measure(self, report)?,
            }
        }
        Ok(())
    }
}

/// Parses an optional number from an environment variable.
fn env_number<T: FromStr>(name: &str) -> Result<Option<T>> {
    let Ok(text) = std::env::var(name) else { return Ok(None) };
    text.parse().map(Some).map_err(|_| anyhow!("{name} is not a number"))
}

/// The binary to measure: this build's, unless `BENCH_BINARY` names another.
fn binary() -> &'static Path {
    static BINARY: LazyLock<PathBuf> =
        LazyLock::new(|| std::env::var_os("BENCH_BINARY").map_or(env!("CARGO_BIN_EXE_tidegate").into(), PathBuf::from));
    &BINARY
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let outcome = match args.split_first() {
        Some((first, headers)) if first == noop_server::ARGUMENT => noop_server::serve(headers),
        _ => bench(&args),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            report::log_progress(&format!("failed: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Runs the benchmarks. The results so far are printed even if a later part fails.
fn bench(args: &[String]) -> Result<()> {
    let plan = Plan::from_args(args)?;
    let mut report = Report::default();
    let outcome = plan.run(&mut report);
    report.print()?;
    outcome
}
