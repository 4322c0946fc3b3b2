//! Reads from a sealed year with 100 million values, beside InfluxDB and beside a tenth of that year.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::data_sets::{ROOM, uniform};
use super::fleet::{Fleet, MINUTE_MS, MINUTES_PER_DAY, first_of_sealable_days};
use super::influxdb::{self, InfluxDb};
use super::store::{HistoryStore, MEASUREMENTS};
use crate::admin_requests::{exchange, get};
use crate::gateway::{Gateway, USER};
use crate::http_client::{self, HttpClient};
use crate::peer::INFLUXDB;
use crate::report::{Target, log_progress};
use crate::rounds::flush_disks;
use crate::stats::median;
use crate::table::TableRow;
use crate::testbed::{BenchmarkRun, Testbed};

/// Wide messages, because ingesting 100 million narrow ones would take too long.
const VALUES_PER_MESSAGE: usize = 48;
const DEVICES: usize = 4;
/// The days in the large store and in the small one.
const DAYS: [usize; 2] = [365, 36];
const QUICK_DAYS: [usize; 2] = [2, 1];
const DAYS_PER_COMPACTION: usize = 12;

const ROUNDS: usize = 7;
const REQUESTS_PER_ROUND: usize = 12;
const PAGE_SIZE: usize = 100;
const MAX_SLOWDOWN: f64 = 2.0;
const MAX_SHARE_OF_INFLUXDB: f64 = 0.1;

const EXPORTED_VALUES: usize = 100;
const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(10);
const MAX_MEMORY_RATIO: f64 = 1.25;

/// A running gateway that has the fleet's first days, all sealed.
struct SealedGateway<'a> {
    gateway: Gateway,
    fleet: &'a Fleet,
    sources: &'a [String],
    days: usize,
}

/// The requests to one of two servers that are compared. They are repeated as often as needed.
struct RequestList {
    name: String,
    address: SocketAddr,
    requests: Vec<String>,
}

pub(crate) fn measure(run: &BenchmarkRun) -> Result<Vec<TableRow>> {
    let [days, fewer_days] = if run.is_quick { QUICK_DAYS } else { DAYS };
    let fleet = &Fleet {
        data: ROOM.generate(),
        devices: DEVICES,
        values_per_message: VALUES_PER_MESSAGE,
        first_day_ms: first_of_sealable_days(days),
    };
    let testbed = Testbed::new(run)?;
    let first_value = Fleet { data: ROOM.generate(), devices: 1, values_per_message: 1, ..*fleet };
    let influx = InfluxDb::start_with(&testbed, &first_value, days)?;
    let store = HistoryStore::create(&testbed, fleet)?;
    store.add_sealed_days(0..fewer_days, DAYS_PER_COMPACTION)?;
    let small_store = store.copy()?;
    store.add_sealed_days(fewer_days..days, DAYS_PER_COMPACTION)?;
    influx.wait_until_compacted()?;
    flush_disks()?;

    let sources = &store.sources;
    let large = SealedGateway { gateway: store.start()?, fleet, sources, days };
    let small = SealedGateway { gateway: small_store.start()?, fleet, sources, days: fewer_days };
    // First, so that the other reads do not count towards its memory.
    let export = compare_exports(&large, &small)?;
    Ok(vec![
        compare_daily_statistics(&large, &influx)?,
        compare_daily_averages(&large, &influx)?,
        compare_times("newest page of a device", [large.newest_pages()?, small.newest_pages()?], MAX_SLOWDOWN)?,
        compare_times("lookup by id", [large.lookups()?, small.lookups()?], MAX_SLOWDOWN)?,
        export,
    ])
}

/// Fails unless both servers return the same numbers.
fn compare_daily_statistics(sealed: &SealedGateway<'_>, influx: &InfluxDb) -> Result<TableRow> {
    let from = sealed.fleet.first_day_ms;
    let to = sealed.fleet.start_of_day_ms(sealed.days);
    let value = sealed.value_name(0);
    let path = format!("/tidegate/v1/history?value={value}&from={from}&to={to}&step=1d&aggregate=mean,min,max");
    let query = influxdb::query_request(&format!(
        "SELECT mean(v0), min(v0), max(v0) FROM data \
         WHERE device = '0' AND time >= {from}ms AND time < {to}ms GROUP BY time(1d)"
    ));
    let response = sealed.get(&path)?;
    let influx_rows = influxdb::rows(&exchange(&mut HttpClient::connect(influx.address)?, &query)?)?;
    for day in 0..sealed.days {
        let row = &response["rows"][day];
        let expected = &influx_rows[day];
        for (column, aggregate) in (1..).zip(["mean", "min", "max"]) {
            let numbers = row[format!("{value}:{aggregate}")].as_f64().zip(expected[column].as_f64());
            let is_equal = numbers.is_some_and(|(ours, theirs)| (ours - theirs).abs() < 1e-6);
            ensure!(is_equal, "day {day} is {row} in Tidegate, but {expected} in InfluxDB");
        }
    }
    let baseline = RequestList { name: INFLUXDB.label()?, address: influx.address, requests: vec![query] };
    compare_times("a year of one value, by day", [sealed.request_list(&[path]), baseline], MAX_SHARE_OF_INFLUXDB)
}

