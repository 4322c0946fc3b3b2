//! Several records in one request.

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::history::read_pages;
use crate::harness::{Gateway, MqttClient, TestRequest};

const STREAM: &str = "/tidegate/v1/streams/s";
const RECORDS: &str = "/tidegate/v1/streams/s/records";
const NDJSON: &str = "application/x-ndjson";
/// curl's default content type.
const FORM: &str = "application/x-www-form-urlencoded";

async fn start_with_stream(config: &str) -> Gateway {
    let gateway = Gateway::with_config(config).await;
    gateway.put(STREAM, &json!({})).await.expect(201);
    gateway
}

fn post(gateway: &Gateway, media_type: &str, body: impl Into<Vec<u8>>) -> TestRequest {
    gateway.call("POST", RECORDS).body(media_type, body.into())
}

async fn read_log(gateway: &Gateway) -> Vec<Value> {
    read_pages(gateway, &format!("{RECORDS}?max=1000"), "records").await.concat()
}

fn numbered_records(count: usize, payload: &str) -> Value {
    (0..count).map(|number| json!({"key": number.to_string(), "payload": payload})).collect()
}

#[tokio::test]
async fn array_is_stored_in_order_and_reaches_subscribers() {
    let gateway = start_with_stream("").await;
    let key = gateway.api_client("plant", &[], &["s/#"]).await;
    let token = gateway.mqtt_token("plant", &key, "screen").await;
    let mut client = MqttClient::connect(gateway.listener_addr("mqtt"), "screen", "anybody", &token).await.unwrap();
    client.subscribe("/tt/s/#", 0).await;
    let records = json!([
        {"key": "a", "payload": "1", "retained": true},
        {"key": "b", "payload": "2", "retained": true, "publisher": "station"},
        {"keyEnvelope": "/w==", "dataEnvelope": ""},
        {"key": "a"},
        {"key": "c", "payload": "3"},
    ]);
    let response = gateway.post(RECORDS, &records).await.expect(201).json();
    let (receipts, log) = (response["records"].as_array().unwrap(), read_log(&gateway).await);
    assert_eq!((receipts.len(), log.len()), (5, 5));
    for (index, (receipt, stored)) in receipts.iter().zip(&log).enumerate() {
        assert_eq!((&stored["key"], &stored["payload"]), (&records[index]["key"], &records[index]["payload"]));
        for field in ["origin", "partition", "offset", "fault"] {
            assert_eq!(receipt[field], stored[field], "{field} of record {index}");
        }
    }
    assert!(receipts[2]["fault"].is_string());
    assert_eq!([&log[0]["publisher"], &log[1]["publisher"]], ["admin", "station"]);
    for (topic, payload) in [("a", "1"), ("b", "2"), ("a", ""), ("c", "3")] {
        let message = client.message().await;
        assert_eq!((message.topic_name, message.payload), (format!("/tt/s/{topic}"), payload.into()));
    }
    assert_eq!(gateway.get(STREAM).await.expect(200).json()["latest"]["values"], 1);
    assert_eq!(gateway.post(RECORDS, &json!([])).await.expect(201).json(), json!({"records": []}));
}

