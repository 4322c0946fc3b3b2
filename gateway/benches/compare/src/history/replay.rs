//! Replays of sealed history through a Rust filter: their rate, their memory, and what they cost live messages.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use memchr::memmem;
use serde_json::json;

use super::data_sets::ROOM;
use super::fleet::{Fleet, first_of_sealable_days};
use super::store::HistoryStore;
use crate::admin_requests::get;
use crate::gateway::{Gateway, USER};
use crate::http_client::{self, HttpClient};
use crate::load::Load;
use crate::report::{Target, log_progress};
use crate::requests::{MAX_SEQUENCE_NUMBERS, RequestTemplate, now};
use crate::rounds::flush_disks;
use crate::scenario::{SUBSCRIPTION, create_token, subscribe_with_plugins};
use crate::slow_disk::Disk;
use crate::stats::{median, percentile};
use crate::system::DRAIN_TIMEOUT;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};
use crate::websocket_consumer::BackgroundConsumer;

const DEVICES: usize = 100;
const VALUES_PER_MESSAGE: usize = 4;
/// About 1 and 10 million readings.
const DAYS: [usize; 2] = [7, 70];
const QUICK_DAYS: [usize; 2] = [7, 7];
const DAYS_PER_COMPACTION: usize = 7;
const ROUNDS: usize = 3;
const DAYS_PER_ROUND: usize = 2;
const LIVE_ROUND: Duration = Duration::from_secs(2);
const LATENCY_ROUND: Duration = Duration::from_secs(4);
const LATENCY_RATE: f64 = 200.0;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const MIN_RATE_RATIO: f64 = 2.0;
const MAX_LATENCY_RATIO: f64 = 2.0;
const MAX_MEMORY_RATIO: f64 = 1.25;

/// Where a replay goes.
#[derive(Clone, Copy)]
enum Receiver {
    Response,
    /// The durable WebSocket consumer of this name.
    Consumer(&'static str),
}

const MAIN: &str = "main";
const OTHER: &str = "other";

/// A gateway with sealed history, a subscription whose filter passes everything, and the consumer [`MAIN`].
struct Subject<'a> {
    testbed: &'a Testbed<'a>,
    consumer: BackgroundConsumer,
    gateway: Gateway,
    fleet: &'a Fleet,
    sources: &'a [String],
}

pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let [fewer_days, days] = if run.is_quick { QUICK_DAYS } else { DAYS };
    let first_day_ms = first_of_sealable_days(days);
    let fleet =
        &Fleet { data: ROOM.generate(), devices: DEVICES, values_per_message: VALUES_PER_MESSAGE, first_day_ms };
    let testbed = Testbed::new(run)?;
    let large = HistoryStore::create(&testbed, fleet)?;
    large.add_sealed_days(0..fewer_days, DAYS_PER_COMPACTION)?;
    let small = large.copy()?;
    large.add_sealed_days(fewer_days..days, DAYS_PER_COMPACTION)?;

    let (large_peak, large_text) = Subject::start(&testbed, &large, fleet)?.peak_memory(days)?;
    let subject = Subject::start(&testbed, &small, fleet)?;
    let (small_peak, small_text) = subject.peak_memory(fewer_days)?;
    let mut memory = new_row("peak anonymous memory", Disk::Fast, large_text, small_text);
    let ratio = memory.add_ratios(vec![large_peak / small_peak]);
    memory.add_target(Target::at_most(ratio, MAX_MEMORY_RATIO, ""));

    let mut rows = vec![memory];
    for disk in [Disk::Fast, Disk::Slow] {
        rows.extend(run.slow_disk.run(disk, &[], || subject.compare_rates(disk))?.0);
    }
    let _other = subject.connect(OTHER)?;
    for disk in [Disk::Fast, Disk::Slow] {
        rows.extend(run.slow_disk.run(disk, &[], || subject.compare_latencies(disk, fewer_days))?.0);
    }
    Ok(rows)
}

fn new_row(name: &str, disk: Disk, result: String, baseline: String) -> TableRow {
    let mut row = TableRow::default();
    row.add("result", name);
    row.add("disk", disk.name());
    row.add("replay", result);
    row.add("baseline", baseline);
    row
}

