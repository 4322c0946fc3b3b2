//! Failures that may be an outage, a slow link or one bad message. A message is blamed only if others are accepted.

use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::dead_letters::{counts, dead_values};
use super::*;
use crate::harness::{BrokerAction, MockBroker};

/// Answers each request that contains one of `bad` with `reply`. Returns the values that the endpoint accepts.
fn fail_for(endpoint: &MockEndpoint, reply: MockReply, bad: Vec<u64>) -> Arc<Mutex<Vec<u64>>> {
    let accepted = Arc::<Mutex<Vec<u64>>>::default();
    let recorded = accepted.clone();
    endpoint.respond_with(move |pushed| {
        let values = values_in(pushed);
        if values.iter().any(|value| bad.contains(value)) {
            return reply.clone();
        }
        recorded.lock().unwrap().extend(values);
        MockReply::Status(204)
    });
    accepted
}

async fn measure_in_bulk(gateway: &Gateway, device: &str, values: RangeInclusive<u64>) {
    let measurements: Vec<_> = values.map(|value| measurement(device, "t", value)).collect();
    gateway.post_measurement(&json!({"measurements": measurements})).await.expect(201);
}

async fn wait_for_attempts(gateway: &Gateway, path: &str, attempts: u64) {
    let has_failed = async || (describe(gateway, path).await["attempts"].as_u64()? >= attempts).then_some(());
    eventually("the output keeps failing", has_failed).await;
}

fn raw_output(broker: &MockBroker, version: &str) -> Value {
    json!({"uri": format!("mqtt://{}/t", broker.addr), "format": "raw", "mqttVersion": version})
}

#[tokio::test]
async fn message_that_always_fails_over_http_is_set_aside() {
    let (gateway, device) = start_gateway("timeout_seconds = 2").await;
    let mut outputs = Vec::new();
    for (subscriber, mut push, reply, error) in [
        ("single", json!({"format": "raw"}), MockReply::Status(500), "500"),
        ("batch", json!({"batch": {"maxDelayMs": 0}}), MockReply::Status(502), "502"),
        ("silent", json!({"format": "raw"}), MockReply::NoReply, "no response"),
    ] {
        let endpoint = MockEndpoint::start().await;
        let accepted = fail_for(&endpoint, reply, vec![3, 12, 14]);
        push["uri"] = endpoint.url("/").into();
        outputs.push((subscriber, create_output(&gateway, subscriber, push).await, endpoint, accepted, error));
    }
    measure_in_bulk(&gateway, &device, 1..=20).await;
    for (subscriber, path, _endpoint, accepted, error) in &outputs {
        gateway.wait_for_backlog("Sub1", subscriber, 0).await;
        assert_eq!(dead_values(&gateway, path).await, [3, 12, 14], "{subscriber}");
        let expected = Vec::from_iter((1..=20).filter(|value| ![3, 12, 14].contains(value)));
        assert_eq!(*accepted.lock().unwrap(), expected, "{subscriber}");
        let letters = describe(&gateway, &format!("{path}/dead-letters")).await;
        let reason = letters["deadLetters"][0]["error"].as_str().unwrap();
        assert!(reason.contains(error) && reason.contains("accepted a later one"), "{reason}");
    }
}

// MQTT 5, section 3.4.2.1: 0x80 is "unspecified error", 0x83 "implementation specific error".
#[tokio::test]
async fn message_that_a_broker_always_fails_is_set_aside_without_repeating_the_others() {
    let (gateway, device) = start_gateway("").await;
    let mut outputs = Vec::new();
    for (reason, qos) in [(0x80, 1), (0x83, 2)] {
        let broker = MockBroker::start().await;
        let is_bad = |message: &Value| value_of(message) == 2;
        broker.respond_with(
            move |message| if is_bad(message) { BrokerAction::Refuse(reason) } else { BrokerAction::Ack },
        );
        let mut push = raw_output(&broker, "mqtt5.0");
        push["qos"] = qos.into();
        let subscriber = format!("sub{}", outputs.len());
        outputs.push((create_output(&gateway, &subscriber, push).await, subscriber, broker));
    }
    measure_in_bulk(&gateway, &device, 1..=8).await;
    for (path, subscriber, broker) in &mut outputs {
        gateway.wait_for_backlog("Sub1", subscriber, 0).await;
        assert_eq!(dead_values(&gateway, path).await, [2]);
        let seen: Vec<_> = broker.drain().iter().map(|published| value_of(&published.message)).collect();
        let copies = |value| seen.iter().filter(|other| **other == value).count();
        assert!((3..=8).all(|value| (1..=2).contains(&copies(value))), "{subscriber}: {seen:?}");
    }
}

