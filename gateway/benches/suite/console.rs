//! What the web console costs on a large site: its first page, an open overview, and an open MQTT explorer.

use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use flowsdk::mqtt_serde::mqttv3::publish::MqttPublish;
use serde_json::json;

use crate::Plan;
use crate::broker::{encode, subscriber};
use crate::gateway::{Gateway, USER};
use crate::http_client::{HttpClient, ParsedResponse, get, post};
use crate::load::Load;
use crate::mqtt_consumer::{PUBACK, expect, log_in, read_packet};
use crate::report::{Report, Row, Target, log_progress};
use crate::requests::{RequestTemplate, SendTimes};
use crate::stats::median;
use crate::stream_client::PAYLOAD;

const DEVICES: usize = 10_000;
const RETAINED_PER_DEVICE: usize = 10;
const MAX_FIRST_PAGE_MS: f64 = 300.0;
const MAX_OVERVIEW_CPU_PERCENT: f64 = 1.0;
/// By how much an open explorer may slow delivery.
const MAX_SLOWDOWN: f64 = 0.1;

const SETTINGS: [(&str, &str); 2] =
    [("TIDEGATE_MQTT__ADDR", "127.0.0.1:0"), ("TIDEGATE_MQTT__RETAINED_BYTES", "134217728")];
/// The files of the first page that no static import names.
const ENTRY_FILES: [&str; 6] =
    ["index.html", "logo.svg", "style.css", "app.js", "pages/overview.js", "pages/overview.css"];
const FIRST_PAGE_DATA: [&str; 2] = ["/tidegate/v1/overview", "/tidegate/v1/overview/history"];
/// The levels that the explorer has open. While the stream skips messages, it reloads them every second.
const OPEN_LEVELS: [&str; 2] = ["/tidegate/v1/mqtt/topics?limit=50", "/tidegate/v1/mqtt/topics?limit=50&prefix=tele/"];

const MAX_ROUNDS: usize = 11;
const ROUND_DURATION: Duration = Duration::from_secs(1);
/// Long, because CPU time has a resolution of 10 ms.
const CPU_DURATION: Duration = Duration::from_secs(14);
/// At 10,000 messages a second, this many are published each millisecond.
const PACED_BATCH: usize = 10;
/// The messages in flight at the maximum rate.
const FULL_BATCH: usize = 500;

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    log_progress(&format!("console: {DEVICES} devices and {} retained topics", DEVICES * RETAINED_PER_DEVICE));
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let gateway = Gateway::start_with(&dir.path().join("data"), &SETTINGS)?;
    let mqtt = gateway.mqtt.context("the gateway has no MQTT listener")?;
    create_devices(gateway.http)?;
    retain_messages(mqtt)?;
    measure_first_page(gateway.http, report)?;
    measure_overview(&gateway, report)?;
    measure_explorer(gateway.http, mqtt, plan.target_rounds.min(MAX_ROUNDS), report)?;
    gateway.stop()
}

fn create_devices(to: SocketAddr) -> Result<()> {
    let body = json!({"name": "#0000000", "type": "plug", "c8y_IsDevice": {}}).to_string();
    let request = post(USER, "/inventory/managedObjects", "Content-Type: application/json\r\n", &body);
    let load = Load {
        to,
        requests: &Arc::from([RequestTemplate::new(request.into_bytes())]),
        sent: &Arc::new(SendTimes::new()),
        in_flight: 64,
        max_messages: DEVICES as u64,
        per_second: None,
        duration: Duration::from_secs(60),
    };
    ensure!(load.run()?.created == DEVICES as u64, "not all devices were created");
    Ok(())
}

fn retain_messages(to: SocketAddr) -> Result<()> {
    let mut client = log_in(to, "retainer")?;
    let numbers: Vec<usize> = (0..DEVICES * RETAINED_PER_DEVICE).collect();
    for batch in numbers.chunks(250) {
        let packet = |(number, id): (&usize, u16)| {
            let topic = format!("tele/dev{}/state{}", number / RETAINED_PER_DEVICE, number % RETAINED_PER_DEVICE);
            encode(&MqttPublish::new(topic, 1, PAYLOAD.to_vec(), Some(id), true, false))
        };
        client.write_all(&batch.iter().zip(1..).map(packet).collect::<Result<Vec<_>>>()?.concat())?;
        for (_, id) in batch.iter().zip(1u16..) {
            expect(&mut client, PUBACK)?;
            expect(&mut client, id.to_be_bytes())?;
        }
    }
    Ok(())
}

