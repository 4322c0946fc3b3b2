//! Device registration, as seen by the administrator and by the device that requests credentials.

use serde_json::{Value, json};

use crate::harness::{Gateway, PASSWORD, TestRequest, alarm, event, measurement, operation};

const REQUESTS: &str = "/devicecontrol/newDeviceRequests";

fn request_credentials(gateway: &Gateway, request: &Value) -> TestRequest {
    gateway.post("/devicecontrol/deviceCredentials", request).user("devicebootstrap", PASSWORD)
}

async fn status(gateway: &Gateway, id: &str) -> Value {
    gateway.get(&format!("{REQUESTS}/{id}")).await.expect(200).json()["status"].clone()
}

/// Announces a device, accepts it, and returns its credentials.
async fn register(gateway: &Gateway, id: &str) -> Value {
    gateway.post(REQUESTS, &json!({"id": id})).await.expect(201);
    request_credentials(gateway, &json!({"id": id})).await.expect_error(404, "no credentials for this device yet");
    gateway.put(&format!("{REQUESTS}/{id}"), &json!({"status": "ACCEPTED"})).await.expect(200);
    request_credentials(gateway, &json!({"id": id})).await.expect(201).json()
}

/// Asserts that a user without roles can use the device that it owns, and no other.
async fn assert_owner_needs_no_role(gateway: &Gateway, own: &str, user: &str, password: &str) {
    let other = gateway.device("other").await;
    for (device, allowed) in [(own, true), (&*other, false)] {
        let call = |method: &str, path: &str, body: Value| {
            let call = gateway.call(method, path).header("Accept", "application/json");
            if body.is_null() { call } else { call.json(&body) }
        };
        let mut paths = Vec::new();
        for (path, body) in [
            ("/measurement/measurements", measurement(device, "t", 2)),
            ("/event/events", event(device, "t", "x")),
            ("/alarm/alarms", alarm(device, "t", "MAJOR")),
            ("/devicecontrol/operations", operation(device)),
        ] {
            let response = call("POST", path, body.clone()).user(user, password).await;
            assert_eq!(response.status, if allowed { 201 } else { 403 }, "{path}: {}", response.text());
            let object_json = if allowed { response } else { call("POST", path, body).await.expect(201) }.json();
            paths.push(format!("{path}/{}", object_json["id"].as_str().unwrap()));
        }
        let object = format!("/inventory/managedObjects/{device}");
        let ids = format!("/identity/globalIds/{device}/externalIds");
        let external = json!({"type": "t", "externalId": device});
        let children = format!("{object}/childDevices");
        for (method, path, body) in [
            ("GET", &*paths[0], Value::Null),
            ("GET", &paths[1], Value::Null),
            ("GET", &paths[2], Value::Null),
            ("GET", &paths[3], Value::Null),
            ("PUT", &paths[1], json!({"text": "y"})),
            ("PUT", &paths[2], json!({"status": "CLEARED"})),
            ("PUT", &paths[3], json!({"status": "EXECUTING"})),
            ("PUT", &format!("{}/binaries", paths[1]), json!({})),
            ("GET", &format!("{}/binaries", paths[1]), Value::Null),
            ("GET", &format!("/event/events?source={device}"), Value::Null),
            ("GET", &format!("/devicecontrol/operations?deviceId={device}"), Value::Null),
            ("GET", &format!("/devicecontrol/operations?agentId={device}"), Value::Null),
            ("GET", &format!("/alarm/alarms/count?source={device}"), Value::Null),
            (
                "GET",
                &format!("/measurement/measurements/series?source={device}&dateFrom=2026-01-01&dateTo=2027-01-01"),
                Value::Null,
            ),
            ("PUT", &object, json!({"x": 1})),
            ("POST", "/alarm/alarms/upsert", alarm(device, "u", "MINOR")),
            ("POST", &ids, external),
            ("GET", &ids, Value::Null),
            ("POST", &children, json!({"name": "c", "externalIds": [{"type": "c", "externalId": device}]})),
        ] {
            let response = call(method, path, body).user(user, password).await;
            assert_eq!(response.status != 403, allowed, "{method} {path}: {} {}", response.status, response.text());
            assert!(!allowed || response.status < 300, "{method} {path}: {} {}", response.status, response.text());
        }
        // The user never owns the child, so the link is forbidden in both cases.
        let foreign = json!({"managedObject": {"id": other}});
        gateway.post(&children, &foreign).user(user, password).await.expect_error(403, "ROLE_INVENTORY_ADMIN");
        if !allowed {
            gateway.delete(&object).user(user, password).await.expect_error(403, "ROLE_INVENTORY_ADMIN");
        }
    }
    for (path, reason) in [
        ("/measurement/measurements", "ROLE_MEASUREMENT_READ"),
        ("/event/events", "ROLE_EVENT_READ"),
        ("/alarm/alarms", "ROLE_ALARM_READ"),
        ("/devicecontrol/operations", "ROLE_DEVICE_CONTROL_READ"),
    ] {
        gateway.get(path).user(user, password).await.expect_error(403, reason);
    }
}

