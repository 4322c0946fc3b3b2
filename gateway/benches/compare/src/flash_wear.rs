//! Flash wear: the bytes that the gateway writes for each stored measurement, under typical loads.
//!
//! `docs/benchmarks.md` states the numbers in this file.

use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use rumqttc::QoS;
use serde_json::json;

use crate::admin_requests::{get, put};
use crate::gateway::{Gateway, GatewayBinary, STOP_TIMEOUT};
use crate::http_client::HttpClient;
use crate::inputs::clients::{ReadingLoad, ReadingSystem};
use crate::inputs::tidegate::{Decoder, create_consumer, create_input};
use crate::load::Load;
use crate::mqtt_brokers::Broker;
use crate::outputs::endpoint::DelayedEndpoint;
use crate::process::ChildGuard;
use crate::report::Target;
use crate::requests::{RequestTemplate, TYPES, now};
use crate::scenario::Scenario;
use crate::system::{DRAIN_TIMEOUT, System as _, bulk_request};
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};
use crate::websocket_consumer::BackgroundConsumer;

const DEVICES: usize = 10;
const DURATION: Duration = Duration::from_secs(60);
const QUICK_DURATION: Duration = Duration::from_secs(5);
/// Time for the gateway to grow its write-ahead log, which it does once after a start.
pub(crate) const WARM_UP: Duration = Duration::from_secs(3);
const SECONDS_PER_YEAR: f64 = 365.0 * 86_400.0;

#[derive(Clone, Copy, PartialEq)]
enum Ingest {
    Input(QoS),
    /// Zigbee2MQTT with QoS 0, a rule that reads each reading and never acts, and an output to InfluxDB.
    Home,
    Http,
    /// Each request has one measurement from every device.
    HttpBulk,
}

struct Workload {
    ingest: Ingest,
    per_second: f64,
    has_consumer: bool,
    commit_delay_ms: Option<&'static str>,
    max_kb_per_message: Option<f64>,
}

const HTTP: Workload = Workload {
    ingest: Ingest::Http,
    per_second: 10.0,
    has_consumer: true,
    commit_delay_ms: None,
    max_kb_per_message: None,
};
const INPUT_QOS_0: Workload = Workload { ingest: Ingest::Input(QoS::AtMostOnce), ..HTTP };
const INPUT_QOS_1: Workload = Workload { ingest: Ingest::Input(QoS::AtLeastOnce), ..HTTP };

const WORKLOADS: [Workload; 12] = [
    Workload { max_kb_per_message: Some(12.0), ..INPUT_QOS_1 },
    Workload { has_consumer: false, max_kb_per_message: Some(12.0), ..INPUT_QOS_1 },
    INPUT_QOS_0,
    Workload { has_consumer: false, max_kb_per_message: Some(3.0), ..INPUT_QOS_0 },
    Workload { ingest: Ingest::Home, has_consumer: false, max_kb_per_message: Some(5.0), ..HTTP },
    Workload { per_second: 1.0, ..HTTP },
    HTTP,
    Workload { has_consumer: false, ..HTTP },
    Workload { commit_delay_ms: Some("1000"), ..HTTP },
    Workload { per_second: 100.0, ..HTTP },
    Workload { per_second: 100.0, ingest: Ingest::HttpBulk, ..HTTP },
    Workload { per_second: 100.0, commit_delay_ms: Some("1000"), ..HTTP },
];

pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    Ok(WORKLOADS.iter().zip(results(run)?).map(|(workload, bytes)| workload.row(run, bytes)).collect())
}

/// The names and bytes per message of the first load, and of the two loads that write the least.
pub(crate) fn typical_and_lowest(run: &BenchmarkRun) -> Result<Vec<(String, f64)>> {
    let mut loads: Vec<_> = WORKLOADS.iter().zip(results(run)?).map(|(load, bytes)| (load.name(), bytes[0])).collect();
    loads[1..].sort_by(|(_, left), (_, right)| left.total_cmp(right));
    loads.truncate(3);
    Ok(loads)
}

/// The bytes per message of each load with each binary. Two tables use them, but they are measured once.
fn results(run: &BenchmarkRun) -> Result<&'static [Vec<f64>]> {
    static RESULTS: OnceLock<Vec<Vec<f64>>> = OnceLock::new();
    if let Some(results) = RESULTS.get() {
        return Ok(results);
    }
    let results = run_workloads(run)?;
    Ok(RESULTS.get_or_init(|| results))
}