#[tokio::test]
async fn json_lines_are_read_as_tools_write_them() {
    let gateway = start_with_stream("").await;
    let (a, b) = (r#"{"key":"a","payload":"1"}"#, r#"{"key":"b","payload":"2","qos":1.0}"#);
    let bodies = [
        format!("{a}\n{b}\n"),
        format!("\u{feff}{a}\r\n\r\n{b}"),
        format!("{a}{b}"),
        format!("{a}\n{b}").replace(',', ",\n  "),
        format!("\u{feff}\r\n [{a},\r\n{b}]\r\n"),
    ];
    for body in &bodies {
        for media_type in [NDJSON, FORM] {
            let response = post(&gateway, media_type, body.as_str()).await.expect(201).json();
            assert_eq!(response["records"].as_array().unwrap().len(), 2, "{body}");
        }
    }
    let keys: String = read_log(&gateway).await.iter().map(|record| record["key"].as_str().unwrap()).collect();
    assert_eq!(keys, "ab".repeat(2 * bodies.len()));
    // One line is also a single record, so the response has both forms.
    let response = post(&gateway, NDJSON, a).await.expect(201).json();
    assert!(response["offset"].is_u64() && response["offset"] == response["records"][0]["offset"], "{response}");
}

#[tokio::test]
async fn error_names_the_record_and_nothing_is_stored() {
    let gateway = start_with_stream("[dsh]\nrecord_bytes = 2048\nlatest_bytes = 3000\n").await;
    let good = r#"{"key":"a","payload":"1","retained":true}"#;
    let sized = |key, bytes| json!({"key": key, "payload": "x".repeat(bytes), "retained": true});
    for (body, status, error) in [
        (format!(r#"[{good},{{"key":"a/+"}}]"#), 422, "records[1].key: cannot be a topic"),
        (format!("[{good},5]"), 400, "records[1]: "),
        (format!("[{good},\n{good},]"), 400, "line 2"),
        (format!("{good}\n{{\"key\":\"a\",\"qos\":2}}"), 422, "line 2: qos: must be 0 or 1"),
        (format!("\n{good}\n\n{good}{{}}"), 422, "line 4 (record 3): key: is missing"),
        (format!("{good}\n{good}\n{{\"key\":"), 400, "line 3: "),
        (format!("{good}\n{good},\n{good}"), 400, "line 2 (record 3): "),
        (format!("[{good},{}]", sized("b", 2048)), 413, "records[1]: the record would have"),
        // Each record would fit on its own.
        (format!("{}\n{}\n{}", sized("b", 1000), sized("c", 1000), sized("d", 1000)), 507, "line 3: the latest values"),
    ] {
        post(&gateway, FORM, body).await.expect_error(status, error);
    }
    let latin1 = [good.as_bytes(), b"\n{\"key\":\"w\xe4rme\"}"].concat();
    post(&gateway, FORM, latin1).await.expect_error(400, "line 2: is not UTF-8");
    assert_eq!(read_log(&gateway).await, [Value::Null; 0]);
    assert_eq!(gateway.get(STREAM).await.expect(200).json()["latest"]["values"], 0);
}

#[tokio::test]
async fn records_and_bytes_per_request_are_limited() {
    let gateway = start_with_stream("[limits]\nbulk_count = 3\nbody_bytes = 1000\nbulk_bytes = 5000\n").await;
    gateway.post(RECORDS, &numbered_records(3, &"x".repeat(1_500))).await.expect(201);
    gateway.post(RECORDS, &numbered_records(4, "x")).await.expect_error(422, "at most 3 records (limits.bulk_count)");
    post(&gateway, NDJSON, "{\"key\":\"a\"}\n".repeat(4)).await.expect_error(422, "limits.bulk_count");
    gateway.post(RECORDS, &numbered_records(3, &"x".repeat(2_000))).await.expect_error(413, "limits.bulk_bytes");
    gateway.post(RECORDS, &numbered_records(1, &"x".repeat(1_500))[0]).await.expect_error(413, "limits.body_bytes");
    assert_eq!(read_log(&gateway).await.len(), 3);
}

#[tokio::test]
async fn request_is_atomic_across_a_crash() {
    let mut gateway = start_with_stream("").await;
    gateway.stop().await;
    gateway.set_env("TIDEGATE_FAULT", "kill-at:records-written:1");
    gateway.start_process().await;
    // More records and more bytes than a batch of single records may hold.
    let response = gateway.post(RECORDS, &numbered_records(2_500, &"x".repeat(500))).send().await;
    assert!(response.is_err(), "the gateway responded with {:?}", response.map(|response| response.status));
    gateway.kill9();
    gateway.set_env("TIDEGATE_FAULT", "");
    gateway.start_process().await;
    assert_eq!(read_log(&gateway).await.len(), 2_500);
}

#[tokio::test]
async fn full_store_rejects_the_whole_request() {
    let gateway = start_with_stream("[store]\nmax_bytes = 8388608\n").await;
    gateway.post(RECORDS, &numbered_records(3_000, &"x".repeat(3_000))).await.expect_error(507, "the store is full");
    assert_eq!(read_log(&gateway).await, [Value::Null; 0]);
    gateway.post(RECORDS, &numbered_records(2, "x")).await.expect(201);
}

#[tokio::test]
async fn concurrent_requests_are_not_interleaved() {
    let gateway = start_with_stream("").await;
    let write = async |writer: usize| {
        for round in 0..5 {
            gateway.post(RECORDS, &numbered_records(50, &format!("{writer}-{round}"))).await.expect(201);
            gateway.post(RECORDS, &json!({"key": round.to_string(), "payload": "single"})).await.expect(201);
        }
    };
    join_all((0..4).map(&write)).await;
    let log = read_log(&gateway).await;
    let runs = log.chunk_by(|one, next| one["payload"] == next["payload"]).filter(|run| run[0]["payload"] != "single");
    assert_eq!(runs.map(<[_]>::len).collect::<Vec<_>>(), [50; 20]);
}