fn ratios(results: &[f64], baselines: &[f64]) -> Vec<f64> {
    results.iter().zip(baselines).map(|(result, baseline)| result / baseline).collect()
}

fn replay_path(consumer: &str) -> String {
    format!("/tidegate/v1/topics/persistent/{SUBSCRIPTION}/consumers/{consumer}/replay")
}

impl<'a> Subject<'a> {
    fn start(testbed: &'a Testbed<'a>, store: &'a HistoryStore<'a>, fleet: &'a Fleet) -> Result<Self> {
        let gateway = store.start()?;
        let mut http = HttpClient::connect(gateway.http)?;
        let filter = json!({"plugin": "threshold", "settings": {"value": "data.v0", "above": -1000}});
        subscribe_with_plugins(&mut http, SUBSCRIPTION, &json!({"filters": [filter]}))?;
        let token = create_token(&mut http, SUBSCRIPTION, MAIN)?;
        let consumer = BackgroundConsumer::connect(gateway.http, &token, testbed.sent.clone())?;
        Ok(Self { testbed, consumer, gateway, fleet, sources: &store.sources })
    }

    fn http(&self) -> Result<HttpClient> {
        HttpClient::connect(self.gateway.http)
    }

    fn connect(&self, name: &str) -> Result<BackgroundConsumer> {
        let token = create_token(&mut self.http()?, SUBSCRIPTION, name)?;
        BackgroundConsumer::connect(self.gateway.http, &token, self.testbed.sent.clone())
    }

