//! The rate of plugins in a subscription with a WebSocket consumer, and what their state costs. `BENCH_BINARIES` names
//! an earlier release and the build to measure.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use crate::Plan;
use crate::gateway::{Gateway, GatewayBinary, USER};
use crate::http_client::{HttpClient, get, head};
use crate::load::Load;
use crate::report::{Report, Row, Target, log_progress};
use crate::requests::{MAX_SEQUENCE_NUMBERS, RequestTemplate, SendTimes, TYPES, now};
use crate::scenario::{SUBSCRIPTION, create_device, create_token, subscribe_with_plugins};
use crate::stats::median;
use crate::websocket_consumer::{BackgroundConsumer, ConsumerSocket};

const DEVICES: usize = 1_000;
const REQUESTS: usize = 1_000;
const MESSAGES_PER_REQUEST: usize = 100;
/// The numbers of entries that `dedup` and `lookup` are compared at.
const FEW_ENTRIES: usize = 1_000;
const MANY_ENTRIES: usize = REQUESTS * MESSAGES_PER_REQUEST;
const DEADBAND_SUBSCRIPTIONS: usize = 1_000;
const ROUND_DURATION: Duration = Duration::from_secs(1);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

const STATELESS_SCRIPT: &str = "(message) => message.values.level >= 0";
const BODY_SCRIPT: &str = "(message) => message.body.level.level.value >= 0";
const STATEFUL_SCRIPT: &str = "(message, settings, state) => {
    const before = state.level;
    state.level = message.values.level;
    return state.level !== before;
}";

/// A gateway with one subscription and its consumer.
struct Subject {
    consumer: BackgroundConsumer,
    gateway: Gateway,
    devices: Vec<String>,
    sent: Arc<SendTimes>,
    /// The number of different values of the field `code`.
    codes: usize,
    _dir: tempfile::TempDir,
}

/// The result of one round. The costs are per message.
struct Round {
    rate: f64,
    commits: f64,
    written_bytes: f64,
}

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let binaries = GatewayBinary::all()?;
    let [earlier, current] = &binaries[..] else { bail!("BENCH_BINARIES must be before=PATH,after=PATH") };
    let filter = |plugin: &str, settings: Value| json!({"filters": [{"plugin": plugin, "settings": settings}]});
    let rounds = plan.build_rounds.min(7);
    for (name, plugins, has_state) in [
        ("threshold", filter("threshold", json!({"value": "level", "above": -1})), false),
        ("stateless script", filter("stateless", json!({})), false),
        ("stateless script that reads the body", filter("body", json!({})), false),
        ("deadband", filter("deadband", json!({"value": "level", "band": 0.5})), true),
        ("script with state", filter("stateful", json!({})), true),
    ] {
        log_progress(&format!("filters: {name}"));
        let subjects = [Subject::start(earlier, &plugins, 1)?, Subject::start(current, &plugins, 1)?];
        let results = alternate(&subjects, rounds, true)?;
        let least = if has_state { 0.85 } else { 1.0 };
        report.add(compare(name, &results, "/s", |round| round.rate, |ratio| Target::at_least(ratio, least)));
        if has_state {
            let at_most = |limit| move |ratio| Target::at_most(ratio, limit, "");
            report.add(compare(name, &results, " commits per million", |round| round.commits * 1e6, at_most(1.0)));
            report.add(compare(name, &results, " bytes each", |round| round.written_bytes, at_most(1.35)));
        }
    }
    let lookup = json!({"transforms": [{"plugin": "lookup", "settings": {"table": "codes", "key": "/code"}}]});
    for (name, plugins, is_delivered) in
        [("dedup", filter("dedup", json!({"key": "/code"})), false), ("lookup", lookup, true)]
    {
        log_progress(&format!("filters: {name}"));
        let subjects =
            [Subject::start(current, &plugins, FEW_ENTRIES)?, Subject::start(current, &plugins, MANY_ENTRIES)?];
        for subject in &subjects {
            let requests = subject.requests(0);
            subject.load(&requests, subject.codes as u64, DRAIN_TIMEOUT).run()?;
            subject.consumer.take(subject.codes as u64, DRAIN_TIMEOUT)?;
        }
        let results = alternate(&subjects, rounds, is_delivered)?;
        let name = format!("{name}, {MANY_ENTRIES} against {FEW_ENTRIES} entries");
        report.add(compare(&name, &results, "/s", |round| round.rate, |ratio| Target::at_least(ratio, 0.7)));
    }
    measure_many_deadbands(current, report)
}

/// Runs the rounds of the baseline and of the subject that is measured, and changes which goes first.
fn alternate(subjects: &[Subject; 2], rounds: usize, is_delivered: bool) -> Result<[Vec<Round>; 2]> {
    let mut results = [Vec::new(), Vec::new()];
    for round in 0..rounds {
        for index in [round % 2, 1 - round % 2] {
            results[index].push(subjects[index].run_round(round, is_delivered)?);
        }
    }
    Ok(results)
}

fn compare(
    name: &str,
    [baseline, measured]: &[Vec<Round>; 2],
    unit: &str,
    figure: fn(&Round) -> f64,
    target: impl Fn(f64) -> Target,
) -> Row {
    let ratios: Vec<_> = measured.iter().zip(baseline).map(|(round, before)| figure(round) / figure(before)).collect();
    let describe = |rounds: &[Round]| format!("{:.0}{unit}", median(rounds.iter().map(figure)));
    let target = Some(target(median(ratios.iter().copied())));
    Row { name: name.to_owned(), measured: describe(measured), baseline: describe(baseline), ratios, target }
}

