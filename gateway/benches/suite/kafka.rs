//! Benchmarks of streams that are backed by Kafka: the cost of writing to it, and a new gateway's replay of a topic.
//!
//! `BENCH_KAFKA` is the address of a broker without TLS or authentication, and the gateway needs the feature `kafka`.
//! Each run leaves two new topics on the broker, `stream.bench*.dsh`, with about 400 MB in total.
//!
//! ```text
//! KAFKA_JARS=~/.cache/tidegate-ci/kafka KAFKA_JAVA_OPTIONS=-Xmx1g \
//!   tests/compatibility/kafka/start-broker target/tmp/kafka 127.0.0.1:19092 127.0.0.1:19093 &
//! BENCH_KAFKA=127.0.0.1:19092 cargo bench --features kafka --bench suite -- kafka
//! ```

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::Plan;
use crate::gateway::{Gateway, USER};
use crate::http_client::{HttpClient, get};
use crate::process::ChildGuard;
use crate::report::{Report, Row, Target, log_progress};
use crate::stats::median;
use crate::stream_client::{
    BATCH, PacketBatch, SETTINGS, create_stream, create_token, encode, get_json, publish, send_expecting_success,
    wait_until_idle,
};

const WRITE_ROUNDS: usize = 5;
/// The retained keys that the replayed records overwrite. Their number is fixed, so that the latest values take the
/// same memory for both sizes of the topic.
const REPLAYED_KEYS: usize = 8_000;
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let Ok(broker) = std::env::var("BENCH_KAFKA") else {
        log_progress("kafka: skipped; set BENCH_KAFKA=HOST:PORT, and use a gateway built with `--features kafka`");
        return Ok(());
    };
    Command::new("kcat").arg("-V").output().context("cannot run kcat; install it, or add it to PATH")?;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    // New stream names, because a gateway would replay the topics of an earlier run.
    let prefix = format!("bench{}", jiff::Timestamp::now().as_second());
    let sizes = plan.latest_values.map(|count| 10 * count);
    compare_writes(dir.path(), &broker, &format!("{prefix}w"), sizes[1] / WRITE_ROUNDS, report)?;
    compare_replays(dir.path(), &broker, &format!("{prefix}r"), sizes, report)
}

/// The results of one round of writes.
struct WriteRound {
    records_per_second: f64,
    cpu_micros_per_record: f64,
}

/// Sends the same packets to a gateway with Kafka and to one without, `count` records per round.
fn compare_writes(dir: &Path, broker: &str, stream: &str, count: usize, report: &mut Report) -> Result<()> {
    let mut with_kafka = Writer::start(&dir.join("with-kafka"), Some(broker), stream)?;
    let mut without_kafka = Writer::start(&dir.join("without-kafka"), None, stream)?;
    let batches: Vec<PacketBatch> = encode(stream, 0..count, false).collect();

    // The first writes create the topic, and run while the broker's JVM is still compiling.
    log_progress(&format!("kafka: warming up with {} records", 2 * count));
    with_kafka.write(&batches, count)?;
    with_kafka.measure_round(&batches, count)?;
    without_kafka.measure_round(&batches, count)?;

    let mut rounds = Vec::new();
    for round in 1..=WRITE_ROUNDS {
        let pair = [with_kafka.measure_round(&batches, count)?, without_kafka.measure_round(&batches, count)?];
        log_progress(&format!(
            "kafka: round {round} of {WRITE_ROUNDS}: {:.0}/s with Kafka, {:.0}/s without",
            pair[0].records_per_second, pair[1].records_per_second
        ));
        rounds.push(pair);
    }
    let summary = |side: usize| {
        let rate = median(rounds.iter().map(|pair| pair[side].records_per_second));
        format!("{rate:.0}/s, {:.1} µs CPU", median(rounds.iter().map(|pair| pair[side].cpu_micros_per_record)))
    };
    let ratios: Vec<f64> =
        rounds.iter().map(|[with, without]| with.records_per_second / without.records_per_second).collect();
    report.add(Row {
        name: "kafka: MQTT to Kafka".to_owned(),
        measured: summary(0),
        baseline: format!("without Kafka {}", summary(1)),
        target: Some(Target::at_least(median(ratios.iter().copied()), 0.7)),
        ratios,
    });
    Ok(())
}