    /// Replays these days, and returns the readings per second. Fails unless the receiver gets all of them.
    fn replay(&self, receiver: Receiver, days: Range<usize>) -> Result<f64> {
        let expected = days.len() * self.fleet.messages_per_day();
        let [from, to] = [days.start, days.end].map(|day| self.fleet.start_of_day_ms(day).to_string());
        let mut http = self.http()?;
        let started = Instant::now();
        let received = match receiver {
            Receiver::Response => {
                let path = format!("/tidegate/v1/topics/persistent/{SUBSCRIPTION}/replay?from={from}&to={to}");
                let mut count = 0;
                // Each chunk of the response has whole lines.
                let mut count_messages =
                    |lines: &[u8]| count += memmem::find_iter(lines, br#""replayed":true"#).count();
                http.download(&http_client::get(USER, &path), &mut count_messages)?;
                count
            }
            Receiver::Consumer(name) => {
                http.create(&replay_path(name), &json!({"from": from, "to": to}))?;
                loop {
                    let status = get(&mut http, &replay_path(name))?["replay"].take();
                    if status["state"] != "running" {
                        break status["sent"].as_u64().context("the replay has no status")? as usize;
                    }
                    std::thread::sleep(POLL_INTERVAL);
                }
            }
        };
        ensure!(received == expected, "the replay gave {received} of {expected} readings");
        Ok(expected as f64 / started.elapsed().as_secs_f64())
    }

    /// Returns the peak of anonymous memory in MB during a replay of all days, and a description.
    fn peak_memory(&self, days: usize) -> Result<(f64, String)> {
        log_progress(&format!("replay of {days} days"));
        let mut peak: f64 = 0.0;
        let rate = std::thread::scope(|scope| {
            let replay = scope.spawn(|| self.replay(Receiver::Consumer(MAIN), 0..days));
            while !replay.is_finished() {
                peak = peak.max(self.gateway.process.memory()?.anonymous);
                std::thread::sleep(POLL_INTERVAL);
            }
            replay.join().expect("invariant: the replay does not panic")
        })?;
        let millions = (days * self.fleet.messages_per_day()) as f64 / 1e6;
        Ok((peak, format!("{millions:.0} million readings: {peak:.1} MB, {rate:.0}/s")))
    }

    /// Posts readings like those in history, and returns their rate and their latencies at the consumer [`MAIN`].
    fn post_live(
        &self,
        per_request: usize,
        in_flight: usize,
        per_second: Option<f64>,
        duration: Duration,
    ) -> Result<(f64, Vec<f64>)> {
        let time = now();
        let body = |source: &String| {
            let data = json!({"v0": {"value": 21.5, "unit": "#0000000"}, "v1": {"value": 27.2}, "v2": {"value": 426}, "v3": {"value": 721.25}});
            json!({"source": {"id": source}, "type": "telemetry", "time": time, "data": data}).to_string()
        };
        let request = |sources: &[String]| RequestTemplate::collection(sources.iter().map(body), "PERSISTENT");
        let requests: &Arc<[_]> = &self.sources.chunks(per_request).map(request).collect();
        let sent = &self.testbed.sent;
        sent.clear();
        let max_messages = MAX_SEQUENCE_NUMBERS;
        let posted =
            Load { to: self.gateway.http, requests, sent, in_flight, max_messages, per_second, duration }.run()?;
        Ok((posted.per_second(), self.consumer.take(posted.created, DRAIN_TIMEOUT)?.delays))
    }

    fn compare_rates(&self, disk: Disk) -> Result<Vec<TableRow>> {
        log_progress(&format!("rate of replays, {} disk", disk.name()));
        let cases = [("rate, into a response", Receiver::Response), ("rate, to a consumer", Receiver::Consumer(MAIN))];
        let mut live = Vec::new();
        let mut rates = cases.map(|_| Vec::new());
        for round in 0..ROUNDS {
            flush_disks()?;
            live.push(self.post_live(DEVICES, 8, None, LIVE_ROUND)?.0);
            for ((_, receiver), rates) in cases.iter().zip(&mut rates) {
                rates.push(self.replay(*receiver, round * DAYS_PER_ROUND..(round + 1) * DAYS_PER_ROUND)?);
            }
        }
        let describe = |rates: &[f64]| format!("{:.0}/s", median(rates.iter().copied()));
        let to_row = |((name, _), rates): (&(&str, Receiver), &Vec<f64>)| {
            let mut row = new_row(name, disk, describe(rates), format!("live: {}", describe(&live)));
            let ratio = row.add_ratios(ratios(rates, &live));
            row.add_target(Target::at_least(ratio, MIN_RATE_RATIO));
            row
        };
        Ok(cases.iter().zip(&rates).map(to_row).collect())
    }

    fn live_percentile(&self) -> Result<f64> {
        Ok(percentile(self.post_live(1, 32, Some(LATENCY_RATE), LATENCY_ROUND)?.1, 0.99))
    }

    /// Repeats the replay of one day after another for as long as the live load runs.
    fn live_percentile_during(&self, receiver: Receiver, days: usize) -> Result<f64> {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let replays = scope.spawn(|| {
                let mut days = (0..days).cycle().take_while(|_| !is_done.load(Ordering::Relaxed));
                days.try_for_each(|day| self.replay(receiver, day..day + 1).map(drop))
            });
            let latency = self.live_percentile();
            is_done.store(true, Ordering::Relaxed);
            replays.join().expect("invariant: the replays do not panic").and(latency)
        })
    }

    fn compare_latencies(&self, disk: Disk, days: usize) -> Result<Vec<TableRow>> {
        log_progress(&format!("latency during replays, {} disk", disk.name()));
        let cases = [
            ("live latency, replay into a response", Receiver::Response),
            ("live latency, replay to another consumer", Receiver::Consumer(OTHER)),
            ("live latency, replay to the same consumer", Receiver::Consumer(MAIN)),
        ];
        let mut without = Vec::new();
        let mut during = cases.map(|_| Vec::new());
        for _ in 0..ROUNDS {
            flush_disks()?;
            without.push(self.live_percentile()?);
            for ((_, receiver), latencies) in cases.iter().zip(&mut during) {
                latencies.push(self.live_percentile_during(*receiver, days)?);
            }
        }
        let describe = |latencies: &[f64]| format!("{:.1} ms", median(latencies.iter().copied()));
        let to_row = |((name, _), latencies): (&(&str, Receiver), &Vec<f64>)| {
            let mut row = new_row(name, disk, describe(latencies), format!("no replay: {}", describe(&without)));
            let ratio = row.add_ratios(ratios(latencies, &without));
            row.add_target(Target::at_most(ratio, MAX_LATENCY_RATIO, ""));
            row
        };
        Ok(cases.iter().zip(&during).map(to_row).collect())
    }
}