fn measure_many_deadbands(binary: &GatewayBinary, report: &mut Report) -> Result<()> {
    log_progress("filters: many deadbands");
    let subject = Subject::start(binary, &json!({}), 1)?;
    let mut client = HttpClient::connect(subject.gateway.http)?;
    for number in 0..DEADBAND_SUBSCRIPTIONS {
        let name = format!("band{number}");
        let deadband = json!({"plugin": "deadband", "settings": {"value": "level", "band": 1_000 + number}});
        subscribe_with_plugins(&mut client, &name, &json!({"filters": [deadband]}))?;
        // Plugins run only for a queue with a consumer.
        ConsumerSocket::connect(subject.gateway.http, &create_token(&mut client, &name, "bench")?)?.close()?;
    }
    // Every subscription gets a state for each of ten devices.
    let time = now();
    let bodies = subject.devices[..10].iter().map(|device| body(device, &time, 0, 0));
    let requests = Arc::from([RequestTemplate::collection(bodies, "PERSISTENT")]);
    Load { in_flight: 1, ..subject.load(&requests, 100, DRAIN_TIMEOUT) }.run()?;
    let memory = subject.gateway.process.memory()?;
    report.add(Row {
        name: format!("{DEADBAND_SUBSCRIPTIONS} subscriptions with a deadband each"),
        measured: memory.to_string(),
        target: Some(Target::at_most(memory.anonymous, 128.0, " MB anonymous")),
        ..Row::default()
    });
    Ok(())
}

fn upload(client: &mut HttpClient, method: &str, path: &str, media_type: &str, body: &str) -> Result<()> {
    let headers = format!("Content-Type: {media_type}\r\nContent-Length: {}\r\n", body.len());
    client.download(&format!("{}{headers}\r\n{body}", head(method, USER, path)), &mut |_| ())
}

fn body(device: &str, time: &str, level: usize, code: usize) -> String {
    let series = json!({"level": {"value": level}});
    let code = format!("c{code:06}");
    // The sequence number is not the series' unit, because `threshold` and `deadband` convert units.
    let sequence = json!({"unit": "#0000000"});
    json!({"source": {"id": device}, "type": TYPES[0], "time": time, "level": series, "code": code, "sent": sequence})
        .to_string()
}

impl Subject {
    fn start(binary: &GatewayBinary, plugins: &Value, codes: usize) -> Result<Self> {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
        let gateway = Gateway::start_precompiled(binary, &dir.path().join("data"), &[])?;
        let mut client = HttpClient::connect(gateway.http)?;
        let devices = (0..DEVICES).map(|number| create_device(&mut client, number)).collect::<Result<_>>()?;
        for (name, script) in [("stateless", STATELESS_SCRIPT), ("body", BODY_SCRIPT), ("stateful", STATEFUL_SCRIPT)] {
            if plugins["filters"][0]["plugin"] == name {
                let path = format!("/tidegate/v1/plugins?name={name}&world=filter");
                upload(&mut client, "POST", &path, "text/javascript", script)?;
            }
        }
        if plugins["transforms"][0]["plugin"] == "lookup" {
            let mut table = "code,site\n".to_owned();
            (0..codes).try_for_each(|code| writeln!(table, "c{code:06},Hall {}", code % 10))?;
            upload(&mut client, "PUT", "/tidegate/v1/tables/codes", "text/csv", &table)?;
        }
        subscribe_with_plugins(&mut client, SUBSCRIPTION, plugins)?;
        let sent = Arc::new(SendTimes::new());
        let token = create_token(&mut client, SUBSCRIPTION, "bench")?;
        let consumer = BackgroundConsumer::connect(gateway.http, &token, sent.clone())?;
        Ok(Self { consumer, gateway, devices, sent, codes, _dir: dir })
    }

    /// Each request of each round has its own level, so that every message changes the state of its device.
    fn requests(&self, round: usize) -> Arc<[RequestTemplate]> {
        let time = now();
        let request = |number: usize| {
            let indexes = (number * MESSAGES_PER_REQUEST..).take(MESSAGES_PER_REQUEST);
            let level = round * REQUESTS + number;
            let bodies = indexes.map(|index| body(&self.devices[index % DEVICES], &time, level, index % self.codes));
            RequestTemplate::collection(bodies, "PERSISTENT")
        };
        (0..REQUESTS).map(request).collect()
    }

    fn load<'a>(&'a self, requests: &'a Arc<[RequestTemplate]>, max_messages: u64, duration: Duration) -> Load<'a> {
        self.sent.clear();
        let to = self.gateway.http;
        Load { to, requests, sent: &self.sent, in_flight: 8, max_messages, per_second: None, duration }
    }

    fn run_round(&self, round: usize, is_delivered: bool) -> Result<Round> {
        let requests = self.requests(round);
        let commits_before = self.commit_count()?;
        let bytes_before = self.gateway.process.written_bytes()?;
        let posted = self.load(&requests, MAX_SEQUENCE_NUMBERS, ROUND_DURATION).run()?;
        self.consumer.take(if is_delivered { posted.created } else { 0 }, DRAIN_TIMEOUT)?;
        let messages = posted.created as f64;
        Ok(Round {
            rate: posted.per_second(),
            commits: (self.commit_count()? - commits_before) / messages,
            written_bytes: (self.gateway.process.written_bytes()? - bytes_before) as f64 / messages,
        })
    }

    fn commit_count(&self) -> Result<f64> {
        let mut metrics = Vec::new();
        let mut client = HttpClient::connect(self.gateway.http)?;
        client.download(&get(USER, "/metrics"), &mut |bytes| metrics.extend_from_slice(bytes))?;
        let metrics = String::from_utf8(metrics)?;
        let count = metrics.lines().find_map(|line| line.strip_prefix("tidegate_commit_seconds_count "));
        Ok(count.context("the metrics have no count of commits")?.parse()?)
    }
}