#[tokio::test]
async fn accepted_device_gets_a_user() {
    let mut gateway = Gateway::start().await;
    request_credentials(&gateway, &json!({"id": "p-1"})).await.expect_error(401, "Bad credentials");
    gateway.add_user("edge", "devicebootstrap", "ROLE_DEVICE_BOOTSTRAP").await;
    request_credentials(&gateway, &json!({"id": "p-1"})).await.expect_error(404, "no credentials for this device");

    let new_request = json!({"id": "p-1", "type": "pump", "groupId": 7, "customProperties": {"a": [1]}});
    let response = gateway.post(REQUESTS, &new_request).await.expect(201);
    let path = format!("{REQUESTS}/p-1");
    assert_eq!(response.header("location"), Some(&*format!("http://{}{path}", gateway.addr)));
    let created = response.json();
    for (name, value) in [
        ("id", json!("p-1")),
        ("status", json!("WAITING_FOR_CONNECTION")),
        ("type", json!("pump")),
        ("groupId", json!("7")),
        ("customProperties", json!({"a": [1]})),
        ("tenantId", json!("edge")),
        ("owner", json!("admin")),
    ] {
        assert_eq!(created[name], value, "{name}");
    }
    gateway.post(REQUESTS, &new_request).await.expect_error(422, "already");
    let accept = json!({"status": "ACCEPTED"});
    gateway.put(&path, &accept).await.expect_error(404, "WAITING_FOR_CONNECTION");

    for _ in 0..2 {
        request_credentials(&gateway, &json!({"id": "p-1"})).await.expect_error(404, "no credentials for this device");
        assert_eq!(status(&gateway, "p-1").await, "PENDING_ACCEPTANCE");
    }
    gateway.restart().await;
    gateway.put(&path, &json!({"status": "BLOCKED"})).await.expect_error(422, "ACCEPTED");
    gateway.put(&path, &json!({})).await.expect_error(422, "status: is required");
    assert_eq!(gateway.put(&path, &accept).await.expect(200).json()["status"], "ACCEPTED");
    gateway.put(&path, &accept).await.expect_error(404, "ACCEPTED");

    // The credentials are returned even without an `Accept` header, because they cannot be requested again.
    let credentials = gateway.call("POST", "/devicecontrol/deviceCredentials").json(&json!({"id": "p-1"}));
    let credentials = credentials.user("devicebootstrap", PASSWORD).await.expect(201).json();
    assert_eq!((&credentials["tenantId"], &credentials["username"]), (&json!("edge"), &json!("device_p-1")));
    request_credentials(&gateway, &json!({"id": "p-1"})).await.expect_error(404, "no credentials for this device");
    gateway.get(&path).await.expect_error(404, "no request for this device");

    // The device creates its managed object and sends data.
    let (user, password) = ("edge/device_p-1", credentials["password"].as_str().unwrap());
    let device = gateway.post("/inventory/managedObjects", &json!({"name": "p-1", "c8y_IsDevice": {}}));
    let device = device.user(user, password).await.expect(201).json();
    assert_eq!(device["owner"], "device_p-1");
    let id = device["id"].as_str().unwrap();
    let external = json!({"type": "c8y_Serial", "externalId": "p-1"});
    let identity = format!("/identity/globalIds/{id}/externalIds");
    gateway.post(&identity, &external).user(user, password).await.expect(201);
    gateway.get("/identity/externalIds/c8y_Serial/p-1").user(user, password).await.expect(200);
    gateway.post_measurement(&measurement(id, "t", 1)).user(user, password).await.expect(201);
    gateway.post("/event/events", &event(id, "t", "x")).user(user, password).await.expect(201);
    gateway.get("/user/edge/users").user(user, password).await.expect_error(403, "ROLE_USER_MANAGEMENT_ADMIN");
    assert_owner_needs_no_role(&gateway, id, user, password).await;

    // A device that has lost its password registers again.
    let new_credentials = register(&gateway, "p-1").await;
    let object = format!("/inventory/managedObjects/{id}");
    gateway.get(&object).user(user, password).await.expect_error(401, "Bad credentials");
    gateway.get(&object).user(user, new_credentials["password"].as_str().unwrap()).await.expect(200);
}

