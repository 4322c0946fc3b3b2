//! Latest values at scale: memory use, fill level and paging.

use serde_json::{Value, json};
use sqlx::{AssertSqlSafe, Connection as _};

use super::history::{KEY_ENVELOPE, read_pages};
use crate::harness::Gateway;

const STREAM: &str = "/tidegate/v1/streams/s";
const RECORDS: &str = "/tidegate/v1/streams/s/records";
const LATEST: &str = "/tidegate/v1/streams/s/latest";

async fn start_with_stream(config: &str) -> Gateway {
    let gateway = Gateway::with_config(config).await;
    gateway.put(STREAM, &json!({})).await.expect(201);
    gateway
}

async fn retain(gateway: &Gateway, key: &str, payload: &str) {
    gateway.post(RECORDS, &json!({"key": key, "payload": payload, "retained": true})).await.expect(201);
}

/// Restarts the gateway with this many values of 64 bytes, under topics like `site5/dev5/temp`.
async fn restart_with_values(gateway: &mut Gateway, count: u64) {
    gateway.stop().await;
    let mut database = gateway.database().await;
    let sql = format!(
        "INSERT INTO stream_partition VALUES (1, 1, 'edge', 0, {count}, {count}, 0);
         WITH RECURSIVE n(n) AS (SELECT 0 UNION ALL SELECT n + 1 FROM n WHERE n + 1 < {count})
         INSERT INTO stream_latest SELECT 1, topic, (1 << 40) + n, 0, {KEY_ENVELOPE}, unhex('0a40' || hex(printf('%064d', n)))
         FROM (SELECT n, printf('site%d/dev%d/temp', n % 10, n) AS topic FROM n) ORDER BY topic"
    );
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut database).await.unwrap();
    database.close().await.unwrap();
    gateway.start_process().await;
}

fn topics(values: &[Value]) -> Vec<&str> {
    values.iter().map(|value| value["topic"].as_str().unwrap().trim_start_matches("/tt/s/")).collect()
}

#[tokio::test]
async fn small_value_uses_under_300_bytes_and_is_counted_accurately() {
    const VALUES: u64 = 100_000;
    let mut gateway = start_with_stream("[store]\ncache_bytes = 1048576\n").await;
    gateway.restart().await;
    let empty_kib = gateway.anonymous_kib();
    restart_with_values(&mut gateway, VALUES).await;
    let resident = gateway.anonymous_kib().saturating_sub(empty_kib) * 1024 / VALUES;
    assert!(resident < 300, "{resident} bytes for each value");
    let latest = &gateway.get(STREAM).await.expect(200).json()["latest"];
    assert_eq!(latest["values"], VALUES);
    let counted = latest["bytes"].as_u64().unwrap() / VALUES;
    assert!(resident.abs_diff(counted) < counted / 5, "{resident} bytes are resident, {counted} are counted");
    // The default limit is not reached yet.
    retain(&gateway, "another", "x").await;
}

#[tokio::test]
async fn status_warns_before_latest_values_are_full() {
    let gateway = start_with_stream("[dsh]\nlatest_bytes = 10000\n").await;
    let level = async || gateway.get(STREAM).await.expect(200).json()["latest"].clone();
    assert_eq!(level().await, json!({"values": 0, "bytes": 0, "limitBytes": 10_000}));
    for number in 0..7 {
        assert!(gateway.run(&["status"], "").0, "a warning at {}", level().await);
        retain(&gateway, &number.to_string(), &"x".repeat(1000)).await;
    }
    let (is_healthy, printed, _) = gateway.run(&["status"], "");
    assert!(!is_healthy && printed.contains("(7 topics)") && printed.contains("raise dsh.latest_bytes"), "{printed}");
    assert_eq!(gateway.metric("tidegate_stream_latest_values").await, 7.0);
    assert_eq!(gateway.metric("tidegate_stream_latest_bytes").await, level().await["bytes"].as_f64().unwrap());
    retain(&gateway, "still room", &"x".repeat(1000)).await;
    for key in ["0", "1", "2", "3", "4", "5", "6", "still room"] {
        gateway.post(RECORDS, &json!({"key": key})).await.expect(201);
    }
    assert_eq!(level().await, json!({"values": 0, "bytes": 0, "limitBytes": 10_000}));
}

