//! HTTP Basic authentication, tenant isolation, roles and CORS.

use serde_json::json;

use crate::harness::{Gateway, PASSWORD, TestRequest, measurement, measurement_subscription, raw_request};

// Cumulocity OpenAPI: 401 `security/Unauthorized`, 403 `security/Forbidden`, always `{error, message, info}`.
#[tokio::test]
async fn invalid_credentials_get_401() {
    let gateway = Gateway::start().await;
    for (user, password) in [
        ("edge/admin", "wrong"),
        ("edge/admin", ""),
        ("edge/nobody", PASSWORD),
        ("elsewhere/admin", PASSWORD),
        ("", PASSWORD),
        ("edge/", PASSWORD),
        ("/admin", PASSWORD),
        ("edge/admin/", PASSWORD),
    ] {
        let refused = gateway.get("/inventory/managedObjects/1").user(user, password).await;
        assert_eq!(refused.json()["error"], "security/Unauthorized", "{user}");
        refused.expect_error(401, "Bad credentials");
    }
    for (method, path) in [
        ("POST", "/inventory/managedObjects"),
        ("GET", "/measurement/measurements"),
        ("POST", "/measurement/measurements"),
        ("GET", "/notification2"),
        ("GET", "/notification2/subscriptions"),
        ("POST", "/notification2/subscriptions"),
        ("DELETE", "/notification2/subscriptions?context=tenant"),
        ("POST", "/notification2/token"),
        ("GET", "/platform"),
        ("GET", "/tenant/currentTenant"),
        ("GET", "/user/currentUser"),
        ("PUT", "/user/currentUser"),
        ("GET", "/user/roles"),
        ("GET", "/user/edge/users"),
        ("POST", "/user/edge/users"),
        ("DELETE", "/user/edge/users/admin"),
        ("GET", "/tidegate/v1/tenants"),
        ("POST", "/tidegate/v1/tenants"),
        ("DELETE", "/tidegate/v1/tenants/edge"),
    ] {
        gateway.call(method, path).anonymous().await.expect_error(401, "Bad credentials");
    }
    for (header, reason) in [
        ("Basic", "Bad credentials"),
        ("Basic !", "Bad credentials"),
        ("Basic YWJj", "Bad credentials"),
        ("Bearer x", "not valid for the REST API"),
        ("Basic //79", "Bad credentials"),
    ] {
        gateway.get("/notification2").anonymous().header("Authorization", header).await.expect_error(401, reason);
    }
}

// The Cumulocity web client sends `UseXBasic: true` to suppress the browser's login dialog.
#[tokio::test]
async fn use_x_basic_suppresses_the_challenge() {
    let gateway = Gateway::start().await;
    let refused = gateway.get("/notification2").anonymous().await.expect(401);
    assert!(refused.header("www-authenticate").unwrap().starts_with("Basic "));
    let refused = gateway.get("/notification2").anonymous().header("UseXBasic", "true").await.expect(401);
    assert_eq!(refused.header("www-authenticate"), None);
}

#[tokio::test]
async fn user_without_tenant_defaults_to_edge() {
    let gateway = Gateway::start().await;
    gateway.get("/notification2").user("edge/admin", PASSWORD).await.expect(200);
    gateway.get("/notification2").user("admin", PASSWORD).await.expect(200);
}

// curl sends UTF-8. Python's `requests`, and therefore c8y_api, sends Latin-1.
#[tokio::test]
async fn password_may_be_utf8_or_latin1() {
    let gateway = Gateway::start().await;
    let kim = json!({"userName": "kim", "password": "Grün-2026"});
    gateway.post("/user/edge/users", &kim).await.expect(201);
    for (credentials, status) in [
        ("ZWRnZS9raW06R3LDvG4tMjAyNg==", 200),
        ("ZWRnZS9raW06R3L8bi0yMDI2", 200),
        // "Grýn-2026"
        ("ZWRnZS9raW06R3L9bi0yMDI2", 401),
    ] {
        let call = gateway.get("/user/currentUser").anonymous();
        call.header("Authorization", &format!("Basic {credentials}")).await.expect(status);
    }
}

