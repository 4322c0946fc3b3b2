//! Restricting a stream to a list of tenants.

use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::{
    Gateway, PASSWORD, basic_auth, eventually, measurement, measurement_subscription, raw_request_over, with_timeout,
};

const STREAM: &str = "/tidegate/v1/streams/weather";
const RECORDS: &str = "/tidegate/v1/streams/weather/records";
const CONSUMERS: &str = "/tidegate/v1/consumers";
const DENIED: &str = "The stream 'weather' is not open to the tenant 'plant1'";

#[tokio::test]
async fn only_listed_tenants_use_a_stream() {
    let mut gateway = Gateway::start().await;
    let other = gateway.tenant("plant1").await;
    gateway.put(STREAM, &json!({"tenants": ["edge"]})).await.expect(201);
    let changed = gateway.put(STREAM, &json!({"retention": {"seconds": 60}})).await.expect(200).json();
    assert_eq!(changed["tenants"], json!(["edge"]), "omitting the list keeps it");
    gateway.restart().await;

    let record = json!({"key": "a", "payload": "1", "retained": true});
    let push = json!({"subscription": "Pumps", "subscriber": "stream", "push": {"uri": "stream:weather/a"}});
    let uses = || {
        let latest = gateway.get(&format!("{STREAM}/latest"));
        [
            (gateway.post(RECORDS, &record), 201),
            (gateway.get(RECORDS), 200),
            (latest, 200),
            (gateway.post(CONSUMERS, &push), 201),
        ]
    };
    for (call, status) in uses() {
        call.await.expect(status);
    }
    for (call, _) in uses() {
        call.user(&other, PASSWORD).await.expect_error(403, DENIED);
    }
    assert_eq!(gateway.put(STREAM, &json!({"tenants": null})).await.expect(200).json().get("tenants"), None);
    for (call, status) in uses() {
        call.user(&other, PASSWORD).await.expect(status);
    }

    gateway.put(STREAM, &json!({"tenants": []})).await.expect(200);
    gateway.get(RECORDS).await.expect_error(403, "not open to the tenant 'edge'");
    gateway.put(STREAM, &json!({"tenants": "edge"})).await.expect_error(422, "tenants: must be an array");
    gateway
        .put(STREAM, &json!({"tenants": ["edge", "Plant 1"]}))
        .await
        .expect_error(422, "tenants[1]: must be the name");
    gateway.put(STREAM, &json!({"tenants": vec!["edge"; 1_001]})).await.expect_error(422, "at most 1000");
}

#[tokio::test]
async fn changing_the_list_stops_readers_and_push_consumers() {
    let gateway = Gateway::with_config("[push]\nretry_seconds = 1\n").await;
    let other = gateway.tenant("plant1").await;
    gateway.put(STREAM, &json!({})).await.expect(201);
    let create = async |path: &str, body| gateway.post(path, &body).user(&other, PASSWORD).await.expect(201).json();
    let device = create("/inventory/managedObjects", json!({})).await["id"].as_str().unwrap().to_owned();
    create("/notification2/subscriptions", measurement_subscription("Pumps", &device)).await;
    let push = json!({"subscription": "Pumps", "subscriber": "stream", "push": {"uri": "stream:weather/pushed"}});
    let consumer = format!("{CONSUMERS}/{}", create(CONSUMERS, push).await["id"].as_str().unwrap());
    let (name, value) = basic_auth(&other, PASSWORD);
    let mut follower = TcpStream::connect(gateway.addr).await.unwrap();
    let request = format!("GET {RECORDS}?follow=true HTTP/1.1\r\nHost: gateway\r\n{name}: {value}\r\n\r\n");
    follower.write_all(request.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    with_timeout("the response status line", follower.read_exact(&mut status)).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");

    gateway.put(STREAM, &json!({"tenants": ["edge"]})).await.expect(200);
    gateway.post(RECORDS, &json!({"key": "private", "payload": "1"})).await.expect(201);
    assert!(!raw_request_over(follower, b"").await.contains("private"));
    create("/measurement/measurements", measurement(&device, "t", 1)).await;
    eventually("the push fails", async || {
        gateway.get(&consumer).user(&other, PASSWORD).await.expect(200).text().contains(DENIED).then_some(())
    })
    .await;
    let is_pushed = async || gateway.get(RECORDS).await.expect(200).text().contains("pushed");
    assert!(!is_pushed().await);

    gateway.put(STREAM, &json!({"tenants": ["edge", "plant1"]})).await.expect(200);
    eventually("the queued message is delivered", async || is_pushed().await.then_some(())).await;
}

#[tokio::test]
async fn status_warns_of_unrestricted_streams_with_several_tenants() {
    const WARNING: &str = "services of all tenants can read and write weather";
    let gateway = Gateway::start().await;
    let warns = || gateway.run(&["status"], "").1.contains(WARNING);
    gateway.put(STREAM, &json!({})).await.expect(201);
    assert!(!warns());
    gateway.tenant("plant1").await;
    assert!(warns());
    gateway.put(STREAM, &json!({"tenants": ["edge", "plant1"]})).await.expect(200);
    assert!(!warns());
}