/// InfluxDB has no average over time, so its mean is the baseline, and the results are checked against the readings.
fn compare_daily_averages(sealed: &SealedGateway<'_>, influx: &InfluxDb) -> Result<TableRow> {
    let from = sealed.fleet.first_day_ms;
    let to = sealed.fleet.start_of_day_ms(sealed.days);
    let value = sealed.value_name(0);
    let path = format!("/tidegate/v1/history?value={value}&from={from}&to={to}&step=1d&aggregate=average");
    let response = sealed.get(&path)?;
    for (day, expected) in daily_averages(sealed.fleet, sealed.days)?.into_iter().enumerate() {
        let row = &response["rows"][day];
        let is_equal = row[&value].as_f64().is_some_and(|average| (average - expected).abs() < 1e-6);
        ensure!(is_equal, "day {day} is {row} in Tidegate, but its readings have the average {expected}");
    }
    let query = influxdb::query_request(&format!(
        "SELECT mean(v0) FROM data WHERE device = '0' AND time >= {from}ms AND time < {to}ms GROUP BY time(1d)"
    ));
    let influx_rows = influxdb::rows(&exchange(&mut HttpClient::connect(influx.address)?, &query)?)?;
    ensure!(influx_rows.as_array().map(Vec::len) == Some(sealed.days), "InfluxDB has no mean for each day");
    let baseline = RequestList { name: INFLUXDB.label()?, address: influx.address, requests: vec![query] };
    compare_times("a year of `average`, by day", [sealed.request_list(&[path]), baseline], MAX_SHARE_OF_INFLUXDB)
}

/// For the first value of the first device. Each reading holds until the next, also across midnight.
fn daily_averages(fleet: &Fleet, days: usize) -> Result<Vec<f64>> {
    let mut averages = Vec::new();
    let mut held = None;
    for day in 0..days {
        let mut readings: Vec<(i64, f64)> = Vec::new();
        readings.extend(held.map(|number| (fleet.start_of_day_ms(day), number)));
        for message in fleet.messages(day).iter().filter(|message| message.device == 0) {
            readings.push((message.time_ms, fleet.value(message, 0).parse()?));
        }
        let mut area = 0.0;
        let day_end_ms = fleet.start_of_day_ms(day + 1);
        let mut until_ms = day_end_ms;
        for &(time_ms, number) in readings.iter().rev() {
            area += number * (until_ms - time_ms) as f64;
            until_ms = time_ms;
        }
        averages.push(area / (day_end_ms - until_ms) as f64);
        held = readings.last().map(|(_, number)| *number);
    }
    Ok(averages)
}

/// Compares the first server with the second, in alternating rounds.
fn compare_times(name: &str, lists: [RequestList; 2], max_ratio: f64) -> Result<TableRow> {
    log_progress(name);
    let mut times = [Vec::new(), Vec::new()];
    for round in 0..ROUNDS {
        for index in [round % 2, (round + 1) % 2] {
            times[index].push(lists[index].time_round(round).context(name.to_owned())?);
        }
    }
    let ratios = times[0].iter().zip(&times[1]).map(|(time, baseline)| time / baseline).collect();
    let cells = [0, 1].map(|index| format!("{}: {:.2} ms", lists[index].name, median(times[index].clone())));
    Ok(comparison_row(name, cells, ratios, max_ratio))
}

fn compare_exports(large: &SealedGateway<'_>, small: &SealedGateway<'_>) -> Result<TableRow> {
    let name = format!("memory while {EXPORTED_VALUES} values are exported");
    log_progress(&name);
    let (small_peak, small_cell) = small.export()?;
    let (large_peak, large_cell) = large.export()?;
    Ok(comparison_row(&name, [large_cell, small_cell], vec![large_peak / small_peak], MAX_MEMORY_RATIO))
}

fn comparison_row(name: &str, [result, baseline]: [String; 2], ratios: Vec<f64>, max_ratio: f64) -> TableRow {
    log_progress(&format!("  {result}; {baseline}"));
    let mut row = TableRow::default();
    row.add("read", name);
    row.add("Tidegate", result);
    row.add("baseline", baseline);
    let ratio = row.add_ratios(ratios);
    row.add_target(Target::at_most(ratio, max_ratio, ""));
    row
}

