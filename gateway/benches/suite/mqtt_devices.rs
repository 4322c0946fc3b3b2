//! Many MQTT devices that each publish one row per second and then drop their connection. Every acknowledged row must
//! reach a consumer in per-device order, and memory must level off.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use flowsdk::mqtt_serde::control_packet::MqttControlPacket;
use flowsdk::mqtt_serde::mqttv3::connect::MqttConnect;
use flowsdk::mqtt_serde::mqttv3::publish::MqttPublish;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval_at, timeout};

use crate::Plan;
use crate::chart::TimeSeries;
use crate::gateway::{Gateway, PASSWORD, USER};
use crate::report::{Report, Row, log_progress};
use crate::scenario::Scenario;
use crate::soak::growth_row;
use crate::stats::percentile;
use crate::websocket_consumer::ConsumerSocket;

const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);
/// The time for all devices to connect, before the first row is sent.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// A smaller cache for new messages, because the default would take a minute to fill.
const TAIL_BYTES: &str = "1048576";
/// A row's value is its device's number times this constant, plus the row's number.
const MAX_ROWS_PER_DEVICE: usize = 1_000;

pub(crate) fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let variables = [("TIDEGATE_MQTT__ADDR", "127.0.0.1:0"), ("TIDEGATE_BACKLOG__TAIL_BYTES", TAIL_BYTES)];
    let gateway = Gateway::start_with(&dir.path().join("data"), &variables)?;
    let scenario = Scenario::set_up(gateway.http, 0, None)?;
    let mqtt = gateway.mqtt.context("the gateway has no MQTT listener")?;
    log_progress(&format!("devices: {} send {} rows each", plan.devices, plan.rows));
    let (stopping, received) = (AtomicBool::new(false), AtomicU64::new(0));
    let (acknowledged, memory) = std::thread::scope(|scope| -> Result<_> {
        let consumer = scope.spawn(|| consume(&gateway, &scenario.token, plan.devices, &received, &stopping));
        let sampler = scope.spawn(|| sample_memory(&gateway, &stopping));
        let delays = run_devices(mqtt, plan.devices, plan.rows);
        let expected = delays.as_ref().map_or(0, Vec::len) as u64;
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while received.load(Ordering::Relaxed) < expected && Instant::now() < deadline && !consumer.is_finished() {
            std::thread::sleep(Duration::from_millis(10));
        }
        // Unacknowledged rows may have been counted in place of the last acknowledged ones, so wait a little longer.
        std::thread::sleep(PUBLISH_INTERVAL);
        stopping.store(true, Ordering::Relaxed);
        let row_counts = consumer.join().map_err(|_| anyhow!("the consumer panicked"))??;
        let memory = sampler.join().map_err(|_| anyhow!("the memory sampler panicked"))??;
        let delays = delays?;
        let missing = row_counts.iter().filter(|row_counts| **row_counts < plan.rows).count();
        ensure!(missing == 0, "acknowledged rows of {missing} devices are missing at the consumer");
        Ok((delays, memory))
    })
    .with_context(|| format!("the gateway's log ends with {}", gateway.log_tail()))?;
    let [p50, p99] = [0.5, 0.99].map(|rank| percentile(acknowledged.clone(), rank));
    report.add(Row {
        name: format!("{} MQTT devices, 1 row/s each", plan.devices),
        measured: format!("{} rows, acknowledged in p50 {p50:.1} ms, p99 {p99:.1} ms", acknowledged.len()),
        ..Row::default()
    });
    log_progress(&memory.to_text());
    report.add(Row { name: "MQTT devices: resident memory, last third".into(), ..growth_row(&memory) });
    gateway.stop()
}

/// Runs all devices, and returns the latency of each acknowledgement in milliseconds.
fn run_devices(mqtt: SocketAddr, devices: usize, rows: usize) -> Result<Vec<f64>> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let first = Instant::now() + CONNECT_TIMEOUT;
        let mut sending = JoinSet::new();
        for number in 0..devices {
            // Spread the devices evenly over the second.
            let first = first + PUBLISH_INTERVAL * number as u32 / devices as u32;
            sending.spawn(async move {
                run_device(mqtt, number, rows, first).await.with_context(|| format!("device {number}"))
            });
        }
        let mut delays = Vec::with_capacity(devices * rows);
        while let Some(sent) = sending.join_next().await {
            delays.extend(sent??);
        }
        Ok(delays)
    })
}

