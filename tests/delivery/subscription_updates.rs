//! Updating a subscription in place, and `tidegate.inventoryUpdates`
//! (`docs/compatibility/cumulocity/subscriptions.md`).

use std::cell::Cell;
use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::compatibility::ngsi::PUSH_CONFIG;
use crate::devices::inputs::upload_script;
use crate::harness::{
    Consumer, Gateway, MockEndpoint, PASSWORD, event, eventually, measurement, measurement_subscription,
    tenant_subscription, value_of,
};

/// Creates a subscription, and returns the path at which it is updated.
async fn subscribe(gateway: &Gateway, subscription: &Value) -> String {
    format!("/tidegate/v1/subscriptions/{}", gateway.subscribe(subscription).await["id"].as_str().unwrap())
}

async fn read(gateway: &Gateway, path: &str) -> Value {
    gateway.get(&path.replace("/tidegate/v1", "/notification2")).await.expect(200).json()
}

/// An update that selects all measurements, with `extension` as its `tidegate` field.
fn measurements_with(extension: Value) -> Value {
    let mut update = json!({"subscriptionFilter": {"apis": ["measurements"]}});
    update["tidegate"] = extension;
    update
}

fn below(limit: u64) -> Value {
    json!({"plugin": "threshold", "settings": {"value": "/c8y_Reading/R/value", "below": limit}})
}

async fn crash_and_restart(gateway: &mut Gateway) {
    gateway.kill9();
    gateway.start_process().await;
}

async fn wait_for_held(gateway: &Gateway, topic: &str, count: u64) {
    eventually(&format!("{topic} has {count} held messages"), async || {
        let topic = gateway.get(&format!("/tidegate/v1/topics/persistent/{topic}")).await.expect(200).json();
        (topic["figures"]["heldMessages"] == count).then_some(())
    })
    .await;
}

async fn receive_values(consumer: &mut Consumer, count: usize) -> Vec<u64> {
    consumer.take(count).await.iter().map(|frame| value_of(&frame.json())).collect()
}

#[tokio::test]
async fn each_message_is_forwarded_once_while_updates_alternate() {
    const UPDATES: usize = 24;
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let path = subscribe(&gateway, &tenant_subscription("Sub1", &["events"])).await;
    let mut consumer = gateway.consumer("Sub1", "reader").await;
    // The variants are in different groups of the index, and only one of them holds each message for a processor.
    let variants = [
        json!({"subscriptionFilter": {"apis": ["events"], "typeFilter": "'e'"}, "fragmentsToCopy": ["trimmed"]}),
        json!({"subscriptionFilter": {"apis": ["*"]}, "tidegate": {"transforms": [{"plugin": "window"}]}}),
    ];
    let (is_done, posted) = (Cell::new(false), Cell::new(0));
    let post = async |producer: usize| {
        let mut count = 0;
        while !is_done.get() {
            let mut body = event(&device, "e", &format!("{producer} {count}"));
            body["extra"] = json!({});
            gateway.post("/event/events", &body).await.expect(201);
            count += 1;
            posted.set(posted.get() + 1);
        }
        count
    };
    let update = async {
        for variant in variants.iter().cycle().take(UPDATES) {
            gateway.put(&path, variant).await.expect(200);
            let before = posted.get();
            eventually("a message has taken the new route", async || (posted.get() > before + 3).then_some(())).await;
        }
        is_done.set(true);
    };
    let (first, second, third, ()) = tokio::join!(post(0), post(1), post(2), update);

    let (mut received, mut seen_variants) = ([0; 3], BTreeSet::new());
    for _ in 0..posted.get() {
        let body = consumer.receive().await.json();
        let (producer, number) = body["text"].as_str().unwrap().split_once(' ').unwrap();
        let next: &mut usize = &mut received[producer.parse::<usize>().unwrap()];
        assert_eq!(number, next.to_string(), "{body}");
        *next += 1;
        seen_variants.insert(body.get("extra").is_some());
    }
    assert_eq!((received, seen_variants.len()), ([first, second, third], 2));
    wait_for_held(&gateway, "Sub1", 0).await;
    assert_eq!(consumer.drain().await, []);
}

