//! Binary size, startup time and memory of each binary, with the standard and the small profile.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::Plan;
use crate::gateway::{Gateway, GatewayBinary};
use crate::http_client::HttpClient;
use crate::load::Load;
use crate::mqtt_consumer::MqttConsumer;
use crate::report::{Report, Row, Target, log_progress};
use crate::requests::{RequestTemplate, SendTimes, TYPES, now, type_filter};
use crate::scenario::{SUBSCRIPTIONS, Scenario, create_device, create_token};
use crate::stats::median;
use crate::websocket_consumer::ConsumerSocket;

/// The time that a gateway needs to finish the work that it defers until it is idle.
const SETTLE_TIME: Duration = Duration::from_secs(12);
const SUBSCRIPTION_COUNT: usize = 1_000;
/// Consumers per protocol.
const CONSUMERS: usize = 100;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

const PROFILES: [&str; 2] = ["standard", "small"];
const MAX_IDLE_ANONYMOUS_MB: f64 = 12.0;
const MAX_WARM_START_MS: f64 = 60.0;
const MAX_BINARY_MB: f64 = 44.0;
const MAX_BINARY_MB_WITHOUT_COMPILER: f64 = 18.0;
/// The number of idle MQTT clients that are connected to measure the memory of one.
const IDLE_CLIENTS: usize = 300;
const MAX_KB_PER_IDLE_CLIENT: f64 = 20.0;

/// One result for one binary with one profile.
struct Reading {
    name: String,
    measured: String,
    target: Option<Target>,
}

fn reading(name: impl Into<String>, measured: String, target: Option<Target>) -> Reading {
    Reading { name: name.into(), measured, target }
}

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let mut columns = Vec::new();
    for (number, program) in GatewayBinary::all()?.into_iter().enumerate() {
        let size = std::fs::metadata(program.file())?.len() as f64 / 1e6;
        let max_mb = if program.precompiled_dir().is_some() { MAX_BINARY_MB_WITHOUT_COMPILER } else { MAX_BINARY_MB };
        columns.push((
            program.name.clone(),
            vec![reading("binary size", format!("{size:.1} MB"), Some(Target::at_most(size, max_mb, " MB")))],
        ));
        // The profiles differ only in memory use, which cannot be measured under an emulator.
        let profiles = if program.is_emulated() { &PROFILES[..1] } else { &PROFILES };
        for &profile in profiles {
            let name = [&*program.name, profile].join(" ").trim_start().to_owned();
            log_progress(&format!("box: {name}"));
            let fixture = Fixture { plan, program: &program, profile };
            columns.push((name, fixture.measure(&dir.path().join(format!("{number}{profile}")))?));
        }
    }
    // Group the rows by result, so that binaries and profiles are listed next to each other.
    while let Some(name) = columns.iter().find_map(|(_, readings)| Some(readings.first()?.name.clone())) {
        for (column, readings) in &mut columns {
            if let Some(at) = readings.iter().position(|reading| reading.name == name) {
                let Reading { name, measured, target } = readings.remove(at);
                let label = if column.is_empty() { name } else { format!("{name}, {column}") };
                report.add(Row { name: label, measured, target, ..Row::default() });
            }
        }
    }
    Ok(())
}

struct Fixture<'a> {
    plan: &'a Plan,
    program: &'a GatewayBinary,
    profile: &'a str,
}