#[tokio::test]
async fn device_requests_are_listed_validated_and_deleted() {
    let gateway = Gateway::with_config("[limits]\nusers_per_tenant = 3\n").await;
    gateway.add_user("edge", "devicebootstrap", "ROLE_DEVICE_BOOTSTRAP").await;
    for id in ["", "a b", "a/b", "a\\b", "a+b", "a$b", "a:b", "a\u{7}", &"x".repeat(249)] {
        gateway.post(REQUESTS, &json!({"id": id})).await.expect_error(422, "id: must be short");
    }
    gateway.post(REQUESTS, &json!({})).await.expect_error(422, "id: is required");
    for id in [json!("a"), json!(5), json!("ü")] {
        gateway.post(REQUESTS, &json!({"id": id})).await.expect(201);
    }
    gateway.post(REQUESTS, &json!({"id": "d"})).await.expect_error(422, "limits.users_per_tenant");
    let list = gateway.get(&format!("{REQUESTS}?pageSize=2&withTotalPages=true")).await.expect(200).json();
    assert_eq!(list["newDeviceRequests"].as_array().unwrap().len(), 2);
    assert_eq!(list["statistics"]["totalPages"], 2);
    gateway.delete(&format!("{REQUESTS}/%C3%BC")).await.expect(204);
    gateway.delete(&format!("{REQUESTS}/%C3%BC")).await.expect_error(404, "no request for this device");

    // Accepting a device requires the security token that it sent.
    let request = json!({"id": "a", "securityToken": "1234"});
    request_credentials(&gateway, &request).await.expect_error(404, "no credentials for this device");
    let accept =
        |token: Value| gateway.put(&format!("{REQUESTS}/a"), &json!({"status": "ACCEPTED", "securityToken": token}));
    let accept_all = async || gateway.post(&format!("{REQUESTS}/acceptAll"), &json!({})).await.expect(200).json();
    assert_eq!(accept_all().await[0]["successful"], false);
    accept(Value::Null).await.expect_error(422, "securityToken");
    accept(json!("1235")).await.expect_error(422, "securityToken");
    accept(json!(1234)).await.expect(200);
    request_credentials(&gateway, &json!({"id": "a"})).await.expect_error(404, "no credentials for this device");
    request_credentials(&gateway, &request).await.expect(201);

    // The user limit applies too. The device can keep polling.
    request_credentials(&gateway, &json!({"id": "5"})).await.expect_error(404, "no credentials for this device");
    assert_eq!(accept_all().await, json!([{"id": "5", "successful": true}]));
    assert_eq!(accept_all().await, json!([]));
    request_credentials(&gateway, &json!({"id": "5"})).await.expect_error(422, "limits.users_per_tenant");
    let limit = async || gateway.get(&format!("{REQUESTS}/limit")).await.expect(200).json();
    assert_eq!(limit().await, json!({"isReached": true}));
    gateway.delete("/user/edge/users/device_a").await.expect(204);
    assert_eq!(limit().await, json!({"isReached": false}));
    request_credentials(&gateway, &json!({"id": "5"})).await.expect(201);

    // Another tenant has its own devices and bootstrap user.
    gateway.add_user("plant1", "devicebootstrap", "ROLE_DEVICE_BOOTSTRAP").await;
    gateway.post(REQUESTS, &json!({"id": "z"})).await.expect(201);
    let elsewhere = request_credentials(&gateway, &json!({"id": "z"})).user("plant1/devicebootstrap", PASSWORD);
    elsewhere.await.expect_error(404, "no credentials for this device");
    assert_eq!(status(&gateway, "z").await, "WAITING_FOR_CONNECTION");
}
