//! The guarantees of the Notifications 2.0 documentation about topics, subscriptions and filters, across all APIs.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::harness::{
    Frame, Gateway, alarm, drain_all, event, eventually, measurement, measurement_subscription, object_subscription,
    operation, own_tenant, receive_shared, tenant_subscription, value_of,
};

const OBJECTS: &str = "/inventory/managedObjects";
const MEASUREMENTS: &str = "/measurement/measurements";
const EVENTS: &str = "/event/events";
const ALARMS: &str = "/alarm/alarms";
const OPERATIONS: &str = "/devicecontrol/operations";

/// Posts an object and returns its id.
async fn post(gateway: &Gateway, path: &str, body: Value) -> String {
    let created = gateway.post(path, &body).await.expect(201).json();
    created["id"].as_str().unwrap_or_else(|| panic!("no id in {created}")).to_owned()
}

/// Type, source and action of a notification.
fn summary(frame: &Frame) -> String {
    format!("{} {}", frame.description.strip_prefix(&format!("/{}/", own_tenant())).unwrap(), frame.action)
}

// Notifications 2.0, "Topics and subscriptions" and "Consumers and tokens": the setup shown in the two diagrams.
#[tokio::test]
async fn three_subscriptions_feed_two_topics_and_four_clients() {
    let gateway = Gateway::shared().await;
    let left = gateway.device("left").await;
    let middle = gateway.device("middle").await;
    let outside = gateway.device("outside").await;
    gateway.subscribe(&measurement_subscription("temperature", &left)).await;
    gateway.subscribe(&measurement_subscription("temperature", &middle)).await;
    gateway.subscribe(&tenant_subscription("alarms", &["alarms"])).await;
    let mut alarm_monitor = gateway.consumer("alarms", "monitor").await;
    let mut audit = gateway.consumer("temperature", "audit").await;
    let token = gateway.shared_token("temperature", "monitor").await;
    let (mut a, mut b) =
        (gateway.shared_consumer(&token, "a").await.unwrap(), gateway.shared_consumer(&token, "b").await.unwrap());

    for (value, device) in [&left, &middle, &outside, &left].into_iter().enumerate() {
        gateway.measure(device, "c8y_Temperature", value as u64).await;
        post(&gateway, ALARMS, alarm(device, &format!("alarm{value}"), "MAJOR")).await;
    }
    for device in [&left, &middle, &outside, &left] {
        assert_eq!(summary(&alarm_monitor.receive().await), format!("alarms/{device} CREATE"));
    }
    let measured = |device| format!("measurements/{device} CREATE");
    for (device, value) in [(&left, 0), (&middle, 1), (&left, 3)] {
        let frame = audit.receive().await;
        assert_eq!((summary(&frame), value_of(&frame.json())), (measured(device), value));
    }
    // The shared consumer `monitor` is separate from the `monitor` of the other topic. Each source goes to one of its
    // clients.
    let mut monitored: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for share in receive_shared([&mut a, &mut b], 3).await {
        let mut by_source: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        for frame in share {
            by_source.entry(summary(&frame)).or_default().push(value_of(&frame.json()));
        }
        assert!(by_source.keys().all(|source| !monitored.contains_key(source)), "{by_source:?} and {monitored:?}");
        monitored.extend(by_source);
    }
    assert_eq!(monitored, BTreeMap::from([(measured(&left), vec![0, 3]), (measured(&middle), vec![1])]));
    assert_eq!(drain_all([&mut alarm_monitor, &mut audit, &mut a, &mut b]).await, []);
}

/// Notifications that a subscription forwards: the type in the frame's second line, the API, the objects, and the
/// actions.
type Forwarded = (&'static str, &'static str, &'static str, &'static str);

const ALL: &str = "CREATE UPDATE DELETE";