// Azure IoT Hub does this once its daily quota is used up.
#[tokio::test]
async fn outage_makes_no_dead_letters_and_drops_none() {
    let (gateway, device) = start_gateway("dead_letters = 1").await;
    let (mut broker, endpoint) = (MockBroker::start().await, MockEndpoint::start().await);
    let over_mqtt = create_output(&gateway, "mqtt", raw_output(&broker, "mqtt3.1.1")).await;
    let over_http = create_output(&gateway, "http", json!({"uri": endpoint.url("/"), "format": "raw"})).await;
    endpoint.script([MockReply::Status(400)]);
    measure_in_bulk(&gateway, &device, 1..=2).await;
    for subscriber in ["mqtt", "http"] {
        gateway.wait_for_backlog("Sub1", subscriber, 0).await;
    }

    broker.set_default(BrokerAction::Close);
    endpoint.set_default(MockReply::Status(500));
    measure_in_bulk(&gateway, &device, 3..=30).await;
    for path in [&over_mqtt, &over_http] {
        wait_for_attempts(&gateway, path, 10).await;
    }
    assert_eq!(counts(&gateway, &over_mqtt).await, [0, 0]);
    broker.drain();
    broker.set_default(BrokerAction::Ack);
    let accepted = fail_for(&endpoint, MockReply::NoReply, Vec::new());
    for subscriber in ["mqtt", "http"] {
        gateway.wait_for_backlog("Sub1", subscriber, 0).await;
    }
    let published: Vec<_> = broker.drain().iter().map(|published| value_of(&published.message)).collect();
    for received in [published, accepted.lock().unwrap().clone()] {
        assert!(received.ends_with(&Vec::from_iter(3..=30)), "{received:?}");
    }
    assert_eq!([counts(&gateway, &over_mqtt).await, counts(&gateway, &over_http).await], [[0, 0], [1, 0]]);
    assert_eq!(dead_values(&gateway, &over_http).await, [1]);
}

#[tokio::test]
async fn backlog_drains_over_a_slow_link() {
    let (gateway, device) = start_gateway("timeout_seconds = 1").await;
    // The endpoint stores each request, even if its answer comes too late.
    let mut endpoint = MockEndpoint::start().await;
    endpoint.respond_with(|pushed| MockReply::After(Duration::from_millis(pushed.body.len() as u64 / 20)));
    let path = create_paused_output(&gateway, "subA", json!({"uri": endpoint.url("/"), "batch": {}})).await;
    measure_in_bulk(&gateway, &device, 1..=200).await;
    // Even alone, this message takes longer than the timeout.
    measure_padded(&gateway, &device, 201, 30_000).await;
    set_paused(&gateway, &path, false).await;
    gateway.wait_for_backlog("Sub1", "subA", 0).await;
    let mut stored: Vec<_> = endpoint.drain().iter().flat_map(values_in).collect();
    assert!(stored.len() < 800, "{} measurements", stored.len());
    stored.sort_unstable();
    stored.dedup();
    assert_eq!((stored, counts(&gateway, &path).await), (Vec::from_iter(1..=201), [0, 0]));
}

#[tokio::test]
async fn message_that_a_stream_cannot_take_is_set_aside() {
    let (gateway, device) = start_gateway("[dsh]\nrecord_bytes = 4096").await;
    gateway.put("/tidegate/v1/streams/weather", &json!({"partitions": 1})).await.expect(201);
    let path = create_output(&gateway, "subA", json!({"uri": "stream:weather/t", "format": "raw"})).await;
    measure_padded(&gateway, &device, 1, 5000).await;
    measure(&gateway, &device, 2..=2).await;
    gateway.wait_for_backlog("Sub1", "subA", 0).await;
    assert_eq!(dead_values(&gateway, &path).await, [1]);
}

#[tokio::test]
async fn errors_have_no_secret_in_any_form() {
    const SECRET: &str = "sëcret phrase/42";
    let (gateway, device) = start_gateway("").await;
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy_url = format!("http://{}", proxy.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = proxy.accept().await {
            let _ = socket.read(&mut [0; 1024]).await;
            let _ = socket.write_all(format!("HTTP/1.1 407 Unknown box:{SECRET}\r\n\r\n").as_bytes()).await;
        }
    });
    let endpoint = MockEndpoint::start().await;
    let forms = ["s%C3%ABcret%20phrase%2F42", "s%c3%abcret%20phrase/42", r"s\u00ebcret phrase\/42"];
    endpoint.set_default(MockReply::Text(401, forms.join(" or ")));
    let proxy = json!({"url": proxy_url, "user": "box", "password": SECRET});
    let mut paths = Vec::new();
    for push in [
        json!({"uri": endpoint.url("/"), "proxy": proxy}),
        json!({"uri": format!("mqtt://{}/t", endpoint.addr), "proxy": proxy}),
        json!({"uri": endpoint.url("/"), "user": "box", "password": SECRET}),
    ] {
        paths.push(create_output(&gateway, &format!("sub{}", paths.len()), push).await);
    }
    measure(&gateway, &device, 1..=1).await;
    for (path, expected) in paths.iter().zip(["with 407", "with 407", "*** or *** or ***"]) {
        let error = wait_for_error(&gateway, path).await;
        assert!(error.contains(expected) && !error.contains("phrase"), "{error}");
    }
    let shown = gateway.run(&["status"], "").1 + &gateway.stderr();
    assert!(shown.contains("407") && !shown.contains("phrase"), "{shown}");
}
