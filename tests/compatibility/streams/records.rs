//! Writing and reading stream records over REST.

use std::cell::Cell;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::harness::{Gateway, PASSWORD, eventually};

const STREAM: &str = "/tidegate/v1/streams/weather";
const ENVELOPES: &str = include_str!(concat!(repository_root!(), "/tests/vectors/envelopes.json"));

fn records_path() -> String {
    format!("{STREAM}/records")
}

/// Starts a gateway with the stream `weather`.
async fn start_with_stream(settings: &Value) -> Gateway {
    let gateway = Gateway::start().await;
    gateway.put(STREAM, settings).await.expect(201);
    gateway
}

/// The envelope from the shared test vectors whose description starts with `what`, as base64.
fn envelope(what: &str) -> String {
    let vectors: Value = serde_json::from_str(ENVELOPES).unwrap();
    let vector = vectors.as_array().unwrap().iter().find(|one| one["what"].as_str().unwrap().starts_with(what));
    let hex = vector.unwrap()["hex"].as_str().unwrap();
    let bytes: Vec<u8> =
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect();
    STANDARD.encode(bytes)
}

/// The record keys in a response.
fn keys(response: &Value) -> Vec<&str> {
    response["records"].as_array().unwrap().iter().map(|record| record["key"].as_str().unwrap_or("-")).collect()
}

async fn latest_values(gateway: &Gateway, filter: &str) -> Vec<(String, Value)> {
    let response =
        gateway.get(&format!("{STREAM}/latest?key={}", filter.replace('#', "%23").replace('+', "%2B"))).await;
    let values = response.expect(200).json()["values"].as_array().unwrap().clone();
    values.iter().map(|value| (value["topic"].as_str().unwrap().to_owned(), value["payload"].clone())).collect()
}

#[tokio::test]
async fn record_is_read_back_as_written() {
    let mut gateway = start_with_stream(&json!({"partitions": 24})).await;
    let sent = json!({
        "key": "a/b/c", "payload": "21 °C", "retained": true, "qos": 1, "publisher": "station", "tracing": {"traceparent": "00-1"},
    });
    let receipt = gateway.post(&records_path(), &sent).await.expect(201).json();
    // The partition follows from the key's first level, as other clients compute it.
    assert_eq!(receipt, json!({"origin": "edge", "partition": 4, "offset": 0}));
    let read = gateway.get(&format!("{}?origin=edge&partition=4&offset=0", records_path())).await.expect(200).json();
    let record = &read["records"][0];
    for (name, value) in sent.as_object().unwrap() {
        assert_eq!(&record[name], value, "{name}");
    }
    assert_eq!(
        (&record["tenant"], &record["encoding"], &record["offset"]),
        (&json!("edge"), &json!("text"), &json!(0))
    );

    let binary = json!({"key": "a", "payload": "/wA=", "encoding": "base64"});
    assert_eq!(gateway.post(&records_path(), &binary).await.expect(201).json()["offset"], 1);
    let raw_envelopes = json!({"keyEnvelope": record["keyEnvelope"], "dataEnvelope": record["dataEnvelope"]});
    assert_eq!(gateway.post(&records_path(), &raw_envelopes).await.expect(201).json()["offset"], 2);
    gateway.restart().await;
    let read = gateway.get(&records_path()).await.expect(200).json();
    assert_eq!(keys(&read), ["a/b/c", "a", "a/b/c"]);
    let binary = &read["records"][1];
    assert_eq!(
        (&binary["payload"], &binary["encoding"], &binary["publisher"]),
        (&json!("/wA="), &json!("base64"), &json!("admin"))
    );
    for name in ["keyEnvelope", "dataEnvelope"] {
        assert_eq!(read["records"][2][name], record[name]);
    }
    assert_eq!(gateway.post(&records_path(), &json!({"key": "a"})).await.expect(201).json()["offset"], 3);
}

