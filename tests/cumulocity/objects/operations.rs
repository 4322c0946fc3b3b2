//! Operations: status updates, and listing by agent.

use super::*;

#[tokio::test]
async fn failure_reason_is_kept_only_while_failed() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let number: u64 = device.parse().unwrap();
    let new = json!({"deviceId": number, "description": 5, "c8y_Restart": {}});
    let created = gateway.post(OPERATIONS, &new).await.expect(201).json();
    assert_eq!((&created["deviceId"], &created["description"]), (&json!(device), &json!("5")));
    let path = format!("{OPERATIONS}/{}", id(&created));
    for (patch, status, reason) in [
        (json!({"status": "SUCCESSFUL"}), "SUCCESSFUL", None),
        (json!({"status": "PENDING"}), "PENDING", None),
        (json!({"status": "FAILED", "failureReason": 7}), "FAILED", Some("7")),
        (json!({"status": "FAILED", "deviceName": "x", "id": "1", "self": "x"}), "FAILED", Some("7")),
        (json!({"status": "EXECUTING", "deviceId": null}), "EXECUTING", None),
    ] {
        let changed = gateway.put(&path, &patch).await.expect(200).json();
        assert_eq!(
            (changed["status"].as_str(), changed["deviceName"].as_str()),
            (Some(status), Some("pump")),
            "{patch}"
        );
        assert_eq!(changed.get("failureReason").and_then(Value::as_str), reason, "{patch}");
        assert_eq!(gateway.get(&path).await.expect(200).json(), changed);
    }
    for (query, status) in [("status=executing", 422), ("status=EXECUTING,OPEN", 422), ("bulkOperationId=1", 422)] {
        gateway.get(&format!("{OPERATIONS}?{query}")).await.expect_error(status, query.split('=').next().unwrap());
    }
    for (query, count) in
        [("status=&fragmentType=&deviceId=&agentId=&source=1", 1), ("deviceId=1", 0), ("deviceId=x", 0)]
    {
        let page = gateway.get(&format!("{OPERATIONS}?{query}")).await.expect(200).json();
        assert_eq!(ids(&page, "operations").len(), count, "{query}");
    }
}

// A device below two agents belongs to the nearer one.
#[tokio::test]
async fn agent_lists_only_its_own_operations() {
    let gateway = Gateway::shared().await;
    let (mut devices, mut names_by_id) = (Vec::new(), std::collections::HashMap::new());
    for (name, is_agent) in [("agent", true), ("child", false), ("inner", true), ("deep", false), ("other", true)] {
        let mut object = json!({"name": name, "c8y_IsDevice": {}});
        if is_agent {
            object["com_cumulocity_model_Agent"] = json!({});
        }
        let device = gateway.post("/inventory/managedObjects", &object).await.expect(201).json();
        let created = gateway.post(OPERATIONS, &operation(id(&device))).await.expect(201).json();
        names_by_id.insert(id(&created).to_owned(), name);
        devices.push(id(&device).to_owned());
    }
    let [agent, child, inner, deep, other] = &devices[..] else { unreachable!() };
    for (parent, device) in [(agent, child), (child, inner), (inner, deep)] {
        let link = json!({"managedObject": {"id": device}});
        gateway.post(&format!("/inventory/managedObjects/{parent}/childDevices"), &link).await.expect(201);
    }
    let found = async |query: &str| {
        let page = gateway.get(&format!("{OPERATIONS}?{query}")).await.expect(200).json();
        ids(&page, "operations").into_iter().map(|id| names_by_id[id]).collect::<Vec<_>>().join(" ")
    };
    for (query, expected) in [
        (format!("agentId={agent}"), "agent child"),
        (format!("agentId={agent}&revert=true&dateFrom=2020-01-01&status=PENDING"), "child agent"),
        (format!("agentId={inner}"), "inner deep"),
        (format!("agentId={other}"), "other"),
        ("agentId=1".to_owned(), ""),
        ("agentId=x".to_owned(), ""),
        (format!("agentId={agent}&deviceId={child}"), "child"),
        (format!("agentId={agent}&deviceId={deep}"), ""),
    ] {
        assert_eq!(found(&query).await, expected, "{query}");
    }
    let serial = json!({"type": "c8y_Serial", "externalId": "SN 1"});
    let external_ids = format!("/identity/globalIds/{child}/externalIds");
    gateway.post(&external_ids, &serial).await.expect(201);
    let page = gateway.get(&format!("{OPERATIONS}?agentId={agent}")).await.expect(200).json();
    for (operation, device) in page["operations"].as_array().unwrap().iter().zip([agent, child]) {
        let own = gateway.get(&format!("/identity/globalIds/{device}/externalIds")).await.expect(200).json();
        assert_eq!(operation["deviceExternalIDs"], own);
    }
    let page = gateway.get(&format!("{OPERATIONS}?deviceId={child}")).await.expect(200).json();
    assert_eq!(page["operations"][0].get("deviceExternalIDs"), None);

    gateway.delete(&format!("{OPERATIONS}?agentId={agent}&deviceId={deep}")).await.expect(204);
    gateway.delete(&format!("{OPERATIONS}?agentId={agent}")).await.expect(204);
    assert_eq!(found("").await, "inner deep other");
}
