//! Clients that read more slowly than others publish.

use tokio::net::TcpSocket;

use super::*;
use crate::harness::eventually;

const BYTES: usize = 16 << 10;

/// A client that subscribes to `/tt/s/#` with a tiny receive buffer.
async fn sleepy(site: &Site) -> Mqtt {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    let stream = socket.connect(site.gateway.listener("mqtt")).await.unwrap();
    let mut connect = MqttConnect::new("sleepy".into(), 0, true);
    (connect.username, connect.password) = (Some(String::new()), Some(site.token("sleepy").await.into()));
    let mut client = Mqtt::over(Box::new(stream), &connect).await.unwrap();
    client.subscribe("/tt/s/#", 0).await;
    client
}

fn payload(number: usize) -> String {
    format!("{number:>BYTES$}")
}

#[tokio::test]
async fn reliable_messages_wait_for_a_slow_client_and_others_are_dropped() {
    const MESSAGES: usize = 1_000;
    let site = Site::start().await;
    let (mut sleepy, mut quick, mut sender) =
        (sleepy(&site).await, site.client("quick").await, site.client("sender").await);
    quick.subscribe("/tt/s/#", 0).await;
    for number in 0..MESSAGES {
        if number % 2 == 0 {
            publish(&mut sender, "/tt/s/reliable", &payload(number), number % 3 == 0).await;
        } else {
            sender.publish("/tt/s/best-effort", 0, payload(number)).await;
        }
        assert_eq!(next(&mut quick).await.1.trim(), number.to_string(), "the slow client does not delay others");
    }
    let mut seen = Vec::new();
    while seen.last() != Some(&(MESSAGES - 2)) {
        let number: usize = next(&mut sleepy).await.1.trim().parse().unwrap();
        seen.push(number);
    }
    assert!(seen.is_sorted(), "{seen:?}");
    let reliable: Vec<_> = seen.iter().copied().filter(|number| number % 2 == 0).collect();
    assert_eq!(reliable, (0..MESSAGES).step_by(2).collect::<Vec<_>>());
    let dropped = MESSAGES - 1 - seen.len();
    assert!(dropped > 0, "the slow client lost no messages");
    assert!(site.gateway.metric("tidegate_messages_dropped_total").await >= dropped as f64);
    // The slow client can catch up.
    publish(&mut sender, "/tt/s/reliable", "last", false).await;
    while next(&mut sleepy).await.1 != "last" {}
}

#[tokio::test]
async fn a_slow_client_gets_a_topic_in_order_though_a_service_writes_to_it_too() {
    const MESSAGES: usize = 400;
    let site = Site::start().await;
    let (mut sleepy, mut sender) = (sleepy(&site).await, site.client("sender").await);
    for number in 0..MESSAGES {
        if number % 3 == 1 {
            let record = json!({"key": "a", "payload": payload(number), "retained": true});
            site.gateway.post("/tidegate/v1/streams/s/records", &record).await.expect(201);
        } else {
            publish(&mut sender, "/tt/s/a", &payload(number), true).await;
        }
    }
    for number in 0..MESSAGES {
        assert_eq!(next(&mut sleepy).await.1.trim(), number.to_string());
    }
    hears_nothing(&mut sleepy).await;
}

#[tokio::test]
async fn who_reads_nothing_at_all_is_disconnected() {
    let site = Site::of(Gateway::setup().config(&format!("{QUICK}stalled_seconds = 1\n"))).await;
    let (_sleepy, mut sender) = (sleepy(&site).await, site.client("sender").await);
    let mut number = 0;
    eventually("the disconnect is logged", async || {
        for _ in 0..20 {
            number += 1;
            publish(&mut sender, "/tt/s/a", &payload(number), false).await;
        }
        site.gateway.stderr().contains("the client has read nothing for too long").then_some(())
    })
    .await;
    let metrics = site.gateway.get("/metrics").await.expect(200).text();
    let line = metrics.lines().find(|line| line.contains("stalled_client")).unwrap();
    assert!(!line.ends_with(" 0"), "{line}");
}
