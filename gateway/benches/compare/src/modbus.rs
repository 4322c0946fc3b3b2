//! Polling Modbus registers from libmodbus, beside Telegraf.
//!
//! `docs/benchmarks.md` and `gateway/benches/README.md` state the numbers in this file.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::ops::Range;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use serde_json::{Map, Value, json};

use crate::admin_requests::{exchange, put};
use crate::gateway::{GatewayBinary, USER};
use crate::http_client::{self, HttpClient};
use crate::observed_rounds::{ObservedRound, ROUNDS, STOP_TIMEOUT, comparison_row, observe, observe_gateway};
use crate::peer::TELEGRAF;
use crate::process::ChildGuard;
use crate::report::log_progress;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};

const MAX_CPU_RATIO: f64 = 1.0;
const MAX_SCALING_RATIO: f64 = 12.0;

#[derive(Clone, Copy)]
struct PollLoad {
    connections: u32,
    registers: u32,
    polls_per_second: u32,
}

impl PollLoad {
    fn rate(self) -> u32 {
        self.connections * self.registers * self.polls_per_second
    }
}

const ONE_CONNECTION: PollLoad = PollLoad { connections: 1, registers: 1_000, polls_per_second: 10 };
const MANY_CONNECTIONS: PollLoad = PollLoad { connections: 100, registers: 100, polls_per_second: 1 };
const FEW_CONNECTIONS: PollLoad = PollLoad { connections: 10, ..MANY_CONNECTIONS };

pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let testbed = Testbed::new(run)?;
    let (_server, url) = start_server(&testbed)?;
    let [mut one, mut one_telegraf, mut many, mut many_telegraf, mut few] = std::array::from_fn(|_| Vec::new());
    let mut many_earlier = Vec::new();
    let rounds = if run.is_quick { 1 } else { ROUNDS };
    for round in 1..=rounds {
        log_progress(&format!("Modbus, round {round} of {rounds}"));
        one.push(poll_with_gateway(&testbed, &run.current, &url, ONE_CONNECTION)?);
        one_telegraf.push(poll_with_telegraf(&testbed, &url, ONE_CONNECTION)?);
        many_telegraf.push(poll_with_telegraf(&testbed, &url, MANY_CONNECTIONS)?);
        many.push(poll_with_gateway(&testbed, &run.current, &url, MANY_CONNECTIONS)?);
        if let Some(earlier) = &run.earlier {
            many_earlier.push(poll_with_gateway(&testbed, earlier, &url, MANY_CONNECTIONS)?);
        }
        few.push(poll_with_gateway(&testbed, &run.current, &url, FEW_CONNECTIONS)?);
    }
    let mut rows = vec![
        comparison_row(
            "1 connection, beside Telegraf",
            [&one, &one_telegraf],
            ObservedRound::cpu_per_value,
            MAX_CPU_RATIO,
        ),
        comparison_row(
            "100 connections, beside Telegraf",
            [&many, &many_telegraf],
            ObservedRound::cpu_per_value,
            MAX_CPU_RATIO,
        ),
        comparison_row("100 connections, beside 10", [&many, &few], ObservedRound::cpu_micros, MAX_SCALING_RATIO),
    ];
    if let Some(earlier) = &run.earlier {
        let load = format!("100 connections, {} beside Telegraf", earlier.name);
        rows.push(comparison_row(&load, [&many_earlier, &many_telegraf], ObservedRound::cpu_per_value, MAX_CPU_RATIO));
    }
    Ok(rows)
}

/// Compiles and starts the server of the tests. Also returns its URL.
fn start_server(testbed: &Testbed<'_>) -> Result<(ChildGuard, String)> {
    let program = testbed.new_path();
    let status =
        Command::new("cc").args(["-O2", "tests/peers/modbus_server.c", "-lmodbus", "-o"]).arg(&program).status()?;
    ensure!(status.success(), "cannot compile the Modbus server; it needs Debian's package libmodbus-dev");
    let arguments = ["tcp", "0", &ONE_CONNECTION.registers.to_string()];
    let mut server = ChildGuard::spawn(Command::new(program).args(arguments).stdout(Stdio::piped()))?;
    let output = server.child().stdout.as_mut().context("the Modbus server has no output")?;
    let mut line = String::new();
    BufReader::new(output).read_line(&mut line)?;
    let port = line.trim().strip_prefix("ready ").context("the Modbus server did not start")?;
    Ok((server, format!("tcp://127.0.0.1:{port}")))
}