/// Notifications 2.0, "Creating subscriptions": "The following summarizes the context and API support". `D` is the
/// source, `C` is its child, and `N` is a new object.
fn forwarding_cases(filter: fn(&[&str]) -> Value) -> Vec<(&'static str, Value, Vec<Forwarded>)> {
    const MEASURED: Forwarded = ("measurements", "measurements", "D", ALL);
    const EVENT: Forwarded = ("events", "events", "D", ALL);
    const EVENT_BELOW: Forwarded = ("eventsWithChildren", "events", "D C", ALL);
    const ALARM: Forwarded = ("alarms", "alarms", "D", ALL);
    const ALARM_BELOW: Forwarded = ("alarmsWithChildren", "alarms", "D C", ALL);
    const OPERATION: Forwarded = ("operations", "operations", "D", ALL);
    // A subscription needs the object's id, so it cannot forward the object's creation.
    const CHANGED: Forwarded = ("managedobjects", "managedobjects", "D", "UPDATE DELETE");
    const EVERYTHING: [Forwarded; 7] = [MEASURED, EVENT, EVENT_BELOW, ALARM, ALARM_BELOW, OPERATION, CHANGED];
    const MEASURED_ANYWHERE: Forwarded = ("measurements", "measurements", "D C", ALL);
    const EVENT_ANYWHERE: Forwarded = ("events", "events", "D C", ALL);
    const ALARM_ANYWHERE: Forwarded = ("alarms", "alarms", "D C", ALL);
    const OPERATION_ANYWHERE: Forwarded = ("operations", "operations", "D C", ALL);
    const CREATED: Forwarded = ("managedobjects", "managedobjects", "D C N", "CREATE");
    // The tenant wildcard includes operations, but measurements must be listed explicitly.
    const TENANT_WIDE: [Forwarded; 4] = [EVENT_ANYWHERE, ALARM_ANYWHERE, OPERATION_ANYWHERE, CREATED];
    vec![
        ("mo", filter(&["measurements"]), vec![MEASURED]),
        ("mo", filter(&["events"]), vec![EVENT]),
        ("mo", filter(&["eventsWithChildren"]), vec![EVENT_BELOW]),
        ("mo", filter(&["alarms"]), vec![ALARM]),
        ("mo", filter(&["alarmsWithChildren"]), vec![ALARM_BELOW]),
        ("mo", filter(&["operations"]), vec![OPERATION]),
        ("mo", filter(&["managedobjects"]), vec![CHANGED]),
        ("mo", filter(&["measurements", "alarms"]), vec![MEASURED, ALARM]),
        ("mo", filter(&["alarms", "alarmsWithChildren"]), vec![ALARM, ALARM_BELOW]),
        ("mo", filter(&["*"]), EVERYTHING.into()),
        ("mo", Value::Null, EVERYTHING.into()),
        // The type filter uses the original type, or for a deletion the type that the object had. Operations have no
        // type.
        (
            "mo",
            json!({"typeFilter": "'own'"}),
            vec![
                MEASURED,
                EVENT,
                ("eventsWithChildren", "events", "D", ALL),
                ALARM,
                ("alarmsWithChildren", "alarms", "D", ALL),
                CHANGED,
            ],
        ),
        (
            "mo",
            json!({"apis": ["eventsWithChildren", "measurements"], "typeFilter": "'below'"}),
            vec![("eventsWithChildren", "events", "C", ALL)],
        ),
        ("tenant", filter(&["measurements"]), vec![MEASURED_ANYWHERE]),
        // A subscription to events only does not need a type filter.
        ("tenant", filter(&["events"]), vec![EVENT_ANYWHERE]),
        ("tenant", filter(&["alarms"]), vec![ALARM_ANYWHERE]),
        ("tenant", filter(&["operations"]), vec![OPERATION_ANYWHERE]),
        ("tenant", filter(&["managedobjects"]), vec![CREATED]),
        ("tenant", filter(&["measurements", "managedobjects"]), vec![MEASURED_ANYWHERE, CREATED]),
        ("tenant", filter(&["*"]), TENANT_WIDE.into()),
        ("tenant", Value::Null, TENANT_WIDE.into()),
        // c8y_api sends explicit nulls.
        ("tenant", json!({"apis": null, "typeFilter": null}), TENANT_WIDE.into()),
        (
            "tenant",
            json!({"apis": ["alarms", "events", "operations"], "typeFilter": "'below' or 'none'"}),
            vec![("events", "events", "C", ALL), ("alarms", "alarms", "C", ALL)],
        ),
    ]
}