/// Sends the requests one after the other, and includes the first compression of each file. Rendering is not included.
fn measure_first_page(http: SocketAddr, report: &mut Report) -> Result<()> {
    let mut client = HttpClient::connect(http)?;
    let (started, mut files) = (Instant::now(), ENTRY_FILES.map(|name| format!("/console/{name}")).to_vec());
    let mut fetched = 0;
    while let Some(path) = files.get(fetched) {
        let (base, source) = (url::Url::parse("http://localhost")?.join(path)?, fetch(&mut client, path)?);
        let statements = source.lines().filter(|line| !line.contains("@import"));
        for (_, name) in statements.filter_map(|line| line.strip_suffix("\";")?.rsplit_once(" from \"")) {
            let imported = base.join(name)?.path().to_owned();
            if !files.contains(&imported) {
                files.push(imported);
            }
        }
        fetched += 1;
    }
    for path in FIRST_PAGE_DATA {
        fetch(&mut client, path)?;
    }
    LiveStream::open(http, "overview=true")?.wait_for("overview")?;
    let ms = started.elapsed().as_secs_f64() * 1e3;
    report.add(Row {
        name: "console: first page".to_owned(),
        measured: format!("{ms:.0} ms for {} requests", files.len() + FIRST_PAGE_DATA.len() + 1),
        target: Some(Target::at_most(ms, MAX_FIRST_PAGE_MS, " ms")),
        ..Row::default()
    });
    Ok(())
}

fn measure_overview(gateway: &Gateway, report: &mut Report) -> Result<()> {
    let cpu_percent = |wait: &mut dyn FnMut() -> Result<()>| -> Result<f64> {
        let (started, before) = (Instant::now(), gateway.process.total_cpu()?);
        while started.elapsed() < CPU_DURATION {
            wait()?;
        }
        Ok((gateway.process.total_cpu()? - before).div_duration_f64(started.elapsed()) * 100.0)
    };
    // The gateway tidies its database and memory after the setup.
    sleep(CPU_DURATION / 2);
    let mut stream = LiveStream::open(gateway.http, "overview=true")?;
    let open = cpu_percent(&mut || stream.wait_for("overview"))?;
    drop(stream);
    let closed = cpu_percent(&mut || {
        sleep(CPU_DURATION);
        Ok(())
    })?;
    report.add(Row {
        name: "console: gateway with an open overview".to_owned(),
        measured: format!("{open:.2} % of a core"),
        baseline: format!("closed {closed:.2} %"),
        target: Some(Target::at_most(open, MAX_OVERVIEW_CPU_PERCENT, " %")),
        ..Row::default()
    });
    Ok(())
}

fn measure_explorer(http: SocketAddr, mqtt: SocketAddr, rounds: usize, report: &mut Report) -> Result<()> {
    let mut traffic = Traffic::connect(mqtt)?;
    traffic.max_rate().context("warm-up")?;
    // For each round: [open, closed].
    let (mut latencies, mut rates) = (vec![[0.0; 2]; rounds], vec![[0.0; 2]; rounds]);
    for round in 0..rounds {
        // Alternate the order, so that neither case always runs first.
        for case in [round % 2, 1 - round % 2] {
            let mut run = || Ok((traffic.paced_latency()?, traffic.max_rate()?));
            (latencies[round][case], rates[round][case]) = if case == 0 { with_explorer(http, run)? } else { run()? };
        }
    }
    let mut add = |name: &str, unit: &str, results: &[[f64; 2]], target: fn(f64) -> Target| {
        let ratios: Vec<f64> = results.iter().map(|[open, closed]| open / closed).collect();
        let [open, closed] = [0, 1].map(|case| median(results.iter().map(|round| round[case])));
        report.add(Row {
            name: format!("console: {name} with an open explorer"),
            measured: format!("{open:.0} {unit}"),
            baseline: format!("closed {closed:.0} {unit}"),
            target: Some(target(median(ratios.iter().copied()))),
            ratios,
        });
    };
    add("median latency at 10000 messages/s", "µs", &latencies, |ratio| {
        Target::at_most(ratio, 1.0 + MAX_SLOWDOWN, "")
    });
    add("maximum rate", "messages/s", &rates, |ratio| Target::at_least(ratio, 1.0 - MAX_SLOWDOWN));
    Ok(())
}