#[tokio::test]
async fn held_and_waiting_messages_survive_changes_to_the_filters() {
    let mut gateway = Gateway::start().await;
    let (pump, valve) = (gateway.device("pump").await, gateway.device("valve").await);
    for world in ["filter", "transform"] {
        let script =
            "(message) => { if (message.body.c8y_Reading.R.value === 13) throw 'unlucky'; return message.body; }";
        upload_script(&gateway, &format!("picky-{world}&world={world}"), script).await.expect(201);
    }
    let filters = json!({"filters": [below(100), {"plugin": "picky-filter"}]});
    let mut filtered = measurement_subscription("Filtered", &pump);
    (filtered["subscriptionFilter"]["typeFilter"], filtered["tidegate"]) = (json!("'t'"), filters.clone());
    let filtered = subscribe(&gateway, &filtered).await;
    let mut transformed = measurement_subscription("Transformed", &valve);
    transformed["tidegate"] = json!({"transforms": [{"plugin": "picky-transform"}]});
    let transformed = subscribe(&gateway, &transformed).await;
    for (topic, device) in [("Filtered", &pump), ("Transformed", &valve)] {
        gateway.consumer(topic, "reader").await.close().await;
        for value in [1, 13, 200, 14] {
            gateway.measure(device, "t", value).await;
        }
        wait_for_held(&gateway, topic, 3).await;
    }

    // Without the type filter, the filter that holds 13 moves forward. The message must not skip it.
    gateway.put(&filtered, &measurements_with(filters)).await.expect(200);
    crash_and_restart(&mut gateway).await;
    let released = gateway.call("POST", "/tidegate/v1/plugins/picky-filter/versions/1/release").await;
    assert_eq!(released.expect(200).json()["held"], 3);

    // Removing the failing filter releases the messages. 200 has not been filtered yet.
    gateway.put(&filtered, &measurements_with(json!({"filters": [below(100)]}))).await.expect(200);
    let mut consumer = gateway.consumer("Filtered", "reader").await;
    assert_eq!(receive_values(&mut consumer, 3).await, [1, 13, 14]);

    // These messages were accepted when there was no filter, so a new one applies only to later messages.
    gateway.put(&transformed, &measurements_with(json!({"filters": [below(10)]}))).await.expect(200);
    for value in [15, 2] {
        gateway.measure(&valve, "t", value).await;
    }
    let mut consumer = gateway.consumer("Transformed", "reader").await;
    assert_eq!(receive_values(&mut consumer, 5).await, [1, 13, 200, 14, 2]);
    wait_for_held(&gateway, "Transformed", 0).await;
    assert_eq!(consumer.drain().await, []);
}

#[tokio::test]
async fn open_windows_and_canaries_follow_their_plugin() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let window = |grace: u32| json!({"plugin": "window", "settings": {"seconds": 3600, "graceSeconds": grace}});
    let settings = json!({"series": "/c8y_Reading/R", "factor": 10, "unit": "C"});
    let times_ten = json!({"plugin": "unit-conversion", "settings": settings});
    let transforms = |list: &[&Value]| measurements_with(json!({"transforms": list}));
    let measure = async |gateway: &Gateway, hour: u32, value: u64| {
        let mut body = measurement(&device, "t", value);
        body["time"] = format!("2026-03-01T{hour:02}:00:00.000Z").into();
        gateway.post_measurement(&body).await.expect(201);
        wait_for_held(gateway, "Sub1", 0).await;
    };
    let receive_aggregate = async |consumer: &mut Consumer| {
        let series = consumer.receive().await.json()["c8y_Reading"]["R"].take();
        (series["count"].as_u64().unwrap(), series["value"].as_f64().unwrap())
    };
    let mut subscription = measurement_subscription("Sub1", &device);
    subscription["tidegate"] = json!({"transforms": [window(10)]});
    let path = subscribe(&gateway, &subscription).await;
    gateway.consumer("Sub1", "reader").await.close().await;
    measure(&gateway, 1, 4).await;

    // The window moves to another position and gets other settings, in memory and on disk.
    gateway.put(&path, &transforms(&[&times_ten, &window(20)])).await.expect(200);
    crash_and_restart(&mut gateway).await;
    measure(&gateway, 1, 2).await;
    gateway.put(&path, &transforms(&[&window(20)])).await.expect(200);
    measure(&gateway, 2, 5).await;
    let mut consumer = gateway.consumer("Sub1", "reader").await;
    assert_eq!(receive_aggregate(&mut consumer).await, (2, 12.0));

    let (canary, mut candidate) = (format!("{path}/canary"), window(30));
    candidate["share"] = json!(1);
    gateway.put(&canary, &candidate).await.expect(200);
    for moved_or_changed in [transforms(&[&times_ten, &window(20)]), transforms(&[&window(21)])] {
        gateway.put(&path, &moved_or_changed).await.expect_error(409, "Promote or delete the canary first");
    }
    gateway.put(&path, &transforms(&[&window(20), &times_ten])).await.expect(200);
    gateway.call("POST", &format!("{canary}/promote")).await.expect(204);
    let promoted = read(&gateway, &path).await;
    assert_eq!(promoted["tidegate"]["transforms"], json!([window(30), times_ten]));

    let error = gateway.put(&path, &transforms(&[&times_ten])).await.expect_error(409, "discardState=true");
    assert!(error.contains("'window'") && error.contains("sources: 1"), "{error}");
    assert_eq!(read(&gateway, &path).await, promoted);
    gateway.put(&format!("{path}?discardState=true"), &transforms(&[])).await.expect(200);
    gateway.put(&path, &transforms(&[&window(10)])).await.expect(200);
    consumer.close().await;
    gateway.restart().await;
    measure(&gateway, 2, 7).await;
    measure(&gateway, 3, 0).await;
    let mut consumer = gateway.consumer("Sub1", "reader").await;
    assert_eq!(receive_aggregate(&mut consumer).await, (1, 7.0), "the reading 5 was discarded with its window");
}