impl Fixture<'_> {
    fn measure(&self, dir: &Path) -> Result<Vec<Reading>> {
        std::fs::create_dir(dir)?;
        let mut readings = self.measure_startup(dir)?;
        if !self.program.is_emulated() {
            readings.extend(self.measure_consumers(&dir.join("crowd"))?);
        }
        Ok(readings)
    }

    fn start(&self, data: &Path) -> Result<Gateway> {
        let variables = [("TIDEGATE_MQTT__ADDR", "127.0.0.1:0"), ("TIDEGATE_LIMITS__PROFILE", self.profile)];
        Gateway::start_program(self.program, data, &variables)
    }

    /// Measures cold starts on empty directories, then warm starts on a directory in which a plugin has been used.
    fn measure_startup(&self, dir: &Path) -> Result<Vec<Reading>> {
        let starts = if self.program.is_emulated() { 1 } else { self.plan.starts };
        let used = dir.join("0");
        let (mut cold, mut memory) = (Vec::new(), Vec::new());
        for number in 0..starts {
            let gateway = self.start(&dir.join(number.to_string()))?;
            cold.push(gateway.ready_after.as_secs_f64() * 1e3);
            if number == 0 {
                memory.extend(self.measure_idle(&gateway, "idle after the first start")?);
                Scenario::set_up(gateway.http, 1, Some(&type_filter()))?;
            }
            gateway.stop()?;
        }
        let mut warm = Vec::new();
        for _ in 0..starts {
            let gateway = self.start(&used)?;
            warm.push(gateway.ready_after.as_secs_f64() * 1e3);
            gateway.stop()?;
        }
        let gateway = self.start(&used)?;
        memory.extend(self.measure_idle(&gateway, "idle")?);
        gateway.stop()?;
        let (cold, warm) = (median(cold), median(warm));
        let target = (!self.program.is_emulated()).then(|| Target::at_most(warm, MAX_WARM_START_MS, " ms"));
        let mut readings = vec![
            reading("start to ready, cold", format!("{cold:.0} ms"), None),
            reading("start to ready, warm", format!("{warm:.0} ms"), target),
        ];
        readings.extend(memory);
        Ok(readings)
    }

    fn measure_idle(&self, gateway: &Gateway, name: &str) -> Result<Option<Reading>> {
        if self.program.is_emulated() {
            return Ok(None);
        }
        // After its first start, the gateway compiles plugins in child processes. Wait until they are done.
        let mut quiet_since = Instant::now();
        while quiet_since.elapsed() < SETTLE_TIME {
            std::thread::sleep(Duration::from_millis(100));
            if gateway.process.has_children()? {
                quiet_since = Instant::now();
            }
        }
        let memory = gateway.process.memory()?;
        let target = Target::at_most(memory.anonymous, MAX_IDLE_ANONYMOUS_MB, " MB anonymous");
        Ok(Some(reading(name, memory.to_string(), Some(target))))
    }

    /// Measures memory with many subscriptions, each with its own topic. The first topics have a connected consumer
    /// that has received one message.
    fn measure_consumers(&self, data: &Path) -> Result<[Reading; 2]> {
        let gateway = self.start(data)?;
        let mut client = HttpClient::connect(gateway.http)?;
        let mut sources = Vec::new();
        for number in 0..SUBSCRIPTION_COUNT {
            let source = create_device(&mut client, number)?;
            let subscription = json!({"context": "mo", "subscription": topic(number), "source": {"id": source}});
            client.create(SUBSCRIPTIONS, &subscription)?;
            sources.push(source);
        }
        let mqtt = gateway.mqtt.context("the gateway has no MQTT listener")?;
        let over_websocket =
            |number| ConsumerSocket::connect(gateway.http, &create_token(&mut client, &topic(number), "crowd")?);
        let mut sockets = (0..CONSUMERS).map(over_websocket).collect::<Result<Vec<_>>>()?;
        let over_mqtt = |number| MqttConsumer::connect(mqtt, &format!("crowd{number}"), &topic(number));
        let mut clients = (CONSUMERS..2 * CONSUMERS).map(over_mqtt).collect::<Result<Vec<_>>>()?;
        let time = now();
        let active_sources = sources[..2 * CONSUMERS].iter();
        let requests =
            active_sources.map(|source| RequestTemplate::single(source, TYPES[0], &time, "TRANSIENT")).collect();
        post(&gateway, &requests, 2 * CONSUMERS as u64)?;
        for socket in &mut sockets {
            let mut messages = 0;
            while messages == 0 {
                socket.read_and_ack(|_, _| messages += 1)?;
            }
        }
        clients.iter_mut().try_for_each(MqttConsumer::receive)?;
        std::thread::sleep(SETTLE_TIME);
        let name = format!("{CONSUMERS} WebSocket and {CONSUMERS} MQTT consumers, {SUBSCRIPTION_COUNT} subscriptions");
        let connected = reading(name, gateway.process.memory()?.to_string(), None);
        let before = gateway.process.memory()?.anonymous;
        let idle = (2 * CONSUMERS..).take(IDLE_CLIENTS).map(over_mqtt).collect::<Result<Vec<_>>>()?;
        let kb_per_client = (gateway.process.memory()?.anonymous - before) * 1e3 / IDLE_CLIENTS as f64;
        drop((sockets, clients, idle));
        gateway.stop()?;
        let target = Target::at_most(kb_per_client, MAX_KB_PER_IDLE_CLIENT, " KB");
        Ok([connected, reading("each additional idle MQTT consumer", format!("{kb_per_client:.1} KB"), Some(target))])
    }
}

fn topic(number: usize) -> String {
    format!("topic{number}")
}

fn post(gateway: &Gateway, requests: &Arc<[RequestTemplate]>, count: u64) -> Result<()> {
    let sent = &Arc::new(SendTimes::new());
    let load = Load {
        to: gateway.http,
        requests,
        sent,
        in_flight: 1,
        max_messages: count,
        per_second: None,
        duration: DRAIN_TIMEOUT,
    };
    let created = load.run()?.created;
    ensure!(created == count, "{created} of {count} were posted in time");
    Ok(())
}
