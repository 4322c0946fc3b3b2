//! Events, alarms, operations, and the behaviour that all object types share (Cumulocity OpenAPI).

mod alarms;
mod deletion;
mod filters;
mod operations;

use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::harness::{
    Consumer, Gateway, GatewayBuilder, PASSWORD, TIME, alarm, event, eventually, measurement, object_subscription,
    operation, own_tenant,
};

const EVENTS: &str = "/event/events";
const ALARMS: &str = "/alarm/alarms";
const OPERATIONS: &str = "/devicecontrol/operations";
const MEASUREMENTS: &str = "/measurement/measurements";
const MODE: &str = "X-Cumulocity-Processing-Mode";

fn id(object: &Value) -> &str {
    object["id"].as_str().unwrap_or_else(|| panic!("no id in {object}"))
}

/// The ids on a page of a listing, in order.
fn ids<'a>(page: &'a Value, name: &str) -> Vec<&'a str> {
    page[name].as_array().unwrap_or_else(|| panic!("no {name} in {page}")).iter().map(id).collect()
}

/// Receives and acknowledges the next notification. Returns its description (without the tenant), action and body.
async fn next_notification(consumer: &mut Consumer) -> (String, String, Value) {
    let frame = consumer.receive().await;
    let description = frame.description.strip_prefix(&format!("/{}/", own_tenant())).unwrap().to_owned();
    (description, frame.action.clone(), frame.json())
}

#[track_caller]
fn assert_notification(notification: &(String, String, Value), api: &str, source: &str, action: &str) {
    assert_eq!((&*notification.0, &*notification.1), (&*format!("{api}/{source}"), action), "{}", notification.2);
}

/// Adds one device and a consumer of the device's `apis`.
async fn set_up_consumer(gateway: Gateway, apis: &[&str]) -> (Gateway, String, Consumer) {
    let device = gateway.device("pump").await;
    gateway.subscribe(&object_subscription("Sub1", &device, apis)).await;
    let consumer = gateway.consumer("Sub1", "subA").await;
    (gateway, device, consumer)
}

#[tokio::test]
async fn event_is_created_read_updated_and_deleted() {
    let (gateway, device, mut consumer) = set_up_consumer(Gateway::start().await, &["events"]).await;
    let mut new = event(&device, "c8y_Door", "open");
    new["c8y_Position"] = json!({"lat": 1.50});
    let response = gateway.post(EVENTS, &new).await.expect(201);
    let created_object = response.json();
    let path = format!("{EVENTS}/{}", id(&created_object));
    let url = format!("http://{}{path}", gateway.addr);
    assert_eq!((response.header("location"), &created_object["self"]), (Some(&*url), &json!(url)));
    let source = format!("http://{}/inventory/managedObjects/{device}", gateway.addr);
    assert_eq!(created_object["source"], json!({"id": device, "name": "pump", "self": source}));
    for name in ["type", "text", "time", "c8y_Position"] {
        assert_eq!(created_object[name], new[name]);
    }
    assert!(created_object["creationTime"].as_str().unwrap().ends_with('Z'));
    assert_eq!(gateway.get(&path).await.expect(200).json(), created_object);
    let created = next_notification(&mut consumer).await;
    assert_notification(&created, "events", &device, "CREATE");
    assert_eq!(created.2, created_object);

    let changed = gateway.put(&path, &json!({"text": "shut", "c8y_Position": null, "n": 1})).await.expect(200).json();
    assert_eq!((&changed["text"], changed.get("c8y_Position"), &changed["n"]), (&json!("shut"), None, &json!(1)));
    assert_eq!(
        (&changed["time"], &changed["creationTime"]),
        (&created_object["time"], &created_object["creationTime"])
    );
    assert_eq!(gateway.get(&path).await.expect(200).json(), changed);
    let updated = next_notification(&mut consumer).await;
    assert_notification(&updated, "events", &device, "UPDATE");
    assert_eq!(updated.2, changed);
    gateway.put(&path, &json!({"source": {"id": "1"}})).await.expect_error(422, "source: cannot be changed");
    for fixed in ["type", "time", "creationTime", "lastUpdated"] {
        gateway
            .put(&path, &json!({fixed: created_object[fixed]}))
            .await
            .expect_error(422, &format!("{fixed}: cannot be changed"));
    }
    // Sending back unchanged or null fields changes only `lastUpdated`.
    let read = json!({"id": id(&created_object), "self": created_object["self"], "source": created_object["source"], "text": null, "type": null});
    let mut touched = gateway.put(&path, &read).await.expect(200).json();
    assert!(touched["lastUpdated"].as_str() >= changed["lastUpdated"].as_str());
    assert_eq!(next_notification(&mut consumer).await.2, touched);
    touched["lastUpdated"] = changed["lastUpdated"].clone();
    assert_eq!(touched, changed);

    gateway.delete(&path).await.expect(204);
    let deleted = next_notification(&mut consumer).await;
    assert_notification(&deleted, "events", &device, "DELETE");
    assert_eq!(deleted.2, json!({"id": id(&created_object)}), "rejected updates send no notification");
    for call in [gateway.get(&path), gateway.put(&path, &json!({"text": "x"})), gateway.delete(&path)] {
        let refused = call.await;
        assert_eq!(refused.json()["error"], "event/Not Found");
        refused.expect_error(404, "Finding event from database failed");
    }
}