// Notifications 2.0, "Creating subscriptions" and "Subscription filters".
#[tokio::test]
async fn context_apis_and_type_select_notifications_in_order() {
    let gateway = Gateway::shared().await;
    let object = |name: &str, kind: &str| json!({"name": name, "type": kind, "c8y_IsDevice": {}});
    let d = post(&gateway, OBJECTS, object("D", "own")).await;
    let c = post(&gateway, OBJECTS, object("C", "below")).await;
    let children = format!("{OBJECTS}/{d}/childAssets");
    gateway.post(&children, &json!({"managedObject": {"id": c}})).await.expect(201);
    let mut consumers = Vec::new();
    for (number, (context, filter, forwarded_kinds)) in
        forwarding_cases(|apis| json!({"apis": apis})).into_iter().enumerate()
    {
        let topic = format!("Sub{number}");
        let mut subscription = json!({"context": context, "subscription": topic, "subscriptionFilter": filter});
        if context == "mo" {
            subscription["source"] = json!({"id": d});
        }
        gateway.subscribe(&subscription).await;
        consumers.push((subscription, forwarded_kinds, gateway.consumer(&topic, "subA").await));
    }

    let put = async |path: String, patch: Value| drop(gateway.put(&path, &patch).await.expect(200));
    post(&gateway, MEASUREMENTS, measurement(&d, "own", 1)).await;
    post(&gateway, MEASUREMENTS, measurement(&c, "below", 2)).await;
    let event_of_d = post(&gateway, EVENTS, event(&d, "own", "x")).await;
    put(format!("{EVENTS}/{event_of_d}"), json!({"text": "y"})).await;
    gateway.delete(&format!("{EVENTS}/{event_of_d}")).await.expect(204);
    post(&gateway, EVENTS, event(&c, "below", "x")).await;
    let alarm_of_d = post(&gateway, ALARMS, alarm(&d, "own", "MAJOR")).await;
    put(format!("{ALARMS}/{alarm_of_d}"), json!({"text": "y"})).await;
    post(&gateway, ALARMS, alarm(&c, "below", "MAJOR")).await;
    let operation_of_d = post(&gateway, OPERATIONS, operation(&d)).await;
    put(format!("{OPERATIONS}/{operation_of_d}"), json!({"status": "EXECUTING"})).await;
    post(&gateway, OPERATIONS, operation(&c)).await;
    let n = post(&gateway, OBJECTS, object("N", "own")).await;
    put(format!("{OBJECTS}/{d}"), json!({"name": "renamed"})).await;
    gateway.delete(&format!("{children}/{c}")).await.expect(204);
    gateway.delete(&format!("{OBJECTS}/{d}")).await.expect(204);
    let changes = [
        ("measurements", "D", "CREATE"),
        ("measurements", "C", "CREATE"),
        ("events", "D", "CREATE"),
        ("events", "D", "UPDATE"),
        ("events", "D", "DELETE"),
        ("events", "C", "CREATE"),
        // The alarm updates the device's alarm counts.
        ("managedobjects", "D", "UPDATE"),
        ("alarms", "D", "CREATE"),
        ("alarms", "D", "UPDATE"),
        ("managedobjects", "C", "UPDATE"),
        ("alarms", "C", "CREATE"),
        ("operations", "D", "CREATE"),
        ("operations", "D", "UPDATE"),
        ("operations", "C", "CREATE"),
        ("managedobjects", "N", "CREATE"),
        ("managedobjects", "D", "UPDATE"),
        ("managedobjects", "D", "DELETE"),
    ];

    let ids = BTreeMap::from([("D", &d), ("C", &c), ("N", &n)]);
    for (subscription, forwarded_kinds, consumer) in &mut consumers {
        for (api, source, action) in changes {
            for (name, kind_api, sources, actions) in forwarded_kinds.iter() {
                if *kind_api != api || !sources.contains(source) || !actions.contains(action) {
                    continue;
                }
                let frame = consumer.receive().await;
                assert_eq!(summary(&frame), format!("{name}/{} {action}", ids[source]), "{subscription}");
                let body = frame.json();
                if action == "DELETE" {
                    let deleted_id = if api == "events" { &event_of_d } else { &d };
                    assert_eq!(body, json!({"id": deleted_id}));
                } else if api == "managedobjects" {
                    assert_eq!(body["childDevices"]["references"], json!([]), "the whole object");
                } else {
                    assert!(body["id"].is_string() && body.get("source").or(body.get("deviceId")).is_some(), "{body}");
                }
            }
        }
    }
    assert_eq!(drain_all(consumers.iter_mut().map(|(.., consumer)| consumer)).await, []);
}

