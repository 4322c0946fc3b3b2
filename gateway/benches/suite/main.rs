//! The gateway's benchmarks: `cargo bench --bench suite`. `docs/benchmarks.md` describes the method.
//!
//! Each measurement alternates with its baseline in interleaved rounds. The table shows each target and whether it was
//! met.
//!
//! - `-- PART...` runs only the named [`PARTS`]. `builds`, `filters`, `queues` and `soak` run only by name.
//! - `-- --quick` uses short rounds and less data, and takes only a few minutes.
//! - `-- --publish` uses the rounds that `docs/benchmarks.md` states, and prints the rows as JSON. The `compare` crate
//!   runs the suite in this way to write that page.
//! - `BENCH_MINUTES` sets the duration of `soak` (default 10).
//! - `BENCH_BACKLOG` sets the size of the backlog at the restart (default 1,000,000 messages).
//! - `BENCH_BINARY` names a binary to measure instead of this build's.
//! - `BENCH_KAFKA` is the address of a Kafka broker. Without it, `kafka` is skipped.

mod broker;
mod builds;
mod chart;
mod device_list;
mod entity_notifications;
mod entity_queries;
mod filters;
mod footprint;
mod gateway;
mod http_client;
mod inbox;
mod inventory_lists;
mod kafka;
mod load;
mod measurement_lists;
mod mqtt_consumer;
mod mqtt_devices;
mod mqtt_sink;
mod plugins;
mod process;
mod queues;
mod report;
mod requests;
mod scenario;
mod soak;
mod startup_and_memory;
mod stats;
mod stream_client;
mod streams;
mod websocket_consumer;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};

use report::{Report, log_progress};

/// The gateway's allocator, because plugins are measured in this process.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The parts to run, and the sizes, durations and repetitions of the measurements.
struct Plan {
    parts: Vec<Part>,
    prints_json: bool,
    devices: usize,
    /// Rows that each device sends over MQTT, one per second.
    rows: usize,
    rounds: usize,
    /// Rounds for comparing builds. The median of three rounds varies by more than builds differ.
    build_rounds: usize,
    /// Rounds for the NGSI-LD queries that read every entity, which take seconds each.
    scan_rounds: usize,
    round_duration: Duration,
    starts: usize,
    backlog: u64,
    /// MQTT clients whose memory is measured.
    idle_clients: usize,
    /// The number of devices, or entities, in the two gateways whose lists are compared.
    inventory: [usize; 2],
    /// The number of measurements in the two gateways whose lists are compared.
    measurements: [usize; 2],
    /// The number of latest values in the two streams that are compared. Their logs are compared with ten times as many
    /// records, and so are the Kafka topics that are replayed.
    latest_values: [usize; 2],
    soak_duration: Duration,
}

/// The name of a part on the command line, and the function that measures it.
type Part = (&'static str, fn(&Plan, &mut Report) -> Result<()>);

const PARTS: [Part; 15] = [
    ("plugins", plugins::measure),
    ("box", startup_and_memory::measure),
    ("footprint", footprint::measure),
    ("lists", measure_lists),
    ("values", device_list::measure),
    ("devices", mqtt_devices::measure),
    ("broker", broker::measure),
    ("entities", entity_notifications::measure),
    ("queries", entity_queries::measure),
    ("streams", streams::measure),
    ("kafka", kafka::measure),
    ("builds", builds::measure),
    ("queues", queues::measure),
    ("filters", filters::measure),
    ("soak", soak::measure),
];
/// Parts that run only when they are named.
const OPT_IN_PARTS: [&str; 4] = ["builds", "filters", "queues", "soak"];

fn measure_lists(plan: &Plan, report: &mut Report) -> Result<()> {
    inventory_lists::measure(plan, report)?;
    measurement_lists::measure(plan, report)
}

impl Plan {
    fn from_args(args: &[String]) -> Result<Self> {
        let mut quick = false;
        let mut publish = false;
        let mut parts = Vec::new();
        for arg in args {
            match arg.as_str() {
                "--quick" => quick = true,
                "--publish" => publish = true,
                // Cargo adds `--bench`.
                "--bench" => {}
                other => match PARTS.into_iter().find(|(name, _)| *name == other) {
                    Some(part) => parts.push(part),
                    None => {
                        let names = PARTS.map(|(name, _)| name).join(", ");
                        bail!("unknown argument {other:?}; expected --quick, --publish, {names}")
                    }
                },
            }
        }
        if parts.is_empty() {
            parts.extend(PARTS.into_iter().filter(|(name, _)| !OPT_IN_PARTS.contains(name)));
        }
        let minutes: f64 = env_number("BENCH_MINUTES")?.unwrap_or(10.0);
        let plan = Self {
            parts,
            prints_json: publish,
            devices: 1_000,
            rows: if quick { 5 } else { 60 },
            rounds: 3,
            build_rounds: if quick { 3 } else { 21 },
            scan_rounds: 3,
            round_duration: Duration::from_millis(if quick { 500 } else { 3_000 }),
            starts: if quick { 3 } else { 9 },
            backlog: env_number("BENCH_BACKLOG")?.unwrap_or(if quick { 100_000 } else { 1_000_000 }),
            idle_clients: if quick { 1_000 } else { 10_000 },
            measurements: if quick { [10_000, 100_000] } else { [100_000, 1_000_000] },
            inventory: if quick { [1_000, 10_000] } else { [10_000, 100_000] },
            latest_values: if quick { [1_000, 10_000] } else { [10_000, 100_000] },
            soak_duration: Duration::from_secs_f64(minutes * 60.0),
        };
        Ok(if publish && !quick { plan.shortened_for_publishing() } else { plan })
    }

    /// Keeps the data sizes, but uses fewer and shorter rounds. `docs/benchmarks.md` states these numbers.
    fn shortened_for_publishing(self) -> Self {
        Self { scan_rounds: 1, round_duration: Duration::from_secs(1), starts: 5, ..self }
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
    match bench(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log_progress(&format!("failed: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Runs the benchmarks. A part that fails does not stop the others.
fn bench(args: &[String]) -> Result<()> {
    let plan = Plan::from_args(args)?;
    std::fs::create_dir_all(env!("CARGO_TARGET_TMPDIR"))?;
    let (mut report, mut failures) = (Report::new(plan.prints_json), Vec::new());
    for (name, measure) in &plan.parts {
        if let Err(error) = measure(&plan, &mut report) {
            failures.push(format!("{name}: {error:#}"));
        }
    }
    report.print()?;
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}
