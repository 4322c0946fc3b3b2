//! A full topic: the error that producers get, and the alarm for operators. `notifications` tests that a full topic
//! fails the requests that would publish to it.

use serde_json::{Value, json};

use crate::harness::{Gateway, event, eventually, object_subscription, tenant_subscription};
use crate::storage::crash::switches::FaultSwitches;

const EVENTS: &str = "/event/events";
const QUOTA: &str = "[backlog]\nquota_bytes = 8192";

/// An event whose message is about one kilobyte.
fn large_event(device: &str, number: u64) -> Value {
    event(device, &format!("t{number}"), &"x".repeat(800))
}

/// Posts events of the device until one is rejected. Returns the number accepted and the error message.
async fn fill_topic(gateway: &Gateway, device: &str, mode: &str) -> (usize, String) {
    for number in 0..100 {
        let call = gateway.post(EVENTS, &large_event(device, number));
        let response = call.header("X-Cumulocity-Processing-Mode", mode).await;
        if response.status != 201 {
            return (number as usize, response.expect_error(500, "quota"));
        }
    }
    panic!("the topic never filled up");
}

async fn total_elements(gateway: &Gateway, list: &str) -> u64 {
    let list = gateway.get(&format!("{list}&withTotalElements=true")).await.expect(200).json();
    list["statistics"]["totalElements"].as_u64().unwrap()
}

/// The quota alarms, sorted by type.
async fn quota_alarms(gateway: &Gateway) -> Vec<Value> {
    let list = gateway.get("/alarm/alarms?pageSize=100").await.expect(200).json();
    let mut alarms = list["alarms"].as_array().unwrap().clone();
    alarms.retain(|alarm| alarm["type"].as_str().unwrap().starts_with("tidegate_BacklogQuota_"));
    alarms.sort_by_key(|alarm| alarm["type"].as_str().unwrap().to_owned());
    alarms
}

// A forgotten consumer fills the backlog. All producers then get 500, and blind retries store their objects a second
// time.
#[tokio::test]
async fn forgotten_consumer_fills_its_topic_until_unsubscribed() {
    let gateway = Gateway::with_config("[backlog]\nquota_bytes = 65536").await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&object_subscription("Sub1", &device, &["events"])).await;
    let token = gateway.token("Sub1", "subA").await;
    gateway.consumer_with_token(&token).await.unwrap().close().await;
    let (_, error) = fill_topic(&gateway, &device, "PERSISTENT").await;
    for part in [
        "queue 'Sub1' would be exceeded",
        "of 65536 bytes are used",
        " s for consumer 'subA'; start that consumer, remove it (tidegate consumer delete --queue \
         Sub1 subA; for an output, tidegate output delete subA), or raise the quota",
        "PUT /tidegate/v1/topics/persistent/Sub1",
    ] {
        assert!(error.contains(part), "{part:?} is not in {error}");
    }
    let refused = large_event(&device, 99);
    let stored_query = format!("{EVENTS}?source={device}&type=t99");
    for stored in [1, 2] {
        gateway.post(EVENTS, &refused).await.expect_error(500, "Sub1");
        assert_eq!(total_elements(&gateway, &stored_query).await, stored);
    }
    // Each remedy that the error suggests works.
    let topic = "/tidegate/v1/topics/persistent/Sub1";
    gateway.put(topic, &json!({"quotaBytes": 70_000})).await.expect(200);
    gateway.post(EVENTS, &refused).await.expect(201);
    gateway.delete(topic).await.expect(204);
    gateway.post(EVENTS, &refused).await.expect_error(500, "Sub1");
    gateway.unsubscribe(&token).await.expect(200);
    gateway.post(EVENTS, &refused).await.expect(201);
}

// Under every `onFull` policy, acknowledgements can never free enough space for such a request.
#[tokio::test]
async fn request_larger_than_the_quota_is_reported_and_its_alarm_stays() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().config("[backlog]\nquota_bytes = 500").start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&object_subscription("Sub1", &device, &["events"])).await;
    gateway.consumer("Sub1", "subA").await.close().await;
    gateway.post(EVENTS, &event(&device, "t", "x")).await.expect(201);
    let topic = "/tidegate/v1/topics/persistent/Sub1";
    for policy in ["park", "evict-oldest", "reject"] {
        gateway.put(topic, &json!({"onFull": policy})).await.expect(200);
        let error = gateway
            .post(EVENTS, &large_event(&device, 1))
            .await
            .expect_error(500, "queue 'Sub1' would be exceeded (the request needs ");
        assert!(error.contains(" bytes of a quota of 500): raise the quota (PUT "), "{policy}: {error}");
    }
    eventually("the alarm", async || (quota_alarms(&gateway).await.len() == 1).then_some(())).await;
    switches.wait_for_full_run("full-topics-checked").await;
    let alarm = &quota_alarms(&gateway).await[0];
    assert_eq!((&alarm["status"], &alarm["count"]), (&json!("ACTIVE"), &json!(1)));
    assert!(alarm["text"].as_str().unwrap().contains("the request needs "), "{alarm}");
    gateway.put(topic, &json!({"quotaBytes": 8192})).await.expect(200);
    eventually("the alarm is cleared", async || (quota_alarms(&gateway).await[0]["status"] == "CLEARED").then_some(()))
        .await;
}