/// Runs `work` while another thread makes the requests of an open explorer.
fn with_explorer<T>(http: SocketAddr, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let (mut stream, mut client) = (LiveStream::open(http, "mqtt=%23")?, HttpClient::connect(http)?);
    let (socket, is_done) = (stream.socket.try_clone()?, AtomicBool::new(false));
    let mut explore = || {
        let mut reload_at = Instant::now();
        loop {
            match stream.wait_for("skipped") {
                _ if is_done.load(Ordering::Relaxed) => return Ok(()),
                result => result?,
            }
            if reload_at <= Instant::now() {
                reload_at += Duration::from_secs(1);
                OPEN_LEVELS.into_iter().try_for_each(|path| fetch(&mut client, path).map(drop))?;
            }
        }
    };
    std::thread::scope(|scope| {
        let explorer = scope.spawn(&mut explore);
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        socket.shutdown(std::net::Shutdown::Both)?;
        let explored: Result<()> = explorer.join().map_err(|_| anyhow!("the explorer's thread panicked"))?;
        explored.and(result)
    })
}

/// One client that publishes with QoS 0 to a topic of each device in turn, and one that receives every message.
struct Traffic {
    publisher: TcpStream,
    subscriber: BufReader<TcpStream>,
    packets: Vec<Vec<u8>>,
    published: usize,
}

impl Traffic {
    fn connect(to: SocketAddr) -> Result<Self> {
        let packet = |device| {
            encode(&MqttPublish::new(format!("tele/dev{device}/SENSOR"), 0, PAYLOAD.to_vec(), None, false, false))
        };
        let subscriber = subscriber(to, "subscriber", true, vec!["tele/+/SENSOR".to_owned()])?;
        Ok(Self {
            publisher: log_in(to, "publisher")?,
            subscriber: BufReader::with_capacity(1 << 16, subscriber),
            packets: (0..DEVICES).map(packet).collect::<Result<_>>()?,
            published: 0,
        })
    }

    /// Publishes a batch, and waits for its messages. `count` must divide [`DEVICES`].
    fn deliver(&mut self, count: usize) -> Result<()> {
        let first = self.published.next_multiple_of(count) % DEVICES;
        self.publisher.write_all(&self.packets[first..first + count].concat())?;
        self.published = first + count;
        for _ in 0..count {
            ensure!(read_packet(&mut self.subscriber)?.1.ends_with(&PAYLOAD), "expected a PUBLISH");
        }
        Ok(())
    }

    /// The median time from publishing a batch until its last message has arrived, in microseconds.
    fn paced_latency(&mut self) -> Result<f64> {
        let (started, mut latencies) = (Instant::now(), Vec::new());
        for due in (0..).map(Duration::from_millis).take_while(|due| *due < ROUND_DURATION) {
            sleep(due.saturating_sub(started.elapsed()));
            let sent = Instant::now();
            self.deliver(PACED_BATCH)?;
            latencies.push(sent.elapsed().as_secs_f64() * 1e6);
        }
        Ok(median(latencies))
    }

    /// In messages per second.
    fn max_rate(&mut self) -> Result<f64> {
        let (started, mut delivered) = (Instant::now(), 0);
        while started.elapsed() < ROUND_DURATION {
            self.deliver(FULL_BATCH)?;
            delivered += FULL_BATCH;
        }
        Ok(delivered as f64 / started.elapsed().as_secs_f64())
    }
}

struct LiveStream {
    socket: TcpStream,
    lines: Lines<BufReader<TcpStream>>,
}

impl LiveStream {
    fn open(to: SocketAddr, query: &str) -> Result<Self> {
        let mut socket = TcpStream::connect(to)?;
        socket.set_read_timeout(Some(Duration::from_secs(30)))?;
        socket.write_all(get(USER, &format!("/tidegate/v1/live?{query}")).as_bytes())?;
        let mut stream = Self { lines: BufReader::with_capacity(1 << 16, socket.try_clone()?).lines(), socket };
        stream.wait_for("ready")?;
        Ok(stream)
    }

    /// Reads up to the next line of this type.
    fn wait_for(&mut self, line_type: &str) -> Result<()> {
        let start = format!("{{\"type\":\"{line_type}\"");
        while !self.lines.next().context("the live stream has ended")??.starts_with(&start) {}
        Ok(())
    }
}

/// Returns the body of a GET, which must succeed. Like a browser, it accepts gzip.
fn fetch(client: &mut HttpClient, path: &str) -> Result<String> {
    let request = get(USER, path).replacen("\r\n", "\r\nAccept-Encoding: gzip\r\n", 1);
    let response = client.exchange(request.as_bytes())?;
    let ParsedResponse { status, body } = ParsedResponse::parse(&response)?.context("incomplete response")?;
    ensure!(status == 200, "{path}: {status}");
    Ok(match &response[body] {
        body @ [0x1f, 0x8b, ..] => std::io::read_to_string(flate2::read::GzDecoder::new(body))?,
        body => String::from_utf8_lossy(body).into_owned(),
    })
}
