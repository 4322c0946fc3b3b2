//! What each binary takes on a box, with the standard and the small profile: memory, the time of a start, and what it writes to the
//! disk for a message.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::Plan;
use crate::consumer::{Consumer, Socket};
use crate::gateway::{Gateway, Program};
use crate::http::Client;
use crate::load::Load;
use crate::measurement::{Request, SendTimes, TYPES, now, type_filter};
use crate::mqtt_consumer::MqttConsumer;
use crate::report::{Report, Row, Target, note};
use crate::scene::{SUBSCRIPTIONS, Scene, device, token};
use crate::stats::{median, percentile};

/// Until a gateway has done what it leaves for when there is nothing else to do.
const IDLE: Duration = Duration::from_secs(12);
/// Until its write-ahead log has its length.
const WARM: Duration = Duration::from_secs(2);
const SUBSCRIBED: usize = 1_000;
/// Consumers of each protocol.
const CONSUMERS: usize = 100;
/// Single messages come at this rate, as from as many devices.
const PER_SECOND: f64 = 50.0;
const IN_BATCH: usize = 100;
const COMMIT_DELAY_MS: u32 = 1_000;
const DRAINED_WITHIN: Duration = Duration::from_secs(60);

const PROFILES: [&str; 2] = ["standard", "small"];
/// Idle memory in MB that each is meant to take, and a warm start in milliseconds.
const MOST_MEMORY: [f64; 2] = [30.0, 20.0];
const WARM_START: f64 = 50.0;
/// MB of a binary.
const WITH_COMPILER: f64 = 32.0;
const WITHOUT_COMPILER: f64 = 18.0;
/// So many idle MQTT clients, and the KB that each is meant to take.
const IDLE_CLIENTS: usize = 300;
const IDLE_CLIENT: f64 = 20.0;

/// One figure of one binary with one profile.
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
        // They differ in memory, of which an emulator tells nothing.
        let profiles = if program.is_emulated() { &PROFILES[..1] } else { &PROFILES };
        for (&profile, most_memory) in profiles.iter().zip(MOST_MEMORY) {
            let name = [&*program.name, profile].join(" ").trim_start().to_owned();
            note(&format!("box: {name}"));
            let place = Place { plan, program: &program, profile, most_memory };
            columns.push((name, place.figures(&folder.path().join(format!("{number}{profile}")))?));
        }
    }
    // What is compared stands side by side.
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
        if self.profile == PROFILES[0] {
            figures.push(self.written(&folder.join("single"), 1, 0)?);
            figures.push(self.written(&folder.join("delayed"), 1, COMMIT_DELAY_MS)?);
            figures.push(self.written(&folder.join("batches"), IN_BATCH, 0)?);
        }
        Ok(figures)
    }

    fn start(&self, data: &Path, more: &[(&str, &str)]) -> Result<Gateway> {
        let variables = [("TIDEGATE_MQTT__ADDR", "127.0.0.1:0"), ("TIDEGATE_LIMITS__PROFILE", self.profile)];
        Gateway::start_program(self.program, data, &[&variables, more].concat())
    }

    /// Starts on empty directories, then again on one in which a plugin has been used.
    fn starts(&self, folder: &Path) -> Result<Vec<Figure>> {
        let starts = if self.program.is_emulated() { 1 } else { self.plan.starts };
        let used = folder.join("0");
        let (mut cold, mut memory) = (Vec::new(), Vec::new());
        for number in 0..starts {
            let gateway = self.start(&folder.join(number.to_string()), &[])?;
            cold.push(gateway.ready_after.as_secs_f64() * 1e3);
            if number == 0 {
                memory.extend(self.idle(&gateway, "idle after the first start")?);
                Scene::set_up(gateway.http, 1, Some(&type_filter()))?;
            }
            gateway.stop()?;
        }
        let mut warm = Vec::new();
        for _ in 0..starts {
            let gateway = self.start(&used, &[])?;
            warm.push(gateway.ready_after.as_secs_f64() * 1e3);
            gateway.stop()?;
        }
        let gateway = self.start(&used, &[])?;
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
        // After a first start it compiles plugins, which is not idle.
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

    /// Subscriptions with a topic each, and connected consumers of the first ones, each of which has had a message.
    fn crowd(&self, data: &Path) -> Result<[Figure; 2]> {
        let gateway = self.start(data, &[])?;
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
        post(&gateway, &requests, &Arc::new(SendTimes::new()), 2 * CONSUMERS as u64, None)?;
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
        Ok([crowd, figure("one more idle MQTT consumer", format!("{each:.1} KB"), Some(target))])
    }

    /// Stored measurements that reach a consumer: what the process has written until all are in the database file, and acknowledged.
    fn written(&self, data: &Path, in_request: usize, commit_delay_ms: u32) -> Result<Figure> {
        // Or the code that it compiles meanwhile would count, too.
        let plugins = self.program.compile_plugins()?;
        let gateway =
            self.start(data, &[plugins, ("TIDEGATE_STORE__MAX_COMMIT_DELAY_MS", &commit_delay_ms.to_string())])?;
        let scene = Scene::set_up(gateway.http, IN_BATCH, Some(&type_filter()))?;
        let sent = Arc::new(SendTimes::new());
        let consumer = Consumer::connect(gateway.http, &scene.token, sent.clone())?;
        std::thread::sleep(WARM);
        let time = now();
        let single = |source: &String| Request::single(source, TYPES[0], &time, "PERSISTENT");
        let (requests, per_second) = match in_request {
            1 => (scene.devices.iter().map(single).collect(), Some(PER_SECOND)),
            _ => ([Request::numbered(&scene.devices, "PERSISTENT")].into(), None),
        };
        let before = gateway.process.written()?;
        let messages = (self.plan.messages * in_request) as u64;
        post(&gateway, &requests, &sent, messages, per_second)?;
        let delays = consumer.take(messages, DRAINED_WITHIN)?.delays;
        drop(consumer);
        let written = (gateway.stop_and_tell_written()? - before) as f64 / messages as f64;
        let how = match (in_request, commit_delay_ms) {
            (1, 0) => "singly".to_owned(),
            (1, delay) => format!("singly, max_commit_delay_ms = {delay}"),
            (count, _) => format!("{count} in a request"),
        };
        let [p50, p99] = [0.5, 0.99].map(|rank| percentile(delays.clone(), rank));
        let measured = format!("{:.1} KB, POST to frame p50 {p50:.0} ms, p99 {p99:.0} ms", written / 1e3);
        Ok(figure(format!("written for a message, {how}"), measured, None))
    }
}

fn topic(number: usize) -> String {
    format!("topic{number}")
}

fn memory(gateway: &Gateway) -> Result<String> {
    let memory = gateway.process.memory()?;
    Ok(format!("{:.1} MB, {:.1} MB of it in no file", memory.resident, memory.anonymous))
}

fn post(
    gateway: &Gateway,
    requests: &Arc<[Request]>,
    sent: &Arc<SendTimes>,
    most: u64,
    per_second: Option<f64>,
) -> Result<()> {
    // Enough for those that wait for a shared commit.
    let in_flight = if per_second.is_some() { 2 * PER_SECOND as usize } else { 1 };
    let load = Load { to: gateway.http, requests, sent, in_flight, most, per_second, time: DRAINED_WITHIN };
    let created = load.run()?.created;
    ensure!(created == most, "{created} of {most} were posted in time");
    Ok(())
}
