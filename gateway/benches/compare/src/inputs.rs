//! Inputs: decoding compared with Mosquitto and Node-RED, and the cost of many inputs and of many open windows.
//!
//! `docs/benchmarks.md` states the numbers in this file.

mod clients;
mod decoding;
mod node_red;
mod readings;
mod tidegate;
mod windows;

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use tokio::runtime::Runtime;

use self::decoding::DecodingSystem;
use self::tidegate::{Decoder, InputGateway};
use self::windows::WindowSystem;
use crate::builds::BuildComparison;
use crate::executables::data_dir;
use crate::gateway::GatewayBinary;
use crate::inbox::LINGER;
use crate::peer::{MOSQUITTO, NODE_RED};
use crate::process::ChildGuard;
use crate::report::{Report, Row, Target, log_progress};
use crate::stats::median;
use crate::system::flush_disks;

/// Measures one benchmark, with short rounds if the flag is set, and adds its rows to the report.
type Benchmark = fn(bool, &mut Report) -> Result<()>;

pub(crate) const BENCHMARKS: [(&str, Benchmark); 3] = [
    ("comparison with Node-RED", compare_with_node_red),
    ("inputs that do not match", measure_other_inputs),
    ("open windows", measure_open_windows),
];

const QUICK_ROUND_DURATION: Duration = Duration::from_millis(300);
const PROFILE_DURATION: Duration = Duration::from_secs(30);

/// Servers with their connected clients.
trait InputSystem {
    fn processes(&self) -> &[ChildGuard];
    /// Publishes the readings of one round, waits until all are processed, and returns their number.
    fn publish_round(&mut self) -> Result<u64>;
    /// Checks the results of the last round, after surplus messages have had time to arrive.
    fn verify_round(&mut self, readings: u64) -> Result<()>;
}

struct Round {
    /// Readings per second, from the first publication until the last reading is processed.
    rate: f64,
    /// The CPU time of all server processes per reading, in microseconds.
    cpu: f64,
    /// The bytes that they write to disk per reading.
    written_bytes: f64,
}

fn compare_with_node_red(quick: bool, report: &mut Report) -> Result<()> {
    let peers = format!("Mosquitto {} and Node-RED {}", MOSQUITTO.version()?, NODE_RED.version()?);
    let (rounds, duration) = if quick { (1, QUICK_ROUND_DURATION) } else { (7, Duration::from_secs(2)) };
    log_progress(&format!("inputs: json, JavaScript, and {peers}"));
    let (dir, runtime) = (data_dir()?, Runtime::new()?);
    let connect = |server| DecodingSystem::connect(server, duration, runtime.handle());
    let mut systems = [
        connect(InputGateway::start(&dir.path().join("json"), Decoder::Json, None)?.server)?,
        connect(InputGateway::start(&dir.path().join("javascript"), Decoder::JavaScript, None)?.server)?,
        connect(node_red::start(dir.path())?)?,
    ];
    let results = alternate(&mut systems, rounds)?;
    let [json, javascript, baseline] = &results;
    for (name, ours, min_ratio) in [("`json`", json, 4.0), ("JavaScript", javascript, 2.0)] {
        let ratios = ratios(ours, baseline, |round| round.rate);
        report.add(Row {
            name: format!("rate with {name}"),
            measured: describe(ours),
            baseline: format!("{peers}: {}", describe(baseline)),
            target: Some(Target::at_least(median(ratios.iter().copied()), min_ratio)),
            ratios,
        });
    }
    let [json, javascript, baseline] = &systems;
    let peaks = |system: &DecodingSystem| -> Result<Vec<f64>> {
        system.processes().iter().map(|process| Ok(process.memory()?.peak)).collect()
    };
    let describe_peaks =
        |peaks: &[f64]| peaks.iter().map(|peak| format!("{peak:.0}")).collect::<Vec<_>>().join(" + ") + " MB";
    let baseline = peaks(baseline)?;
    for (name, ours) in [("`json`", peaks(json)?), ("JavaScript", peaks(javascript)?)] {
        let ratio = ours.iter().sum::<f64>() / baseline.iter().sum::<f64>();
        report.add(Row {
            name: format!("peak memory with {name}"),
            measured: describe_peaks(&ours),
            baseline: format!("Mosquitto and Node-RED: {}", describe_peaks(&baseline)),
            ratios: vec![ratio],
            target: Some(Target::at_most(ratio, 0.333, "")),
        });
    }
    Ok(())
}