// An alarm notifies operators that a quota blocks publishing.
#[tokio::test]
async fn full_topic_raises_one_alarm_until_space_is_freed() {
    let mut gateway = Gateway::with_config(QUOTA).await;
    let (pump, valve) = (gateway.device("pump").await, gateway.device("valve").await);
    gateway.subscribe(&object_subscription("FullA", &pump, &["events"])).await;
    gateway.subscribe(&object_subscription("FullB", &valve, &["events"])).await;
    // One of the full topics also subscribes to alarms.
    gateway.subscribe(&tenant_subscription("FullA", &["alarms", "managedobjects"])).await;
    gateway.subscribe(&tenant_subscription("Alarms", &["alarms", "managedobjects"])).await;
    let mut alarm_consumer = gateway.consumer("Alarms", "ops").await;
    for topic in ["FullA", "FullB"] {
        gateway.consumer(topic, "subA").await.close().await;
    }
    let (accepted, error) = fill_topic(&gateway, &pump, "PERSISTENT").await;
    fill_topic(&gateway, &valve, "TRANSIENT").await;
    // Many rejections raise only one alarm.
    for number in 0..50 {
        gateway.post(EVENTS, &large_event(&pump, number)).await.expect_error(500, "FullA");
    }
    let created = alarm_consumer.receive().await;
    assert_eq!((created.action.as_str(), &created.json()["type"]), ("CREATE", &json!("tidegate_Gateway")));
    let source = created.json()["id"].clone();
    let mut names = Vec::new();
    for _ in 0..2 {
        let raised = alarm_consumer.receive().await;
        let alarm = raised.json();
        assert_eq!(
            (raised.description, raised.action),
            (format!("/edge/alarms/{}", source.as_str().unwrap()), "CREATE".to_owned())
        );
        assert_eq!((&alarm["severity"], &alarm["status"]), (&json!("MAJOR"), &json!("ACTIVE")));
        names.push(alarm["type"].as_str().unwrap().to_owned());
        if names.last().unwrap().ends_with("FullA") {
            assert_eq!(alarm["text"], error);
        }
    }
    names.sort();
    assert_eq!(names, ["tidegate_BacklogQuota_FullA", "tidegate_BacklogQuota_FullB"]);
    let object =
        gateway.get(&format!("/inventory/managedObjects/{}", source.as_str().unwrap())).await.expect(200).json();
    assert_eq!(object["c8y_ActiveAlarmsStatus"]["major"], 2);

    // After a restart the gateway reuses its managed object and the alarms.
    alarm_consumer.close().await;
    gateway.restart().await;
    let mut consumer = gateway.consumer("FullA", "subA").await;
    for _ in 0..accepted {
        assert!(consumer.receive().await.description.starts_with("/edge/events/"));
    }
    consumer.close().await;
    let states = eventually("the alarm of the drained topic is cleared", async || {
        let states: Vec<_> = quota_alarms(&gateway).await.iter().map(|alarm| alarm["status"].clone()).collect();
        (states != ["ACTIVE", "ACTIVE"]).then_some(states)
    })
    .await;
    assert_eq!(states, ["CLEARED", "ACTIVE"]);
    assert_eq!(quota_alarms(&gateway).await.iter().map(|alarm| alarm["count"].as_u64().unwrap()).sum::<u64>(), 2);
    // A new alarm is raised however soon the topic fills up again.
    let topic = "/tidegate/v1/topics/persistent/FullA";
    for count in [3, 4] {
        gateway.put(topic, &json!({"onFull": "reject"})).await.expect(200);
        fill_topic(&gateway, &pump, "PERSISTENT").await;
        let raised = eventually("a new alarm", async || {
            let alarms = quota_alarms(&gateway).await;
            (alarms.len() == count).then_some(alarms)
        })
        .await;
        assert!(raised.iter().all(|alarm| alarm["source"]["id"] == source), "{raised:?}");
        // With `evict-oldest`, a full topic rejects nothing.
        gateway.put(topic, &json!({"onFull": "evict-oldest"})).await.expect(200);
        eventually("the alarm is cleared", async || {
            let alarms = quota_alarms(&gateway).await;
            (alarms.iter().filter(|alarm| alarm["status"] == "ACTIVE").count() == 1).then_some(())
        })
        .await;
    }
    for line in ["a full queue is refusing messages", "a full queue has free space again"] {
        let occurrences = gateway
            .stderr()
            .lines()
            .filter(|occurrences| occurrences.contains(line) && occurrences.contains("FullA"))
            .count();
        assert_eq!(occurrences, 3, "{line}: {}", gateway.stderr());
    }
}

// Delivering a quota alarm must not cause another quota alarm.
#[tokio::test]
async fn quota_alarm_skips_full_topics_and_causes_no_other() {
    let switches = FaultSwitches::new();
    let gateway = switches.gateway().config(QUOTA).start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&object_subscription("Full", &device, &["events"])).await;
    gateway.subscribe(&tenant_subscription("Full", &["alarms", "managedobjects"])).await;
    gateway.consumer("Full", "subA").await.close().await;
    let (mut accepted, _) = fill_topic(&gateway, &device, "PERSISTENT").await;
    // Fill the remaining space, so that an alarm would not fit.
    while gateway.post(EVENTS, &event(&device, "t", "x")).await.status == 201 {
        accepted += 1;
    }
    eventually("the alarm", async || (!quota_alarms(&gateway).await.is_empty()).then_some(())).await;
    switches.wait_for_full_run("full-topics-checked").await;
    let alarms = quota_alarms(&gateway).await;
    assert_eq!((alarms.len(), &alarms[0]["count"]), (1, &json!(1)));
    let mut consumer = gateway.reconnect("Full", "subA").await;
    for _ in 0..accepted {
        assert!(consumer.receive().await.description.starts_with("/edge/events/"));
    }
    // Once the topic has space, its consumer is notified that the alarm is cleared.
    let cleared = consumer.receive().await;
    assert_eq!((cleared.action.as_str(), &cleared.json()["status"]), ("UPDATE", &json!("CLEARED")));
}