fn run_workloads(run: &BenchmarkRun) -> Result<Vec<Vec<f64>>> {
    // The loads are light, and each process has its own counter, so they can run at the same time.
    std::thread::scope(|scope| {
        let spawn = |workload: &'static Workload| -> Vec<_> {
            run.binaries().map(|binary| scope.spawn(move || workload.bytes_per_message(run, binary))).collect()
        };
        let threads: Vec<_> = WORKLOADS.iter().map(spawn).collect();
        let mut bytes = Vec::new();
        for (workload, threads) in WORKLOADS.iter().zip(threads) {
            let results = threads.into_iter().map(|thread| thread.join().map_err(|_| anyhow!("a load panicked"))?);
            bytes.push(results.collect::<Result<Vec<f64>>>().context(workload.name())?);
        }
        Ok(bytes)
    })
}

impl Workload {
    fn name(&self) -> String {
        let ingest = match self.ingest {
            Ingest::Input(qos) => format!("input, QoS {}", qos as u8),
            Ingest::Home => return format!("input, QoS 0, {}/s, a rule and an InfluxDB output", self.per_second),
            Ingest::Http => "HTTP".to_owned(),
            Ingest::HttpBulk => format!("HTTP, {DEVICES} per request"),
        };
        let consumer = if self.has_consumer { "" } else { ", no consumer" };
        let delay = self.commit_delay_ms.map(|delay| format!(", `max_commit_delay_ms = {delay}`")).unwrap_or_default();
        format!("{ingest}, {}/s{consumer}{delay}", self.per_second)
    }

    /// `bytes` has the result of each binary.
    fn row(&self, run: &BenchmarkRun, bytes: &[f64]) -> TableRow {
        let mut row = TableRow::default();
        row.add("load", self.name());
        for (binary, bytes) in run.binaries().zip(bytes) {
            let terabytes = bytes * self.per_second * SECONDS_PER_YEAR / 1e12;
            row.add(&binary.name, format!("{:.1} KB, {terabytes:.1} TB per year", bytes / 1e3));
        }
        if let Some(max) = self.max_kb_per_message {
            row.add_target(Target::at_most(bytes[0] / 1e3, max, " KB"));
        }
        row
    }

    /// Counts until the gateway has stopped, when all messages are acknowledged and in the database file.
    fn bytes_per_message(&self, run: &BenchmarkRun, binary: &GatewayBinary) -> Result<f64> {
        let testbed = Testbed::new(run)?;
        let data = testbed.new_path();
        let delay = self.commit_delay_ms.map(|delay| ("TIDEGATE_STORE__MAX_COMMIT_DELAY_MS", delay));
        // The first stop moves the new schema from the write-ahead log to the database file, which must not count.
        testbed.start_gateway_in(&data, binary, &[])?.stop()?;
        let settings = [delay.as_slice(), &[("TIDEGATE_PUSH__ALLOWED_NETWORKS", "127.0.0.1")]].concat();
        let gateway = testbed.start_gateway_in(&data, binary, &settings)?;
        let duration = if run.is_quick { QUICK_DURATION } else { DURATION };
        match self.ingest {
            Ingest::Input(qos) => self.publish_readings(&testbed, gateway, qos, duration),
            Ingest::Home => self.publish_readings(&testbed, gateway, QoS::AtMostOnce, duration),
            Ingest::Http | Ingest::HttpBulk => self.post_measurements(&testbed, gateway, duration),
        }
    }

