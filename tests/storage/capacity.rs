//! The size limits of the store, its behaviour when full, and the bytes written per message.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};

use crate::devices::inputs::{connect, create_input, json_input, publish, wait_for_status};
use crate::harness::{
    Gateway, MockEndpoint, MockReply, TestResponse, event, eventually, measurement, measurement_subscription, value_of,
};

const ENTITIES: &str = "/ngsi-ld/v1/entities";
const EVENTS: &str = "/event/events";

async fn create_entity(gateway: &Gateway, number: u32) -> TestResponse {
    let note = json!({"type": "Property", "value": "x".repeat(3000)});
    gateway.post(ENTITIES, &json!({"id": format!("urn:ngsi-ld:Room:{number}"), "type": "Room", "note": note})).await
}

fn large_event(device: &str, number: u64) -> Value {
    event(device, &format!("t{number}"), &"x".repeat(3000))
}

async fn fill_with_events(gateway: &Gateway, device: &str) {
    for number in 0..1000 {
        if gateway.post(EVENTS, &large_event(device, number)).await.status == 507 {
            return;
        }
    }
    panic!("the store was never full");
}

#[tokio::test]
async fn entities_respect_max_bytes_and_can_be_deleted_when_full() {
    let mut gateway = Gateway::with_config("[store]\nmax_bytes = 1048576").await;
    let device = gateway.device("pump").await;
    create_entity(&gateway, 0).await.expect(201);
    fill_with_events(&gateway, &device).await;
    for number in 1..20 {
        create_entity(&gateway, number).await.expect(507);
    }
    gateway.get("/health/ready").anonymous().await.expect(503);
    gateway.delete(&format!("{ENTITIES}/urn:ngsi-ld:Room:0")).await.expect(204);
    gateway.stop().await;
    assert!(fs::metadata(gateway.data_dir().join("tidegate.db")).unwrap().len() <= 1 << 20);
}

/// Restarts the gateway with a reserve larger than any disk, and with almost no free database pages.
pub(crate) async fn restart_without_space(gateway: &mut Gateway) {
    gateway.stop().await;
    let mut database = gateway.database().await;
    sqlx::raw_sql("PRAGMA incremental_vacuum").execute(&mut database).await.unwrap();
    sqlx::Connection::close(database).await.unwrap();
    gateway.set_env("TIDEGATE_STORE__RESERVE_BYTES", &(1u64 << 40).to_string());
    gateway.start_process().await;
}

#[tokio::test]
async fn entities_respect_the_disk_reserve() {
    let mut gateway = Gateway::start().await;
    restart_without_space(&mut gateway).await;
    gateway.post("/inventory/managedObjects", &json!({"name": "pump"})).await.expect(507);
    create_entity(&gateway, 1).await.expect(507);
}

#[tokio::test]
async fn deletes_work_on_a_full_disk() {
    let mut gateway = Gateway::with_config(crate::compatibility::ngsi::PUSH_CONFIG).await;
    let (device, child) = (gateway.device("pump").await, gateway.device("valve").await);
    let create = async |collection: &str, body: Value| {
        let created = gateway.post(collection, &body).await.expect(201).json();
        format!("{collection}/{}", created["id"].as_str().unwrap())
    };
    let event = create(EVENTS, large_event(&device, 0)).await;
    gateway.call("POST", &format!("{event}/binaries")).body("text/plain", "attached").await.expect(201);
    let children = format!("/inventory/managedObjects/{device}/childDevices");
    gateway.post(&children, &json!({"managedObject": {"id": child}})).await.expect(201);
    let external_id = json!({"externalId": "p1", "type": "serial"});
    gateway.post(&format!("/identity/globalIds/{device}/externalIds"), &external_id).await.expect(201);
    gateway.post("/alarm/alarms", &crate::harness::alarm(&device, "hot", "MAJOR")).await.expect(201);
    gateway.put("/tidegate/v1/streams/weather", &json!({})).await.expect(201);
    gateway.add_user("plant", "ann", "").await;
    gateway.add_user("edge", "bob", "").await;
    create_entity(&gateway, 1).await.expect(201);
    let paths = [
        format!("{event}/binaries"),
        event,
        create("/measurement/measurements", measurement(&device, "t", 1)).await,
        create("/notification2/subscriptions", measurement_subscription("Sub1", &device)).await,
        create("/devicecontrol/newDeviceRequests", json!({"id": "imei1"})).await,
        format!("/measurement/measurements?source={device}"),
        format!("/alarm/alarms?source={device}"),
        format!("{children}/{child}"),
        "/identity/externalIds/serial/p1".to_owned(),
        format!("/inventory/managedObjects/{child}"),
        format!("{ENTITIES}/urn:ngsi-ld:Room:1"),
        "/tidegate/v1/streams/weather".to_owned(),
        "/user/edge/users/bob".to_owned(),
        "/tidegate/v1/tenants/plant".to_owned(),
    ];
    restart_without_space(&mut gateway).await;
    gateway.post(EVENTS, &large_event(&device, 1)).await.expect(507);
    for path in paths {
        let response = gateway.delete(&path).await;
        assert!((200..300).contains(&response.status), "DELETE {path}: {}", response.text());
    }
}