/// Fills a topic to each size, and lets kcat and a new gateway read it from the start.
fn compare_replays(dir: &Path, broker: &str, stream: &str, sizes: [usize; 2], report: &mut Report) -> Result<()> {
    let mut writer = Writer::start(&dir.join("writer"), Some(broker), stream)?;
    let updates: Vec<PacketBatch> = encode(stream, 0..REPLAYED_KEYS, true).collect();
    let (mut last_keys, mut peaks) = (REPLAYED_KEYS..REPLAYED_KEYS, Vec::new());
    for size in sizes {
        log_progress(&format!("kafka: filling a topic to {size} records"));
        let count = size - writer.written - BATCH;
        writer.write(updates.iter().cycle().take(count / BATCH), count)?;
        // Every partition ends with new keys, so a gateway that has all keys has read all records.
        last_keys = last_keys.end..last_keys.end + BATCH;
        writer.write(&encode(stream, last_keys.clone(), true).collect::<Vec<_>>(), BATCH)?;
        writer.wait_until_idle()?;

        log_progress(&format!("kafka: replaying {size} records"));
        let plain = consume_with_kcat(broker, stream, size)?.as_secs_f64();
        let replay = replay(&dir.join(format!("replay-{size}")), broker, stream, last_keys.end)?;
        let seconds = replay.duration.as_secs_f64();
        report.add(Row {
            name: format!("kafka: a new gateway replays {size} records"),
            measured: format!("{seconds:.2} s, {:.1} µs CPU", replay.cpu.as_secs_f64() * 1e6 / size as f64),
            baseline: format!("kcat {plain:.2} s"),
            ratios: vec![seconds / plain],
            target: None,
        });
        peaks.push(replay.peak_anonymous_mb);
    }
    let ratio = peaks[1] / peaks[0];
    report.add(Row {
        name: "kafka: peak anonymous memory during the replay".to_owned(),
        measured: format!("{} records {:.1} MB", sizes[1], peaks[1]),
        baseline: format!("{} records {:.1} MB", sizes[0], peaks[0]),
        ratios: vec![ratio],
        target: Some(Target::at_most(ratio, 1.5, "")),
    });
    Ok(())
}

struct Replay {
    duration: Duration,
    cpu: Duration,
    peak_anonymous_mb: f64,
}

/// Starts a new gateway, and measures from the creation of the stream until it has `keys` latest values.
fn replay(data: &Path, broker: &str, stream: &str, keys: usize) -> Result<Replay> {
    // A first start also creates the database and hashes a password, which would raise the peak.
    Gateway::start_with(data, &SETTINGS)?.stop()?;
    let gateway = start_with_kafka(data, broker)?;
    let mut client = HttpClient::connect(gateway.http)?;
    let path = format!("/tidegate/v1/streams/{stream}");
    let began = Instant::now();
    let cpu = gateway.process.total_cpu()?;
    let mut peak = 0.0_f64;
    create_stream(&mut client, stream)?;
    wait_for(&gateway, "the replay", TIMEOUT, || {
        // The kernel records a peak only for all resident memory, which includes the program.
        peak = peak.max(gateway.process.memory()?.anonymous);
        Ok(get_json(&mut client, &path)?["latest"]["values"] == keys)
    })?;
    Ok(Replay { duration: began.elapsed(), cpu: gateway.process.total_cpu()? - cpu, peak_anonymous_mb: peak })
}