// Notifications 2.0, "Subscription filters": the documentation's examples, unchanged except for the id. They spell the
// filter differently from the API, so a gateway that ignored that spelling would forward everything.
#[tokio::test]
async fn documentation_examples_work() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let mut consumers = Vec::new();
    for (example, expected) in [
        (
            r#"{"context":"mo","subscription":"subscription01","source":{"id":"2468"},"filter":{"apis":["*"]}}"#,
            "measurements measurements measurements managedobjects alarms alarmsWithChildren events eventsWithChildren",
        ),
        (
            r#"{"context":"mo","subscription":"subscription02","source":{"id":"2468"},"filter":{"apis":["measurements","alarms"]}}"#,
            "measurements measurements measurements alarms",
        ),
        (
            r#"{"context":"mo","subscription":"subscription03","source":{"id":"2468"},"filter":{"type":"'temperature' or 'pressure'"}}"#,
            "measurements measurements alarms alarmsWithChildren events eventsWithChildren",
        ),
        (
            r#"{"context":"mo","subscription":"subscription04","source":{"id":"2468"},"filter":{"type":"'temperature'"}}"#,
            "measurements alarms alarmsWithChildren",
        ),
    ] {
        let created = gateway.subscribe(&serde_json::from_str(&example.replace("2468", &device)).unwrap()).await;
        assert_eq!(created.get("filter"), None, "the response uses the API's spelling: {created}");
        assert!(created["subscriptionFilter"].is_object(), "{created}");
        let topic = created["subscription"].as_str().unwrap().to_owned();
        consumers.push((gateway.consumer(&topic, "subA").await, topic, expected));
    }
    for kind in ["temperature", "pressure", "humidity"] {
        gateway.measure(&device, kind, 1).await;
    }
    post(&gateway, ALARMS, alarm(&device, "temperature", "MAJOR")).await;
    post(&gateway, EVENTS, event(&device, "pressure", "x")).await;
    for (consumer, topic, expected) in &mut consumers {
        for name in expected.split(' ') {
            assert_eq!(consumer.receive().await.description, format!("/edge/{name}/{device}"), "{topic}");
        }
    }
    assert_eq!(drain_all(consumers.iter_mut().map(|(consumer, ..)| consumer)).await, []);
}

// Notifications 2.0, "Creating subscriptions": an application discovers new managed objects through a tenant
// subscription, and then subscribes to them.
#[tokio::test]
async fn an_application_discovers_new_objects_and_subscribes_to_them() {
    let gateway = Gateway::shared().await;
    gateway.subscribe(&tenant_subscription("discovery", &["managedobjects"])).await;
    let mut consumer = gateway.consumer("discovery", "app").await;
    let device = gateway.device("pump").await;
    let found = consumer.receive().await;
    assert_eq!((summary(&found), &found.json()["name"]), (format!("managedobjects/{device} CREATE"), &json!("pump")));
    let id = found.description.rsplit('/').next().unwrap();
    gateway.subscribe(&object_subscription("discovery", id, &["managedobjects", "events"])).await;
    post(&gateway, EVENTS, event(&device, "t", "x")).await;
    gateway.put(&format!("{OBJECTS}/{device}"), &json!({"name": "pump 1"})).await.expect(200);
    for expected in [format!("events/{device} CREATE"), format!("managedobjects/{device} UPDATE")] {
        assert_eq!(summary(&consumer.receive().await), expected);
    }
    assert_eq!(consumer.drain().await, []);
}

// Notifications 2.0, "Consumers and tokens": "Notification order is preserved from the point of view of any given
// device sending in REST […] API requests", regardless of concurrent requests from other devices.
#[tokio::test]
async fn notifications_keep_the_order_of_each_device() {
    const DEVICES: usize = 6;
    const REQUESTS: usize = 30;
    let gateway = Gateway::shared().await;
    gateway.subscribe(&tenant_subscription("Sub1", &["measurements", "events", "alarms"])).await;
    let mut exclusive = gateway.consumer("Sub1", "alone").await;
    let token = gateway.shared_token("Sub1", "crew").await;
    let (mut a, mut b) =
        (gateway.shared_consumer(&token, "a").await.unwrap(), gateway.shared_consumer(&token, "b").await.unwrap());
    let mut devices = Vec::new();
    for _ in 0..DEVICES {
        devices.push(gateway.device("pump").await);
    }
    let send = async |device: &str| {
        for number in 0..REQUESTS {
            let (path, mut body) = match number % 3 {
                0 => (MEASUREMENTS, measurement(device, "t", 1)),
                1 => (EVENTS, event(device, "t", "x")),
                _ => (ALARMS, alarm(device, &number.to_string(), "MAJOR")),
            };
            body["number"] = json!(number);
            gateway.post(path, &body).await.expect(201);
        }
    };
    futures_util::future::join_all(devices.iter().map(|device| send(device))).await;

    let mut seen: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    let mut record = |frame: &Frame| {
        let body = frame.json();
        let numbers = seen.entry(body["source"]["id"].as_str().unwrap().to_owned()).or_default();
        numbers.push(body["number"].as_u64().unwrap());
    };
    for _ in 0..DEVICES * REQUESTS {
        record(&exclusive.receive().await);
    }
    receive_shared([&mut a, &mut b], DEVICES * REQUESTS).await.iter().flatten().for_each(record);
    let once: Vec<u64> = (0..REQUESTS as u64).collect();
    assert_eq!(seen.len(), DEVICES);
    assert!(seen.values().all(|numbers| *numbers == [&once[..], &once].concat()), "{seen:?}");
}

