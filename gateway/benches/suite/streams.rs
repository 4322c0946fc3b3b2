//! Benchmarks of streams at two sizes, one ten times the other: latest values, the history of one key, and bulk writes.
//!
//! Data is written over MQTT, which every release supports, so `BENCH_BINARY` can name an older release.
//!
//! Memory per value is the growth of the whole process divided by the count. It includes SQLite's cache and other fixed
//! costs of several MB, which dominate at the smaller size.

use std::io::{BufReader, Write as _};
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};
use flowsdk::mqtt_serde::control_packet::MqttControlPacket as _;
use flowsdk::mqtt_serde::mqttv3::subscribe::{MqttSubscribe, SubscriptionTopic};
use serde_json::{Value, json};

use crate::Plan;
use crate::gateway::{Gateway, USER};
use crate::http_client::{HttpClient, get, post};
use crate::mqtt_consumer::read_packet;
use crate::report::{Report, Row, log_progress};
use crate::stats::median;
use crate::stream_client::{
    BATCH, PAYLOAD, SETTINGS, connect, create_stream, create_token, encode, exchange, get_json, publish,
    send_expecting_success, topic, wait_until_idle,
};

const STREAM: &str = "/tidegate/v1/streams/s";

/// A name, a unit, and the value; `None` if the binary lacks the feature.
type Metric = (&'static str, &'static str, Option<f64>);

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let data = |name: &str, count: usize| dir.path().join(format!("{name}-{count}"));
    let values = plan.latest_values;
    compare(report, "values", values, |count| latest_values(plan, &data("values", count), count))?;
    compare(report, "records", values.map(|count| 10 * count), |count| records(plan, &data("records", count), count))?;
    posts(plan, &data("posts", 0), report)
}

/// Measures both sizes, and adds a row for each metric.
fn compare(
    report: &mut Report,
    noun: &str,
    [small, large]: [usize; 2],
    measure: impl Fn(usize) -> Result<Vec<Metric>>,
) -> Result<()> {
    log_progress(&format!("streams: {small} and {large} {noun}"));
    for ((name, unit, tenth), (_, _, full)) in measure(small)?.into_iter().zip(measure(large)?) {
        report.add(Row {
            name: format!("streams, {large} {noun}: {name}"),
            measured: format_value(full, unit),
            baseline: format!("{small} {noun}: {}", format_value(tenth, unit)),
            ratios: full.zip(tenth).map(|(full, tenth)| full / tenth).into_iter().collect(),
            target: None,
        });
    }
    Ok(())
}

fn format_value(value: Option<f64>, unit: &str) -> String {
    value.map_or("missing".to_owned(), |value| format!("{value:.*} {unit}", usize::from(value < 100.0)))
}

fn latest_values(plan: &Plan, data: &Path, count: usize) -> Result<Vec<Metric>> {
    let (gateway, token) = start(data)?;
    // A first start also creates the database and hashes a password.
    gateway.stop()?;
    let gateway = Gateway::start_with(data, &SETTINGS)?;
    let empty = gateway.process.memory()?.anonymous;
    let per_value =
        |gateway: &Gateway| Ok::<_, anyhow::Error>((gateway.process.memory()?.anonymous - empty) * 1e6 / count as f64);
    publish(&gateway, &token, encode("s", 0..2, true))?;
    let has_pages =
        get_json(&mut HttpClient::connect(gateway.http)?, &format!("{STREAM}/latest?max=1"))?["more"] == true;
    publish(&gateway, &token, encode("s", 2..count, true))?;
    wait_until_idle(&gateway)?;
    let written = per_value(&gateway)?;
    gateway.stop()?;
    let gateway = Gateway::start_with(data, &SETTINGS)?;
    let restarted = per_value(&gateway)?;
    let mut client = HttpClient::connect(gateway.http)?;
    let counted = get_json(&mut client, STREAM)?["latest"]["bytes"].as_f64().map(|bytes| bytes / count as f64);
    let page = has_pages
        .then(|| read_all_pages(&mut client, &format!("{STREAM}/latest?max={BATCH}"), "values", count))
        .transpose()?;
    let subscribe = (0..plan.rounds).map(|_| subscribe(&gateway, &token, count)).collect::<Result<Vec<_>>>()?;
    Ok(vec![
        ("memory per value, after writing", "B", Some(written)),
        ("memory per value, after a restart", "B", Some(restarted)),
        ("accounted size per value", "B", counted),
        ("restart", "ms", Some(gateway.ready_after.as_secs_f64() * 1e3)),
        ("a page of 1000", "ms", page.map(median)),
        ("subscribe to #", "ms", Some(median(subscribe))),
    ])
}