#[tokio::test]
async fn validation_errors_name_the_field() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let good =
        [(EVENTS, event(&device, "t", "x")), (ALARMS, alarm(&device, "t", "MAJOR")), (OPERATIONS, operation(&device))];
    let (invalid, unreadable) = ((422, "undefined/validationError"), (400, "Failed to parse JSON string"));
    for (path, name, value, (status, error), text) in [
        (
            EVENTS,
            "source",
            json!({"id": "1"}),
            (422, "event/Unprocessable Entity"),
            "source.id: there is no managed object",
        ),
        (ALARMS, "source", json!({"id": "1"}), (404, "inventory/Not Found"), "source.id: there is no managed object"),
        (
            OPERATIONS,
            "deviceId",
            json!("1"),
            (422, "devicecontrol/Unprocessable Entity"),
            "deviceId: there is no managed",
        ),
        (EVENTS, "time", json!("noon"), unreadable, "time: must be a date"),
        (ALARMS, "severity", json!("LOUD"), invalid, "severity: must be one of CRITICAL, MAJOR, MINOR, WARNING"),
        (OPERATIONS, "deviceId", json!("pump"), invalid, "deviceId: must be an id of decimal digits"),
    ] {
        let mut body = good.iter().find(|(collection_path, _)| *collection_path == path).unwrap().1.clone();
        body[name] = value;
        let refused = gateway.post(path, &body).await;
        assert_eq!(refused.json()["error"], error, "{path} {name}");
        refused.expect_error(status, text);
    }
    for (path, collection) in [(EVENTS, "events"), (ALARMS, "alarms"), (OPERATIONS, "operations")] {
        assert_eq!(gateway.get(path).await.expect(200).json()[collection], json!([]), "nothing was stored");
    }
}

#[tokio::test]
async fn bulk_creation_of_events_and_alarms_is_atomic() {
    let (gateway, device, mut consumer) = set_up_consumer(Gateway::shared().await, &["events", "alarms"]).await;
    let batch: Vec<_> = ["a", "b", "c"].iter().map(|text| event(&device, "t", text)).collect();
    let mut invalid_batch = json!({"events": batch});
    invalid_batch["events"][1]["time"] = json!("noon");
    gateway.post(EVENTS, &invalid_batch).await.expect_error(400, "events[1].time");
    invalid_batch["events"][1] = event("1", "t", "b");
    gateway.post(EVENTS, &invalid_batch).await.expect_error(422, "events[1].source.id");
    let created = gateway.post(EVENTS, &json!({"events": batch})).await.expect(201).json();
    assert_eq!(ids(&created, "events").len(), 3);
    for text in ["a", "b", "c"] {
        let notification = next_notification(&mut consumer).await;
        assert_notification(&notification, "events", &device, "CREATE");
        assert_eq!(notification.2["text"], text);
    }
    let media = "application/vnd.com.nsn.cumulocity.alarmcollection+json";
    let batch =
        json!({"alarms": [alarm(&device, "t", "MAJOR"), alarm(&device, "t", "MINOR"), alarm(&device, "u", "MINOR")]});
    let response =
        gateway.call("POST", ALARMS).header("Accept", media).body(media, batch.to_string()).await.expect(201);
    assert!(response.header("content-type").unwrap().starts_with(media));
    let created = response.json();
    let created = ids(&created, "alarms");
    assert!(created[0] == created[1] && created[1] != created[2], "{created:?}");
    for (action, count) in [("CREATE", 1), ("UPDATE", 2), ("CREATE", 1)] {
        let notification = next_notification(&mut consumer).await;
        assert_notification(&notification, "alarms", &device, action);
        assert_eq!(notification.2["count"], count);
    }
    assert_eq!(gateway.get(ALARMS).await.expect(200).json()["alarms"].as_array().unwrap().len(), 2);
}

