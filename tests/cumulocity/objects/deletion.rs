//! Deleting objects: by id, by filter, together with their device, and by retention.

use super::*;

#[tokio::test]
async fn measurements_are_deleted_by_id_and_by_filter() {
    let (gateway, device, mut consumer) = set_up_consumer(Gateway::start().await, &["measurements"]).await;
    let other = gateway.device("valve").await;
    for kind in ["t", "t", "u"] {
        gateway.measure(&device, kind, 1).await;
        assert_notification(&next_notification(&mut consumer).await, "measurements", &device, "CREATE");
    }
    gateway.measure(&other, "t", 1).await;
    let listed = async || {
        let list = gateway.get(MEASUREMENTS).await.expect(200).json();
        ids(&list, "measurements").into_iter().rev().map(str::to_owned).collect::<Vec<_>>()
    };
    let list = listed().await;
    gateway.delete(&format!("{MEASUREMENTS}/{}", list[0])).await.expect(204);
    let deleted = next_notification(&mut consumer).await;
    assert_notification(&deleted, "measurements", &device, "DELETE");
    assert_eq!(deleted.2, json!({"id": list[0]}));
    gateway
        .delete(&format!("{MEASUREMENTS}/{}", list[0]))
        .await
        .expect_error(404, "Finding measurement from database failed");
    gateway.delete(&format!("{MEASUREMENTS}?sourc={device}")).await.expect_error(422, "sourc");
    gateway.delete(&format!("{MEASUREMENTS}?source={device}&fragmentType=c8y_None")).await.expect(204);
    gateway.delete(&format!("{MEASUREMENTS}?source={device}&type=t&fragmentType=c8y_Reading")).await.expect(204);
    assert_eq!(listed().await, list[2..]);
    let many: Vec<_> = (0..2500).map(|n| measurement(&other, "v", n)).collect();
    gateway.post(MEASUREMENTS, &json!({"measurements": many})).await.expect(201);
    gateway.delete(&format!("{MEASUREMENTS}?source={other}&type=v")).await.expect(204);
    assert_eq!(listed().await, list[2..]);
    assert_eq!(consumer.drain().await, [], "a bulk delete sends no notification");
}

#[tokio::test]
async fn bulk_delete_requires_a_source_or_time_range() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    for (path, new) in [
        (MEASUREMENTS, measurement(&device, "t", 1)),
        (EVENTS, event(&device, "t", "x")),
        (ALARMS, alarm(&device, "t", "MAJOR")),
    ] {
        let api = path.split('/').nth(1).unwrap();
        let collection = path.rsplit('/').next().unwrap();
        gateway.post(path, &new).await.expect(201);
        for query in ["", "?type=t", "?revert=true"] {
            let refused = gateway.delete(&format!("{path}{query}")).await;
            assert_eq!(refused.json()["error"], format!("{api}/Unprocessable Entity"), "{path}{query}");
            refused.expect_error(422, "A source or a range of time is needed");
        }
        assert_eq!(gateway.get(path).await.expect(200).json()[collection].as_array().unwrap().len(), 1, "{path}");
        gateway.delete(&format!("{path}?dateFrom=1970-01-01")).await.expect(204);
        assert_eq!(gateway.get(path).await.expect(200).json()[collection], json!([]), "{path}");
    }
    gateway.post(OPERATIONS, &operation(&device)).await.expect(201);
    gateway.delete(OPERATIONS).await.expect(204);
    assert_eq!(gateway.get(OPERATIONS).await.expect(200).json()["operations"], json!([]));
}

// A type filter is evaluated against the type that the object had before it was deleted.
#[tokio::test]
async fn type_filter_applies_to_deletions() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let mut subscription = object_subscription("Sub1", &device, &["events", "measurements"]);
    subscription["subscriptionFilter"]["typeFilter"] = json!("'a'");
    gateway.subscribe(&subscription).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    for kind in ["b", "a"] {
        let event = gateway.post(EVENTS, &event(&device, kind, "x")).await.expect(201).json();
        let measured = gateway.measure(&device, kind, 1).await;
        gateway.delete(&format!("{EVENTS}/{}", id(&event))).await.expect(204);
        gateway.delete(&format!("{MEASUREMENTS}/{}", id(&measured))).await.expect(204);
    }
    for (api, action) in
        [("events", "CREATE"), ("measurements", "CREATE"), ("events", "DELETE"), ("measurements", "DELETE")]
    {
        assert_notification(&next_notification(&mut consumer).await, api, &device, action);
    }
}

