//! Clients that read more slowly than others publish.

use tokio::net::TcpSocket;

use super::*;
use crate::harness::eventually;

const BYTES: usize = 16 << 10;

/// A client that subscribes to `/tt/s/#` with a tiny receive buffer.
async fn slow_client(fixture: &MqttFixture) -> MqttClient {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    let stream = socket.connect(fixture.gateway.listener_addr("mqtt")).await.unwrap();
    let mut connect = MqttConnect::new("sleepy".into(), 0, true);
    (connect.username, connect.password) = (Some(String::new()), Some(fixture.token("sleepy").await.into()));
    let mut client = MqttClient::connect_over(Box::new(stream), &connect).await.unwrap();
    client.subscribe("/tt/s/#", 0).await;
    client
}

fn payload(number: usize) -> String {
    format!("{number:>BYTES$}")
}

#[tokio::test]
async fn slow_client_gets_reliable_messages_and_loses_others() {
    const MESSAGES: usize = 1_000;
    let fixture = MqttFixture::start().await;
    let mut slow = slow_client(&fixture).await;
    let mut quick = fixture.client("quick").await;
    let mut sender = fixture.client("sender").await;
    quick.subscribe("/tt/s/#", 0).await;
    for number in 0..MESSAGES {
        if number % 2 == 0 {
            publish(&mut sender, "/tt/s/reliable", &payload(number), number % 3 == 0).await;
        } else {
            sender.publish("/tt/s/best-effort", 0, payload(number)).await;
        }
        assert_eq!(
            next_message(&mut quick).await.1.trim(),
            number.to_string(),
            "the slow client does not delay others"
        );
    }
    let mut seen = Vec::new();
    while seen.last() != Some(&(MESSAGES - 2)) {
        let number: usize = next_message(&mut slow).await.1.trim().parse().unwrap();
        seen.push(number);
    }
    assert!(seen.is_sorted(), "{seen:?}");
    let reliable: Vec<_> = seen.iter().copied().filter(|number| number % 2 == 0).collect();
    assert_eq!(reliable, (0..MESSAGES).step_by(2).collect::<Vec<_>>());
    let dropped = MESSAGES - 1 - seen.len();
    assert!(dropped > 0, "the slow client lost no messages");
    assert!(fixture.gateway.metric("tidegate_messages_dropped_total").await >= dropped as f64);
    // The slow client can catch up.
    publish(&mut sender, "/tt/s/reliable", "last", false).await;
    while next_message(&mut slow).await.1 != "last" {}
}

#[tokio::test]
async fn slow_client_gets_mqtt_and_rest_writes_in_order() {
    const MESSAGES: usize = 400;
    let fixture = MqttFixture::start().await;
    let (mut slow, mut sender) = (slow_client(&fixture).await, fixture.client("sender").await);
    for number in 0..MESSAGES {
        if number % 3 == 1 {
            let record = json!({"key": "a", "payload": payload(number), "retained": true});
            fixture.gateway.post("/tidegate/v1/streams/s/records", &record).await.expect(201);
        } else {
            publish(&mut sender, "/tt/s/a", &payload(number), true).await;
        }
    }
    for number in 0..MESSAGES {
        assert_eq!(next_message(&mut slow).await.1.trim(), number.to_string());
    }
    assert_no_message(&mut slow).await;
}

#[tokio::test]
async fn stalled_client_is_disconnected() {
    let fixture =
        MqttFixture::from_builder(Gateway::builder().config(&format!("{HIGH_RATE_LIMIT}stalled_seconds = 1\n"))).await;
    let (_slow, mut sender) = (slow_client(&fixture).await, fixture.client("sender").await);
    let mut number = 0;
    eventually("the disconnect is logged", async || {
        for _ in 0..20 {
            number += 1;
            publish(&mut sender, "/tt/s/a", &payload(number), false).await;
        }
        fixture.gateway.stderr().contains("the client has read nothing for too long").then_some(())
    })
    .await;
    let metrics = fixture.gateway.get("/metrics").await.expect(200).text();
    let line = metrics.lines().find(|line| line.contains("stalled_client")).unwrap();
    assert!(!line.ends_with(" 0"), "{line}");
}