#[tokio::test]
async fn operation_lifecycle() {
    let (gateway, device, mut consumer) = set_up_consumer(Gateway::start().await, &["operations"]).await;
    let mut new = operation(&device);
    new["status"] = json!("SUCCESSFUL");
    let response = gateway.post(OPERATIONS, &new).await.expect(201);
    let created_object = response.json();
    let path = format!("{OPERATIONS}/{}", id(&created_object));
    assert_eq!(response.header("location"), Some(&*format!("http://{}{path}", gateway.addr)));
    assert_eq!(
        (&created_object["status"], &created_object["deviceId"], &created_object["deviceName"]),
        (&json!("PENDING"), &json!(device), &json!("pump"))
    );
    assert_eq!((&created_object["description"], &created_object["c8y_Restart"]), (&json!("Restart"), &json!({})));
    assert!(created_object["creationTime"].as_str().unwrap().ends_with('Z'));
    assert_eq!(gateway.get(&path).await.expect(200).json(), created_object);
    let created = next_notification(&mut consumer).await;
    assert_notification(&created, "operations", &device, "CREATE");
    assert_eq!(created.2, created_object);

    gateway.put(&path, &json!({"status": "EXECUTING"})).await.expect(200);
    assert_notification(&next_notification(&mut consumer).await, "operations", &device, "UPDATE");
    let failed = json!({"status": "FAILED", "failureReason": "No power", "c8y_Restart": {"tries": 3}});
    let changed = gateway.put(&path, &failed).await.expect(200).json();
    for (name, value) in failed.as_object().unwrap() {
        assert_eq!(&changed[name], value);
    }
    assert_eq!(next_notification(&mut consumer).await.2, changed);
    let missing = "Following mandatory fields should be included: status";
    gateway.put(&path, &json!({"failureReason": "x"})).await.expect_error(422, missing);
    gateway.put(&path, &json!({"status": "DONE"})).await.expect_error(422, "PENDING, EXECUTING, SUCCESSFUL, FAILED");
    gateway
        .put(&path, &json!({"status": "FAILED", "deviceId": "1"}))
        .await
        .expect_error(422, "deviceId: cannot be changed");
    gateway.delete(&path).await.expect_error(405, "GET, PUT");
    let refused = gateway.put(&format!("{OPERATIONS}/1"), &json!({"status": "FAILED"})).await;
    assert_eq!(refused.json()["error"], "devicecontrol/Not Found");
    refused.expect_error(404, "Finding device data from database failed : No operation for gid '1'!");
    gateway.delete(&format!("{OPERATIONS}?deviceId={device}&status=FAILED")).await.expect(204);
    gateway.get(&path).await.expect_error(404, "No operation for gid");
    assert_eq!(consumer.drain().await, [], "a bulk delete sends no notification");
}

