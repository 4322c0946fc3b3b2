//! Searching a long stream log by key, and the index that supports it.

use std::fs;

use serde_json::{Value, json};
use sqlx::{AssertSqlSafe, Connection as _};

use crate::harness::{Gateway, MockEndpoint, PASSWORD, eventually};
use crate::storage::upgrades::write_old_database;

const STREAM: &str = "/tidegate/v1/streams/weather";
const RECORDS: &str = "/tidegate/v1/streams/weather/records";
/// SQL for the key envelope of a retained record of `edge`, from a column `topic` of less than 128 bytes.
pub(super) const KEY_ENVELOPE: &str =
    "unhex('0a130a0d0a0465646765120561646d696e1001180112' || printf('%02x', length(topic)) || hex(topic))";

/// Follows the `next` links while `more` is true, and returns the array `field` of each page.
pub(super) async fn read_pages(gateway: &Gateway, path: &str, field: &str) -> Vec<Vec<Value>> {
    let (mut pages, mut path) = (Vec::new(), path.to_owned());
    loop {
        let mut page = gateway.get(&path).await.expect(200).json();
        pages.push(std::mem::take(page[field].as_array_mut().unwrap()));
        if page["more"] != true {
            return pages;
        }
        path = page["next"].as_str().unwrap().split_once(&gateway.addr.to_string()).unwrap().1.to_owned();
    }
}

fn texts<'a>(records: &'a [Value], field: &str) -> Vec<&'a str> {
    records.iter().map(|record| record[field].as_str().unwrap()).collect()
}

async fn query_number(gateway: &Gateway, sql: &'static str) -> i64 {
    let mut database = gateway.database().await;
    let number = sqlx::query_scalar(sql).fetch_one(&mut database).await.unwrap();
    database.close().await.unwrap();
    number
}

/// Waits until no partition has enough unindexed records for a block.
async fn wait_for_index(gateway: &Gateway) {
    let sql = "SELECT ifnull(max(records), 0) FROM (
                 SELECT (SELECT count(*) FROM stream_record WHERE id < (p.id + 1) << 40 AND id >= ifnull(
                   (SELECT max(id) + 1 FROM stream_key_index WHERE id >> 40 = p.id), p.id << 40)) AS records
                 FROM stream_partition AS p)";
    eventually("the index catches up", async || (query_number(gateway, sql).await < 1024).then_some(())).await;
}

/// A gateway that has just upgraded a database of the first release, with 100,000 records of `edge` in one partition.
async fn start_with_long_log() -> (Gateway, MockEndpoint) {
    let (mut gateway, endpoint) =
        (Gateway::with_config("[push]\nallowed_networks = '127.0.0.1'").await, MockEndpoint::start().await);
    gateway.stop().await;
    write_old_database(&gateway, &endpoint.url("/in"), 20).await;
    let mut database = gateway.database().await;
    let sql = format!(
        "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 99999)
         INSERT INTO stream_record SELECT (1 << 40) + n, n + 1, unixepoch() * 1000, {KEY_ENVELOPE}, x'0a0178'
         FROM (SELECT n, printf('site/dev%d/temp', n) AS topic FROM n);
         UPDATE stream_partition SET saved = 100000, bytes = (SELECT sum(length(key) + length(data)) FROM stream_record);
         UPDATE meta SET v = 100001 WHERE k = 'record_seq'"
    );
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut database).await.unwrap();
    database.close().await.unwrap();
    gateway.start_process().await;
    (gateway, endpoint)
}

#[tokio::test]
async fn one_request_finds_a_key_in_a_long_upgraded_log() {
    let (gateway, _endpoint) = start_with_long_log().await;
    let assert_found = async || {
        for query in [
            "key=site/dev99000/temp",
            "key=site/dev99000/%23",
            "key=%2B/dev99000/%2B",
            "key=site/dev99000/temp&origin=edge&partition=0",
        ] {
            let page = gateway.get(&format!("{RECORDS}?{query}")).await.expect(200).json();
            let found = (texts(page["records"].as_array().unwrap(), "key"), &page["more"]);
            assert_eq!(found, (vec!["site/dev99000/temp"], &json!(false)), "{query}");
            let next = page["next"].as_str().unwrap();
            assert!(
                next.contains("after=100000&") || next.contains("offset=100000&"),
                "the next page would search the same records again: {next}"
            );
        }
    };
    assert_found().await;
    wait_for_index(&gateway).await;
    // A search that scanned the records instead of the index would find this one under its new key.
    let mut database = gateway.database().await;
    let sql = "UPDATE stream_record SET key = (SELECT key FROM stream_record WHERE seq = 99001) WHERE seq = 5000";
    sqlx::query(sql).execute(&mut database).await.unwrap();
    database.close().await.unwrap();
    assert_found().await;
}

#[tokio::test]
async fn one_request_finds_a_rare_origin_in_a_long_log() {
    let (gateway, _endpoint) = start_with_long_log().await;
    let other = gateway.tenant("plant1").await;
    gateway.post(RECORDS, &json!({"key": "rare", "payload": "x"})).user(&other, PASSWORD).await.expect(201);
    let page = gateway.get(&format!("{RECORDS}?origin=plant1")).await.expect(200).json();
    assert_eq!(texts(page["records"].as_array().unwrap(), "key"), ["rare"]);
}

#[tokio::test]
async fn huge_offset_does_not_read_another_stream() {
    let gateway = Gateway::start().await;
    for stream in ["/tidegate/v1/streams/other", STREAM] {
        gateway.put(stream, &json!({"partitions": 1})).await.expect(201);
        gateway.post(&format!("{stream}/records"), &json!({"key": "a", "payload": stream})).await.expect(201);
    }
    for offset in [1 << 63, u64::MAX, 1 << 41, 1 << 40] {
        for key in ["", "a"] {
            let path = format!("{RECORDS}?origin=edge&partition=0&offset={offset}&max=1&key={key}");
            assert_eq!(gateway.get(&path).await.expect(200).json()["records"], json!([]), "{path}");
        }
    }
}

