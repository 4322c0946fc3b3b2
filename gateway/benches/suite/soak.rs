//! A soak test at half the peak rate, while retention deletes data and consumers connect and disconnect. Memory and
//! file sizes must level off.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use jiff::{SignedDuration, Timestamp};
use serde_json::json;
use tidegate_store::FILE_NAME;

use crate::Plan;
use crate::chart::{self, TimeSeries};
use crate::gateway::Gateway;
use crate::http_client::HttpClient;
use crate::load::{Load, LoadResult};
use crate::report::{Report, Row, Target, log_progress};
use crate::requests::{MAX_SEQUENCE_NUMBERS, RequestTemplate, SendTimes, TYPES};
use crate::scenario::{SUBSCRIPTION, Scenario, create_token};
use crate::stats::median;
use crate::websocket_consumer::ConsumerSocket;

/// Measurements are backdated so that retention deletes them after this long.
const TIME_TO_EXPIRY: SignedDuration = SignedDuration::from_secs(30);
const RETENTION_DAYS: i64 = 1;
/// The time to live of messages, in seconds.
const TTL_SECONDS: &str = "20";
/// How long an intermittent consumer stays connected, and then disconnected.
const VISIT_DURATION: Duration = Duration::from_secs(5);
/// This many one-time consumers in a row unsubscribe. The next one just never returns.
const UNSUBSCRIBING_GUESTS: u64 = 2;
const IN_FLIGHT: usize = 64;
/// The requests are rebuilt at this interval, because their timestamps must advance.
const SLICE_DURATION: Duration = Duration::from_secs(5);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum ratio of the last third of the run to the middle third.
const MAX_GROWTH: f64 = 1.1;
const CHART_PATH: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/soak.svg");

/// The state that the load and the consumers share.
struct Soak {
    gateway: Gateway,
    scenario: Scenario,
    sent: Arc<SendTimes>,
    stopping: AtomicBool,
    /// The number of messages that the always-connected consumer has acknowledged.
    steady_acked: AtomicU64,
}

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let data = dir.path().join("data");
    let days = RETENTION_DAYS.to_string();
    let variables = [("TIDEGATE_RETENTION__MEASUREMENTS_DAYS", &*days), ("TIDEGATE_BACKLOG__TTL_SECONDS", TTL_SECONDS)];
    let gateway = Gateway::start_with(&data, &variables)?;
    let soak = Soak {
        scenario: Scenario::set_up(gateway.http, plan.devices, None)?,
        gateway,
        sent: Arc::new(SendTimes::new()),
        stopping: AtomicBool::new(false),
        steady_acked: AtomicU64::new(0),
    };
    soak.run(plan, &data, report)
        .with_context(|| format!("the gateway's log ends with {}", soak.gateway.log_tail()))?;
    soak.gateway.stop()
}

impl Soak {
    fn run(&self, plan: &Plan, data: &Path, report: &mut Report) -> Result<()> {
        std::thread::scope(|scope| {
            let consumers = [
                scope.spawn(|| self.run_steady_consumer()),
                scope.spawn(|| self.run_returning_consumer()),
                scope.spawn(|| self.run_one_time_consumers()),
            ];
            // All consumers must be connected before the first POST.
            std::thread::sleep(SAMPLE_INTERVAL);
            let outcome = self.post_and_sample(plan, data, report, &consumers);
            self.stopping.store(true, Ordering::Relaxed);
            for consumer in consumers {
                consumer.join().map_err(|_| anyhow!("a consumer panicked"))??;
            }
            outcome
        })
    }

