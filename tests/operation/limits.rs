//! Limits in `docs/reference/configuration.md` that do not belong to a single API. The other limits are tested with the
//! feature that they limit.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::{
    ADMIN_AUTH_HEADER, Gateway, alarm, component, event, eventually, measurement, measurement_subscription, operation,
    raw_request, raw_request_over, typed_subscription, value_of, with_timeout,
};
use crate::plugins::registry::{PATH, upload};
use crate::storage::crash::switches::FaultSwitches;

const MEASUREMENTS: &str = "/measurement/measurements";

/// A gateway with a device whose measurements go to the topic `Sub1`.
async fn start_with_topic(config: &str) -> (Gateway, String) {
    let gateway = Gateway::with_config(config).await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    (gateway, device)
}

// `limits.topics_per_tenant` and `limits.consumers_per_topic` apply to new consumers, never to existing ones.
#[tokio::test]
async fn consumer_over_the_limit_gets_503() {
    let mut gateway = Gateway::with_config("[limits]\ntopics_per_tenant = 2\nconsumers_per_topic = 2").await;
    let connect = async |gateway: &Gateway, topic: &str, subscriber: &str| {
        let token = gateway.token(topic, subscriber).await;
        gateway.consumer_with_token(&token).await
    };
    let first = connect(&gateway, "Sub1", "subA").await.unwrap();
    connect(&gateway, "Sub1", "subB").await.unwrap();
    assert_eq!(connect(&gateway, "Sub1", "subC").await.err(), Some(503), "consumers_per_topic");
    connect(&gateway, "Sub2", "subC").await.unwrap();
    assert_eq!(connect(&gateway, "Sub3", "subA").await.err(), Some(503), "topics_per_tenant");
    let token = gateway.token("Sub3", "subA").await;
    let handshake = format!(
        "GET /notification2/consumer/?token={token} HTTP/1.1\r\nHost: x\r\nConnection: Upgrade, close\r\nUpgrade: \
         websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    );
    let response = raw_request(gateway.addr, handshake.as_bytes()).await;
    let message = "the tenant has 2 queues with consumers, which is the maximum (limits.topics_per_tenant)";
    assert!(response.starts_with("HTTP/1.1 503 ") && response.contains(message), "{response}");
    assert!(!response.to_ascii_lowercase().contains("retry-after"), "retrying would not help: {response}");

    first.close().await;
    gateway.restart().await;
    connect(&gateway, "Sub1", "subA").await.unwrap();
    assert_eq!(connect(&gateway, "Sub1", "subC").await.err(), Some(503), "consumers are still counted after a restart");
    // Unsubscribing frees a slot.
    gateway.unsubscribe(&gateway.token("Sub1", "subB").await).await.expect(200);
    connect(&gateway, "Sub1", "subC").await.unwrap();
    gateway.unsubscribe(&gateway.token("Sub2", "subC").await).await.expect(200);
    connect(&gateway, "Sub3", "subA").await.unwrap();
}

// `limits.json_depth` applies to every request body.
#[tokio::test]
async fn deeply_nested_json_gets_422() {
    let gateway = Gateway::with_config("[limits]\njson_depth = 5").await;
    let device = gateway.device("pump").await;
    // The body itself is the first level.
    let nested = |levels: usize| (1..levels).fold(json!(1), |value, _| json!([value]));
    for (path, body) in [
        (MEASUREMENTS, measurement(&device, "t", 1)),
        ("/event/events", event(&device, "t", "x")),
        ("/alarm/alarms", alarm(&device, "t", "MAJOR")),
        ("/devicecontrol/operations", operation(&device)),
        ("/inventory/managedObjects", json!({})),
    ] {
        let with_depth = |levels: usize| {
            let mut body = body.clone();
            body["c8y_Deep"] = nested(levels);
            body
        };
        gateway.post(path, &with_depth(5)).await.expect(201);
        gateway.post(path, &with_depth(6)).await.expect_error(422, "nested deeper than 5 levels");
    }
    let deep = json!({"context": "tenant", "subscription": nested(6)});
    for path in ["/notification2/subscriptions", "/notification2/token"] {
        gateway.post(path, &deep).await.expect_error(422, "nested deeper than 5 levels");
    }
}

// `limits.bulk_count` applies to both objects and references.
#[tokio::test]
async fn oversized_bulk_gets_422_and_stores_nothing() {
    let gateway = Gateway::with_config("[limits]\nbulk_count = 3").await;
    let device = gateway.device("pump").await;
    let many = |item: &Value, count: usize| vec![item.clone(); count];
    for (path, name, item) in [
        (MEASUREMENTS, "measurements", measurement(&device, "t", 1)),
        ("/event/events", "events", event(&device, "t", "x")),
        ("/alarm/alarms", "alarms", alarm(&device, "t", "MAJOR")),
    ] {
        gateway.post(path, &json!({name: many(&item, 4)})).await.expect_error(422, name);
        assert_eq!(gateway.get(path).await.expect(200).json()[name], json!([]));
        gateway.post(path, &json!({name: many(&item, 3)})).await.expect(201);
    }
    let children = format!("/inventory/managedObjects/{device}/childDevices");
    let mut references = Vec::new();
    for _ in 0..4 {
        references.push(json!({"managedObject": {"id": gateway.device("child").await}}));
    }
    gateway.post(&children, &json!({"references": references})).await.expect_error(422, "references");
    assert_eq!(gateway.get(&children).await.expect(200).json()["references"], json!([]));
    gateway.post(&children, &json!({"references": references[..3]})).await.expect(201);
}

// `limits.frame_bytes` defaults to 1 MiB, because many WebSocket clients close the connection above that size.
#[tokio::test]
async fn no_frame_is_larger_than_a_mib_by_default() {
    const MIB: usize = 1 << 20;
    let (gateway, device) = start_with_topic("").await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    let mut sized = measurement(&device, "t", 1);
    let mut post = async |bytes: usize| {
        sized["note"] = json!("");
        let overhead = sized.to_string().len();
        sized["note"] = json!("x".repeat(bytes - overhead));
        gateway.post_measurement(&sized).await
    };
    post(MIB).await.expect_error(413, "1048576 are allowed (limits.frame_bytes)");
    let (mut largest, mut step) = (MIB - 1000, 500);
    post(largest).await.expect(201);
    while step > 0 {
        if post(largest + step).await.status == 201 {
            largest += step;
        }
        step /= 2;
    }
    let mut bytes = 0;
    while bytes < MIB - 100 {
        let frame = consumer.receive().await;
        let lines = [&[frame.ack, frame.description, frame.action], &frame.headers[..]].concat();
        bytes = lines.iter().map(|line| line.len() + 1).sum::<usize>() + 1 + frame.body.len();
        assert!(bytes <= MIB, "{bytes}");
    }
}

// `limits.request_seconds` applies first to the headers, then to the body.
#[tokio::test]
async fn slow_requests_time_out() {
    let gateway = Gateway::with_config("[limits]\nrequest_seconds = 1").await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    // A client may keep an idle connection open, and may send each request in several writes.
    let mut keep_alive = TcpStream::connect(gateway.addr).await.unwrap();
    let mut use_keep_alive = async || {
        for piece in ["GET /health/live HTTP/1.1\r\n", "Host: x\r\n\r\n"] {
            keep_alive.write_all(piece.as_bytes()).await.unwrap();
        }
        let mut response = [0; 1024];
        let length = with_timeout("a response", keep_alive.read(&mut response)).await.unwrap();
        assert!(response[..length].starts_with(b"HTTP/1.1 200 "), "{length} bytes");
    };
    use_keep_alive().await;
    let (silent, half) = tokio::join!(
        raw_request(gateway.addr, b""),
        raw_request(gateway.addr, b"GET /health/live HTTP/1.1\r\nHost: x\r\n")
    );
    for response in [silent, half] {
        assert!(response.is_empty() || response.starts_with("HTTP/1.1 408 "), "{response}");
    }
    let request = format!(
        "POST {MEASUREMENTS} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{ADMIN_AUTH_HEADER}Content-Length: \
         1000\r\n\r\n{{"
    );
    let response = raw_request(gateway.addr, request.as_bytes()).await;
    assert!(response.starts_with("HTTP/1.1 408 ") && response.contains("general/requestTimeout"), "{response}");
    // The timeout has passed twice since the last request on this connection.
    use_keep_alive().await;
    keep_alive.write_all(b"GET /health/live HTTP/1.1\r\n").await.unwrap();
    assert_eq!(
        with_timeout("the connection closes", keep_alive.read(&mut [0; 16])).await.unwrap_or(0),
        0,
        "an unfinished request times out"
    );
    // The timeout does not apply to a consumer's WebSocket.
    consumer.ping().await;
}

// `limits.connections` covers both consumers and requests. Further connections wait until a permit is free.
#[tokio::test]
async fn connections_over_the_limit_wait() {
    let gateway = Gateway::with_config("[limits]\nconnections = 2").await;
    let token = gateway.token("Sub1", "subA").await;
    let mut consumer = gateway.consumer_with_token(&token).await.unwrap();
    let held = TcpStream::connect(gateway.addr).await.unwrap();
    let head = format!("/inventory/managedObjects HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{ADMIN_AUTH_HEADER}");
    let mut waiting = TcpStream::connect(gateway.addr).await.unwrap();
    waiting.write_all(format!("GET {head}\r\n").as_bytes()).await.unwrap();
    consumer.ping().await;
    // The waiting request lists this object only if it is served after the later one.
    let body = json!({"name": "marker"}).to_string();
    let creation = format!("POST {head}Content-Length: {}\r\n\r\n{body}", body.len());
    let response = raw_request_over(held, creation.as_bytes()).await;
    assert!(response.starts_with("HTTP/1.1 201 "), "{response}");
    let response = raw_request_over(waiting, b"").await;
    assert!(response.starts_with("HTTP/1.1 200 ") && response.contains("marker"), "{response}");
    consumer.close().await;
}

// `limits.request_seconds`: a client that sends requests but does not read the responses loses its connection. This
// does not apply to a connection that is being upgraded.
#[tokio::test]
async fn client_that_does_not_read_is_disconnected() {
    let gateway =
        Gateway::with_config("[limits]\nconnections = 1\nrequest_seconds = 1\n[consumer]\ndead_seconds = 2").await;
    let mut hog = TcpStream::connect(gateway.addr).await.unwrap();
    // More than the socket buffers on both sides can hold.
    for _ in 0..200 {
        hog.write_all(b"GET /openapi.json HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    }
    let request = b"GET /health/live HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    let response = raw_request(gateway.addr, request).await;
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    drop(hog);
}

// The `Host` header is repeated in every object of a response.
#[tokio::test]
async fn invalid_host_header_is_refused() {
    let gateway = Gateway::start().await;
    for host in [&"x".repeat(262), "a/b", "a\"b", "a b", "ä"] {
        let request = format!("GET /platform HTTP/1.1\r\nHost: {host}\r\n{ADMIN_AUTH_HEADER}Connection: close\r\n\r\n");
        let response = raw_request(gateway.addr, request.as_bytes()).await;
        assert!(response.starts_with("HTTP/1.1 400 ") && response.contains("The Host header"), "{host}: {response}");
    }
    for host in ["edge-1.example:8080", "[::1]:80", &"x".repeat(261)] {
        let request = format!("GET /platform HTTP/1.1\r\nHost: {host}\r\n{ADMIN_AUTH_HEADER}Connection: close\r\n\r\n");
        let response = raw_request(gateway.addr, request.as_bytes()).await;
        assert!(response.contains(&format!("\"self\":\"http://{host}/platform\"")), "{host}: {response}");
    }
}

// A queued message is delivered even if it exceeds a limit that was lowered later.
#[tokio::test]
async fn lowered_limit_does_not_block_queued_messages() {
    let mut gateway = Gateway::with_config("[limits]\nframe_bytes = 8388608\nbody_bytes = 8388608").await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    gateway.consumer("Sub1", "subA").await.close().await;
    let mut large = measurement(&device, "t", 1);
    large["c8y_Text"] = json!("x".repeat(5 << 20));
    gateway.post(MEASUREMENTS, &large).await.expect(201);
    gateway.measure(&device, "t", 2).await;
    std::fs::write(gateway.path("config.toml"), "").unwrap();
    gateway.restart().await;
    let mut consumer = gateway.reconnect("Sub1", "subA").await;
    assert!(consumer.receive().await.body.len() > 5 << 20);
    assert_eq!(value_of(&consumer.receive().await.json()), 2);
}

// `limits.admission`: while a slow batch runs, only this many requests are queued. A client that disconnects while it
// waits for admission has no effect.
#[tokio::test]
async fn requests_over_the_admission_limit_wait() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().config("[limits]\nadmission = 2").start().await;
    let slow = gateway.device("slow").await;
    let plain = gateway.device("plain").await;
    let send = async |device: &str, value: u64| {
        let body = measurement(device, "t", value).to_string();
        let length = body.len();
        let request = format!(
            "POST {MEASUREMENTS} HTTP/1.1\r\nHost: x\r\n{ADMIN_AUTH_HEADER}Content-Length: {length}\r\n\r\n{body}"
        );
        let mut socket = TcpStream::connect(gateway.addr).await.unwrap();
        socket.write_all(request.as_bytes()).await.unwrap();
        socket
    };
    switches.hold("admitted");
    let mut slow_request = send(&slow, 0).await;
    switches.reached("admitted").await;
    let mut sockets = Vec::new();
    for value in 1..=6 {
        sockets.push(send(&plain, value).await);
    }
    let is_full = async || (gateway.metric("tidegate_admission_queue_requests").await >= 2.0).then_some(());
    eventually("the queue is full", is_full).await;
    for mut socket in sockets {
        socket.shutdown().await.unwrap();
        let closed = with_timeout("the gateway drops the request", socket.read_u8()).await;
        assert!(closed.is_err(), "a queued request was answered");
    }
    switches.release("admitted");
    let mut response = [0; 13];
    with_timeout("the response to the slow request", slow_request.read_exact(&mut response)).await.unwrap();
    assert_eq!(&response, b"HTTP/1.1 201 ");
    gateway.measure(&plain, "t", 7).await;
    let list = gateway.get(&format!("{MEASUREMENTS}?source={plain}&pageSize=100")).await.expect(200).json();
    let values: Vec<_> = list["measurements"].as_array().unwrap().iter().map(value_of).collect();
    assert_eq!((values.len(), values[0]), (3, 7), "{values:?}");
}

// `plugins.memory_bytes`, `plugins.script_memory_bytes` and `plugins.stack_bytes`.
#[tokio::test]
async fn plugin_memory_and_stack_limits_apply() {
    const DEEP: &str = "const sum = (n) => n === 0 ? 0 : 1 + sum(n - 1);\nsum(20);\nexport default () => true";
    const MEMORY: &str = "exceeded its memory limit";
    for (setting, component_error, script_error) in [
        ("", None, None),
        ("memory_bytes = 65536", Some(MEMORY), None),
        ("script_memory_bytes = 65536", None, Some(MEMORY)),
        ("stack_bytes = 16384", None, Some("stack overflow")),
    ] {
        let gateway = Gateway::with_config(&format!("[plugins]\n{setting}\n")).await;
        let script = gateway.call("POST", &format!("{PATH}?name=script&world=filter"));
        let script = script.body("text/javascript", DEEP);
        for (upload, refusal) in
            [(upload(&gateway, "a", &component("type-filter")), component_error), (script, script_error)]
        {
            let response = upload.await;
            match refusal {
                Some(text) => drop(response.expect_error(422, text)),
                None => drop(response.expect(201)),
            }
        }
    }
}

// `plugins.output_bytes` and `plugins.copy_bytes`.
#[tokio::test]
async fn plugin_output_limits_apply() {
    for (setting, text) in [
        ("output_bytes", "above the limit of 1000 (plugins.output_bytes)"),
        ("copy_bytes", "more data than plugins.copy_bytes allows"),
    ] {
        let gateway = Gateway::with_config(&format!("[plugins]\n{setting} = 1000\n")).await;
        let script = gateway.call("POST", &format!("{PATH}?name=long&world=transform"));
        script.body("text/javascript", "({ type }) => 'x'.repeat(Number(type))").await.expect(201);
        let messages = ["100", "2000"].map(|kind| json!({"body": {"type": kind}}));
        let trial = gateway.post(&format!("{PATH}/long/versions/1/try"), &json!({"messages": messages})).await;
        let results = trial.expect(200).json()["results"].clone();
        assert_eq!(results[0]["verdict"], "shaped", "{results}");
        let reason = results[1]["fault"]["reason"].as_str().unwrap_or_default();
        assert!(reason.ends_with(text), "{results}");
    }
}

// `plugins.idle_seconds`, which defaults to one minute.
#[tokio::test]
async fn idle_plugin_instance_is_dropped() {
    let gateway = Gateway::with_config("[plugins]\nidle_seconds = 1").await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&typed_subscription("Sub1", &device, "'t'")).await;
    let _consumer = gateway.consumer("Sub1", "subA").await;
    gateway.measure(&device, "t", 1).await;
    let used = Instant::now();
    let instances = async || (gateway.metric("tidegate_plugin_instances").await == 0.0).then_some(());
    eventually("the instance is gone", instances).await;
    assert!(gateway.metric("tidegate_plugin_calls_total").await > 0.0, "an instance was created");
    assert!(used.elapsed() < Duration::from_secs(50), "{:?}", used.elapsed());
}

// `plugins.quarantine_seconds`.
#[tokio::test]
async fn infrequent_faults_do_not_cause_quarantine() {
    let gateway = Gateway::with_config("[plugins]\nquarantine_faults = 2\nquarantine_seconds = 1").await;
    upload(&gateway, "mine", &component("faulty/wrong-length")).await.expect(201);
    let device = gateway.device("pump").await;
    let mut subscription = measurement_subscription("Sub1", &device);
    subscription["tidegate"] = json!({"filters": [{"plugin": "mine"}], "onFault": "drop"});
    gateway.subscribe(&subscription).await;
    let _consumer = gateway.consumer("Sub1", "subA").await;
    let quarantined = async || gateway.metric("tidegate_plugin_quarantined").await == 1.0;
    for value in 0..3 {
        gateway.measure(&device, "t", value).await;
        assert!(!quarantined().await, "{value}");
        tokio::time::sleep(Duration::from_millis(1200)).await;
    }
    eventually("frequent faults cause quarantine", async || {
        gateway.measure(&device, "t", 3).await;
        quarantined().await.then_some(())
    })
    .await;
}

#[cfg(target_os = "linux")]
mod vanished {
    use super::*;
    use crate::harness::VanishingConsumer;

    // `consumer.dead_seconds`: a dead peer's connection is released, with or without messages in flight, so that the
    // client can reconnect. A peer that is alive but silent stays connected.
    #[tokio::test]
    async fn dead_peer_is_disconnected() {
        let (gateway, device) = start_with_topic("[consumer]\ndead_seconds = 2").await;
        let mut waiting = VanishingConsumer::connect(&gateway, &gateway.token("Sub1", "subA").await).await;
        let quiet = VanishingConsumer::connect(&gateway, &gateway.token("Quiet", "subA").await).await;
        let mut silent = gateway.consumer("Quiet", "subB").await;
        gateway.measure(&device, "t", 1).await;
        waiting.consumer.receive().await;
        waiting.consumer.ping().await;
        waiting.vanish();
        quiet.vanish();
        gateway.measure(&device, "t", 2).await;
        for topic in ["Sub1", "Quiet"] {
            let token = gateway.token(topic, "subA").await;
            assert_eq!(gateway.consumer_with_token(&token).await.err(), Some(409), "the dead peer is not detected yet");
        }
        let mut reconnected = gateway.reconnect("Sub1", "subA").await;
        assert_eq!(reconnected.receive().await.json()["c8y_Reading"]["R"]["value"], 2);
        gateway.reconnect("Quiet", "subA").await;
        silent.ping().await;
    }
}