// Notifications 2.0, "Creating subscriptions" and "Creating tokens": both need ROLE_NOTIFICATION_2_ADMIN. The error
// names the missing role.
#[tokio::test]
async fn missing_role_gets_403_and_changes_nothing() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.add_user("edge", "reader", "ROLE_INVENTORY_READ,ROLE_MEASUREMENT_READ").await;
    let subscription = measurement_subscription("Sub1", &device);
    let object = format!("/inventory/managedObjects/{device}");
    let token = json!({"subscription": "Sub1", "subscriber": "subA"});
    for call in [
        gateway.post("/notification2/subscriptions", &subscription),
        gateway.get("/notification2/subscriptions"),
        gateway.get("/notification2"),
        gateway.delete("/notification2/subscriptions?context=tenant"),
        gateway.post("/notification2/token", &token),
        gateway.post("/inventory/managedObjects", &json!({})),
        gateway.put(&object, &json!({"name": "mine"})),
        gateway.delete(&object),
        gateway.post_measurement(&measurement(&device, "t", 1)),
        gateway.get("/metrics"),
        gateway.get("/user/edge/users"),
        gateway.get("/user/edge/users/reader"),
        gateway.post("/user/edge/users", &json!({"userName": "mine", "password": PASSWORD})),
        gateway.put("/user/edge/users/reader", &json!({"roles": ["ROLE_INVENTORY_ADMIN"]})),
        gateway.delete("/user/edge/users/admin"),
        gateway.get("/tidegate/v1/tenants"),
        gateway.post("/tidegate/v1/tenants", &json!({"id": "mine"})),
        gateway.delete("/tidegate/v1/tenants/edge"),
    ] {
        let refused = call.user("edge/reader", PASSWORD).await;
        assert_eq!(refused.json()["error"], "security/Forbidden");
        refused.expect_error(403, "Access is denied. This needs the role ROLE_");
    }
    // A dashboard can read metrics without any other permission.
    gateway.add_user("edge", "dashboard", "ROLE_TIDEGATE_METRICS_READ").await;
    gateway.get("/metrics").user("edge/dashboard", PASSWORD).await.expect(200);
    gateway
        .call("POST", "/tidegate/v1/backup")
        .user("edge/dashboard", PASSWORD)
        .await
        .expect_error(403, "ROLE_TIDEGATE_OPERATOR");
    let unchanged = gateway.get(&object).user("edge/reader", PASSWORD).await.expect(200).json();
    assert_eq!(unchanged["name"], "pump");
    let list = gateway.get("/measurement/measurements").user("edge/reader", PASSWORD).await.expect(200).json();
    assert_eq!(list["measurements"], json!([]));
}

// Notifications 2.0, "Creating subscriptions" and "Creating tokens". The role grants the notifications of every device
// in the tenant, and nothing else.
#[tokio::test]
async fn notification_role_grants_only_the_notification_api() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    gateway.add_user("edge", "listener", "ROLE_NOTIFICATION_2_ADMIN").await;
    let listener = |call: TestRequest| call.user("edge/listener", PASSWORD);
    let created = listener(gateway.post("/notification2/subscriptions", &measurement_subscription("Sub1", &device)))
        .await
        .expect(201);
    let request = json!({"subscription": "Sub1", "subscriber": "subA"});
    let token = listener(gateway.post("/notification2/token", &request)).await.expect(200).json();
    let token = token["token"].as_str().unwrap();
    let mut consumer = gateway.consumer_with_token(token).await.unwrap();
    gateway.measure(&device, "t", 1).await;
    assert_eq!(consumer.receive().await.description, format!("/edge/measurements/{device}"));
    listener(gateway.call("POST", &format!("/notification2/unsubscribe?token={token}"))).await.expect(200);
    let path = format!("/notification2/subscriptions/{}", created.json()["id"].as_str().unwrap());
    for path in ["/notification2", "/notification2/subscriptions", &path] {
        listener(gateway.get(path)).await.expect(200);
    }
    listener(gateway.delete(&path)).await.expect(204);
    listener(gateway.get(&format!("/inventory/managedObjects/{device}")))
        .await
        .expect_error(403, "ROLE_INVENTORY_READ");
    listener(gateway.get("/measurement/measurements")).await.expect_error(403, "ROLE_MEASUREMENT_READ");
}