#[tokio::test]
async fn delete_oldest_evicts_the_oldest_history() {
    const ROUNDS: u64 = 400;
    // The empty tables take about a quarter of this, so each new table leaves space for fewer measurements.
    let gateway = Gateway::with_config("[store]\nmax_bytes = 2621440\n[retention]\nwhen_full = 'delete-oldest'").await;
    let device = gateway.device("pump").await;
    gateway.post("/alarm/alarms", &crate::harness::alarm(&device, "hot", "MAJOR")).await.expect(201);
    for number in 0..ROUNDS {
        let mut large = measurement(&device, "t", number);
        large["c8y_Ballast"] = json!("x".repeat(3000));
        for (path, body) in [("/measurement/measurements", large), (EVENTS, large_event(&device, number))] {
            // Eviction runs in the background, so a burst can outrun it in a store this small.
            eventually("the store has free space", async || {
                (gateway.post(path, &body).await.status == 201).then_some(())
            })
            .await;
        }
    }
    let list = async |path: &str, name: &str| {
        gateway.get(&format!("{path}?pageSize=2000")).await.expect(200).json()[name].as_array().unwrap().clone()
    };
    let mut values: Vec<_> = list("/measurement/measurements", "measurements").await.iter().map(value_of).collect();
    values.sort_unstable();
    assert_eq!(values, (values[0]..ROUNDS).collect::<Vec<_>>(), "the newest ones are kept");
    assert!((150..250).contains(&values.len()), "{} measurements are left", values.len());
    assert!(list(EVENTS, "events").await.len().abs_diff(values.len()) < 20, "events are evicted at the same pace");
    assert_eq!(list("/alarm/alarms", "alarms").await.len(), 1);
    assert!(gateway.metric("tidegate_objects_evicted_total").await >= 2.0 * values[0] as f64 - 20.0);
}

/// A store with space for about 160 messages of `BALLAST_BYTES`.
const SMALL_STORE: &str = "[store]\nmax_bytes = 16777216";
const BALLAST_BYTES: usize = 100_000;

/// Posts a large measurement that is queued in topics, but not stored as history.
async fn queue_message(gateway: &Gateway, device: &str) -> TestResponse {
    let mut large = measurement(device, "t", 0);
    large["c8y_Ballast"] = json!("x".repeat(BALLAST_BYTES));
    gateway.post("/measurement/measurements", &large).header("X-Cumulocity-Processing-Mode", "TRANSIENT").await
}

/// Creates a topic with one disconnected consumer. Returns the device that feeds it.
async fn create_abandoned_topic(gateway: &Gateway, topic: &str) -> String {
    let device = gateway.device(topic).await;
    gateway.subscribe(&measurement_subscription(topic, &device)).await;
    gateway.consumer(topic, "absent").await.close().await;
    device
}

/// Posts large events until the gateway has evicted history twice. Returns how many events are left.
async fn fill_history(gateway: &Gateway, device: &str) -> u64 {
    let evicted = async || gateway.metric("tidegate_objects_evicted_total").await;
    let large = event(device, "t", &"x".repeat(BALLAST_BYTES));
    // The first eviction may have measured the store before the caller's last change.
    for _ in 0..2 {
        let before = evicted().await;
        while evicted().await <= before {
            let is_stored = async || (gateway.post(EVENTS, &large).await.status == 201).then_some(());
            eventually("the store has free space", is_stored).await;
        }
    }
    let list = gateway.get(&format!("{EVENTS}?pageSize=1&withTotalElements=true")).await.expect(200).json();
    list["statistics"]["totalElements"].as_u64().unwrap()
}

#[tokio::test]
async fn backlogs_dead_letters_and_inputs_evict_no_history() {
    // Each queue takes 6 % of the store.
    const QUEUED: u64 = 10;
    // Eviction frees 1 % more than it must, and the samples of an input count as history.
    const TOLERANCE: u64 = 5;
    let config =
        format!("{SMALL_STORE}\n[retention]\nwhen_full = 'delete-oldest'\n{}", crate::compatibility::ngsi::PUSH_CONFIG);
    let gateway = Gateway::with_config(&config).await;
    let logger = gateway.device("logger").await;
    let device = create_abandoned_topic(&gateway, "Sub1").await;
    fill_history(&gateway, &logger).await;
    // This count is taken just after an eviction, like the later ones.
    let expected = fill_history(&gateway, &logger).await;
    let assert_history = async |situation: &str| {
        let events = fill_history(&gateway, &logger).await;
        assert!(events + TOLERANCE >= expected, "{events} of {expected} events are left with {situation}");
    };

    for _ in 0..QUEUED {
        queue_message(&gateway, &device).await.expect(201);
    }
    assert_history("a backlog").await;

    // The output takes over the backlog.
    let endpoint = MockEndpoint::start().await;
    endpoint.set_default(MockReply::Status(400));
    let push = json!({"uri": endpoint.url("/"), "format": "raw"});
    let output = json!({"subscription": "Sub1", "subscriber": "absent", "takeOver": true, "push": push});
    let output = gateway.post("/tidegate/v1/consumers", &output).await.expect(201).json();
    gateway.wait_for_backlog("Sub1", "absent", 0).await;
    assert_history("dead letters").await;
    let dead_letters = format!("/tidegate/v1/consumers/{}/dead-letters", output["id"].as_str().unwrap());
    assert_eq!(gateway.delete(&dead_letters).await.expect(200).json()["deleted"], QUEUED);

    create_input(&gateway, "logs", &json_input("logs/+")).await;
    let mut client = connect(&gateway, "sensor").await;
    for count in 1..=QUEUED {
        publish(&mut client, "logs/a", "#".repeat(BALLAST_BYTES)).await;
        wait_for_status(&gateway, "logs", &json!({"heldMessages": count})).await;
    }
    assert_history("held messages of an input").await;
}