/// Writes 3,000 records: keys that repeat, wildcard publications, long keys, and envelopes that cannot be read.
async fn write_records(gateway: &Gateway, round: usize) {
    let record = |number: usize| {
        let key = match number % 500 {
            7 => "a/#".to_owned(),
            8 => "#/temp".to_owned(),
            9 => format!("b/{}/temp", "long".repeat(600)),
            10 => return json!({"keyEnvelope": "/w==", "dataEnvelope": ""}),
            _ => format!("{}/{}/temp", ["a", "b", "c"][number % 3], (number + round) % 100),
        };
        json!({"key": key, "payload": format!("{round}-{number}")})
    };
    gateway.post(RECORDS, &(0..3_000).map(record).collect()).await.expect(201);
}

/// Compares key searches with a scan of the whole log. Returns the number of records.
async fn assert_searches_agree(gateway: &Gateway) -> usize {
    let log = read_pages(gateway, &format!("{RECORDS}?max=1000"), "records").await.concat();
    let long = format!("b/{}/temp", "long".repeat(600));
    let searches: [(&str, &[&str]); 4] = [
        ("a/42/temp", &["a/42/temp", "a/#", "#/temp"]),
        ("c/7/%23", &["c/7/temp", "#/temp"]),
        ("%2B/5/temp", &["a/5/temp", "b/5/temp", "c/5/temp", "a/#", "#/temp"]),
        (&long, &[&long, "#/temp"]),
    ];
    for (filter, keys) in searches {
        let expected = log.iter().filter(|record| keys.iter().any(|key| record["key"] == *key));
        let found = read_pages(gateway, &format!("{RECORDS}?key={filter}&max=17"), "records").await.concat();
        let marks = |record: &Value| record["mark"].as_u64().unwrap();
        assert_eq!(
            found.iter().map(marks).collect::<Vec<_>>(),
            expected.map(marks).collect::<Vec<_>>(),
            "{filter:.20}"
        );
    }
    log.len()
}

async fn start_with_indexed_records() -> Gateway {
    let gateway = Gateway::start().await;
    gateway.put(STREAM, &json!({"partitions": 2})).await.expect(201);
    write_records(&gateway, 0).await;
    wait_for_index(&gateway).await;
    assert!(query_number(&gateway, "SELECT count(*) FROM stream_key_index").await > 0);
    gateway
}

#[tokio::test]
async fn searches_are_correct_after_retention_and_stream_recreation() {
    let mut gateway = start_with_indexed_records().await;
    write_records(&gateway, 1).await;
    assert_eq!(assert_searches_agree(&gateway).await, 6_000);
    gateway.put(STREAM, &json!({"retention": {"bytes": 150_000}})).await.expect(200);
    let bytes = "SELECT sum(length(key) + length(data)) FROM stream_record";
    eventually("retention is done", async || (query_number(&gateway, bytes).await <= 150_000 / 16 * 15).then_some(()))
        .await;
    assert!(assert_searches_agree(&gateway).await > 2_000);
    let orphans = "SELECT count(*) FROM stream_key_index WHERE id NOT IN (SELECT id FROM stream_record)";
    assert_eq!(query_number(&gateway, orphans).await, 0);

    gateway.delete(STREAM).await.expect(204);
    eventually("the stream is deleted", async || {
        (query_number(&gateway, "SELECT count(*) FROM stream").await == 0).then_some(())
    })
    .await;
    assert_eq!(query_number(&gateway, "SELECT count(*) FROM stream_key_index").await, 0);
    // After a restart, the new records get the ids of the deleted ones.
    gateway.restart().await;
    gateway.put(STREAM, &json!({"partitions": 2})).await.expect(201);
    write_records(&gateway, 2).await;
    assert_eq!(assert_searches_agree(&gateway).await, 3_000);
}

#[tokio::test]
async fn searches_are_correct_after_a_crash_a_restore_and_a_recovery() {
    let mut gateway = start_with_indexed_records().await;
    let (backup, file) = (gateway.path("backup.db"), gateway.data_dir().join("tidegate.db"));
    let (succeeded, _, errors) = gateway.run(&["backup", backup.to_str().unwrap()], "");
    assert!(succeeded, "{errors}");
    write_records(&gateway, 1).await;
    gateway.kill9();
    gateway.start_process().await;
    assert_eq!(assert_searches_agree(&gateway).await, 6_000);

    // The offsets of a restored backup jump, which leaves a gap in each partition.
    gateway.stop().await;
    fs::copy(&backup, &file).unwrap();
    gateway.start_process().await;
    write_records(&gateway, 2).await;
    wait_for_index(&gateway).await;
    assert_eq!(assert_searches_agree(&gateway).await, 6_000);

    let leaf = |table| format!("SELECT max(pageno) FROM dbstat WHERE name = '{table}' AND pagetype = 'leaf'");
    gateway.stop().await;
    let (database, mut bytes) = (rusqlite::Connection::open(&file).unwrap(), fs::read(&file).unwrap());
    for table in ["stream_key_index", "stream_record"] {
        let page: u32 = database.query_row(&leaf(table), [], |row| row.get(0)).unwrap();
        bytes[(page as usize - 1) * 4096..][..4096].fill(0);
    }
    drop(database);
    fs::write(&file, bytes).unwrap();
    crate::storage::recover::recover(&gateway).await;
    gateway.start_process().await;
    wait_for_index(&gateway).await;
    assert!((5_800..6_000).contains(&assert_searches_agree(&gateway).await));
}