fn records(plan: &Plan, data: &Path, count: usize) -> Result<Vec<Metric>> {
    let (gateway, token) = start(data)?;
    let began = Instant::now();
    let cpu = gateway.process.cpu();
    let disk = gateway.process.written_bytes()?;
    publish(&gateway, &token, encode("s", 0..count, false))?;
    let took = began.elapsed();
    // Indexing is part of what a write costs.
    wait_until_idle(&gateway)?;
    let (cpu, disk) = (gateway.process.cpu().saturating_sub(cpu), gateway.process.written_bytes()? - disk);
    let mut client = HttpClient::connect(gateway.http)?;
    let mut search = |key: &str| -> Result<(f64, f64)> {
        let mut rounds: Vec<Vec<f64>> = Vec::new();
        // A binary without an index is so slow that one round is enough.
        while rounds.len() < plan.rounds && rounds.last().is_none_or(|requests| requests.len() < 3) {
            rounds.push(read_all_pages(&mut client, &format!("{STREAM}/records?key={key}"), "records", 1)?);
        }
        Ok((median(rounds.iter().map(|requests| requests.iter().sum())), rounds[0].len() as f64))
    };
    let key = topic(count - 1);
    let ((exact, requests), (filter, _)) = (search(&key)?, search(&key.replace("temp", "%23"))?);
    Ok(vec![
        ("write over MQTT", "ms", Some(took.as_secs_f64() * 1e3)),
        ("write over MQTT, CPU", "ms", Some(cpu.as_secs_f64() * 1e3)),
        ("disk writes per record", "B", Some(disk as f64 / count as f64)),
        ("?key= of one record", "ms", Some(exact)),
        ("?key= of one record, requests", "", Some(requests)),
        ("?key=site/device/# of one record", "ms", Some(filter)),
    ])
}

/// Records per second on one connection, in bulk and one by one.
fn posts(plan: &Plan, data: &Path, report: &mut Report) -> Result<()> {
    let (gateway, _) = start(data)?;
    let mut client = HttpClient::connect(gateway.http)?;
    let payload = String::from_utf8_lossy(&PAYLOAD);
    let record = |number| json!({"key": topic(number), "payload": payload, "qos": 1});
    let mut rate = |body: Value, records: usize| -> Result<Option<f64>> {
        let request = post(USER, &format!("{STREAM}/records"), "", &body.to_string());
        let (began, mut stored) = (Instant::now(), 0);
        while began.elapsed() < plan.round_duration {
            match exchange(&mut client, &request)? {
                (400, _) if body.is_array() && stored == 0 => return Ok(None),
                (status, text) => ensure!(status == 201, "{status}: {text}"),
            }
            stored += records;
        }
        Ok(Some(stored as f64 / began.elapsed().as_secs_f64()))
    };
    let (mut single, mut bulk) = (Vec::new(), Vec::new());
    for _ in 0..plan.rounds {
        single.extend(rate(record(0), 1)?);
        bulk.extend(rate((0..BATCH).map(record).collect(), BATCH)?);
    }
    report.add(Row {
        name: format!("streams: POSTs of {BATCH} records"),
        ratios: bulk.iter().zip(&single).map(|(bulk, single)| bulk / single).collect(),
        measured: format_value((!bulk.is_empty()).then(|| median(bulk)), "records/s"),
        baseline: format!("one by one: {}", format_value(Some(median(single)), "records/s")),
        target: None,
    });
    Ok(())
}

/// Starts a gateway with the stream, and returns it with an MQTT token for all of the stream's topics.
fn start(data: &Path) -> Result<(Gateway, String)> {
    let gateway = Gateway::start_with(data, &SETTINGS)?;
    let mut client = HttpClient::connect(gateway.http)?;
    create_stream(&mut client, "s")?;
    Ok((gateway, create_token(&mut client, "s")?))
}

/// Reads all pages of a list that has `count` items in `field`. Returns the milliseconds of each request.
fn read_all_pages(client: &mut HttpClient, path: &str, field: &str, count: usize) -> Result<Vec<f64>> {
    let mut request = get(USER, path);
    let mut times = Vec::new();
    let mut found = 0;
    loop {
        let began = Instant::now();
        let body = send_expecting_success(client, &request)?;
        times.push(began.elapsed().as_secs_f64() * 1e3);
        let page: Value = serde_json::from_str(&body)?;
        found += page[field].as_array().context("no list")?.len();
        if page["more"] != true {
            ensure!(found == count, "{path}: {found} {field} instead of {count}");
            return Ok(times);
        }
        let next = page["next"].as_str().and_then(|next| Some(&next[next.find(STREAM)?..]));
        request = get(USER, next.context("no address of the next page")?);
    }
}

/// Milliseconds from SUBSCRIBE until the last latest value has arrived.
fn subscribe(gateway: &Gateway, token: &str, count: usize) -> Result<f64> {
    let mut stream = connect(gateway, token)?;
    let request = MqttSubscribe::new(1, vec![SubscriptionTopic { topic_filter: "/tt/s/#".to_owned(), qos: 0 }]);
    let began = Instant::now();
    stream.write_all(&request.to_bytes().map_err(|error| anyhow!("{error:?}"))?)?;
    let mut stream = BufReader::with_capacity(1 << 16, stream);
    // The SUBACK, and the values.
    for _ in 0..=count {
        read_packet(&mut stream)?;
    }
    Ok(began.elapsed().as_secs_f64() * 1e3)
}
