//! Publications that are queued by the rate limit, `dsh.messages_per_second`.

use std::ops::Range;
use std::time::{Duration, Instant};

use flowsdk::mqtt_serde::control_packet::MqttControlPacket as _;
use tokio::time::timeout;

use super::*;
use crate::harness::eventually;

const REFUSED: &str = "tidegate_publications_refused_total";

async fn start_with_rate(rate: u32) -> MqttFixture {
    MqttFixture::from_builder(Gateway::builder().config(&format!("[dsh]\nmessages_per_second = {rate}\n"))).await
}

async fn burst(client: &mut MqttClient, numbers: Range<usize>) {
    let packet = |number: usize| MqttPublish::new("/tt/s/a".into(), 0, number.to_string().into(), None, false, false);
    client.send_bytes(&numbers.flat_map(|number| packet(number).to_bytes().unwrap()).collect::<Vec<_>>()).await;
}

async fn record_count(fixture: &MqttFixture) -> usize {
    let response = fixture.gateway.get("/tidegate/v1/streams/s/records?origin=dsh&max=1000").await.expect(200).json();
    response["records"].as_array().unwrap().len()
}

#[tokio::test]
async fn pings_are_answered_while_publications_are_queued() {
    let fixture = start_with_rate(20).await;
    let mut client = fixture.client("one").await;
    client.subscribe("/tt/s/a", 0).await;
    burst(&mut client, 0..80).await;
    client.send(&MqttPingReq::new()).await;
    let mut arrived = 0;
    let mut before_pong = None;
    while arrived < 80 || before_pong.is_none() {
        match client.next().await.unwrap() {
            MqttPacket::PingResp3(_) => before_pong = Some(arrived),
            MqttPacket::Publish3(message) if message.payload == arrived.to_string().as_bytes() => arrived += 1,
            other => panic!("{other:?} after {arrived} messages"),
        }
    }
    assert!(before_pong.unwrap() < 40, "PINGRESP came after {before_pong:?} messages");
}

#[tokio::test]
async fn reconnect_keeps_queued_publications_in_order() {
    let fixture = start_with_rate(10).await;
    let mut watcher = fixture.client("watcher").await;
    watcher.subscribe("/tt/s/a", 0).await;
    let mut first = fixture.client("one").await;
    let started = Instant::now();
    burst(&mut first, 0..100).await;
    first.send_bytes(b"\xe0\x00").await;
    let mut second = fixture.client("one").await;
    let arrived_at_connack = record_count(&fixture).await;
    burst(&mut second, 100..103).await;
    drop(second);
    for number in 0..103 {
        assert_eq!(next_message(&mut watcher).await.1, number.to_string());
    }
    assert!(arrived_at_connack < 90, "the new connection waited for {arrived_at_connack} messages");
    assert!(started.elapsed() > Duration::from_secs(9), "reconnecting does not lift the limit");
}

#[tokio::test]
async fn queued_publications_are_stored_at_shutdown() {
    let mut fixture = start_with_rate(1).await;
    let (mut disconnected, mut connected) = (fixture.client("gone").await, fixture.client("connected").await);
    for client in [&mut disconnected, &mut connected] {
        burst(client, 0..100).await;
        assert_no_message(client).await;
    }
    disconnected.disconnect().await;
    fixture.gateway.restart().await;
    assert_eq!(record_count(&fixture).await, 200);
}

#[tokio::test]
async fn deleting_the_api_client_drops_and_counts_queued_publications() {
    let fixture = start_with_rate(1).await;
    let mut client = fixture.client("one").await;
    burst(&mut client, 0..100).await;
    client.disconnect().await;
    fixture.gateway.delete("/tidegate/v1/api-clients/plant").await.expect(204);
    eventually("all are stored or counted", async || {
        let lost = fixture.gateway.metric(REFUSED).await as usize;
        (lost > 0 && lost + record_count(&fixture).await == 100).then_some(())
    })
    .await;
}

#[tokio::test]
async fn queue_is_bounded_and_takeover_losses_are_counted() {
    let fixture = start_with_rate(1).await;
    // Few large messages, and many small ones.
    let flood = async |id: &str, payload_bytes: usize| {
        let packet = MqttPublish::new("/tt/s/a".into(), 0, vec![b'x'; payload_bytes], None, false, false);
        let packet = packet.to_bytes().unwrap();
        let chunk = packet.repeat(200_000 / packet.len());
        let (mut client, mut sent) = (fixture.client(id).await, 0);
        while timeout(Duration::from_millis(500), client.send_bytes(&chunk)).await.is_ok() {
            sent += chunk.len();
            assert!(sent < 16 << 20, "the gateway keeps reading");
        }
        client
    };
    let _clients = (flood("large", 50_000).await, flood("small", 1).await);
    assert_no_message(&mut fixture.client("small").await).await;
    assert_eq!(fixture.gateway.metric(REFUSED).await, 1.0);
}

#[tokio::test]
async fn a_client_has_at_most_two_queues() {
    let fixture = start_with_rate(1).await;
    for _ in 0..2 {
        let mut client = fixture.client("one").await;
        burst(&mut client, 0..100).await;
        client.disconnect().await;
    }
    let third =
        MqttClient::connect(fixture.gateway.listener_addr("mqtt"), "one", "", &fixture.token("one").await).await;
    assert_eq!(third.err(), Some(3));
}

#[tokio::test]
async fn a_client_that_closes_still_gets_its_acknowledgements() {
    let fixture = start_with_rate(10).await;
    let mut client = fixture.client("one").await;
    for number in 0..25 {
        client.publish("/tt/s/a", 1, number.to_string()).await;
    }
    client.send_bytes(b"\xe0\x00").await;
    for id in 1..=25 {
        assert!(matches!(client.next().await, Some(MqttPacket::PubAck3(ack)) if ack.message_id == id), "{id}");
    }
    assert_eq!(client.next().await, None);
}

#[tokio::test]
async fn retry_does_not_queue_behind_unacked_publications_of_an_old_connection() {
    let fixture = start_with_rate(1).await;
    let mut first = fixture.client("one").await;
    for number in 0..200 {
        first.publish("/tt/s/a", 1, number.to_string()).await;
    }
    drop(first);
    let mut second = fixture.client("one").await;
    second.publish("/tt/s/a", 1, "199").await;
    assert!(matches!(second.next().await, Some(MqttPacket::PubAck3(_))));
    assert!(record_count(&fixture).await < 100);
}