#[tokio::test]
async fn invalid_updates_change_nothing_and_inventory_updates_can_be_enabled() {
    let mut gateway = Gateway::with_config(PUSH_CONFIG).await;
    let (device, other) = (gateway.device("pump").await, gateway.device("valve").await);
    let of_device = subscribe(&gateway, &measurement_subscription("Device", &device)).await;
    let mut inventory = tenant_subscription("Creations", &["managedobjects"]);
    inventory["subscriptionFilter"]["typeFilter"] = json!("'pump'");
    subscribe(&gateway, &inventory).await;
    inventory["subscription"] = json!("Changes");
    let path = subscribe(&gateway, &inventory).await;
    let updates = json!({"inventoryUpdates": true});

    let before = [read(&gateway, &path).await, read(&gateway, &of_device).await];
    for (path, body, expected) in [
        (&path, json!({"subscription": "Other"}), "subscription: cannot be changed"),
        (&path, json!({"context": "mo", "source": {"id": device}}), "context: cannot be changed"),
        (&path, json!({"nonPersistent": true}), "nonPersistent: cannot be changed"),
        (&of_device, json!({"source": {"id": other}}), "source: cannot be changed"),
        (&path, json!({"tidegate": {"filters": [{"plugin": "nothing"}]}}), "tidegate.filters[0].plugin"),
        (&format!("{path}?discardState=yes"), json!({}), "discardState: must be"),
    ] {
        gateway.put(path, &body).await.expect_error(422, expected);
    }
    gateway.put("/tidegate/v1/subscriptions/999999", &json!({})).await.expect(404);
    let stranger = gateway.tenant("plant1").await;
    gateway.put(&path, &json!({})).user(&stranger, PASSWORD).await.expect(404);
    let endpoint = MockEndpoint::start().await;
    let entities = json!({
        "type": "Subscription", "entities": [{"type": "Room"}], "tidegate": updates,
        "notification": {"endpoint": {"uri": endpoint.url("/")}},
    });
    gateway.post("/ngsi-ld/v1/subscriptions", &entities).await.expect_error(400, "is for Cumulocity subscriptions");
    for (path, before) in [&path, &of_device].into_iter().zip(&before) {
        assert_eq!(read(&gateway, path).await, *before);
        assert_eq!(gateway.put(path, before).await.expect(200).json(), *before, "a GET can be sent back");
    }

    let [mut changed, _] = before;
    changed["tidegate"] = updates;
    assert_eq!(gateway.put(&path, &changed).await.expect(200).json(), changed);
    for is_restarted in [false, true] {
        if is_restarted {
            gateway.restart().await;
        }
        let name = format!("reader{is_restarted}");
        let mut consumers = [gateway.consumer("Creations", &name).await, gateway.consumer("Changes", &name).await];
        for kind in ["valve", "pump"] {
            let created = gateway.post("/inventory/managedObjects", &json!({"type": kind})).await.expect(201).json();
            let object = format!("/inventory/managedObjects/{}", created["id"].as_str().unwrap());
            gateway.put(&object, &json!({"name": "renamed"})).await.expect(200);
            gateway.delete(&object).await.expect(204);
        }
        for (consumer, expected) in consumers.iter_mut().zip([&["CREATE"][..], &["CREATE", "UPDATE", "DELETE"]]) {
            let frames = consumer.take(expected.len()).await;
            assert_eq!(frames.iter().map(|frame| &frame.action).collect::<Vec<_>>(), expected);
            assert_eq!(consumer.drain().await, []);
        }
    }
}