#[tokio::test]
async fn deleting_a_device_silently_deletes_its_objects() {
    let (gateway, device, mut consumer) = set_up_consumer(Gateway::start().await, &["*"]).await;
    let other = gateway.device("valve").await;
    let objects = [
        (MEASUREMENTS, measurement(&device, "t", 1), measurement(&other, "t", 1)),
        (EVENTS, event(&device, "t", "x"), event(&other, "t", "x")),
        (ALARMS, alarm(&device, "t", "MAJOR"), alarm(&other, "t", "MAJOR")),
        (OPERATIONS, operation(&device), operation(&other)),
    ];
    let mut paths = Vec::new();
    for (path, of_device, of_other) in &objects {
        let created = gateway.post(path, of_device).await.expect(201).json();
        paths.push(format!("{path}/{}", id(&created)));
        gateway.post(path, of_other).await.expect(201);
    }
    gateway.delete(&format!("/inventory/managedObjects/{device}")).await.expect(204);
    let reasons = ["Finding measurement", "Finding event", "Finding alarm", "No operation for gid"];
    for (path, reason) in paths.iter().zip(reasons) {
        gateway.get(path).await.expect_error(404, reason);
    }
    for (path, of_device, _) in &objects {
        let collection = path.rsplit('/').next().unwrap();
        assert_eq!(ids(&gateway.get(path).await.expect(200).json(), collection).len(), 1, "{path}");
        let status = if *path == ALARMS { 404 } else { 422 };
        gateway.post(path, of_device).await.expect_error(status, "there is no managed object");
    }
    loop {
        let (description, action, _) = next_notification(&mut consumer).await;
        if action == "DELETE" {
            assert_eq!(description, format!("managedobjects/{device}"), "only the device's deletion is notified");
            break;
        }
    }
    eventually("the rows are deleted", async || {
        (gateway.metric("tidegate_objects_deleted_total").await >= 4.0).then_some(())
    })
    .await;
    assert_eq!(consumer.drain().await, []);
}

// `retention.*_days`: expired objects are deleted without notifications, and the others stay.
#[tokio::test]
async fn retention_deletes_expired_objects() {
    let days = |setup: GatewayBuilder, kind: &str| setup.env(&format!("TIDEGATE_RETENTION__{kind}_DAYS"), "30");
    let mut gateway = ["MEASUREMENTS", "EVENTS", "ALARMS"].into_iter().fold(Gateway::builder(), days).start().await;
    let device = gateway.device("pump").await;
    let at = |mut object: Value, time: &str| {
        object["time"] = json!(time);
        object
    };
    const OLD: &str = "2020-01-01T00:00:00.000Z";
    const FAR_FUTURE: &str = "2200-01-01T00:00:00.000Z";
    for (path, object) in [
        (MEASUREMENTS, at(measurement(&device, "t", 1), OLD)),
        (MEASUREMENTS, at(measurement(&device, "t", 2), FAR_FUTURE)),
        (EVENTS, at(event(&device, "t", "x"), OLD)),
        (EVENTS, at(event(&device, "t", "y"), FAR_FUTURE)),
        (ALARMS, at(alarm(&device, "open", "MAJOR"), OLD)),
        (ALARMS, at(alarm(&device, "cleared", "MAJOR"), OLD)),
        (OPERATIONS, operation(&device)),
    ] {
        gateway.post(path, &object).await.expect(201);
    }
    gateway.put(&format!("{ALARMS}?type=cleared"), &json!({"status": "CLEARED"})).await.expect(200);
    gateway.restart().await;
    let remaining = async |path: &str| {
        let page = gateway.get(path).await.expect(200).json();
        page[path.rsplit('/').next().unwrap()].as_array().unwrap().clone()
    };
    for (path, name, value) in [(MEASUREMENTS, "time", FAR_FUTURE), (EVENTS, "text", "y"), (ALARMS, "status", "ACTIVE")]
    {
        let one = eventually(path, async || <[Value; 1]>::try_from(remaining(path).await).ok()).await;
        assert_eq!(one[0][name], value, "{path}");
    }
    assert_eq!(remaining(OPERATIONS).await.len(), 1);
}

#[tokio::test]
async fn deleting_pending_operations_spares_one_that_just_started() {
    let gateway = Gateway::builder().env("TIDEGATE_FAULT", "slow-at:before-commit").start().await;
    let device = gateway.device("pump").await;
    for _ in 0..5 {
        let created = gateway.post(OPERATIONS, &operation(&device)).await.expect(201).json();
        let path = format!("{OPERATIONS}/{}", created["id"].as_str().unwrap());
        let begin = gateway.put(&path, &json!({"status": "EXECUTING"}));
        let (started, deleted) = tokio::join!(begin, gateway.delete(&format!("{OPERATIONS}?status=PENDING")));
        deleted.expect(204);
        assert_eq!(
            gateway.get(&path).await.status,
            started.status,
            "the operation either started and still exists, or was deleted first"
        );
    }
}