// Notifications 2.0, "Message backlog quota": one backlog for each topic, "shared by all consumers using the same
// topic". While it is full, "any API request […] that would be published onto that topic will receive HTTP response
// code 500", "the Cumulocity operational store will still be updated", and blind retries lead to duplicates there.
#[tokio::test]
async fn full_topic_fails_only_requests_that_publish_to_it() {
    let gateway = Gateway::with_config("[backlog]\nquota_bytes = 5000").await;
    let mut devices = Vec::new();
    for topic in ["Shared", "Twin", "Other"] {
        let device = gateway.device("pump").await;
        gateway.subscribe(&measurement_subscription(topic, &device)).await;
        devices.push(device);
    }
    let [shared, twin, other] = &devices[..] else { unreachable!() };
    let mut fast = gateway.consumer("Shared", "fast").await;
    gateway.consumer("Shared", "slow").await.close().await;
    gateway.consumer("Twin", "slow").await.close().await;
    // Use two-digit values, so that all messages have the same size.
    let mut full_at = Vec::new();
    for (device, topic) in [(shared, "Shared"), (twin, "Twin")] {
        let mut value = 10;
        while gateway.post_measurement(&measurement(device, "t", value)).await.status == 201 {
            value += 1;
        }
        gateway.post_measurement(&measurement(device, "t", value)).await.expect_error(500, topic);
        full_at.push(value);
    }
    let full_at = match full_at[..] {
        [with_two_consumers, with_one] if with_two_consumers == with_one => with_one,
        _ => panic!("a message must be stored once, regardless of the number of consumers: {full_at:?}"),
    };
    let accepted: Vec<u64> = (10..full_at).collect();
    assert!((5..50).contains(&accepted.len()), "{accepted:?}");
    for value in &accepted {
        assert_eq!(value_of(&fast.receive().await.json()), *value);
    }

    let with_mode = |mode: &str| {
        let call = gateway.post_measurement(&measurement(shared, "t", 99));
        call.header("X-Cumulocity-Processing-Mode", mode)
    };
    with_mode("TRANSIENT").await.expect_error(500, "Shared");
    let stored = async || {
        let path = format!("{MEASUREMENTS}?source={shared}&pageSize=100");
        let list = gateway.get(&path).await.expect(200).json();
        list["measurements"].as_array().unwrap().iter().rev().map(value_of).collect::<Vec<_>>()
    };
    assert_eq!(
        stored().await,
        [&accepted[..], &[full_at, full_at]].concat(),
        "the failed request and its retry are both stored"
    );
    with_mode("QUIESCENT").await.expect_error(500, "Shared");
    // Requests that do not publish to the full topic are unaffected.
    post(&gateway, EVENTS, event(shared, "t", "x")).await;
    gateway.measure(other, "t", 1).await;
    gateway.measure(&gateway.device("unsubscribed").await, "t", 1).await;

    // The slow consumer receives all accepted messages in order.
    let mut slow = gateway.reconnect("Shared", "slow").await;
    for value in &accepted {
        assert_eq!(value_of(&slow.receive().await.json()), *value);
    }
    assert_eq!(drain_all([&mut slow, &mut fast]).await, [], "requests that got 500 cause no notifications");
    eventually("the topic has free space", async || {
        (gateway.post_measurement(&measurement(shared, "t", 99)).await.status == 201).then_some(())
    })
    .await;
    for consumer in [&mut slow, &mut fast] {
        assert_eq!(value_of(&consumer.receive().await.json()), 99);
    }
    gateway.post_measurement(&measurement(twin, "t", 99)).await.expect_error(500, "Twin");
}