#[tokio::test]
async fn lists_have_the_documented_filters_and_order() {
    let gateway = Gateway::shared().await;
    let (pump, valve) = (gateway.device("pump").await, gateway.device("valve").await);
    let post = async |path: &str, object: Value| id(&gateway.post(path, &object).await.expect(201).json()).to_owned();
    let with = |mut object: Value, name: &str, value: Value| {
        object[name] = value;
        object
    };
    let day = |day: u32| json!(format!("2026-11-{day:02}T12:00:00Z"));
    let mut names_by_id = std::collections::HashMap::new();
    for (name, path, object) in [
        ("e1", EVENTS, with(event(&pump, "a", "x"), "time", day(1))),
        ("e3", EVENTS, with(with(event(&pump, "b", "x"), "time", day(3)), "c8y_P", json!("here"))),
        ("e2", EVENTS, with(with(event(&valve, "a", "x"), "time", day(2)), "c8y_P", json!({"c8y_Q": 1}))),
        ("a1", ALARMS, with(alarm(&pump, "a", "MAJOR"), "time", day(1))),
        ("a3", ALARMS, with(with(alarm(&pump, "b", "MINOR"), "time", day(3)), "status", json!("CLEARED"))),
        ("a2", ALARMS, with(with(alarm(&valve, "c", "MAJOR"), "time", day(2)), "status", json!("ACKNOWLEDGED"))),
        ("o1", OPERATIONS, operation(&pump)),
        ("o2", OPERATIONS, with(operation(&valve), "c8y_Firmware", json!({"version": 1}))),
        ("o3", OPERATIONS, operation(&pump)),
    ] {
        names_by_id.insert(post(path, object).await, name);
    }
    let executing = names_by_id.iter().find(|(_, name)| **name == "o3").unwrap().0;
    gateway.put(&format!("{OPERATIONS}/{executing}"), &json!({"status": "EXECUTING"})).await.expect(200);
    for (path, query, expected) in [
        (EVENTS, String::new(), "e3 e2 e1"),
        (EVENTS, format!("source={pump}"), "e3 e1"),
        (EVENTS, "type=a".to_owned(), "e2 e1"),
        (EVENTS, "dateFrom=2026-11-02T12:00:00Z".to_owned(), "e3 e2"),
        (EVENTS, "dateTo=2026-11-02".to_owned(), "e1"),
        (EVENTS, "dateFrom=2026-11-01&dateTo=2026-11-03&revert=true".to_owned(), "e1 e2"),
        (EVENTS, "createdFrom=2026-01-01".to_owned(), "e3 e2 e1"),
        (EVENTS, "createdTo=2020-01-01".to_owned(), ""),
        (EVENTS, "lastUpdatedTo=2020-01-01".to_owned(), ""),
        (EVENTS, "fragmentType=c8y_P".to_owned(), "e3 e2"),
        (EVENTS, "fragmentType=c8y_Q".to_owned(), ""),
        (EVENTS, "fragmentType=c8y_P&fragmentValue=here".to_owned(), "e3"),
        (ALARMS, String::new(), "a3 a2 a1"),
        (ALARMS, format!("source={valve}"), "a2"),
        (ALARMS, "type=a,c".to_owned(), "a2 a1"),
        (ALARMS, "severity=MAJOR,CRITICAL".to_owned(), "a2 a1"),
        (ALARMS, "status=ACTIVE,CLEARED".to_owned(), "a3 a1"),
        (ALARMS, "resolved=true".to_owned(), "a3"),
        (ALARMS, "resolved=false&severity=MAJOR&dateTo=2026-11-02".to_owned(), "a1"),
        (OPERATIONS, String::new(), "o1 o2 o3"),
        (OPERATIONS, "revert=true".to_owned(), "o3 o2 o1"),
        (OPERATIONS, format!("deviceId={pump}"), "o1 o3"),
        (OPERATIONS, format!("agentId={pump}&status=PENDING"), "o1"),
        (OPERATIONS, "status=EXECUTING,PENDING&fragmentType=c8y_Firmware".to_owned(), "o2"),
        (OPERATIONS, "dateFrom=2020-01-01&revert=true".to_owned(), "o3 o2 o1"),
        (OPERATIONS, "dateTo=2020-01-01".to_owned(), ""),
    ] {
        let collection = path.rsplit('/').next().unwrap();
        let page = gateway.get(&format!("{path}?pageSize=50&{query}")).await.expect(200).json();
        let found: Vec<_> = ids(&page, collection).into_iter().map(|id| names_by_id[id]).collect();
        assert_eq!(found.join(" "), expected, "{path}?{query}");
    }
    let page = gateway.get(&format!("{EVENTS}?pageSize=2&withTotalPages=true&withTotalElements=true")).await.json();
    assert_eq!(page["statistics"], json!({"currentPage": 1, "pageSize": 2, "totalPages": 2, "totalElements": 3}));
    assert!(page["next"].is_string());
    for (path, query, field) in [
        (EVENTS, "fragmentValue=x", "fragmentValue"),
        (EVENTS, "lastUpdatedFrom=noon", "lastUpdatedFrom"),
        (OPERATIONS, "status=DONE", "status"),
        (OPERATIONS, "bulkOperationId=1", "bulkOperationId"),
    ] {
        gateway.get(&format!("{path}?{query}")).await.expect_error(422, field);
    }
}

