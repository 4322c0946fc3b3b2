//! Query parameters of listings, in the forms that real clients send.

use super::*;

/// The `text` fields of a page, in order, joined by spaces.
async fn texts(gateway: &Gateway, path: &str, query: &str) -> String {
    let page = gateway.get(&format!("{path}?pageSize=50&{query}")).await.expect(200).json();
    let many = page[path.rsplit('/').next().unwrap()].as_array().unwrap();
    many.iter().map(|one| one["text"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn empty_and_misspelled_filters_behave_as_on_the_platform() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let at = |mut object: Value, text: &str, day: u32| {
        object["text"] = json!(text);
        object["time"] = json!(format!("2026-11-{day:02}T12:00:00Z"));
        object
    };
    let mut cleared = at(alarm(&device, "b", "MINOR"), "a2", 2);
    cleared["status"] = json!("CLEARED");
    for (path, object) in [
        (EVENTS, at(event(&device, "a,b", ""), "e1", 1)),
        (EVENTS, at(event(&device, "b", ""), "e3", 3)),
        (EVENTS, at(event(&device, "b", ""), "e2", 2)),
        (ALARMS, at(alarm(&device, "a", "MAJOR"), "a1", 1)),
        (ALARMS, cleared),
        (ALARMS, at(alarm(&device, "c", "MAJOR"), "a3", 3)),
    ] {
        gateway.post(path, &object).await.expect(201);
    }
    for (path, query, expected) in [
        (EVENTS, "source=&type=&fragmentType=&fragmentValue=&typ=x", "e3 e2 e1"),
        (EVENTS, "source=pump", ""),
        (EVENTS, "source=1", ""),
        (EVENTS, "type=a,b", "e1"),
        (EVENTS, "type=B", ""),
        (EVENTS, "type=b&type=a,b", "e3 e2"),
        // `revert` only applies together with a time range.
        (EVENTS, "revert=true", "e3 e2 e1"),
        (EVENTS, "revert=TRUE&dateFrom=2026-11-02", "e2 e3"),
        (EVENTS, "revert=true&createdFrom=2020-01-01", "e1 e2 e3"),
        (EVENTS, "revert=true&lastUpdatedTo=2100-01-01", "e1 e2 e3"),
        // A range with equal ends matches that instant.
        (EVENTS, "dateFrom=2026-11-02T12:00:00Z&dateTo=2026-11-02T12:00:00Z", "e2"),
        (EVENTS, "dateFrom=2026-11-03&dateTo=2026-11-02", ""),
        (ALARMS, "source=&type=&status=&severity=", "a3 a2 a1"),
        (ALARMS, "source=pump", ""),
        (ALARMS, "type=a,%20b", "a2 a1"),
        (ALARMS, "status=active", "a3 a1"),
        (ALARMS, "status=Active,cleared&severity=minor", "a2"),
        (ALARMS, "status=OVER", ""),
        (ALARMS, "severity=LOUD,MAJOR", "a3 a1"),
        (ALARMS, "resolved=false", "a3 a1"),
        (ALARMS, "resolved=yes", "a2"),
        (ALARMS, "resolved=true&status=ACTIVE", ""),
        (ALARMS, "revert=true", "a3 a2 a1"),
        (ALARMS, "revert=true&dateTo=2026-11-03", "a1 a2"),
    ] {
        assert_eq!(texts(&gateway, path, query).await, expected, "{path}?{query}");
    }
    for (query, count) in [("status=active", "2"), ("source=1", "0"), ("resolved=TRUE", "1"), ("severity=", "3")] {
        assert_eq!(gateway.get(&format!("{ALARMS}/count?{query}")).await.expect(200).text(), count, "{query}");
    }
}

#[tokio::test]
async fn with_source_parameters_include_children_by_kind() {
    let gateway = Gateway::shared().await;
    let mut ids = Vec::new();
    for name in ["top", "device", "below", "asset", "addition"] {
        let device = gateway.device(name).await;
        gateway.post(EVENTS, &event(&device, "t", name)).await.expect(201);
        let mut raised = alarm(&device, "t", "MAJOR");
        raised["text"] = json!(name);
        gateway.post(ALARMS, &raised).await.expect(201);
        ids.push(device);
    }
    for (parent, kind, child) in
        [(0, "childDevices", 1), (1, "childDevices", 2), (0, "childAssets", 3), (0, "childAdditions", 4)]
    {
        let link = json!({"managedObject": {"id": ids[child]}});
        gateway.post(&format!("/inventory/managedObjects/{}/{kind}", ids[parent]), &link).await.expect(201);
    }
    for path in [EVENTS, ALARMS] {
        for (name, expected) in [
            ("withSourceDevices", "below device top"),
            ("withSourceAssets", "asset top"),
            ("withSourceAdditions", "addition top"),
            ("withSourceChildren", "addition asset below device top"),
        ] {
            for (value, expected) in [("true", expected), ("false", "top")] {
                // All have the same time, so the one created last is listed first.
                let found = texts(&gateway, path, &format!("source={}&{name}={value}", ids[0])).await;
                assert_eq!(found, expected, "{path} {name}={value}");
            }
            for unknown in ["1", "pump"] {
                let refused = gateway.get(&format!("{path}?source={unknown}&{name}=true")).await;
                refused.expect_error(404, "there is no such managed object");
            }
            gateway.get(&format!("{path}?{name}=true")).await.expect_error(422, &format!("{name}: requires"));
        }
    }
    let clear = json!({"status": "CLEARED"});
    gateway.put(&format!("{ALARMS}?source=1&withSourceChildren=true"), &clear).await.expect(200);
    gateway.put(&format!("{ALARMS}?source={}&withSourceChildren=true", ids[1]), &clear).await.expect(200);
    assert_eq!(texts(&gateway, ALARMS, "resolved=true").await, "below device");
}

#[tokio::test]
async fn numbers_and_booleans_are_coerced_to_strings() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let number: u64 = device.parse().unwrap();
    for (path, new) in [(EVENTS, event(&device, "", "")), (ALARMS, alarm(&device, "", "MAJOR"))] {
        let mut new = new;
        (new["type"], new["text"], new["source"]) = (json!(42), json!(true), json!({"id": number}));
        (new["c8y_N"], new["gone"]) = (json!(5), Value::Null);
        let created = gateway.post(path, &new).await.expect(201).json();
        assert_eq!(
            (&created["type"], &created["text"], &created["source"]["id"]),
            (&json!("42"), &json!("true"), &json!(device))
        );
        assert_eq!((&created["c8y_N"], created.get("gone")), (&json!(5), None));
        assert_eq!(texts(&gateway, path, "type=42").await, "true");
        let changed = gateway.put(&format!("{path}/{}", id(&created)), &json!({"text": 1.50})).await.expect(200).json();
        assert_eq!(changed["text"], "1.5");
        (new["type"], new["text"]) = (json!(""), json!(""));
        let created = gateway.post(path, &new).await.expect(201).json();
        assert_eq!((&created["type"], &created["text"]), (&json!(""), &json!("")), "empty strings are accepted");
    }
}