#[tokio::test]
async fn tenants_are_isolated() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let subscription = gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let stored = gateway.measure(&device, "t", 1).await;
    gateway.add_user("other", "boss", "*").await;
    let boss = "other/boss";

    let paths = [
        format!("/inventory/managedObjects/{device}"),
        format!("/measurement/measurements/{}", stored["id"].as_str().unwrap()),
        format!("/notification2/subscriptions/{}", subscription["id"].as_str().unwrap()),
    ];
    for (path, reason) in paths.iter().zip(["Finding device data", "Finding measurement", "Finding subscription"]) {
        gateway.get(path).user(boss, PASSWORD).await.expect_error(404, reason);
    }
    gateway
        .put(&paths[0], &json!({"name": "mine"}))
        .user(boss, PASSWORD)
        .await
        .expect_error(404, "Finding device data");
    gateway.delete(&paths[0]).user(boss, PASSWORD).await.expect_error(404, "Finding device data");
    gateway.delete(&paths[2]).user(boss, PASSWORD).await.expect_error(404, "Finding subscription");
    gateway.post_measurement(&measurement(&device, "t", 2)).user(boss, PASSWORD).await.expect_error(422, "source");
    gateway
        .post("/notification2/subscriptions", &measurement_subscription("Sub1", &device))
        .user(boss, PASSWORD)
        .await
        .expect_error(404, "no managed object");
    for path in ["/measurement/measurements", "/notification2/subscriptions"] {
        let list = gateway.get(path).user(boss, PASSWORD).await.expect(200).json();
        assert_eq!(list[path.rsplit('/').next().unwrap()], json!([]));
    }
    gateway.delete("/notification2/subscriptions?context=tenant").user(boss, PASSWORD).await.expect(204);

    // Topics with the same name in different tenants are separate.
    let request = json!({"subscription": "Sub1", "subscriber": "subA"});
    let token = gateway.post("/notification2/token", &request).user(boss, PASSWORD).await.expect(200).json();
    let mut theirs = gateway.consumer_with_token(token["token"].as_str().unwrap()).await.unwrap();
    let mut ours = gateway.consumer("Sub1", "subA").await;
    gateway.measure(&device, "t", 3).await;
    assert_eq!(ours.receive().await.description, format!("/edge/measurements/{device}"));
    let tenant =
        json!({"context": "tenant", "subscription": "Sub1", "subscriptionFilter": {"apis": ["managedobjects"]}});
    gateway.post("/notification2/subscriptions", &tenant).user(boss, PASSWORD).await.expect(201);
    let their_device = gateway.post("/inventory/managedObjects", &json!({})).user(boss, PASSWORD).await.expect(201);
    let id = their_device.json()["id"].as_str().unwrap().to_owned();
    assert_eq!(theirs.receive().await.description, format!("/other/managedobjects/{id}"), "their first message");
}

// A modifying request with a foreign `Origin` gets 403.
#[tokio::test]
async fn cross_origin_writes_are_refused() {
    let gateway = Gateway::start().await;
    let own_origin = format!("http://{}", gateway.addr);
    gateway
        .post("/inventory/managedObjects", &json!({}))
        .header("Origin", "http://evil.example")
        .await
        .expect_error(403, "from other sites");
    gateway
        .post("/inventory/managedObjects", &json!({}))
        .header("Origin", "null")
        .await
        .expect_error(403, "from other sites");
    gateway.post("/inventory/managedObjects", &json!({})).header("Origin", &own_origin).await.expect(201);
    gateway.get("/notification2").header("Origin", "http://evil.example").await.expect(200);
}