async fn run_device(mqtt: SocketAddr, number: usize, rows: usize, first: Instant) -> Result<Vec<f64>> {
    let mut stream = TcpStream::connect(mqtt).await?;
    stream.set_nodelay(true)?;
    let mut connect = MqttConnect::new(format!("device{number}"), 60, true);
    (connect.username, connect.password) = (Some(USER.to_owned()), Some(PASSWORD.into()));
    exchange(&mut stream, &connect, [0x20, 2, 0, 0]).await?;
    ensure!(Instant::now() < first, "the devices took too long to connect");
    let mut seconds = interval_at(first, PUBLISH_INTERVAL);
    let mut delays = Vec::with_capacity(rows);
    let row = |row: usize| {
        let text = format!("200,c8y_T,T,{},C", number * MAX_ROWS_PER_DEVICE + row);
        let id = u16::try_from(row + 1).unwrap_or(u16::MAX);
        (MqttPublish::new("s/us".to_owned(), 1, text.into_bytes(), Some(id), false, false), id.to_be_bytes())
    };
    for number in 0..rows {
        seconds.tick().await;
        let sent = Instant::now();
        let (publish, [high, low]) = row(number);
        exchange(&mut stream, &publish, [0x40, 2, high, low]).await?;
        delays.push(sent.elapsed().as_secs_f64() * 1e3);
    }
    // Drop the connection with the last row in flight. That row may or may not arrive.
    seconds.tick().await;
    stream.write_all(&encode(&row(rows).0)?).await?;
    Ok(delays)
}

async fn exchange(stream: &mut TcpStream, packet: &impl MqttControlPacket, expected: [u8; 4]) -> Result<()> {
    stream.write_all(&encode(packet)?).await?;
    let mut reply = [0; 4];
    timeout(REPLY_TIMEOUT, stream.read_exact(&mut reply)).await.context("no reply")??;
    ensure!(reply == expected, "the reply is {reply:?}, not {expected:?}");
    Ok(())
}

fn encode(packet: &impl MqttControlPacket) -> Result<Vec<u8>> {
    packet.to_bytes().map_err(|error| anyhow!("{error:?}"))
}

/// Consumes all messages, and returns the number of rows received from each device.
fn consume(
    gateway: &Gateway,
    token: &str,
    devices: usize,
    received: &AtomicU64,
    stopping: &AtomicBool,
) -> Result<Vec<usize>> {
    let mut socket = ConsumerSocket::connect(gateway.http, token)?;
    let (mut row_counts, mut unexpected) = (vec![0; devices], None);
    while !stopping.load(Ordering::Relaxed) && unexpected.is_none() {
        socket.read_and_ack(|frame, _| {
            let value = parse_value(frame).unwrap_or(usize::MAX);
            match row_counts.get_mut(value / MAX_ROWS_PER_DEVICE) {
                Some(next) if *next == value % MAX_ROWS_PER_DEVICE => *next += 1,
                _ => unexpected = Some(String::from_utf8_lossy(frame).into_owned()),
            }
            received.fetch_add(1, Ordering::Relaxed);
        })?;
    }
    match unexpected {
        None => Ok(row_counts),
        Some(frame) => Err(anyhow!("a row is out of order or duplicated: {frame}")),
    }
}

fn parse_value(frame: &[u8]) -> Option<usize> {
    let text = str::from_utf8(frame).ok()?.split_once(r#""value":"#)?.1;
    text.split(|char: char| !char.is_ascii_digit()).next()?.parse().ok()
}

/// Samples the gateway's memory once a second while the devices publish.
fn sample_memory(gateway: &Gateway, stopping: &AtomicBool) -> Result<TimeSeries> {
    std::thread::sleep(CONNECT_TIMEOUT);
    let mut values = Vec::new();
    while !stopping.load(Ordering::Relaxed) {
        values.push(gateway.process.memory()?.resident);
        std::thread::sleep(PUBLISH_INTERVAL);
    }
    Ok(TimeSeries { name: "resident memory", values })
}