fn measure_other_inputs(quick: bool, report: &mut Report) -> Result<()> {
    let (others, rounds, duration) =
        if quick { (40, 1, QUICK_ROUND_DURATION) } else { (1_000, 11, Duration::from_secs(1)) };
    log_progress(&format!("inputs: {others} other inputs, and none"));
    let (dir, runtime) = (data_dir()?, Runtime::new()?);
    let start = |others: usize| {
        let mut gateway = InputGateway::start(&dir.path().join(others.to_string()), Decoder::Json, None)?;
        gateway.add_other_inputs(others)?;
        DecodingSystem::connect(gateway.server, duration, runtime.handle())
    };
    let results = alternate(&mut [start(others)?, start(0)?], rounds)?;
    report.add(cpu_row(format!("{others} inputs that do not match"), "no others", &results, 1.2));
    Ok(())
}

fn measure_open_windows(quick: bool, report: &mut Report) -> Result<()> {
    let (few, many, readings, rounds) = if quick { (50, 500, 1_000, 1) } else { (1_000, 10_000, 20_000, 7) };
    log_progress(&format!("inputs: {many} open windows, and {few}"));
    let (dir, runtime) = (data_dir()?, Runtime::new()?);
    let start =
        |plugs: usize| WindowSystem::start(&dir.path().join(plugs.to_string()), plugs, readings, runtime.handle());
    let mut systems = [start(many)?, start(few)?];
    let results = alternate(&mut systems, rounds)?;
    systems.into_iter().try_for_each(WindowSystem::close_windows)?;
    report.add(cpu_row(format!("{many} sources with open windows"), &format!("{few} sources"), &results, 1.5));
    Ok(())
}

/// Compares the rates and the written bytes of two binaries with each decoder.
pub(crate) fn compare_builds(comparison: &BuildComparison<'_>, report: &mut Report) -> Result<()> {
    for (name, decoder) in [
        ("`json`", Decoder::Json),
        ("`json`, Zigbee2MQTT with a text", Decoder::Zigbee2Mqtt),
        ("JavaScript", Decoder::JavaScript),
    ] {
        log_progress(&format!("builds: an input with {name}"));
        let dir = data_dir()?;
        let runtime = Runtime::new()?;
        let start = |binary: &GatewayBinary, folder: &str| {
            let gateway = InputGateway::start_binary(binary, &dir.path().join(folder), decoder, None)?;
            DecodingSystem::connect(gateway.server, comparison.round_duration, runtime.handle())
        };
        let mut systems = [start(comparison.after, "after")?, start(comparison.before, "before")?];
        let [after, before] = alternate(&mut systems, comparison.rounds)?;
        report.add(Row {
            name: format!("rate of an input with {name}"),
            measured: format!("{}: {}", comparison.after.name, describe(&after)),
            baseline: format!("{}: {}", comparison.before.name, describe(&before)),
            ratios: ratios(&after, &before, |round| round.rate),
            target: None,
        });
        let bytes = |rounds: &[Round]| median(rounds.iter().map(|round| round.written_bytes));
        report.add(Row {
            name: format!("bytes written per message with {name}"),
            measured: format!("{}: {:.0}", comparison.after.name, bytes(&after)),
            baseline: format!("{}: {:.0}", comparison.before.name, bytes(&before)),
            ratios: ratios(&after, &before, |round| round.written_bytes),
            target: None,
        });
    }
    Ok(())
}