#[tokio::test]
async fn latest_values_follow_the_log_and_survive_a_restart() {
    let mut gateway = start_with_stream(&json!({})).await;
    for body in [
        json!({"key": "a/1", "payload": "old", "retained": true}),
        json!({"key": "a/1", "payload": "new", "retained": true}),
        json!({"key": "a/1", "payload": "passing"}),
        json!({"key": "a/2", "payload": "gone", "retained": true}),
        json!({"key": "a/2"}),
        json!({"key": "a/3", "payload": "", "retained": true}),
        json!({"key": "b", "payload": "elsewhere", "retained": true}),
    ] {
        gateway.post(&records_path(), &body).await.expect(201);
    }
    let expected = [("/tt/weather/a/1".to_owned(), json!("new")), ("/tt/weather/a/3".to_owned(), json!(""))];
    assert_eq!(latest_values(&gateway, "a/+").await, expected);
    gateway.restart().await;
    assert_eq!(latest_values(&gateway, "a/#").await, expected);
    assert_eq!(latest_values(&gateway, "#").await.len(), 3);
    gateway.get(&format!("{STREAM}/latest?key=a%23")).await.expect_error(422, "key: cannot be a filter");
}

#[tokio::test]
async fn foreign_and_malformed_records_are_logged_but_have_no_effect() {
    let gateway = start_with_stream(&json!({})).await;
    let hi = envelope("data envelope, payload 'hi'");
    for (key, data, fault) in [
        (envelope("key a/b/c, tenant foo"), hi.clone(), "names a tenant other than"),
        ("/w==".into(), hi, "not a KeyEnvelope"),
        ("EgFh".into(), String::new(), "does not name a tenant"),
    ] {
        let response =
            gateway.post(&records_path(), &json!({"keyEnvelope": key, "dataEnvelope": data})).await.expect(201);
        let error = response.json()["fault"].as_str().unwrap().to_owned();
        assert!(error.contains(fault), "{error}");
    }
    let read = gateway.get(&records_path()).await.expect(200).json();
    assert_eq!(keys(&read), ["a/b/c", "-", "a"]);
    assert!(read["records"].as_array().unwrap().iter().all(|record| record["fault"].is_string()));
    assert_eq!(latest_values(&gateway, "#").await, []);
    assert_eq!(gateway.metric("tidegate_stream_records_invalid_total").await, 3.0);
}

#[tokio::test]
async fn listing_is_paged_and_filtered() {
    let gateway = start_with_stream(&json!({})).await;
    let other = gateway.tenant("plant1").await;
    for number in 0..20 {
        let call = gateway.post(&records_path(), &json!({"key": format!("{}/{number}", number % 3), "payload": "x"}));
        let call = if number % 4 == 0 { call.user(&other, PASSWORD) } else { call };
        call.await.expect(201);
    }
    gateway.post(&records_path(), &json!({"key": "1/#", "payload": "to all"})).await.expect(201);
    let (mut all, mut path) = (Vec::new(), format!("{}?max=7", records_path()));
    loop {
        let page = gateway.get(&path).await.expect(200).json();
        all.extend(keys(&page).into_iter().map(str::to_owned));
        let next = page["next"].as_str().unwrap().split_once(&gateway.addr.to_string()).unwrap().1.to_owned();
        if page["more"] == false {
            assert_eq!(keys(&gateway.get(&next).await.expect(200).json()), [""; 0]);
            break;
        }
        path = next;
    }
    let expected: Vec<_> = (0..20).map(|number| format!("{}/{number}", number % 3)).chain(["1/#".to_owned()]).collect();
    assert_eq!(all, expected);
    let found = gateway.get(&format!("{}?key=1/%2B&max=1000", records_path())).await.expect(200).json();
    assert_eq!(keys(&found), ["1/1", "1/4", "1/7", "1/10", "1/13", "1/16", "1/19", "1/#"]);
    let found = gateway.get(&format!("{}?origin=plant1", records_path())).await.expect(200).json();
    assert_eq!(keys(&found), ["0/0", "1/4", "2/8", "0/12", "1/16"]);
    for (query, error) in [
        ("max=0", "max: must be from 1 to 1000"),
        ("offset=1", "offset: needs a partition"),
        ("partition=x", "partition: must be a whole number"),
        ("partition=4294967296", "partition: is out of range"),
        ("partition=1&after=1", "after: applies to all partitions"),
        ("key=a%23", "key: cannot be a filter"),
        ("key=/tt/s/a/%23", "leave out /tt/s/"),
        ("limit=5", "limit: is not a parameter"),
    ] {
        gateway.get(&format!("{}?{query}", records_path())).await.expect_error(422, error);
    }
}