/// The time that kcat, with its default settings, takes to read `count` records and discard them.
fn consume_with_kcat(broker: &str, stream: &str, count: usize) -> Result<Duration> {
    let mut command = Command::new("kcat");
    command.args(["-C", "-q", "-b", broker, "-t", &format!("stream.{stream}.dsh"), "-o", "beginning"]);
    // Unlike `-e`, a count adds no empty fetch at the end, and proves that kcat has read every record.
    command.args(["-c", &count.to_string()]).stdin(Stdio::null()).stdout(Stdio::null());
    let began = Instant::now();
    let mut kcat = ChildGuard::spawn(&mut command)?;
    loop {
        if let Some(status) = kcat.child().try_wait()? {
            ensure!(status.success(), "kcat failed ({status})");
            return Ok(began.elapsed());
        }
        ensure!(began.elapsed() < TIMEOUT, "kcat has not read {count} records after {TIMEOUT:?}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// A gateway with one stream, and the token to publish to it.
struct Writer {
    gateway: Gateway,
    token: String,
    uses_kafka: bool,
    /// The number of records that have been published.
    written: usize,
}

impl Writer {
    fn start(data: &Path, broker: Option<&str>, stream: &str) -> Result<Self> {
        let gateway = match broker {
            Some(broker) => start_with_kafka(data, broker)?,
            None => Gateway::start_with(data, &SETTINGS)?,
        };
        let mut client = HttpClient::connect(gateway.http)?;
        create_stream(&mut client, stream)?;
        let token = create_token(&mut client, stream)?;
        Ok(Self { gateway, token, uses_kafka: broker.is_some(), written: 0 })
    }

    /// Publishes `count` records. Returns once all are acknowledged and, with Kafka, once Kafka has all of them.
    fn write<'a>(&mut self, batches: impl IntoIterator<Item = &'a PacketBatch>, count: usize) -> Result<()> {
        publish(&self.gateway, &self.token, batches).with_context(|| self.gateway.log_tail())?;
        self.written += count;
        if !self.uses_kafka {
            return Ok(());
        }
        wait_for_metrics(&self.gateway, "Kafka to have every record", TIMEOUT, |metric| {
            metric("tidegate_kafka_spool_records") == Some(0.0)
                && metric("tidegate_kafka_records_sent_total") == Some(self.written as f64)
        })
    }

    fn measure_round(&mut self, batches: &[PacketBatch], count: usize) -> Result<WriteRound> {
        let (began, cpu) = (Instant::now(), self.gateway.process.total_cpu()?);
        self.write(batches, count)?;
        let took = began.elapsed();
        // Indexing and reading back from Kafka count as CPU time, and must not slow down the other gateway's round.
        self.wait_until_idle()?;
        let cpu = self.gateway.process.total_cpu()? - cpu;
        Ok(WriteRound {
            records_per_second: count as f64 / took.as_secs_f64(),
            cpu_micros_per_record: cpu.as_secs_f64() * 1e6 / count as f64,
        })
    }

    fn wait_until_idle(&self) -> Result<()> {
        if self.uses_kafka {
            wait_for_metrics(&self.gateway, "the gateway to read its records back", TIMEOUT, |metric| {
                metric("tidegate_kafka_spool_bytes") == Some(0.0) && metric("tidegate_kafka_lag_records") == Some(0.0)
            })?;
        }
        wait_until_idle(&self.gateway)
    }
}

fn start_with_kafka(data: &Path, broker: &str) -> Result<Gateway> {
    let settings = [&SETTINGS[..], &[("TIDEGATE_KAFKA__BOOTSTRAP_SERVERS", broker)]].concat();
    let gateway = Gateway::start_with(data, &settings)?;
    wait_for_metrics(&gateway, &format!("a connection to {broker}"), CONNECT_TIMEOUT, |metric| {
        metric("tidegate_kafka_connected") == Some(1.0)
    })?;
    Ok(gateway)
}

/// Scrapes the metrics until `is_done`, which gets a function that looks up a metric by name.
fn wait_for_metrics(
    gateway: &Gateway,
    goal: &str,
    timeout: Duration,
    is_done: impl Fn(&dyn Fn(&str) -> Option<f64>) -> bool,
) -> Result<()> {
    let (mut client, request) = (HttpClient::connect(gateway.http)?, get(USER, "/metrics"));
    wait_for(gateway, goal, timeout, || {
        let text = send_expecting_success(&mut client, &request)?;
        Ok(is_done(&|name| metric_value(&text, name)))
    })
}

/// The value of a metric's first series. Each of these gateways has only one stream.
fn metric_value(text: &str, name: &str) -> Option<f64> {
    let line = text.lines().find(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with([' ', '{'])))?;
    line.rsplit(' ').next()?.parse().ok()
}

fn wait_for(gateway: &Gateway, goal: &str, timeout: Duration, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
    let (began, mut next_log) = (Instant::now(), PROGRESS_INTERVAL);
    while !is_done()? {
        let waited = began.elapsed();
        ensure!(waited < timeout, "timed out after {timeout:?} waiting for {goal}: {}", gateway.log_tail());
        if waited >= next_log {
            log_progress(&format!("  waiting for {goal} ({} s)", waited.as_secs()));
            next_log += PROGRESS_INTERVAL;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
