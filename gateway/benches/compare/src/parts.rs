//! The parts of a run. Each measures the table in the section of `docs/benchmarks.md` that has its name.

use std::io::{self, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Instant;

use anyhow::{Result, anyhow, ensure};

use crate::peer::{INFLUXDB, MOSQUITTO, NATS, NODE_RED, Peer, RUMQTTD, TELEGRAF};
use crate::report::log_progress;
use crate::table::{TableRow, format_table};
use crate::testbed::BenchmarkRun;
use crate::{
    executables, filtered, flash_wear, history, home_assistant, influx, inputs, latency, measurements, modbus, opcua,
    outputs, page, rules, sites, suite_sections, topics,
};

pub(crate) struct Part {
    name: &'static str,
    /// The name that selects this part together with related ones.
    group: &'static str,
    peers: &'static [&'static Peer],
    measure: fn(&BenchmarkRun) -> Result<Vec<TableRow>>,
}

const TARGETS: &str = "targets";
const HISTORY: &str = "history";
const INFLUX: &str = "influx";
const DELIVERY: &str = "delivery";
const SUITE: &str = "suite";

static PARTS: [Part; 25] = [
    Part { name: "latency", group: TARGETS, peers: &[&MOSQUITTO, &NODE_RED], measure: latency::measure },
    Part { name: "topics", group: TARGETS, peers: &[&MOSQUITTO, &RUMQTTD], measure: topics::measure_connected },
    Part { name: "offline", group: TARGETS, peers: &[], measure: topics::measure_offline },
    Part { name: "inputs", group: TARGETS, peers: &[&MOSQUITTO, &NODE_RED], measure: inputs::measure },
    Part { name: "rules", group: TARGETS, peers: &[&MOSQUITTO, &NODE_RED], measure: rules::measure },
    Part { name: "modbus", group: TARGETS, peers: &[&TELEGRAF], measure: modbus::measure },
    Part { name: "opcua", group: TARGETS, peers: &[&TELEGRAF], measure: opcua::measure },
    Part { name: "wear", group: TARGETS, peers: &[], measure: flash_wear::measure },
    Part { name: "sizes", group: HISTORY, peers: &[&INFLUXDB], measure: history::sizes::measure },
    Part { name: "year", group: HISTORY, peers: &[&INFLUXDB], measure: history::year::measure },
    Part { name: "sealing", group: HISTORY, peers: &[], measure: history::sealing::measure },
    Part { name: "starts", group: HISTORY, peers: &[], measure: history::starts::measure },
    Part { name: "influx-writes", group: INFLUX, peers: &[&INFLUXDB], measure: influx::writes::measure },
    Part { name: "influx-panels", group: INFLUX, peers: &[&INFLUXDB], measure: influx::panels::measure },
    Part { name: "influx-import", group: INFLUX, peers: &[], measure: influx::import::measure },
    Part { name: "measurements", group: DELIVERY, peers: &[&NATS], measure: measurements::measure },
    Part { name: "filter", group: DELIVERY, peers: &[], measure: filtered::measure_path },
    Part { name: "tenths", group: DELIVERY, peers: &[&NATS], measure: filtered::measure_tenths },
    Part { name: "replay", group: DELIVERY, peers: &[], measure: history::replay::measure },
    Part { name: "outputs", group: DELIVERY, peers: &[], measure: outputs::measure },
    Part { name: "home-assistant", group: DELIVERY, peers: &[], measure: home_assistant::measure },
    Part { name: "sites", group: DELIVERY, peers: &[], measure: sites::measure },
    Part { name: "resources", group: SUITE, peers: &[], measure: suite_sections::measure_resources },
    Part { name: "plugins", group: SUITE, peers: &[], measure: suite_sections::measure_plugins },
    Part { name: "queries", group: SUITE, peers: &[], measure: suite_sections::measure_queries },
];

/// The parts with these names or in these groups. Without names, all parts.
pub(crate) fn select(names: &[&str]) -> Result<Vec<&'static Part>> {
    let matches = |part: &Part, name: &str| part.name == name || part.group == name;
    for name in names {
        ensure!(
            PARTS.iter().any(|part| matches(part, name)),
            "unknown argument {name:?}; expected --quick, --write, builds, profile LOAD, {TARGETS}, {HISTORY}, \
             {INFLUX}, {DELIVERY}, {SUITE}, {}",
            PARTS.each_ref().map(|part| part.name).join(", ")
        );
    }
    Ok(PARTS.iter().filter(|part| names.is_empty() || names.iter().any(|name| matches(part, name))).collect())
}

/// Reports missing peers and sections before the long builds and measurements, and builds the suite if it is needed.
pub(crate) fn prepare(parts: &[&Part], writes_page: bool) -> Result<()> {
    for part in parts {
        for peer in part.peers {
            peer.label()?;
        }
        if writes_page {
            page::check_section(part.name)?;
        }
    }
    if parts.iter().any(|part| part.group == SUITE) {
        executables::build_suite()?;
    }
    Ok(())
}

/// Prints each table as soon as it is measured. A part that fails keeps its old section, and does not stop the others.
pub(crate) fn measure(run: &BenchmarkRun, parts: &[&Part], writes_page: bool) -> Result<()> {
    let mut failed = Vec::new();
    for part in parts {
        let started = Instant::now();
        let outcome = catch_unwind(AssertUnwindSafe(|| (part.measure)(run)));
        match outcome.unwrap_or_else(|_| Err(anyhow!("the benchmark panicked"))) {
            Ok(rows) => {
                print_section(run, part.name, &rows)?;
                if writes_page {
                    page::write_section(part.name, rows, run)?;
                }
            }
            Err(error) => {
                log_progress(&format!("error: {}: {error:#}", part.name));
                failed.push(part.name);
            }
        }
        log_progress(&format!("{} took {} s", part.name, started.elapsed().as_secs()));
    }
    if writes_page && parts.len() == PARTS.len() {
        page::describe_run_once(&run.description, &failed)?;
    }
    ensure!(failed.is_empty(), "no results for {}", failed.join(", "));
    Ok(())
}

/// Prints a table with the description of the run.
pub(crate) fn print_section(run: &BenchmarkRun, name: &str, rows: &[TableRow]) -> Result<()> {
    writeln!(io::stdout(), "## {name}\n\n{}\n{}", format_table(rows), run.description)?;
    Ok(())
}