#[tokio::test]
async fn largest_backlog_is_full_before_the_store_is() {
    const TOPIC: &str = "/tidegate/v1/topics/persistent/Large";
    let mut gateway = Gateway::with_config(SMALL_STORE).await;
    let large = create_abandoned_topic(&gateway, "Large").await;
    let small = create_abandoned_topic(&gateway, "Small").await;
    let mut queued = 0;
    let refusal = loop {
        let response = queue_message(&gateway, &large).await;
        if response.status != 201 {
            break response.expect_error(500, "queue 'Large'");
        }
        queued += 1;
    };
    assert!((100..130).contains(&queued) && refusal.contains("raise store.max_bytes"), "{queued}: {refusal}");
    let (is_healthy, status, _) = gateway.run(&["status"], "");
    let words = status.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(!is_healthy && words.contains("Large uses") && words.contains("the store has for it"), "{status}");
    assert!(!words.contains("Small uses"), "{status}");

    for _ in 0..10 {
        queue_message(&gateway, &small).await.expect(201);
        gateway.post(EVENTS, &event(&small, "t", &"x".repeat(BALLAST_BYTES))).await.expect(201);
    }
    // The topic is now above its share, as it can be after an upgrade.
    gateway.restart().await;
    queue_message(&gateway, &large).await.expect_error(500, "store.max_bytes");
    gateway.wait_for_backlog("Large", "absent", queued).await;

    gateway.put(TOPIC, &json!({"onFull": "evict-oldest"})).await.expect(200);
    for _ in 0..40 {
        queue_message(&gateway, &large).await.expect(201);
    }
    let kept = gateway.get(TOPIC).await.expect(200).json()["consumers"][0]["messages"].as_u64().unwrap();
    assert!((90..=queued).contains(&kept), "{kept} of {queued}");
    gateway.wait_for_backlog("Small", "absent", 10).await;
}

/// The bytes that the process has passed to `write` and related system calls.
fn bytes_written(gateway: &Gateway) -> u64 {
    let counters = fs::read_to_string(format!("/proc/{}/io", gateway.pid())).unwrap();
    counters.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
}

// Commits are padded to whole blocks, so the bytes written equal the bytes that reach the disk.
#[tokio::test]
async fn a_message_takes_one_commit_and_less_than_18_kb() {
    const MESSAGES: u64 = 300;
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let mut consumer = gateway.consumer("Sub1", "reader").await;
    let wal = gateway.data_dir().join("tidegate.db-wal");
    eventually("the WAL is warmed up", async || (fs::metadata(&wal).unwrap().len() > 4 << 20).then_some(())).await;
    let commits = async || gateway.metric("tidegate_commit_seconds_count").await;
    let (commits_before, mut sizes) = (commits().await, Vec::new());
    for value in 0..MESSAGES {
        let before = bytes_written(&gateway);
        gateway.measure(&device, "t", value).await;
        consumer.receive().await;
        // This sleep does not wait for anything: the test measures messages that arrive at this interval.
        tokio::time::sleep(Duration::from_millis(25)).await;
        sizes.push(bytes_written(&gateway) - before);
    }
    // Use the median to exclude plugins that are compiled meanwhile. The benchmark reports the mean.
    sizes.sort_unstable();
    assert!(sizes[sizes.len() / 2] < 18_000, "{} bytes for a message", sizes[sizes.len() / 2]);
    assert!(commits().await - commits_before < 1.1 * MESSAGES as f64);
}

#[tokio::test]
async fn delayed_acks_do_not_make_a_topic_appear_full() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let mut consumer = gateway.consumer("Sub1", "reader").await;
    gateway.put("/tidegate/v1/topics/persistent/Sub1", &json!({"quotaBytes": 65_536})).await.expect(200);
    for value in 0..5 {
        let mut large = measurement(&device, "t", value);
        large["c8y_Ballast"] = json!("x".repeat(40_000));
        gateway.post_measurement(&large).await.expect(201);
        consumer.receive().await;
        consumer.ping().await;
        // Much less than the one second for which an acknowledgement may be delayed.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