#[tokio::test]
async fn follower_receives_new_records() {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

    let mut gateway = start_with_stream(&json!({})).await;
    gateway.post(&records_path(), &json!({"key": "before", "payload": "x"})).await.expect(201);
    gateway.add_user("edge", "reader", "ROLE_TIDEGATE_STREAM_DATA").await;
    let follow = async |user: &str, query: &str| {
        let mut socket = tokio::net::TcpStream::connect(gateway.addr).await.unwrap();
        let (_, login) = crate::harness::basic_auth(user, PASSWORD);
        let request =
            format!("GET {}?follow=true{query} HTTP/1.1\r\nHost: x\r\nAuthorization: {login}\r\n\r\n", records_path());
        socket.write_all(request.as_bytes()).await.unwrap();
        let mut lines = BufReader::new(socket).lines();
        while !lines.next_line().await.unwrap().unwrap().is_empty() {}
        lines
    };
    let mut from_now = follow("edge/reader", "").await;
    let mut from_start = follow(crate::harness::USER, "&after=0&key=%2B").await;
    for number in 0..5 {
        gateway.post(&records_path(), &json!({"key": number.to_string(), "payload": "x"})).await.expect(201);
    }
    for (lines, expected) in [(&mut from_now, &["0", "1", "2", "3", "4"][..]), (&mut from_start, &["before", "0", "1"])]
    {
        let mut found = Vec::new();
        while found.len() < expected.len() {
            // Skip the chunk lengths between the records.
            let line = crate::harness::with_timeout("a line", lines.next_line()).await.unwrap().unwrap();
            if let Ok(record) = serde_json::from_str::<Value>(&line)
                && record.is_object()
            {
                found.push(record["key"].as_str().unwrap().to_owned());
            }
        }
        assert_eq!(found, expected);
    }
    gateway.put("/user/edge/users/reader", &json!({"roles": []})).await.expect(200);
    gateway.post(&records_path(), &json!({"key": "secret", "payload": "x"})).await.expect(201);
    while let Some(line) = crate::harness::with_timeout("the end of the response", from_now.next_line()).await.unwrap()
    {
        assert!(!line.contains("secret"), "a reader whose role was removed received a record");
    }
    // Followers delay neither the deletion of the stream nor the shutdown.
    gateway.delete(STREAM).await.expect(204);
    while from_start.next_line().await.unwrap().is_some() {}
    gateway.stop().await;
}

#[tokio::test]
async fn reader_skips_nothing_during_writes_to_all_partitions() {
    const WRITERS: usize = 4;
    const RECORDS_PER_WRITER: usize = 150;
    let gateway = start_with_stream(&json!({"partitions": 24})).await;
    let finished = Cell::new(0);
    let write = async |writer| {
        for number in 0..RECORDS_PER_WRITER {
            gateway
                .post(&records_path(), &json!({"key": format!("{writer}-{number}"), "payload": "x"}))
                .await
                .expect(201);
        }
        finished.set(finished.get() + 1);
    };
    let read = async {
        let mut marks = Vec::new();
        loop {
            let is_last = finished.get() == WRITERS;
            let path = format!("{}?max=1000&after={}", records_path(), marks.last().unwrap_or(&0));
            let page = gateway.get(&path).await.expect(200).json();
            marks.extend(page["records"].as_array().unwrap().iter().map(|record| record["mark"].as_u64().unwrap()));
            if is_last {
                return marks;
            }
        }
    };
    let (_, marks) = tokio::join!(join_all((0..WRITERS).map(&write)), read);
    assert_eq!(marks.len(), WRITERS * RECORDS_PER_WRITER);
    assert!(marks.is_sorted_by(|one, next| one < next));
}

#[tokio::test]
async fn pages_of_large_records_are_limited_by_size() {
    let gateway = start_with_stream(&json!({})).await;
    for key in 0..10 {
        gateway
            .post(&records_path(), &json!({"key": key.to_string(), "payload": "x".repeat(512 << 10)}))
            .await
            .expect(201);
    }
    let first = gateway.get(&records_path()).await.expect(200).json();
    assert_eq!((keys(&first).len(), &first["more"]), (8, &json!(true)));
    let (_, query) = first["next"].as_str().unwrap().split_once('?').unwrap();
    assert_eq!(keys(&gateway.get(&format!("{}?{query}", records_path())).await.expect(200).json()), ["8", "9"]);
}

