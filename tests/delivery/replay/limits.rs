//! Who may replay, how many replays may run, and what a stalled one holds.

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{CONSUMER_REPLAY, level, start_replay, store_levels, stream_path, wait_for_state};
use crate::delivery::named_subscriptions::{assert_fails, succeed};
use crate::delivery::plain_consumers::{connect, named_device, reply};
use crate::harness::{ADMIN_AUTH_HEADER, Gateway, PASSWORD, eventually};
use crate::storage::history::{days_ago, post_all, reading};

#[tokio::test]
async fn a_replay_needs_the_right_to_read_that_history() {
    let gateway = Gateway::start().await;
    succeed(&gateway, "subscription create hot --apis measurements,events");
    gateway.consumer("hot", "me").await.close().await;
    let path = stream_path("from=7d");
    gateway.get(&path).bearer(&gateway.token("hot", "me").await).await.expect(401);
    for (user, roles, missing) in [
        ("queues", "ROLE_NOTIFICATION_2_ADMIN,ROLE_EVENT_READ", "ROLE_MEASUREMENT_READ"),
        ("numbers", "ROLE_NOTIFICATION_2_ADMIN,ROLE_MEASUREMENT_READ", "ROLE_EVENT_READ"),
        ("history", "ROLE_MEASUREMENT_READ,ROLE_EVENT_READ", "NOTIFICATION_"),
    ] {
        gateway.add_user("edge", user, roles).await;
        gateway.get(&path).user(user, PASSWORD).await.expect_error(403, missing);
        let request = gateway.post(CONSUMER_REPLAY, &json!({"from": "7d", "dryRun": true}));
        request.user(user, PASSWORD).await.expect_error(403, missing);
    }
}

#[tokio::test]
async fn mistakes_in_a_request_are_named() {
    let gateway = Gateway::shared().await;
    assert_fails(&gateway, "listen --subscription hot --from 7d", "No subscription feeds this queue");
    succeed(&gateway, "subscription create hot");
    for (query, reason) in [
        ("to=now", "is required"),
        ("from=soon", "from"),
        ("from=1d&to=2d", "must be after `from`"),
        ("from=2200-01-01", "is in the future"),
        ("from=1d&until=now", "until"),
    ] {
        gateway.get(&stream_path(query)).await.expect_error(422, reason);
    }
    assert!(succeed(&gateway, "listen --subscription hot --from 7d").contains("History has nothing for this period"));
}

#[tokio::test]
async fn running_replays_are_limited_and_end_with_their_consumer() {
    let gateway = Gateway::start().await;
    store_levels(&gateway, &named_device(&gateway, "pump").await, 3).await;
    succeed(&gateway, "subscription create hot");
    let path = |number: u32| CONSUMER_REPLAY.replace("/me/", &format!("/c{number}/"));
    for number in 0..5 {
        gateway.consumer("hot", &format!("c{number}")).await.close().await;
    }
    for number in 0..4 {
        start_replay(&gateway, &path(number)).await;
    }
    gateway.post(&path(4), &json!({"from": "7d"})).await.expect_error(429, "at most 4 running replays");
    succeed(&gateway, "consumer delete c0 --queue hot");
    start_replay(&gateway, &path(4)).await;
}

/// Gives a tenant two readings, the subscription `hot`, and `consumers` offline consumers. Returns its
/// administrator.
async fn tenant_with_history(gateway: &Gateway, tenant: &str, consumers: u32) -> String {
    let admin = gateway.tenant(tenant).await;
    let post = async |path: &str, body: Value, status: u16| {
        gateway.post(path, &body).user(&admin, PASSWORD).await.expect(status).json()
    };
    let device = post("/inventory/managedObjects", json!({"name": "pump"}), 201).await["id"].take();
    for day in [3, 2] {
        post("/measurement/measurements", reading(device.as_str().unwrap(), "level", days_ago(day), 1.0), 201).await;
    }
    let subscription = json!({"context": "mo", "subscription": "hot", "source": {"id": device}});
    post("/notification2/subscriptions", subscription, 201).await;
    for number in 0..consumers {
        let request = json!({"subscription": "hot", "subscriber": format!("c{number}")});
        let token = post("/notification2/token", request, 200).await;
        gateway.consumer_with_token(token["token"].as_str().unwrap()).await.unwrap().close().await;
    }
    admin
}

