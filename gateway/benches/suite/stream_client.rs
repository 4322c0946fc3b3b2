//! Creates a stream and publishes to it over MQTT, for the benchmarks of streams with and without Kafka.

use std::borrow::Borrow;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use flowsdk::mqtt_serde::control_packet::MqttControlPacket as _;
use flowsdk::mqtt_serde::mqttv3::publish::MqttPublish;
use serde_json::{Value, json};

use crate::gateway::{Gateway, USER};
use crate::http_client::{HttpClient, ParsedResponse, get, post};
use crate::mqtt_consumer::log_in_with;

/// Enables MQTT, and lifts the limits that the benchmarks would reach.
pub(crate) const SETTINGS: [(&str, &str); 3] = [
    ("TIDEGATE_MQTT__ADDR", "127.0.0.1:0"),
    ("TIDEGATE_DSH__MESSAGES_PER_SECOND", "1000000"),
    ("TIDEGATE_DSH__LATEST_BYTES", "1073741824"),
];
pub(crate) const PAYLOAD: [u8; 64] = [b'x'; 64];
/// Values in a page, records in a bulk request, and publications in one write to the socket.
pub(crate) const BATCH: usize = 1_000;
const PUBACK_BYTES: usize = 4;
/// The gateway counts as idle after it has used next to no CPU for this long. Its background tasks run more often.
const QUIET: Duration = Duration::from_millis(2_500);
const QUIET_CPU: Duration = Duration::from_millis(50);
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Encoded PUBLISH packets for one write to the socket.
pub(crate) struct PacketBatch {
    bytes: Vec<u8>,
    count: usize,
}

/// The topic with this number, relative to the stream. Any ten consecutive numbers use all values of the first level,
/// which selects the partition.
pub(crate) fn topic(number: usize) -> String {
    format!("site{}/dev{}/temp", number % 10, number / 10)
}

pub(crate) fn create_stream(client: &mut HttpClient, stream: &str) -> Result<()> {
    put(client, &format!("/tidegate/v1/streams/{stream}"), &json!({"retention": {"bytes": 1_u64 << 30}}))
}

/// Creates an API client, and returns an MQTT token for all of the stream's topics.
pub(crate) fn create_token(client: &mut HttpClient, stream: &str) -> Result<String> {
    let acl = ["publish", "subscribe"].map(|action| json!({"action": action, "stream": stream, "topic": "#"}));
    put(client, "/tidegate/v1/api-clients/plant", &json!({"acl": acl}))?;
    let key = client.create("/tidegate/v1/api-clients/plant/key", &json!({}))?;
    let mut token = |path: &str, header: String, body: Value| {
        let body = body.to_string();
        let head =
            format!("POST {path} HTTP/1.1\r\nHost: tidegate.local\r\n{header}\r\nContent-Length: {}", body.len());
        send_expecting_success(client, &format!("{head}\r\n\r\n{body}"))
    };
    let key = key["apikey"].as_str().context("no API key")?;
    let rest = token("/auth/v0/token", format!("apikey: {key}"), json!({"tenant": "plant"}))?;
    let request = json!({"tenant": "plant", "id": "bench"});
    token("/datastreams/v0/mqtt/token", format!("Authorization: Bearer {rest}"), request)
}

fn put(client: &mut HttpClient, path: &str, body: &Value) -> Result<()> {
    send_expecting_success(client, &post(USER, path, "", &body.to_string()).replacen("POST", "PUT", 1)).map(drop)
}

pub(crate) fn exchange(client: &mut HttpClient, request: &str) -> Result<(u16, String)> {
    let response = client.exchange(request.as_bytes())?;
    let ParsedResponse { status, body } = ParsedResponse::parse(&response)?.context("incomplete response")?;
    Ok((status, String::from_utf8_lossy(&response[body]).into_owned()))
}

pub(crate) fn send_expecting_success(client: &mut HttpClient, request: &str) -> Result<String> {
    let (status, body) = exchange(client, request)?;
    ensure!(matches!(status, 200 | 201), "{}: {status} {body}", request.lines().next().unwrap_or_default());
    Ok(body)
}

pub(crate) fn get_json(client: &mut HttpClient, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&send_expecting_success(client, &get(USER, path))?)?)
}

pub(crate) fn connect(gateway: &Gateway, token: &str) -> Result<TcpStream> {
    log_in_with(gateway.mqtt.context("the gateway has no MQTT listener")?, "bench", "bench", token)
}

/// Encodes a QoS 1 publication for each of these topics.
pub(crate) fn encode(stream: &str, numbers: Range<usize>, retain: bool) -> impl Iterator<Item = PacketBatch> {
    numbers.clone().step_by(BATCH).map(move |first| {
        let batch = first..numbers.end.min(first + BATCH);
        let (count, mut bytes) = (batch.len(), Vec::new());
        for number in batch {
            let id = u16::try_from(number % (2 * BATCH) + 1).expect("invariant: two batches have few packet ids");
            let topic = format!("/tt/{stream}/{}", topic(number));
            let packet = MqttPublish::new(topic, 1, PAYLOAD.to_vec(), Some(id), retain, false);
            bytes.extend(packet.to_bytes().expect("invariant: the packet is valid"));
        }
        PacketBatch { bytes, count }
    })
}

/// Publishes with up to two batches in flight, and waits for the last acknowledgement.
pub(crate) fn publish(
    gateway: &Gateway,
    token: &str,
    batches: impl IntoIterator<Item = impl Borrow<PacketBatch>>,
) -> Result<()> {
    let (mut stream, mut in_flight) = (connect(gateway, token)?, 0);
    for batch in batches {
        let batch: &PacketBatch = batch.borrow();
        stream.write_all(&batch.bytes)?;
        stream.read_exact(&mut vec![0; in_flight * PUBACK_BYTES])?;
        in_flight = batch.count;
    }
    Ok(stream.read_exact(&mut vec![0; in_flight * PUBACK_BYTES])?)
}

pub(crate) fn wait_until_idle(gateway: &Gateway) -> Result<()> {
    let deadline = Instant::now() + IDLE_TIMEOUT;
    loop {
        let before = gateway.process.cpu();
        std::thread::sleep(QUIET);
        if gateway.process.cpu().saturating_sub(before) < QUIET_CPU {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "the gateway is still busy after {IDLE_TIMEOUT:?}");
    }
}