#[tokio::test]
async fn records_require_the_stream_data_role() {
    let gateway = start_with_stream(&json!({})).await;
    gateway.add_user("edge", "ann", "ROLE_TIDEGATE_STREAM_ADMIN").await;
    for call in [
        gateway.get(&records_path()),
        gateway.get(&format!("{STREAM}/latest")),
        gateway.post(&records_path(), &json!({"key": "a"})),
    ] {
        call.user("edge/ann", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_STREAM_DATA");
    }
    gateway.post("/tidegate/v1/streams/other/records", &json!({"key": "a"})).await.expect_error(404, "no such stream");
    gateway.post("/tidegate/v1/tenants", &json!({"id": "dsh"})).await.expect_error(422, "dsh");
}

#[tokio::test]
async fn records_have_a_size_limit_and_expire() {
    let gateway = Gateway::with_config("[dsh]\nrecord_bytes = 2048\n").await;
    gateway.put(STREAM, &json!({"retention": {"seconds": 1}})).await.expect(201);
    let payload = "x".repeat(2048);
    gateway.post(&records_path(), &json!({"key": "a", "payload": payload})).await.expect_error(413, "dsh.record_bytes");
    gateway
        .post(&records_path(), &json!({"key": "a", "payload": &payload[..1900], "retained": true}))
        .await
        .expect(201);
    eventually("the record expires", async || {
        keys(&gateway.get(&records_path()).await.expect(200).json()).is_empty().then_some(())
    })
    .await;
    assert_eq!(latest_values(&gateway, "a").await.len(), 1, "the latest value stays");
    assert_eq!(gateway.post(&records_path(), &json!({"key": "a"})).await.expect(201).json()["offset"], 1);
}

#[tokio::test]
async fn purging_a_tenant_deletes_its_records() {
    let gateway = start_with_stream(&json!({})).await;
    let other = gateway.tenant("plant1").await;
    let body = json!({"key": "theirs", "payload": "x", "retained": true});
    gateway.post(&records_path(), &body).user(&other, PASSWORD).await.expect(201);
    gateway.post(&records_path(), &json!({"key": "ours", "payload": "x", "retained": true})).await.expect(201);
    gateway.delete("/tidegate/v1/tenants/plant1?purge=true").await.expect(204);
    eventually("the tenant's records are deleted", async || {
        let remaining = gateway.get(&format!("{}?origin=plant1", records_path())).await.expect(200).json();
        keys(&remaining).is_empty().then_some(())
    })
    .await;
    assert_eq!(latest_values(&gateway, "#").await, [("/tt/weather/ours".to_owned(), json!("x"))]);
}

#[tokio::test]
async fn push_consumer_writes_to_a_stream() {
    let gateway = start_with_stream(&json!({})).await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&crate::harness::measurement_subscription("Pumps", &device)).await;
    let push = |uri: &str| json!({"subscription": "Pumps", "subscriber": "stream", "push": {"uri": uri, "retained": true, "headers": {"X-Site": "a"}}});
    let consumers = "/tidegate/v1/consumers";
    gateway.post(consumers, &push("stream:other/a")).await.expect_error(422, "push.uri: there is no stream 'other'");
    gateway.post(consumers, &push("stream:weather/{id}")).await.expect_error(422, "placeholders");
    gateway.add_user("edge", "ann", "ROLE_NOTIFICATION_2_ADMIN").await;
    let call = gateway.post(consumers, &push("stream:weather/{source}/{api}"));
    call.user("edge/ann", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_STREAM_DATA");
    let consumer = gateway.post(consumers, &push("stream:weather/{source}/{api}")).await.expect(201).json();
    assert_eq!(consumer["push"]["uri"], "stream:weather/{source}/{api}");
    for value in 0..50 {
        gateway.measure(&device, "t", value).await;
    }
    let path = format!("{}?key={device}/measurements&max=1000", records_path());
    let all = eventually("all messages are in the stream", async || {
        let read = gateway.get(&path).await.expect(200).json();
        let records = read["records"].as_array().unwrap().clone();
        (records.len() >= 50).then_some(records)
    })
    .await;
    let payloads = all.iter().map(|record| serde_json::from_str::<Value>(record["payload"].as_str().unwrap()).unwrap());
    let values: Vec<_> = payloads.map(|payload| crate::harness::value_of(&payload["body"])).collect();
    assert_eq!(values, (0..50).collect::<Vec<_>>());
    assert_eq!(latest_values(&gateway, &format!("{device}/#")).await.len(), 1);
}