/// Puts one load on one gateway, for long enough to attach a profiler.
pub(crate) fn profile(load: &str, quick: bool) -> Result<()> {
    let (dir, runtime) = (data_dir()?, Runtime::new()?);
    let data = dir.path().join("data");
    let decoding = |decoder| {
        let server = InputGateway::start(&data, decoder, None)?.server;
        DecodingSystem::connect(server, Duration::from_secs(2), runtime.handle())
    };
    let mut system: Box<dyn InputSystem> = match load {
        "json" => Box::new(decoding(Decoder::Json)?),
        "javascript" => Box::new(decoding(Decoder::JavaScript)?),
        "window" => Box::new(WindowSystem::start(&data, 10_000, 20_000, runtime.handle())?),
        _ => bail!("the load must be json, javascript or window, not {load:?}"),
    };
    log_progress(&format!("process id: {}", system.processes()[0].id()));
    let started = Instant::now();
    loop {
        let round = run_round(&mut *system)?;
        log_progress(&format!("  {}, {}", describe(&[round]), system.processes()[0].memory()?));
        if quick || started.elapsed() > PROFILE_DURATION {
            return Ok(());
        }
    }
}

/// Runs a warm-up and then `rounds` rounds on each system. The order rotates, so that no system always runs first.
fn alternate<const N: usize>(systems: &mut [impl InputSystem; N], rounds: usize) -> Result<[Vec<Round>; N]> {
    let mut results = [const { Vec::new() }; N];
    for number in 0..=rounds {
        for index in (0..N).map(|offset| (number + offset) % N) {
            results[index].push(run_round(&mut systems[index])?);
        }
        let cells = results.each_ref().map(|rounds| describe(&rounds[number..]));
        log_progress(&format!("  round {number} of {rounds}: {}", cells.join("; ")));
    }
    Ok(results.map(|mut rounds| rounds.split_off(1)))
}

fn run_round(system: &mut dyn InputSystem) -> Result<Round> {
    let total_cpu = |processes: &[ChildGuard]| processes.iter().map(ChildGuard::total_cpu).sum::<Result<Duration>>();
    let total_written = |processes: &[ChildGuard]| processes.iter().map(ChildGuard::written_bytes).sum::<Result<u64>>();
    flush_disks()?;
    let written_before = total_written(system.processes())?;
    let (cpu_before, started) = (total_cpu(system.processes())?, Instant::now());
    let readings = system.publish_round()?;
    let elapsed = started.elapsed();
    std::thread::sleep(LINGER);
    let cpu = total_cpu(system.processes())? - cpu_before;
    let written = total_written(system.processes())? - written_before;
    system.verify_round(readings)?;
    Ok(Round {
        rate: readings as f64 / elapsed.as_secs_f64(),
        cpu: cpu.as_secs_f64() * 1e6 / readings as f64,
        written_bytes: written as f64 / readings as f64,
    })
}

fn describe(rounds: &[Round]) -> String {
    let rate = median(rounds.iter().map(|round| round.rate));
    format!("{rate:.0}/s, {:.1} µs CPU", median(rounds.iter().map(|round| round.cpu)))
}

fn ratios(measured: &[Round], baseline: &[Round], value: fn(&Round) -> f64) -> Vec<f64> {
    measured.iter().zip(baseline).map(|(measured, baseline)| value(measured) / value(baseline)).collect()
}

fn cpu_row(name: String, baseline_name: &str, [measured, baseline]: &[Vec<Round>; 2], max_ratio: f64) -> Row {
    let ratios = ratios(measured, baseline, |round| round.cpu);
    Row {
        name,
        measured: describe(measured),
        baseline: format!("{baseline_name}: {}", describe(baseline)),
        target: Some(Target::at_most(median(ratios.iter().copied()), max_ratio, " of the CPU")),
        ratios,
    }
}
