//! Subscribing to node-opcua over an encrypted channel, beside Telegraf's `opcua_listener`.
//!
//! Each variable rises by 1 with every change, so a gap shows a lost value.
//! `docs/benchmarks.md` and `gateway/benches/README.md` state the numbers in this file.

use std::collections::HashMap;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::thread::sleep;

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::admin_requests::{get, put};
use crate::http_client::HttpClient;
use crate::observed_rounds::{
    COMMIT_WAIT, Observation, ObservedRound, ROUNDS, STOP_TIMEOUT, comparison_row, observe, observe_gateway,
};
use crate::peer::TELEGRAF;
use crate::process::ChildGuard;
use crate::report::log_progress;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};

const MAX_CPU_RATIO: f64 = 1.0;
const NODES: u32 = 1_000;
const CHANGES_PER_SECOND: u32 = 10;
const QUEUE_SIZE: u32 = 50;
const POLICY: &str = "Basic256Sha256";

struct Server {
    url: String,
    fingerprint: String,
    _process: ChildGuard,
}

/// The stored numbers, by variable.
type Series = HashMap<String, Vec<f64>>;

pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let testbed = Testbed::new(run)?;
    let server = start_server(&testbed)?;
    let mut ours = Vec::new();
    let mut telegraf = Vec::new();
    let rounds = if run.is_quick { 1 } else { ROUNDS };
    for round in 1..=rounds {
        log_progress(&format!("OPC UA, round {round} of {rounds}"));
        ours.push(subscribe_with_gateway(&testbed, &server).context("Tidegate")?);
        telegraf.push(subscribe_with_telegraf(&testbed, &server).context("Telegraf")?);
    }
    Ok(vec![comparison_row(
        "1,000 nodes, beside Telegraf",
        [&ours, &telegraf],
        ObservedRound::cpu_per_value,
        MAX_CPU_RATIO,
    )])
}

fn start_server(testbed: &Testbed<'_>) -> Result<Server> {
    let mut command = Command::new("node");
    command.arg("tests/peers/opcua/server.js").arg(testbed.new_path());
    command.args(["--changing", "--many", &NODES.to_string()]);
    let mut process = ChildGuard::spawn(command.stdout(Stdio::piped()))?;
    let output = process.child().stdout.as_mut().context("the OPC UA server has no output")?;
    let ready = BufReader::new(output)
        .lines()
        .map_while(Result::ok)
        .find_map(|line| Some(line.strip_prefix("ready ")?.to_owned()));
    let ready = ready.context("the OPC UA server did not start; NODE_PATH must contain node-opcua")?;
    let (port, fingerprint) = ready.split_once(' ').context("the OPC UA server printed no fingerprint")?;
    Ok(Server { url: format!("opc.tcp://127.0.0.1:{port}"), fingerprint: fingerprint.to_owned(), _process: process })
}

fn complete_round(observation: Observation, mut series: Series) -> Result<ObservedRound> {
    ensure!(series.len() == NODES as usize, "stored {} of {NODES} variables", series.len());
    for (name, numbers) in &mut series {
        numbers.sort_by(f64::total_cmp);
        ensure!(numbers.windows(2).all(|pair| pair[1] - pair[0] == 1.0), "lost or repeated a change of {name}");
    }
    ObservedRound::new(observation, series.values().map(Vec::len).sum(), NODES * CHANGES_PER_SECOND)
}

fn subscribe_with_gateway(testbed: &Testbed<'_>, server: &Server) -> Result<ObservedRound> {
    let gateway = testbed.start_gateway(&testbed.run.current, &[])?;
    put(&mut HttpClient::connect(gateway.http)?, "/tidegate/v1/inputs/plc", &input(server))?;
    let observation = observe_gateway(testbed, &gateway.process)?;
    let mut client = HttpClient::connect(gateway.http)?;
    let period = format!("dateFrom={:.3}&dateTo={:.3}", observation.period.start, observation.period.end);
    let mut series = Series::new();
    for page in 1.. {
        let response = get(&mut client, &format!("/measurement/measurements?pageSize=50&currentPage={page}&{period}"))?;
        let measurements = response["measurements"].as_array().context("the response has no measurements")?;
        if measurements.is_empty() {
            break;
        }
        for (name, fragment) in measurements.iter().filter_map(Value::as_object).flatten() {
            if let Some(number) = fragment[name]["value"].as_f64() {
                series.entry(name.clone()).or_default().push(number);
            }
        }
    }
    complete_round(observation, series)
}

fn input(server: &Server) -> Value {
    let node =
        |number| json!({"name": format!("v{number}"), "node": format!("ns=2;s=Many.v{number}"), "device": "plc"});
    let nodes: Vec<_> = (0..NODES).map(node).collect();
    let settings =
        json!({"security": POLICY, "trust": server.fingerprint, "seconds": 0, "queue": QUEUE_SIZE, "nodes": nodes});
    json!({"connect": server.url, "driver": {"plugin": "opcua", "settings": settings}})
}

fn subscribe_with_telegraf(testbed: &Testbed<'_>, server: &Server) -> Result<ObservedRound> {
    let dir = testbed.new_path();
    let output = dir.join("values");
    let config = format!("{}[[outputs.file]]\nfiles = ['{}']\n", telegraf_input(&server.url), output.display());
    let telegraf = TELEGRAF.spawn(testbed, &dir, &config)?;
    let observation = observe(&telegraf)?;
    // The last changes of the period are still in flight.
    sleep(COMMIT_WAIT);
    telegraf.terminate(STOP_TIMEOUT)?;
    let mut series = Series::new();
    for line in fs::read_to_string(output)?.lines() {
        let [_, field, time] = line.split(' ').collect::<Vec<_>>()[..] else {
            anyhow::bail!("unexpected line {line:?}")
        };
        let (name, number) = field.split_once('=').context("a field has no value")?;
        if observation.period.contains(&Timestamp::from_nanosecond(time.parse()?)?) {
            series.entry(name.to_owned()).or_default().push(number.parse()?);
        }
    }
    complete_round(observation, series)
}

/// Leaves out the quality as text, which the gateway does not store either.
fn telegraf_input(url: &str) -> String {
    let mut config = format!(
        "[agent]\nomit_hostname = true\nmetric_buffer_limit = 100000\n\
         [[inputs.opcua_listener]]\nendpoint = '{url}'\nsubscription_interval = '100ms'\ntimestamp = 'source'\n\
         security_policy = '{POLICY}'\nsecurity_mode = 'SignAndEncrypt'\nfieldexclude = ['Quality']\n"
    );
    for number in 0..NODES {
        config += &format!(
            "[[inputs.opcua_listener.nodes]]\nname = 'v{number}'\nnamespace = '2'\nidentifier_type = 's'\n\
             identifier = 'Many.v{number}'\n\
             [inputs.opcua_listener.nodes.monitoring_params]\nsampling_interval = '0s'\nqueue_size = {QUEUE_SIZE}\n"
        );
    }
    config
}
