//! Binary size, startup time and memory of each binary, with the standard and the small profile.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::Plan;
use crate::consumer::Socket;
use crate::gateway::{Gateway, Program};
use crate::http::Client;
use crate::load::Load;
use crate::measurement::{Request, SendTimes, TYPES, now, type_filter};
use crate::mqtt_consumer::MqttConsumer;
use crate::report::{Report, Row, Target, note};
use crate::scene::{SUBSCRIPTIONS, Scene, device, token};
use crate::stats::median;

/// The time that a gateway needs to finish the work that it defers until it is idle.
const IDLE: Duration = Duration::from_secs(12);
const SUBSCRIBED: usize = 1_000;
/// Consumers per protocol.
const CONSUMERS: usize = 100;
const DRAINED_WITHIN: Duration = Duration::from_secs(60);

const PROFILES: [&str; 2] = ["standard", "small"];
/// The target for idle memory, for each of [`PROFILES`].
const MOST_MEMORY: [f64; 2] = [30.0, 20.0];
const WARM_START: f64 = 50.0;
const WITH_COMPILER: f64 = 32.0;
const WITHOUT_COMPILER: f64 = 18.0;
/// The number of idle MQTT clients that are connected to measure the memory of one.
const IDLE_CLIENTS: usize = 300;
const IDLE_CLIENT: f64 = 20.0;

/// One result for one binary with one profile.
struct Figure {
    name: String,
    measured: String,
    target: Option<Target>,
}

fn figure(name: impl Into<String>, measured: String, target: Option<Target>) -> Figure {
    Figure { name: name.into(), measured, target }
}

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let mut columns = Vec::new();
    for (number, program) in Program::all()?.into_iter().enumerate() {
        let size = std::fs::metadata(program.file())?.len() as f64 / 1e6;
        let most = if program.compiled().is_some() { WITHOUT_COMPILER } else { WITH_COMPILER };
        columns.push((
            program.name.clone(),
            vec![figure("binary", format!("{size:.1} MB"), Some(Target::at_most(size, most, " MB")))],
        ));
        // The profiles differ only in memory use, which cannot be measured under an emulator.
        let profiles = if program.is_emulated() { &PROFILES[..1] } else { &PROFILES };
        for (&profile, most_memory) in profiles.iter().zip(MOST_MEMORY) {
            let name = [&*program.name, profile].join(" ").trim_start().to_owned();
            note(&format!("box: {name}"));
            let place = Place { plan, program: &program, profile, most_memory };
            columns.push((name, place.figures(&folder.path().join(format!("{number}{profile}")))?));
        }
    }
    // Group the rows by result, so that binaries and profiles are listed next to each other.
    while let Some(name) = columns.iter().find_map(|(_, figures)| Some(figures.first()?.name.clone())) {
        for (column, figures) in &mut columns {
            if let Some(at) = figures.iter().position(|figure| figure.name == name) {
                let Figure { name, measured, target } = figures.remove(at);
                let figure = if column.is_empty() { name } else { format!("{name}, {column}") };
                report.add(Row { figure, measured, target, ..Row::default() });
            }
        }
    }
    Ok(())
}

struct Place<'a> {
    plan: &'a Plan,
    program: &'a Program,
    profile: &'a str,
    most_memory: f64,
}