// Some clients only send credentials after a 401, and reuse the connection unless the response says `Connection:
// close`.
#[tokio::test]
async fn error_response_announces_a_connection_close() {
    let gateway = Gateway::start().await;
    for path in ["/event/events", "/inventory/managedObjects", "/nothing"] {
        let head = format!("POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n");
        let before_the_body = raw_request(gateway.addr, head.as_bytes()).await;
        assert!(before_the_body.starts_with("HTTP/1.1 40"), "{before_the_body}");
        assert!(before_the_body.contains("connection: close"), "{before_the_body}");
        let pipelined = format!("{head}{{}}GET /health/live HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        assert!(raw_request(gateway.addr, pipelined.as_bytes()).await.contains("HTTP/1.1 200"), "{path}");
    }
}

// CORS headers are only sent for the origins in `http.cors_origins`.
#[tokio::test]
async fn cors_allows_only_configured_origins() {
    let origin_allowed = "https://dashboard.example";
    let gateway =
        Gateway::with_config(&format!("[http]\ncors_origins = '{origin_allowed}, http://other:8000'\n")).await;
    let preflight = |origin: &str| {
        let call = gateway.call("OPTIONS", "/inventory/managedObjects").anonymous().header("Origin", origin);
        call.header("Access-Control-Request-Method", "POST")
            .header("Access-Control-Request-Headers", "authorization,x-y")
    };
    let allowed = preflight(origin_allowed).await.expect(204);
    assert_eq!(allowed.header("access-control-allow-origin"), Some(origin_allowed));
    assert_eq!(allowed.header("access-control-allow-headers"), Some("authorization,x-y"));
    assert!(allowed.header("access-control-allow-methods").unwrap().contains("POST"));
    assert!(allowed.header("access-control-allow-methods").unwrap().contains("PATCH"));
    let page =
        gateway.get("/ngsi-ld/v1/entities?type=Room&count=true").header("Origin", origin_allowed).await.expect(200);
    let exposed = page.header("access-control-expose-headers").unwrap().to_ascii_lowercase();
    for name in ["link", "ngsild-results-count", "ngsild-tenant", "retry-after", "location"] {
        assert!(exposed.split(',').any(|exposed| exposed.trim() == name), "{name} is not in {exposed}");
    }
    let created =
        gateway.post("/inventory/managedObjects", &json!({})).header("Origin", origin_allowed).await.expect(201);
    assert_eq!(created.header("access-control-allow-origin"), Some(origin_allowed));
    assert_eq!(created.header("vary"), Some("origin"));
    let refused = gateway.get("/notification2").anonymous().header("Origin", origin_allowed).await.expect(401);
    assert_eq!(refused.header("access-control-allow-origin"), Some(origin_allowed), "the page can read the error");
    for path in ["/measurement/measurements", "/event/events"] {
        let incomplete = gateway.post(path, &json!({})).header("Origin", origin_allowed).await.expect(422);
        assert_eq!(incomplete.header("access-control-allow-origin"), Some(origin_allowed), "{path}");
    }

    for foreign in ["https://dashboard.example:8443", "http://dashboard.example", "null"] {
        assert_eq!(preflight(foreign).await.expect(405).header("access-control-allow-origin"), None);
        let create = gateway.post("/inventory/managedObjects", &json!({})).header("Origin", foreign);
        create.await.expect_error(403, "other sites");
    }
    let without_cors = Gateway::start().await;
    let created = without_cors.get("/health/live").header("Origin", origin_allowed).await.expect(200);
    assert_eq!(created.header("access-control-allow-origin"), None);
}

#[tokio::test]
async fn malformed_http_is_harmless() {
    let gateway = Gateway::start().await;
    for garbage in
        [&b"\x16\x03\x01\x02\x00\x01\x00"[..], b"GET\r\n\r\n", b"\0\0\0\0\r\n\r\n", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"]
    {
        let response = raw_request(gateway.addr, garbage).await;
        assert!(
            response.is_empty() || response.starts_with("HTTP/1.1 4") || response.starts_with("HTTP/1.0 4"),
            "{response}"
        );
    }
    let long = format!("GET /{} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", "a".repeat(200_000));
    let response = raw_request(gateway.addr, long.as_bytes()).await;
    assert!(response.is_empty() || response.starts_with("HTTP/1.1 4"), "{}", &response[..response.len().min(200)]);
    gateway.get("/health/ready").await.expect(200);
}