#[tokio::test]
async fn pages_have_the_same_values_as_the_whole_list() {
    let gateway = start_with_stream("").await;
    for key in ["", "a", "a/", "a/b", "a/b/c", "a-b", "b/b", "ü/b &=?", "#", "a/#", "a/#/s", "b/#", "c/#/b", "c/d/#"] {
        retain(&gateway, key, key).await;
    }
    for filter in ["%23", "a/%23", "%2B/b", "%2B/%2B/%23", "a/b", "c/b", "x/y/z"] {
        let whole = gateway.get(&format!("{LATEST}?key={filter}&ignored=1")).await.expect(200).json();
        assert_eq!(whole.as_object().unwrap().keys().collect::<Vec<_>>(), ["values"]);
        let mut expected = whole["values"].as_array().unwrap().clone();
        expected.sort_by_key(Value::to_string);
        for max in [1, 2, 1000] {
            let pages = read_pages(&gateway, &format!("{LATEST}?key={filter}&max={max}"), "values").await;
            assert!(pages.iter().all(|page| page.len() <= max), "{filter}: more than {max} values in {pages:?}");
            let mut found = pages.concat();
            found.sort_by_key(Value::to_string);
            assert_eq!(found, expected, "{filter} in pages of {max}");
        }
    }
    for (query, error) in [
        ("max=0", "max: must be from 1 to 1000"),
        ("max=1001", "max: must be from 1 to 1000"),
        ("max=ten", "max: must be a whole number"),
        ("after=a/b", "after: is not a cursor"),
        ("max=5&offset=5", "offset: is not a parameter; the supported ones are key, after, max"),
    ] {
        gateway.get(&format!("{LATEST}?{query}")).await.expect_error(422, error);
    }
}

#[tokio::test]
async fn cursor_survives_changes_and_a_restart() {
    let mut gateway = start_with_stream("").await;
    for key in ["b", "c", "d", "e"] {
        retain(&gateway, key, "old").await;
    }
    let first = gateway.get(&format!("{LATEST}?max=2")).await.expect(200).json();
    assert_eq!(topics(first["values"].as_array().unwrap()), ["b", "c"]);
    gateway.post(RECORDS, &json!({"key": "c"})).await.expect(201);
    for key in ["a", "b", "d", "f"] {
        retain(&gateway, key, "new").await;
    }
    gateway.restart().await;
    let (_, query) = first["next"].as_str().unwrap().split_once('?').unwrap();
    let rest = read_pages(&gateway, &format!("{LATEST}?{query}"), "values").await.concat();
    assert_eq!((topics(&rest), &rest[0]["payload"]), (vec!["d", "e", "f"], &json!("new")));
}

#[tokio::test]
async fn page_examines_a_limited_number_of_values() {
    let mut gateway = start_with_stream("").await;
    restart_with_values(&mut gateway, 25_000).await;
    retain(&gateway, "site9/last/humidity", "x").await;
    // A named level is a direct lookup. A `+` before it requires a scan.
    for (filter, lengths) in [("%2B/last/%23", &[1][..]), ("%2B/%2B/humidity", &[0, 1])] {
        let pages = read_pages(&gateway, &format!("{LATEST}?key={filter}&max=10"), "values").await;
        assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), lengths, "{filter}");
    }
}

#[tokio::test]
async fn values_too_large_for_multi_can_be_read_in_pages() {
    let gateway = start_with_stream("").await;
    for number in 0..17 {
        retain(&gateway, &number.to_string(), &"x".repeat(1_000_000)).await;
    }
    let key = gateway.api_client("plant", &[], &["s/#"]).await;
    let token = gateway.mqtt_token("plant", &key, "screen").await;
    let message = gateway.get("/data/v0/multi/tt/s/%23").bearer(&token).await.expect_error(413, "/latest?max=1000");
    assert!(message.contains("subscribe over MQTT"), "{message}");
    let pages = read_pages(&gateway, &format!("{LATEST}?max=1000"), "values").await;
    assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), [5, 5, 5, 2], "a page ends after 4 MiB");
}

#[tokio::test]
async fn unencoded_plus_error_suggests_percent_encoding() {
    let gateway = start_with_stream("").await;
    retain(&gateway, "site/a/temp", "21").await;
    for path in [LATEST, RECORDS] {
        gateway.get(&format!("{path}?key=site/+/temp")).await.expect_error(422, "%2B");
        assert!(gateway.get(&format!("{path}?key=site/%2B/temp")).await.expect(200).text().contains("site/a/temp"));
    }
}
