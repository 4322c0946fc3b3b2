//! HTTP outputs that send several messages in one request.

use std::time::Instant;

use super::*;

async fn take_batches(endpoint: &mut MockEndpoint, count: usize) -> Vec<Vec<u64>> {
    endpoint.take(count).await.iter().map(values_in).collect()
}

#[tokio::test]
async fn batches_end_by_count_bytes_and_delay() {
    let (gateway, device) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;

    // A full batch does not wait for the delay, and the rest waits until its batch is full.
    let push = json!({"uri": endpoint.url("/in"), "batch": {"maxMessages": 3, "maxDelayMs": 60_000}});
    let path = create_paused_output(&gateway, "count", push).await;
    let first = gateway.measure(&device, "t", 1).await;
    measure(&gateway, &device, 2..=7).await;
    endpoint.script([MockReply::Status(503)]);
    set_paused(&gateway, &path, false).await;
    let pushed = endpoint.take(3).await;
    assert_eq!(pushed.iter().map(values_in).collect::<Vec<_>>(), [[1, 2, 3], [1, 2, 3], [4, 5, 6]]);
    assert_eq!((&*pushed[1].path, &pushed[1].json()[0]), ("/in", &first));
    assert_eq!(pushed[1].header("content-type"), "application/json");
    assert!(!pushed[1].headers.contains_key("content-encoding"));
    assert_eq!([pushed[1].header("tidegate-subscription"), pushed[1].header("tidegate-subscriber")], ["Sub1", "count"]);
    let last_id: u64 = pushed[1].header("tidegate-last-message-id").parse().unwrap();
    assert_eq!(pushed[0].message_id(), pushed[1].message_id());
    assert!(pushed[1].message_id() + 2 <= last_id && last_id < pushed[2].message_id(), "{pushed:?}");
    gateway.wait_for_backlog("Sub1", "count", 1).await;
    measure(&gateway, &device, 8..=9).await;
    assert_eq!(take_batches(&mut endpoint, 1).await, [[7, 8, 9]]);
    gateway.delete(&path).await.expect(204);

    // A message above `maxBytes` is sent alone.
    let batch = json!({"maxBytes": 5000, "maxDelayMs": 0, "encoding": "lines"});
    let push = json!({"uri": endpoint.url("/"), "batch": batch, "gzip": true});
    let path = create_paused_output(&gateway, "bytes", push).await;
    for (value, bytes) in (1..).zip([2000, 2000, 2000, 6000, 2000, 0]) {
        measure_padded(&gateway, &device, value, bytes).await;
    }
    set_paused(&gateway, &path, false).await;
    let pushed = endpoint.take(4).await;
    assert_eq!(pushed.iter().map(values_in).collect::<Vec<_>>(), [&[1, 2][..], &[3], &[4], &[5, 6]]);
    assert_eq!(pushed[0].header("content-type"), "application/x-ndjson");
    assert_eq!((pushed[0].header("content-encoding"), pushed[0].text().lines().count()), ("gzip", 2));
    assert!(pushed[0].body.len() < 1000, "{} bytes", pushed[0].body.len());
    gateway.delete(&path).await.expect(204);

    // Later messages do not postpone a batch.
    create_output(&gateway, "delay", json!({"uri": endpoint.url("/"), "batch": {"maxDelayMs": 400}})).await;
    let started = Instant::now();
    let mut sent = 0;
    let pushed = eventually("the delay ends", async || {
        sent += 1;
        gateway.measure(&device, "t", sent).await;
        endpoint.drain().into_iter().next()
    })
    .await;
    assert!(pushed.received_at - started >= Duration::from_millis(400));
    assert!(values_in(&pushed).starts_with(&[1]) && values_in(&pushed).len() < 1000);
    assert_eq!(endpoint.max_in_flight(), 1);
}

#[tokio::test]
async fn backlog_drains_in_full_batches_and_survives_a_kill() {
    let (mut gateway, device) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;
    let path = create_paused_output(&gateway, "subA", json!({"uri": endpoint.url("/"), "batch": {}})).await;
    let measurements: Vec<_> = (0..2500).map(|value| measurement(&device, "t", value)).collect();
    for part in measurements.chunks(500) {
        gateway.post_measurement(&json!({"measurements": part})).await.expect(201);
    }
    endpoint.script([MockReply::Status(204), MockReply::NoReply]);
    set_paused(&gateway, &path, false).await;
    let batches = [0..1000, 1000..2000, 2000..2500].map(Vec::from_iter);
    assert_eq!(take_batches(&mut endpoint, 2).await, batches[..2]);
    gateway.wait_for_backlog("Sub1", "subA", 1500).await;
    gateway.kill9();
    gateway.start_process().await;
    assert_eq!(take_batches(&mut endpoint, 2).await, batches[1..]);
    gateway.wait_for_backlog("Sub1", "subA", 0).await;
}

#[tokio::test]
async fn batch_is_sent_before_its_topic_fills_up_or_its_messages_expire() {
    let (gateway, device) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;
    create_output(&gateway, "subA", json!({"uri": endpoint.url("/"), "batch": {"maxDelayMs": 3_600_000}})).await;
    let topic = "/tidegate/v1/topics/persistent/Sub1";
    gateway.put(topic, &json!({"quotaBytes": 10_000})).await.expect(200);
    for value in 1..=2 {
        measure_padded(&gateway, &device, value, 3000).await;
    }
    assert_eq!(take_batches(&mut endpoint, 1).await, [[1, 2]]);
    gateway.put(topic, &json!({"ttlSeconds": 8})).await.expect(200);
    measure(&gateway, &device, 3..=3).await;
    assert_eq!(take_batches(&mut endpoint, 1).await, [[3]]);
}