// Cumulocity OpenAPI, "Processing mode". On the platform, subscriptions are notified in every mode, and the responses
// are the same.
#[tokio::test]
async fn processing_mode_decides_whether_an_object_is_stored() {
    let (gateway, device, mut consumer) =
        set_up_consumer(Gateway::shared().await, &["events", "measurements", "alarms", "operations", "managedobjects"])
            .await;
    let object = format!("/inventory/managedObjects/{device}");
    let objects = [
        (MEASUREMENTS, measurement(&device, "t", 1), "measurements"),
        (EVENTS, event(&device, "t", "x"), "events"),
        (ALARMS, alarm(&device, "t", "MAJOR"), "alarms"),
        (OPERATIONS, operation(&device), "operations"),
    ];
    for (path, new, collection) in &objects {
        for (mode, stored) in [("TRANSIENT", false), ("CEP", false), ("PERSISTENT", true), ("QUIESCENT", true)] {
            let mut new = new.clone();
            new["c8y_Mode"] = json!(mode);
            let response = gateway.post(path, &new).header(MODE, mode).await.expect(201);
            let created = response.json();
            assert!(response.header("location").unwrap().ends_with(&format!("{path}/{}", id(&created))));
            let found = gateway.get(&format!("{path}/{}", id(&created))).await.status;
            assert_eq!(found, if stored { 200 } else { 404 }, "{path} {mode}");
            // Only the first stored alarm changes the device's alarm counts; the second is de-duplicated.
            if *path == ALARMS && mode == "PERSISTENT" {
                assert_notification(&next_notification(&mut consumer).await, "managedobjects", &device, "UPDATE");
            }
            let is_repeat = *path == ALARMS && mode == "QUIESCENT";
            let notification = next_notification(&mut consumer).await;
            assert_notification(&notification, collection, &device, if is_repeat { "UPDATE" } else { "CREATE" });
            assert_eq!(notification.2["c8y_Mode"], if is_repeat { "PERSISTENT" } else { mode });
        }
        gateway.post(path, new).header(MODE, "EAGER").await.expect_error(422, MODE);
    }
    let created = gateway.post(EVENTS, &event(&device, "t", "x")).await.expect(201).json();
    assert_notification(&next_notification(&mut consumer).await, "events", &device, "CREATE");
    let path = format!("{EVENTS}/{}", id(&created));
    for (mode, stored) in [("TRANSIENT", false), ("QUIESCENT", true), ("CEP", false)] {
        let changed = gateway.put(&path, &json!({"text": mode})).header(MODE, mode).await.expect(200).json();
        assert_eq!(changed["text"], mode);
        let text = gateway.get(&path).await.expect(200).json()["text"].clone();
        assert_eq!(text == mode, stored, "{mode}: {text}");
        assert_eq!(next_notification(&mut consumer).await.2["text"], mode);
    }
    gateway.delete(&path).header(MODE, "TRANSIENT").await.expect(204);
    assert_notification(&next_notification(&mut consumer).await, "events", &device, "DELETE");
    gateway.delete(&format!("{EVENTS}?source={device}")).header(MODE, "TRANSIENT").await.expect(204);
    gateway.get(&path).await.expect(200);
    gateway.delete(&path).header(MODE, "QUIESCENT").await.expect(204);
    assert_notification(&next_notification(&mut consumer).await, "events", &device, "DELETE");
    gateway.get(&path).await.expect_error(404, "Finding event");

    for (field, mode) in [("a", "TRANSIENT"), ("b", "QUIESCENT"), ("c", "CEP")] {
        gateway.put(&object, &json!({field: 1})).header(MODE, mode).await.expect(200);
        assert_eq!(next_notification(&mut consumer).await.2[field], 1);
    }
    gateway.put(&object, &json!({"d": 1})).await.expect(200);
    let last = next_notification(&mut consumer).await.2;
    assert_eq!((last.get("a"), &last["b"], last.get("c"), &last["d"]), (None, &json!(1), None, &json!(1)));
}