    fn post_and_sample(
        &self,
        plan: &Plan,
        data: &Path,
        report: &mut Report,
        consumers: &[ScopedJoinHandle<'_, Result<()>>],
    ) -> Result<()> {
        log_progress("soak: measuring the peak rate");
        let peak = self.post(None)?;
        let half = peak.per_second() / 2.0;
        let title = format!("{} minutes at {half:.0} messages/s", plan.soak_duration.as_secs_f64() / 60.0);
        log_progress(&format!("soak: {title}"));
        let mut created = peak.created;
        let samples = std::thread::scope(|scope| -> Result<_> {
            let sampler = scope.spawn(|| self.sample_sizes(data, plan.soak_duration));
            let mut outcome = Ok(());
            while outcome.is_ok() && !sampler.is_finished() {
                outcome = self.post(Some(half)).and_then(|posted| {
                    created += posted.created;
                    ensure!(!consumers.iter().any(ScopedJoinHandle::is_finished), "a consumer has ended");
                    Ok(())
                });
            }
            self.stopping.store(outcome.is_err(), Ordering::Relaxed);
            outcome?;
            sampler.join().map_err(|_| anyhow!("the sampler panicked"))?
        })?;
        self.wait_until_drained(created)?;
        report.add(Row {
            name: "soak at half the peak rate".into(),
            measured: format!("{title}, {created} in total"),
            ..Row::default()
        });
        for series in &samples {
            log_progress(&series.to_text());
            report.add(growth_row(series));
        }
        std::fs::write(CHART_PATH, chart::svg(&title, &samples))?;
        log_progress(&format!("wrote the chart to {CHART_PATH}"));
        Ok(())
    }

    /// Posts for one slice. The measurements of half the devices are stored.
    fn post(&self, per_second: Option<f64>) -> Result<LoadResult> {
        let time =
            format!("{:.3}", Timestamp::now() - SignedDuration::from_hours(24 * RETENTION_DAYS) + TIME_TO_EXPIRY);
        let devices = self.scenario.devices.iter().zip(["TRANSIENT", "PERSISTENT"].iter().cycle());
        let requests = devices.map(|(device, mode)| RequestTemplate::single(device, TYPES[0], &time, mode)).collect();
        let (to, sent) = (self.gateway.http, &self.sent);
        Load {
            to,
            requests: &requests,
            sent,
            in_flight: IN_FLIGHT,
            max_messages: MAX_SEQUENCE_NUMBERS,
            per_second,
            duration: SLICE_DURATION,
        }
        .run()
    }

    /// Samples memory and file sizes once a second.
    fn sample_sizes(&self, data: &Path, time: Duration) -> Result<[TimeSeries; 3]> {
        let mut all_series =
            ["resident memory", "database", "write-ahead log"].map(|name| TimeSeries { name, values: Vec::new() });
        let until = Instant::now() + time;
        while Instant::now() < until && !self.stopping.load(Ordering::Relaxed) {
            let file = |name: &str| std::fs::metadata(data.join(name)).map_or(0.0, |file| file.len() as f64 / 1e6);
            let values = [self.gateway.process.memory()?.resident, file(FILE_NAME), file(&format!("{FILE_NAME}-wal"))];
            all_series.iter_mut().zip(values).for_each(|(series, value)| series.values.push(value));
            std::thread::sleep(SAMPLE_INTERVAL);
        }
        Ok(all_series)
    }

    /// Waits until the always-connected consumer has received every message exactly once.
    fn wait_until_drained(&self, created: u64) -> Result<()> {
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while self.steady_acked.load(Ordering::Relaxed) < created && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        let messages = self.steady_acked.load(Ordering::Relaxed);
        ensure!(messages == created, "received {messages} messages for {created} successful POSTs");
        Ok(())
    }

    fn run_steady_consumer(&self) -> Result<()> {
        let mut socket = ConsumerSocket::connect(self.gateway.http, &self.scenario.token)?;
        while !self.stopping.load(Ordering::Relaxed) {
            socket.read_and_ack(|_, _| {
                self.steady_acked.fetch_add(1, Ordering::Relaxed);
            })?;
        }
        Ok(())
    }

    /// Runs one consumer that repeatedly disconnects and returns for its backlog.
    fn run_returning_consumer(&self) -> Result<()> {
        let token = create_token(&mut HttpClient::connect(self.gateway.http)?, SUBSCRIPTION, "visitor")?;
        while !self.stopping.load(Ordering::Relaxed) {
            self.visit(&token)?;
            std::thread::sleep(VISIT_DURATION);
        }
        Ok(())
    }

    /// Runs a series of consumers that each connect once. If one does not unsubscribe, its backlog expires by TTL.
    fn run_one_time_consumers(&self) -> Result<()> {
        for number in 1.. {
            if self.stopping.load(Ordering::Relaxed) {
                break;
            }
            let mut client = HttpClient::connect(self.gateway.http)?;
            let token = create_token(&mut client, SUBSCRIPTION, &format!("guest{number}"))?;
            self.visit(&token)?;
            if number % (UNSUBSCRIBING_GUESTS + 1) > 0 {
                client.create(&format!("/notification2/unsubscribe?token={token}"), &json!({}))?;
            }
        }
        Ok(())
    }

    fn visit(&self, token: &str) -> Result<()> {
        let mut socket =
            ConsumerSocket::connect(self.gateway.http, token).context("connecting an intermittent consumer")?;
        let until = Instant::now() + VISIT_DURATION;
        while Instant::now() < until && !self.stopping.load(Ordering::Relaxed) {
            socket.read_and_ack(|_, _| {})?;
        }
        socket.close()
    }
}

/// A row that compares the last third of a series with its middle third.
pub(crate) fn growth_row(series: &TimeSeries) -> Row {
    let third = series.values.len() / 3;
    let [middle, last] = [1, 2].map(|at| median(series.values[at * third..][..third].iter().copied()));
    Row {
        name: format!("soak: {}, last third", series.name),
        measured: format!("{last:.1} MB"),
        baseline: format!("middle third {middle:.1} MB"),
        ratios: vec![last / middle],
        target: Some(Target::at_most(last / middle, MAX_GROWTH, " times")),
    }
}