impl RequestList {
    /// The median time of a request, in milliseconds.
    fn time_round(&self, round: usize) -> Result<f64> {
        let mut http = HttpClient::connect(self.address)?;
        let mut times = Vec::new();
        for request in self.requests.iter().cycle().skip(round * REQUESTS_PER_ROUND).take(REQUESTS_PER_ROUND) {
            let started = Instant::now();
            exchange(&mut http, request)?;
            times.push(started.elapsed().as_secs_f64() * 1e3);
        }
        Ok(median(times))
    }
}

impl SealedGateway<'_> {
    fn get(&self, path: &str) -> Result<Value> {
        get(&mut HttpClient::connect(self.gateway.http)?, path)
    }

    /// Numbers the values of all devices consecutively.
    fn value_name(&self, number: usize) -> String {
        format!("id:{}/data.v{}", self.sources[number / VALUES_PER_MESSAGE], number % VALUES_PER_MESSAGE)
    }

    fn request_list(&self, paths: &[String]) -> RequestList {
        let millions = (self.days * self.fleet.values_per_day()) as f64 / 1e6;
        let requests = paths.iter().map(|path| http_client::get(USER, path)).collect();
        RequestList { name: format!("{millions:.0} million values"), address: self.gateway.http, requests }
    }

    fn newest_pages(&self) -> Result<RequestList> {
        let path = |source| format!("{MEASUREMENTS}?source={source}&pageSize={PAGE_SIZE}");
        let paths: Vec<String> = self.sources.iter().map(path).collect();
        let page = self.get(&paths[0])?;
        ensure!(page["measurements"].as_array().map(Vec::len) == Some(PAGE_SIZE), "the newest page is not full");
        Ok(self.request_list(&paths))
    }

    /// Each request is for another measurement, of a random time.
    fn lookups(&self) -> Result<RequestList> {
        let earliest = self.fleet.first_day_ms + MINUTE_MS;
        let span = self.fleet.start_of_day_ms(self.days) - earliest;
        let mut paths = Vec::new();
        for (number, source) in self.sources.iter().cycle().take(ROUNDS * REQUESTS_PER_ROUND).enumerate() {
            let time = jiff::Timestamp::from_millisecond(earliest + (uniform(number) * span as f64) as i64)?;
            let page = self.get(&format!("{MEASUREMENTS}?source={source}&dateTo={time}&pageSize=1&revert=true"))?;
            let id = page["measurements"][0]["id"].as_str().with_context(|| format!("no measurement before {time}"))?;
            paths.push(format!("{MEASUREMENTS}/{id}"));
        }
        Ok(self.request_list(&paths))
    }

    /// Downloads all readings as CSV. Returns the peak of anonymous memory in MB, and a description of the export.
    fn export(&self) -> Result<(f64, String)> {
        let mut path = "/tidegate/v1/history?format=csv".to_owned();
        path.extend((0..EXPORTED_VALUES).map(|number| format!("&value={}", self.value_name(number))));
        // The first request hashes the password, which takes memory of its own.
        self.get(&format!("{MEASUREMENTS}?pageSize=1"))?;
        let mut http = HttpClient::connect(self.gateway.http)?;
        let mut csv = CsvCounter::default();
        let mut peak: f64 = 0.0;
        let started = Instant::now();
        std::thread::scope(|scope| {
            let download = scope.spawn(|| http.download(&http_client::get(USER, &path), &mut |bytes| csv.add(bytes)));
            while !download.is_finished() {
                peak = peak.max(self.gateway.process.memory()?.anonymous);
                std::thread::sleep(MEMORY_SAMPLE_INTERVAL);
            }
            download.join().expect("invariant: the download does not panic")
        })?;
        let seconds = started.elapsed().as_secs_f64();
        // Each column also has a heading.
        let expected = EXPORTED_VALUES * (self.days * MINUTES_PER_DAY + 1);
        ensure!(csv.cells == expected, "the export has {} cells instead of {expected}", csv.cells);
        let megabytes = csv.bytes as f64 / 1e6;
        Ok((peak, format!("{} days: {peak:.1} MB, for {megabytes:.0} MB of CSV in {seconds:.1} s", self.days)))
    }
}

#[derive(Default)]
struct CsvCounter {
    bytes: usize,
    /// The cells after the first column that are not empty.
    cells: usize,
    follows_comma: bool,
}

impl CsvCounter {
    fn add(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len();
        for byte in bytes {
            self.cells += usize::from(self.follows_comma && !matches!(byte, b',' | b'\r' | b'\n'));
            self.follows_comma = *byte == b',';
        }
    }
}