// As go-c8y-cli's documentation warns, with `*` an alarm is delivered under both of its API names, and each copy must
// be acknowledged (Notifications 2.0, "Notification message header and content": clients "must accept and acknowledge
// every message").
#[tokio::test]
async fn wildcard_delivers_alarms_and_events_twice() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&object_subscription("Sub1", &device, &["*"])).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    gateway.post(ALARMS, &alarm(&device, "c", "MAJOR")).await.expect(201);
    gateway.post(EVENTS, &event(&device, "b", "x")).await.expect(201);
    let frames = consumer.take(5).await;
    let names: Vec<_> = frames.iter().map(|frame| frame.description.split('/').nth(2).unwrap()).collect();
    assert_eq!(names, ["managedobjects", "alarms", "alarmsWithChildren", "events", "eventsWithChildren"]);
    assert_ne!(frames[1].ack, frames[2].ack);
    for frame in frames.iter().filter(|frame| !frame.description.contains("alarmsWithChildren")) {
        consumer.ack(frame).await;
    }
    consumer.close().await;
    let mut reconnected = gateway.reconnect("Sub1", "subA").await;
    assert_eq!(reconnected.receive().await.description, format!("/edge/alarmsWithChildren/{device}"));
}

// c8y_api and pyc8y split a frame with `splitlines`, so the body must contain nothing that Python treats as a line
// break.
#[tokio::test]
async fn line_breaks_are_escaped_in_notifications() {
    let (gateway, device, mut consumer) =
        set_up_consumer(Gateway::shared().await, &["events", "alarms", "operations"]).await;
    let text = "a\u{2028}b\u{85}c\nd\u{2029}e\rf\u{b}g\u{1c}h";
    gateway.post(EVENTS, &event(&device, "t", text)).await.expect(201);
    let mut new_alarm = alarm(&device, "t", "MAJOR");
    new_alarm["text"] = json!(text);
    gateway.post(ALARMS, &new_alarm).await.expect(201);
    let mut new_operation = operation(&device);
    new_operation["description"] = json!(text);
    gateway.post(OPERATIONS, &new_operation).await.expect(201);
    for field in ["text", "text", "description"] {
        let frame = consumer.receive().await;
        assert!(
            !frame.body.contains(|c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}')),
            "{:?}",
            frame.body
        );
        assert_eq!(frame.json()[field], text);
    }
}