impl Place<'_> {
    fn figures(&self, folder: &Path) -> Result<Vec<Figure>> {
        std::fs::create_dir(folder)?;
        let mut figures = self.starts(folder)?;
        if !self.program.is_emulated() {
            figures.extend(self.crowd(&folder.join("crowd"))?);
        }
        Ok(figures)
    }

    fn start(&self, data: &Path) -> Result<Gateway> {
        let variables = [("TIDEGATE_MQTT__ADDR", "127.0.0.1:0"), ("TIDEGATE_LIMITS__PROFILE", self.profile)];
        Gateway::start_program(self.program, data, &variables)
    }

    /// Measures cold starts on empty directories, then warm starts on a directory in which a plugin has been used.
    fn starts(&self, folder: &Path) -> Result<Vec<Figure>> {
        let starts = if self.program.is_emulated() { 1 } else { self.plan.starts };
        let used = folder.join("0");
        let (mut cold, mut memory) = (Vec::new(), Vec::new());
        for number in 0..starts {
            let gateway = self.start(&folder.join(number.to_string()))?;
            cold.push(gateway.ready_after.as_secs_f64() * 1e3);
            if number == 0 {
                memory.extend(self.idle(&gateway, "idle after the first start")?);
                Scene::set_up(gateway.http, 1, Some(&type_filter()))?;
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
        memory.extend(self.idle(&gateway, "idle")?);
        gateway.stop()?;
        let (cold, warm) = (median(cold), median(warm));
        let target = (!self.program.is_emulated()).then(|| Target::at_most(warm, WARM_START, " ms"));
        let mut figures = vec![
            figure("start to ready, cold", format!("{cold:.0} ms"), None),
            figure("start to ready, warm", format!("{warm:.0} ms"), target),
        ];
        figures.extend(memory);
        Ok(figures)
    }

    fn idle(&self, gateway: &Gateway, name: &str) -> Result<Option<Figure>> {
        if self.program.is_emulated() {
            return Ok(None);
        }
        // After its first start, the gateway compiles plugins in child processes. Wait until they are done.
        let mut quiet_since = Instant::now();
        while quiet_since.elapsed() < IDLE {
            std::thread::sleep(Duration::from_millis(100));
            if gateway.process.has_children()? {
                quiet_since = Instant::now();
            }
        }
        let resident = gateway.process.memory()?.resident;
        Ok(Some(figure(name, memory(gateway)?, Some(Target::at_most(resident, self.most_memory, " MB")))))
    }

    /// Measures memory with many subscriptions, each with its own topic. The first topics have a connected consumer
    /// that has received one message.
    fn crowd(&self, data: &Path) -> Result<[Figure; 2]> {
        let gateway = self.start(data)?;
        let mut client = Client::connect(gateway.http)?;
        let mut sources = Vec::new();
        for number in 0..SUBSCRIBED {
            let source = device(&mut client, number)?;
            let wanted = json!({"context": "mo", "subscription": topic(number), "source": {"id": source}});
            client.create(SUBSCRIPTIONS, &wanted)?;
            sources.push(source);
        }
        let mqtt = gateway.mqtt.context("the gateway has no MQTT listener")?;
        let over_websocket = |number| Socket::connect(gateway.http, &token(&mut client, &topic(number), "crowd")?);
        let mut sockets = (0..CONSUMERS).map(over_websocket).collect::<Result<Vec<_>>>()?;
        let over_mqtt = |number| MqttConsumer::connect(mqtt, &format!("crowd{number}"), &topic(number));
        let mut clients = (CONSUMERS..2 * CONSUMERS).map(over_mqtt).collect::<Result<Vec<_>>>()?;
        let time = now();
        let wanted = sources[..2 * CONSUMERS].iter();
        let requests = wanted.map(|source| Request::single(source, TYPES[0], &time, "TRANSIENT")).collect();
        post(&gateway, &requests, 2 * CONSUMERS as u64)?;
        for socket in &mut sockets {
            let mut messages = 0;
            while messages == 0 {
                socket.turn(|_, _| messages += 1)?;
            }
        }
        clients.iter_mut().try_for_each(MqttConsumer::take)?;
        std::thread::sleep(IDLE);
        let name = format!("{CONSUMERS} WebSocket and {CONSUMERS} MQTT consumers, {SUBSCRIBED} subscriptions");
        let crowd = figure(name, memory(&gateway)?, None);
        let before = gateway.process.memory()?.anonymous;
        let idle = (2 * CONSUMERS..).take(IDLE_CLIENTS).map(over_mqtt).collect::<Result<Vec<_>>>()?;
        let each = (gateway.process.memory()?.anonymous - before) * 1e3 / IDLE_CLIENTS as f64;
        drop((sockets, clients, idle));
        gateway.stop()?;
        let target = Target::at_most(each, IDLE_CLIENT, " KB");
        Ok([crowd, figure("each additional idle MQTT consumer", format!("{each:.1} KB"), Some(target))])
    }
}

fn topic(number: usize) -> String {
    format!("topic{number}")
}

fn memory(gateway: &Gateway) -> Result<String> {
    let memory = gateway.process.memory()?;
    Ok(format!("{:.1} MB, of which {:.1} MB anonymous", memory.resident, memory.anonymous))
}

fn post(gateway: &Gateway, requests: &Arc<[Request]>, most: u64) -> Result<()> {
    let sent = &Arc::new(SendTimes::new());
    let load = Load { to: gateway.http, requests, sent, in_flight: 1, most, per_second: None, time: DRAINED_WITHIN };
    let created = load.run()?.created;
    ensure!(created == most, "{created} of {most} were posted in time");
    Ok(())
}
