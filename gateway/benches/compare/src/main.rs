//! Measures the tables of `docs/benchmarks.md`, most of them side by side with other brokers. Run it in the
//! repository's root: `cargo run --release --manifest-path gateway/benches/compare/Cargo.toml`. That page describes the
//! method and how to install the peers. `gateway/benches/README.md` lists the arguments and environment variables.

mod admin_requests;
mod builds;
mod executables;
mod filtered;
mod flash_wear;
mod history;
mod home_assistant;
mod influx;
mod inputs;
mod jetstream;
mod latency;
mod measurements;
mod modbus;
mod mqtt_brokers;
mod mqtt_clients;
mod observed_rounds;
mod opcua;
mod outputs;
mod page;
mod parts;
mod peer;
mod rounds;
mod rules;
mod sites;
mod slow_disk;
mod suite_sections;
mod system;
mod table;
mod tenths;
mod testbed;
mod tidegate_http;
mod tidegate_mqtt;
mod topics;

// Modules of the suite. This crate uses only some of their items.
#[path = "../../suite/gateway.rs"]
#[allow(dead_code, reason = "used by the suite")]
mod gateway;
#[path = "../../suite/http_client.rs"]
#[allow(dead_code, reason = "used by the suite")]
mod http_client;
#[path = "../../suite/inbox.rs"]
mod inbox;
#[path = "../../suite/load.rs"]
#[allow(dead_code, reason = "used by the suite")]
mod load;
#[path = "../../suite/process.rs"]
#[allow(dead_code, reason = "used by the suite")]
mod process;
#[path = "../../suite/report.rs"]
#[allow(dead_code, reason = "used by the suite")]
mod report;
#[path = "../../suite/requests.rs"]
#[allow(dead_code, reason = "used by the suite")]
mod requests;
#[path = "../../suite/scenario.rs"]
#[allow(dead_code, reason = "used by the suite")]
mod scenario;
#[path = "../../suite/stats.rs"]
mod stats;
#[path = "../../suite/websocket_consumer.rs"]
#[allow(dead_code, reason = "used by the suite")]
mod websocket_consumer;

use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};

use executables::binary;
use gateway::GatewayBinary;
use inputs::clients::ReadingLoad;
use inputs::tidegate::{self, Decoder};
use mqtt_brokers::Broker;
use report::log_progress;
use testbed::{BenchmarkRun, Testbed};

fn main() -> ExitCode {
    if let Err(error) = run_command() {
        log_progress(&format!("failed: {error:#}"));
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run_command() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let (flags, names): (Vec<&str>, Vec<&str>) =
        args.iter().map(String::as_str).partition(|arg| ["--quick", "--write"].contains(arg));
    let is_quick = flags.contains(&"--quick");
    let writes_page = flags.contains(&"--write");
    ensure!(!(is_quick && writes_page), "the results of --quick are too imprecise for --write");
    match names[..] {
        ["builds" | "profile", ..] if writes_page => bail!("the page has no section for {}", names[0]),
        ["builds"] => compare_builds(is_quick),
        ["profile", load] => profile(load, 1, is_quick),
        ["profile", load @ ("topics" | "offline" | "rumqttd"), sessions] => {
            profile(load, sessions.parse().context("invalid number of sessions")?, is_quick)
        }
        _ => {
            let parts = parts::select(&names)?;
            let earlier = executables::earlier_gateway()?;
            parts::prepare(&parts, writes_page)?;
            let run = BenchmarkRun::prepare(executables::build_gateway()?, earlier, is_quick)?;
            parts::measure(&run, &parts, writes_page)
        }
    }
}

fn compare_builds(is_quick: bool) -> Result<()> {
    const USAGE: &str = "name two binaries, as in BENCH_BINARIES=before=PATH,after=PATH";
    let list = std::env::var("BENCH_BINARIES").context(USAGE)?;
    let (before, after) = list.split_once(',').context(USAGE)?;
    let before = GatewayBinary::parse(before).context(USAGE)?;
    let after = GatewayBinary::parse(after).context(USAGE)?;
    executables::set_gateway(std::path::absolute(after.file())?);
    let run = BenchmarkRun::prepare(after, Some(before), is_quick)?;
    parts::print_section(&run, "builds", &builds::measure(&run)?)
}

fn profile(load: &str, sessions: usize, is_quick: bool) -> Result<()> {
    let decoder = match load {
        "json" => Some(Decoder::Json),
        "javascript" => Some(Decoder::JavaScript),
        "rules" | "topics" | "offline" | "rumqttd" => None,
        _ => bail!("the load must be json, javascript, rules, topics, offline or rumqttd, not {load:?}"),
    };
    let run = BenchmarkRun::prepare(executables::build_gateway()?, None, is_quick)?;
    let testbed = Testbed::new(&run)?;
    if let Some(decoder) = decoder {
        return rounds::profile(&testbed, tidegate::start(&testbed, &run.current, decoder, ReadingLoad::SATURATING)?);
    }
    if load == "rules" {
        return rounds::profile(&testbed, rules::start_gateway(&testbed, &testbed.run.current, rules::SATURATING)?);
    }
    let broker = if load == "rumqttd" { Broker::rumqttd(&testbed)? } else { Broker::tidegate(&testbed, &run.current)? };
    if load == "offline" {
        topics::add_offline_session(&testbed, &broker)?;
    }
    rounds::profile(&testbed, topics::connect(&testbed, broker, sessions)?)
}
