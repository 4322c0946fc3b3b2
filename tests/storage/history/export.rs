//! Long responses of `/tidegate/v1/history`, and `tidegate history`.

use std::fs;

use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::query::{create_device, history};
use super::{compact, days_ago, post_all, reading};
use crate::harness::{Gateway, PASSWORD, USER, basic_auth, with_timeout};

const READINGS: i64 = 3 * 1440;

/// Stores three days of `meter/v`. Returns its address and those of 50 values with one reading, which make the rows wide
/// and the pages short.
async fn store_wide_table(gateway: &Gateway) -> Vec<String> {
    let names: Vec<String> = (0..50).map(|number| format!("rarely_reported_{number}")).collect();
    let start_ms = days_ago(9);
    let meter = create_device(gateway, "meter").await;
    let other = create_device(gateway, "other").await;
    let minutely = (0..READINGS).map(|minute| reading(&meter, "v", start_ms + minute * 60_000, minute as f64));
    let rare = names.iter().map(|name| reading(&other, name, start_ms, 1.0));
    post_all(gateway, &Vec::from_iter(minutely.chain(rare))).await;
    names.iter().map(|name| format!("other/{name}")).chain(["meter/v".to_owned()]).collect()
}

/// Reads only the status. With HTTP/1.0, the rest needs no decoding.
async fn start_download(gateway: &Gateway, user: &str, query: &str) -> TcpStream {
    let (name, credentials) = basic_auth(user, PASSWORD);
    let request = format!("GET /tidegate/v1/history?{query} HTTP/1.0\r\nHost: box\r\n{name}: {credentials}\r\n\r\n");
    let mut socket = TcpStream::connect(gateway.addr).await.unwrap();
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    with_timeout("the status", socket.read_exact(&mut status)).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&status), "HTTP/1.0 200");
    socket
}

#[tokio::test]
async fn stalled_downloads_are_limited_and_stay_complete_across_sealing() {
    let gateway = Gateway::with_config("[store]\nread_seconds = 1\n").await;
    let query = format!("value={}", store_wide_table(&gateway).await.join("&value="));
    gateway.add_user("edge", "reader", "ROLE_MEASUREMENT_READ").await;
    let mut downloads = Vec::new();
    for user in [USER, USER, USER, USER, "reader", "reader"] {
        downloads.push(start_download(&gateway, user, &query).await);
    }
    let short_query = || history(&gateway, "value=meter/v&limit=1");
    // Sealing needs the connections that the downloads would otherwise hold.
    let (admin, reader, _) = tokio::join!(short_query(), short_query().user("reader", PASSWORD), compact(&gateway));
    admin.expect_error(429, "A user may have at most 4 history queries");
    reader.expect_error(429, "A tenant may have at most 6 history queries");

    downloads.truncate(1);
    let mut response = String::new();
    with_timeout("the download", downloads[0].read_to_string(&mut response)).await.unwrap();
    let table: Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
    let numbers = table["rows"].as_array().unwrap().iter().map(|row| row["meter/v"].as_f64().unwrap() as i64);
    assert_eq!(Vec::from_iter(numbers), Vec::from_iter(0..READINGS));
    // Like a dashboard, send more queries at once than may run.
    for response in futures_util::future::join_all((0..8).map(|_| short_query().send())).await {
        response.unwrap().expect(200);
    }
}

#[tokio::test]
async fn damage_fails_the_response_and_the_command_keeps_the_old_file() {
    let gateway = Gateway::start().await;
    let values = store_wide_table(&gateway).await;
    compact(&gateway).await;
    fs::create_dir(gateway.path("out")).unwrap();
    let mut arguments = vec!["history", "--from", "-30d", "--output", "out/all.csv"];
    arguments.extend(values.iter().map(String::as_str));
    let (is_ok, _, errors) = gateway.run(&arguments, "");
    assert!(is_ok && errors.contains("wrote 4321 lines"), "{errors}");
    let query = format!("format=csv&value={}", values.join("&value="));
    let complete = history(&gateway, &query).await.expect(200).text();

    let sql =
        "UPDATE measurement_chunk SET data = x'00' WHERE last_time = (SELECT max(last_time) FROM measurement_chunk)";
    sqlx::query(sql).execute(&mut gateway.database().await).await.unwrap();
    assert!(history(&gateway, &query).send().await.is_err(), "a response that has started is aborted");
    history(&gateway, "value=meter/v&step=1h").await.expect_error(500, "skipDamaged=true");
    let rest = history(&gateway, "value=meter/v&step=1h&skipDamaged=true").await.expect(200).json();
    assert_eq!(rest["rows"].as_array().unwrap().len(), 48);
    assert_eq!(rest["damagedChunks"], 1);

    let (is_ok, _, errors) = gateway.run(&arguments, "");
    assert!(!is_ok && errors.contains("was not written") && errors.contains("is damaged"), "{errors}");
    assert_eq!(fs::read_to_string(gateway.path("out/all.csv")).unwrap(), complete);
    assert_eq!(fs::read_dir(gateway.path("out")).unwrap().count(), 1);

    // Whole days come from the summaries, so they do not need the damaged data.
    let (is_ok, daily, errors) = gateway.run(&["history", "meter/v", "--step", "1d", "--aggregate", "count"], "");
    assert!(is_ok && daily.matches(",1440\n").count() == 3, "{daily}{errors}");
}