#[tokio::test]
async fn waiting_replays_of_other_tenants_give_way_and_continue_later() {
    let gateway = Gateway::start().await;
    let path = |number: u32| CONSUMER_REPLAY.replace("/me/", &format!("/c{number}/"));
    let start =
        async |admin: &str, number| gateway.post(&path(number), &json!({"from": "7d"})).user(admin, PASSWORD).await;
    let north = tenant_with_history(&gateway, "north", 4).await;
    let south = tenant_with_history(&gateway, "south", 3).await;
    let waiting = [(&north, 0), (&north, 1), (&north, 2), (&north, 3), (&south, 0), (&south, 1)];
    for (admin, number) in waiting {
        start(admin, number).await.expect(200);
    }
    start(&south, 2).await.expect_error(429, "a tenant that has one gets no more");

    store_levels(&gateway, &named_device(&gateway, "pump").await, 3).await;
    succeed(&gateway, "subscription create hot");
    let mut client = connect(&gateway, "hot", "").await;
    start_replay(&gateway, CONSUMER_REPLAY).await;
    for expected in 1..=3 {
        let message = client.next_json().await.unwrap();
        assert_eq!(level(&message), f64::from(expected));
        reply(&mut client, "ack", &message).await;
    }
    wait_for_state(&gateway, CONSUMER_REPLAY, "finished").await;

    for (admin, number) in waiting {
        let request = json!({"subscription": "hot", "subscriber": format!("c{number}")});
        let token = gateway.post("/notification2/token", &request).user(admin, PASSWORD).await.expect(200).json();
        let query = format!("{}&format=json", token["token"].as_str().unwrap());
        let mut client = gateway.consumer_with_token(&query).await.unwrap();
        for _ in 0..2 {
            let message = client.next_json().await.unwrap();
            reply(&mut client, "ack", &message).await;
        }
        let status = eventually("the replay has finished", async || {
            let status = gateway.get(&path(number)).user(admin, PASSWORD).await.json()["replay"].take();
            (status["state"] == "finished").then_some(status)
        })
        .await;
        assert_eq!(status["sent"], 2);
    }
}

#[tokio::test]
async fn stalled_responses_are_limited_and_hold_no_snapshot() {
    let gateway = Gateway::start().await;
    let pump = named_device(&gateway, "pump").await;
    // Far more than the sockets' buffers hold.
    for number in 0..64 {
        let mut large = reading(&pump, "level", days_ago(3) + number, 1.0);
        large["padding"] = "x".repeat(250_000).into();
        post_all(&gateway, &[large]).await;
    }
    succeed(&gateway, "subscription create hot");
    let path = stream_path("from=7d");
    let mut stalled = Vec::new();
    for _ in 0..2 {
        let mut socket = TcpStream::connect(gateway.addr).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: {}\r\n{ADMIN_AUTH_HEADER}\r\n", gateway.addr);
        socket.write_all(request.as_bytes()).await.unwrap();
        socket.read_exact(&mut vec![0; 300_000]).await.unwrap();
        stalled.push(socket);
    }
    store_levels(&gateway, &pump, 1).await;
    // SQLite cannot empty its log while a reader has a snapshot.
    let mut database = gateway.database().await;
    eventually("the log is emptied", async || {
        let is_busy = sqlx::query_scalar("PRAGMA wal_checkpoint(TRUNCATE)").fetch_one(&mut database).await;
        (!is_busy.unwrap_or(true)).then_some(())
    })
    .await;
    gateway.get(&path).await.expect_error(429, "replays into a response");
    stalled.clear();
    eventually("a replay may start", async || (gateway.get(&stream_path("from=1h")).await.status == 200).then_some(()))
        .await;
}