    fn publish_readings(&self, testbed: &Testbed<'_>, gateway: Gateway, qos: QoS, duration: Duration) -> Result<f64> {
        let http = gateway.http;
        let is_home = self.ingest == Ingest::Home;
        let decoder = if is_home { Decoder::Zigbee2Mqtt } else { Decoder::Json };
        create_input(&gateway, decoder)?;
        let mut influx = is_home.then(|| add_rule_and_output(http)).transpose()?;
        let consumer = self.has_consumer.then(|| create_consumer(&gateway)).transpose()?;
        let per_second = Some(self.per_second);
        let load = ReadingLoad {
            plugs: DEVICES,
            qos,
            in_flight: 1,
            per_second,
            firmware: decoder.firmware(),
            ..ReadingLoad::SATURATING
        };
        let system = ReadingSystem::connect(testbed, Broker::from_gateway(gateway)?, consumer, load)?;
        let mut total = 0;
        let mut publish = |duration| -> Result<u64> {
            let count = system.publish(&testbed.sent, duration)?;
            total += count;
            wait_until_stored(http, total)?;
            if let Some(influx) = &mut influx {
                influx.wait_for(count, DRAIN_TIMEOUT)?;
                influx.restart_numbers();
            }
            if self.has_consumer {
                system.inboxes()[0].wait(count, DRAIN_TIMEOUT)?;
                system.inboxes()[0].take(count)?;
            }
            Ok(count)
        };
        // The first readings also create the devices.
        publish(WARM_UP)?;
        let before = system.processes()[0].written_bytes()?;
        let messages = publish(duration)?;
        let after = stop_and_count_written_bytes(&system.processes()[0])?;
        Ok((after - before) as f64 / messages as f64)
    }

    fn post_measurements(&self, testbed: &Testbed<'_>, gateway: Gateway, duration: Duration) -> Result<f64> {
        let scenario = Scenario::set_up(gateway.http, DEVICES, None)?;
        let connect = || BackgroundConsumer::connect(gateway.http, &scenario.token, testbed.sent.clone());
        let consumer = self.has_consumer.then(connect).transpose()?;
        std::thread::sleep(WARM_UP);
        let timestamp = now();
        let request = |source: &String| RequestTemplate::single(source, TYPES[0], &timestamp, "PERSISTENT");
        let requests = if self.ingest == Ingest::HttpBulk {
            [bulk_request(&scenario.devices, "PERSISTENT")].into()
        } else {
            scenario.devices.iter().map(request).collect()
        };
        let load = Load {
            to: gateway.http,
            requests: &requests,
            sent: &testbed.sent,
            // Enough for the requests that wait for a delayed commit.
            in_flight: 2 * self.per_second as usize / requests[0].sequence_count() as usize,
            max_messages: (self.per_second * duration.as_secs_f64()) as u64,
            per_second: Some(self.per_second),
            duration,
        };
        let before = gateway.process.written_bytes()?;
        let messages = load.run()?.created;
        if let Some(consumer) = consumer {
            consumer.take(messages, DRAIN_TIMEOUT)?;
        }
        let after = stop_and_count_written_bytes(&gateway.process)?;
        Ok((after - before) as f64 / messages as f64)
    }
}

/// Returns the endpoint that stands in for InfluxDB.
fn add_rule_and_output(gateway: SocketAddr) -> Result<DelayedEndpoint> {
    let endpoint = DelayedEndpoint::start(Duration::from_millis(5))?;
    let rule = json!({"values": {"power": "*/power"}, "when": "power > 3000", "then": [{"alarm": "Overload"}]});
    let output = json!({"uri": format!("http://{}/write?db=home", endpoint.address), "format": "influx"});
    let site = json!({"rules": {"overload": rule}, "outputs": {"influx": output}});
    put(&mut HttpClient::connect(gateway)?, "/tidegate/v1/site", &site)?;
    Ok(endpoint)
}

/// Waits until the gateway has exactly `count` measurements. With QoS 0, nothing else shows that they were stored.
fn wait_until_stored(gateway: SocketAddr, count: u64) -> Result<()> {
    let mut client = HttpClient::connect(gateway)?;
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    loop {
        let list = get(&mut client, "/measurement/measurements?pageSize=1&withTotalPages=true")?;
        let stored = list["statistics"]["totalPages"].as_u64().context("the list has no page count")?;
        if stored == count {
            return Ok(());
        }
        ensure!(stored < count && Instant::now() < deadline, "{count} readings became {stored} measurements");
        std::thread::sleep(Duration::from_millis(100));
    }
}

pub(crate) fn stop_and_count_written_bytes(gateway: &ChildGuard) -> Result<u64> {
    gateway.send_sigterm()?;
    let deadline = Instant::now() + STOP_TIMEOUT;
    // The process stays a zombie until it is reaped, and its statistics can still be read.
    while !std::fs::read_to_string(format!("/proc/{}/stat", gateway.id()))?.contains(") Z ") {
        ensure!(Instant::now() < deadline, "the gateway is still running {STOP_TIMEOUT:?} after SIGTERM");
        std::thread::sleep(Duration::from_millis(5));
    }
    gateway.written_bytes()
}