fn poll_with_gateway(
    testbed: &Testbed<'_>,
    binary: &GatewayBinary,
    url: &str,
    load: PollLoad,
) -> Result<ObservedRound> {
    let gateway = testbed.start_gateway(binary, &[])?;
    put(&mut HttpClient::connect(gateway.http)?, "/tidegate/v1/site", &site(url, load))?;
    let observation = observe_gateway(testbed, &gateway.process)?;
    let stored_values = count_values(&mut HttpClient::connect(gateway.http)?, &observation.period)?;
    ObservedRound::new(observation, stored_values, load.rate()).context("Tidegate")
}

fn count_values(client: &mut HttpClient, Range { start, end }: &Range<Timestamp>) -> Result<usize> {
    let mut total = 0;
    for page in 1.. {
        let path =
            format!("/measurement/measurements?pageSize=10&currentPage={page}&dateFrom={start:.3}&dateTo={end:.3}");
        match exchange(client, &http_client::get(USER, &path))?.matches("\"value\":").count() {
            0 => break,
            count => total += count,
        }
    }
    Ok(total)
}

fn site(url: &str, load: PollLoad) -> Value {
    let rows: String = (0..load.registers).map(|address| format!("r{address},input,{address},u16\n")).collect();
    let mut inputs = Map::new();
    for number in 0..load.connections {
        let name = format!("meter{number}");
        let settings = json!({
            "seconds": 1.0 / f64::from(load.polls_per_second),
            "maps": {"meter": format!("name,table,address,type\n{rows}")},
            "units": [{"id": 1, "device": name, "map": "meter"}],
        });
        inputs.insert(name, json!({"connect": url, "driver": {"plugin": "modbus", "settings": settings}}));
    }
    json!({"inputs": inputs})
}

fn poll_with_telegraf(testbed: &Testbed<'_>, url: &str, load: PollLoad) -> Result<ObservedRound> {
    let dir = testbed.new_path();
    let output = dir.join("values");
    let config = format!("{}[[outputs.file]]\nfiles = ['{}']\n", telegraf_inputs(url, load), output.display());
    let telegraf = TELEGRAF.spawn(testbed, &dir, &config)?;
    let observation = observe(&telegraf)?;
    telegraf.terminate(STOP_TIMEOUT)?;
    let mut stored_values = 0;
    for line in fs::read_to_string(output)?.lines() {
        let (_, after_tags) = line.split_once(' ').context("Telegraf wrote a line without fields")?;
        let (fields, time) = after_tags.split_once(' ').context("Telegraf wrote a line without a time")?;
        if observation.period.contains(&Timestamp::from_nanosecond(time.parse()?)?) {
            stored_values += fields.split(',').count();
        }
    }
    ObservedRound::new(observation, stored_values, load.rate()).context("Telegraf")
}

fn telegraf_inputs(url: &str, load: PollLoad) -> String {
    let field = |address| format!("{{ address = {address}, name = 'r{address}', type = 'UINT16' }},\n");
    let fields: String = (0..load.registers).map(field).collect();
    let mut config = format!("[agent]\ninterval = '{}ms'\nprecision = '1ms'\n", 1_000 / load.polls_per_second);
    for number in 0..load.connections {
        config += &format!(
            "[[inputs.modbus]]\nname = 'meter{number}'\ncontroller = '{url}'\ntimeout = '1s'\n\
             configuration_type = 'request'\n\
             [[inputs.modbus.request]]\nslave_id = 1\nbyte_order = 'ABCD'\nregister = 'input'\nfields = [{fields}]\n"
        );
    }
    config
}