// Cumulocity OpenAPI: a POST or PUT without an `Accept` header gets no response body, in every API.
#[tokio::test]
async fn response_has_no_body_without_accept() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    for (path, new, patch) in [
        (EVENTS, event(&device, "t", "x"), json!({"text": "y"})),
        (ALARMS, alarm(&device, "t", "MAJOR"), json!({"text": "y"})),
        (OPERATIONS, operation(&device), json!({"status": "EXECUTING"})),
        (MEASUREMENTS, measurement(&device, "t", 1), Value::Null),
        ("/notification2/subscriptions", object_subscription("Sub1", &device, &["events"]), Value::Null),
    ] {
        let media = path.rsplit('/').next().unwrap().trim_end_matches('s');
        let vendor = format!("application/vnd.com.nsn.cumulocity.{media}+json");
        let bare = gateway.call("POST", path).header("Accept", "").json(&new).await.expect(201);
        assert!(bare.body.is_empty(), "POST {path}: {}", bare.text());
        let object_path = bare.header("location").unwrap().strip_prefix(&format!("http://{}", gateway.addr)).unwrap();
        // Clients read the id from the `Location` header.
        let created = gateway.get(object_path).await.expect(200).json();
        assert_eq!(object_path, format!("{path}/{}", id(&created)));
        if !patch.is_null() {
            let bare = gateway.call("PUT", object_path).header("Accept", "").json(&patch).await.expect(200);
            assert!(bare.body.is_empty(), "PUT {path}: {}", bare.text());
            let full = gateway.call("PUT", object_path).header("Accept", &vendor).json(&patch).await.expect(200);
            assert!(full.header("content-type").unwrap().starts_with(&vendor), "PUT {path}");
            assert_eq!(full.json()["id"], created["id"]);
            let full = gateway.call("POST", path).header("Accept", &vendor).json(&new).await.expect(201);
            assert!(full.header("content-type").unwrap().starts_with(&vendor), "POST {path}");
            assert!(full.json()["id"].is_string());
        }
    }
}

#[tokio::test]
async fn objects_are_protected_by_role_and_tenant() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.add_user("edge", "reader", "ROLE_EVENT_READ,ROLE_ALARM_READ,ROLE_DEVICE_CONTROL_READ").await;
    gateway.add_user("other", "admin", "*").await;
    let (reader, other) = (("edge/reader", PASSWORD), ("other/admin", PASSWORD));
    for (path, new, patch, role, not_found) in [
        (EVENTS, event(&device, "t", "x"), json!({"text": "y"}), "ROLE_EVENT_ADMIN", "Finding event"),
        (ALARMS, alarm(&device, "t", "MAJOR"), json!({"text": "y"}), "ROLE_ALARM_ADMIN", "Finding alarm"),
        (
            OPERATIONS,
            operation(&device),
            json!({"status": "EXECUTING"}),
            "ROLE_DEVICE_CONTROL_ADMIN",
            "No operation for gid",
        ),
    ] {
        let collection = path.rsplit('/').next().unwrap();
        let created = gateway.post(path, &new).await.expect(201).json();
        let object_path = format!("{path}/{}", id(&created));
        gateway.get(&object_path).user(reader.0, reader.1).await.expect(200);
        gateway.post(path, &new).user(reader.0, reader.1).await.expect_error(403, role);
        gateway.put(&object_path, &patch).user(reader.0, reader.1).await.expect_error(403, role);
        gateway.delete(path).user(reader.0, reader.1).await.expect_error(403, role);
        gateway.get(path).anonymous().await.expect_error(401, "Bad credentials");
        gateway.get(&object_path).user(other.0, other.1).await.expect_error(404, not_found);
        gateway.put(&object_path, &patch).user(other.0, other.1).await.expect_error(404, not_found);
        let status = if path == ALARMS { 404 } else { 422 };
        gateway.post(path, &new).user(other.0, other.1).await.expect_error(status, "there is no managed object");
        assert_eq!(gateway.get(path).user(other.0, other.1).await.expect(200).json()[collection], json!([]));
        gateway.delete(&format!("{path}?dateFrom=1970-01-01")).user(other.0, other.1).await.expect(204);
        gateway.get(&object_path).await.expect(200);
    }
}

// At `store.max_bytes` writes fail with 507. Deleting objects frees space.
#[tokio::test]
async fn full_store_rejects_events() {
    let gateway = Gateway::with_config("[store]\nmax_bytes = 1048576").await;
    let device = gateway.device("pump").await;
    let mut large = event(&device, "t", "x");
    large["note"] = json!("x".repeat(50_000));
    let mut responses = Vec::new();
    for _ in 0..30 {
        responses.push(gateway.post(EVENTS, &large).await);
    }
    let refused = responses.into_iter().find(|response| response.status != 201).expect("the store is full");
    refused.expect_error(507, "the store is full");
    gateway.delete(&format!("{EVENTS}?source={device}")).await.expect(204);
    gateway.post(EVENTS, &large).await.expect(201);
}
