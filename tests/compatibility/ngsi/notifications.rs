//! Subscriptions, and the delivery of their notifications despite failures.

mod fields;

use std::collections::BTreeMap;

use super::*;
use crate::harness::MockBroker;

async fn set_temperature(gateway: &Gateway, value: u32) {
    let path = format!("{ENTITIES}/urn:ngsi-ld:Room:1/attrs");
    patch(gateway, &path, &json!({"temperature": value})).await.expect(204);
}

#[tokio::test]
async fn subscription_can_be_created_read_updated_and_deleted() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let endpoint = MockEndpoint::start().await;
    let spec = subscription(&endpoint.url("/"));
    let created = gateway.post(SUBSCRIPTIONS, &spec).await.expect(201);
    let path = created.header("location").unwrap().to_owned();
    let found = gateway.get(&path).await.expect(200).json();
    assert_eq!((&found["status"], &found["entities"]), (&json!("active"), &spec["entities"]));
    assert_problem(gateway.post(SUBSCRIPTIONS, &spec).await, 409, "AlreadyExists", "urn:ngsi-ld:Subscription:S");
    patch(&gateway, &path, &json!({"isActive": false, "description": "x"})).await.expect(204);
    assert_eq!(gateway.get(&path).await.expect(200).json()["status"], "paused");
    for (body, cause) in [
        (json!({"notification": {"format": "keyValues"}}), "notification.endpoint: is missing"),
        (json!({"expiresAt": "2020-01-01T00:00:00Z"}), "in the future"),
        (json!({"id": "urn:a:1"}), "cannot be changed"),
        (json!({"q": "a=="}), "q: is missing a value"),
    ] {
        assert_problem(patch(&gateway, &path, &body).await, 400, "BadRequestData", cause);
    }
    assert_eq!(gateway.get(SUBSCRIPTIONS).await.expect(200).json().as_array().unwrap().len(), 1);
    gateway.delete(&path).await.expect(204);
    assert_problem(gateway.delete(&path).await, 404, "ResourceNotFound", "urn:ngsi-ld:Subscription:S");
}

#[tokio::test]
async fn notifications_have_headers_and_counts_survive_restart() {
    let mut gateway = Gateway::with_config(&format!("{PUSH_CONFIG}[ngsi]\nauth = 'none'")).await;
    let mut endpoint = MockEndpoint::start().await;
    endpoint.script([MockReply::Status(503)]);
    let mut spec = deep_merge(subscription(&endpoint.url("/notify?a=b")), &long_cooldown());
    spec["notification"]["endpoint"]["receiverInfo"] = json!([{"key": "Fiware-Service", "value": "north"}]);
    for (path, body) in [(SUBSCRIPTIONS, spec), (ENTITIES, room())] {
        gateway.post(path, &body).header("NGSILD-Tenant", "t1").await.expect(201);
    }
    wait_for_log(&gateway, &["delivery is failing", "503"]).await;
    gateway.restart().await;
    for pushed in endpoint.take(2).await {
        let headers = ["fiware-service", "ngsild-tenant", "content-type", "link"].map(|name| pushed.header(name));
        assert_eq!(headers, ["north", "t1", "application/json", &context_link(CORE_CONTEXT)]);
        assert_eq!((&*pushed.path, &pushed.json()["data"]), ("/notify?a=b", &json!([room()])));
    }
    wait_for_queued(&gateway, 0).await;
    gateway.restart().await;
    let stats = &gateway.get(SUBSCRIPTION).header("NGSILD-Tenant", "t1").await.expect(200).json()["notification"];
    assert_eq!(json!([stats["status"], stats["timesSent"], stats["timesFailed"]]), json!(["ok", 2, 1]));
    assert!(stats["lastFailure"].as_str().unwrap() < stats["lastSuccess"].as_str().unwrap(), "{stats}");
}

#[tokio::test]
async fn each_condition_selects_only_matching_entities() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let mut endpoint = MockEndpoint::start().await;
    let geo_query = |relation: &str, geometry: &str, coordinates: &Value| json!({"geoQ": {"georel": relation, "geometry": geometry, "coordinates": coordinates}});
    let (point, square) = (json!([1, 1.001]), json!([[[0, 0], [2, 0], [2, 2], [0, 2], [0, 0]]]));
    let conditions = [
        (json!({"entities": [{"type": "(Room;Hall)|Car"}]}), 2),
        (json!({"entities": [{"type": "Room", "id": "urn:a:1"}]}), 1),
        (json!({"entities": [{"type": "*", "idPattern": "2$"}]}), 2),
        (json!({"watchedAttributes": ["open"]}), 2),
        (json!({"q": "temperature==0..1"}), 1),
        (json!({"q": "name!~=^x"}), 1),
        (json!({"scopeQ": "/Lyon/#"}), 1),
        (geo_query("near;maxDistance==120", "Point", &point), 1),
        (geo_query("near;minDistance==120", "Point", &point), 2),
        (geo_query("within", "Polygon", &square), 1),
        (geo_query("intersects", "Polygon", &square), 1),
        (geo_query("disjoint", "Polygon", &square), 2),
        (geo_query("equals", "Point", &json!([1, 1])), 1),
        (geo_query("contains", "Point", &json!([6, 6])), 2),
        (geo_query("overlaps", "Polygon", &json!([[[0, 0], [6, 0], [6, 6], [0, 6], [0, 0]]])), 2),
    ];
    for (index, (condition, _)) in conditions.iter().enumerate() {
        let overrides = deep_merge(json!({"id": format!("urn:s:{index}")}), condition);
        subscribe(&gateway, &endpoint.url(&format!("/{index}")), &overrides).await;
    }
    let rooms = json!([
        {"id": "urn:a:1", "type": "Room", "temperature": 1, "name": "a", "scope": "/Lyon/North",
         "location": {"type": "Point", "coordinates": [1, 1]}},
        {"id": "urn:a:2", "type": ["Room", "Hall"], "temperature": 2, "name": 5, "scope": "/Paris", "open": true,
         "location": {"type": "Polygon", "coordinates": [[[5, 5], [7, 5], [7, 7], [5, 7], [5, 5]]]}},
    ]);
    gateway.post(UPSERT, &rooms).await.expect(201);
    wait_for_queued(&gateway, 0).await;
    let pushed = endpoint.drain();
    for (index, (condition, expected)) in conditions.iter().enumerate() {
        let matching = pushed.iter().filter(|push| push.path == format!("/{index}"));
        assert_eq!(
            matching.flat_map(|push| temperatures(&push.json())).collect::<Vec<_>>(),
            [*expected],
            "{condition}"
        );
    }
}

#[tokio::test]
async fn every_kind_of_update_causes_one_notification() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let mut broker = MockBroker::start().await;
    subscribe(&gateway, &format!("mqtt://{}/t", broker.addr), &json!({})).await;
    let requests = [
        ("POST", "entities"),
        ("PUT", "entities/urn:a:1"),
        ("PATCH", "entities/urn:a:1"),
        ("POST", "entities/urn:a:1/attrs"),
        ("PATCH", "entities/urn:a:1/attrs"),
        ("PUT", "entities/urn:a:1/attrs/temperature"),
        ("PATCH", "entities/urn:a:1/attrs/temperature"),
        ("POST", "entityOperations/upsert"),
        ("POST", "entityOperations/update"),
        ("POST", "entityOperations/merge"),
    ];
    for (value, (method, path)) in (0..).zip(requests) {
        let mut body = json!({"id": "urn:a:1", "type": "Room", "temperature": {"type": "Property", "value": value}});
        (1..12).for_each(|index| body[format!("a{index}")] = json!(value));
        let body = match path {
            _ if path.ends_with("temperature") => body["temperature"].take(),
            _ if path.starts_with("entityOperations") => json!([body]),
            _ => body,
        };
        gateway.call(method, &format!("/ngsi-ld/v1/{path}")).json(&body).await.expect(if value == 0 {
            201
        } else {
            204
        });
        assert_eq!(temperatures(&broker.next().await.message["body"]), [value], "{method} {path}");
    }
    gateway.delete(&format!("{ENTITIES}/urn:a:1/attrs/a1")).await.expect(204);
    gateway.delete(&format!("{ENTITIES}/urn:a:1")).await.expect(204);
    wait_for_queued(&gateway, 0).await;
    assert_eq!(delivery_counts(&gateway, SUBSCRIPTION).await, (10, 0), "deletions are not among the default triggers");
}

#[tokio::test]
async fn geojson_notifications_contain_features_and_a_context_link() {
    let (gateway, mut endpoint) =
        start_with_subscription("", &json!({"notification": {"endpoint": {"accept": "application/geo+json"}}})).await;
    let point = json!({"type": "Point", "coordinates": [1.5, 2.5]});
    gateway.post(ENTITIES, &json!({"id": "urn:a:1", "type": "Room", "location": point})).await.expect(201);
    let pushed = endpoint.next().await;
    assert_eq!(
        [pushed.header("content-type"), pushed.header("link")],
        ["application/geo+json", &context_link(CORE_CONTEXT)]
    );
    assert_eq!(pushed.json()["data"]["features"][0]["geometry"], point);
}

#[tokio::test]
async fn unresponsive_endpoint_does_not_block_others() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let (mut good, silent) = (MockEndpoint::start().await, MockEndpoint::start().await);
    silent.set_default(MockReply::NoReply);
    for (number, endpoint) in [&silent, &good].into_iter().enumerate() {
        let mut spec = subscription(&endpoint.url("/"));
        spec["id"] = json!(format!("urn:ngsi-ld:Subscription:{number}"));
        gateway.post(SUBSCRIPTIONS, &spec).await.expect(201);
    }
    gateway.post(ENTITIES, &room()).await.expect(201);
    for value in 0..20 {
        set_temperature(&gateway, value).await;
    }
    assert_eq!(good.take(21).await.len(), 21);
}

#[tokio::test]
async fn deleted_context_and_restart_do_not_lose_throttled_changes() {
    let mut gateway = Gateway::with_config(PUSH_CONFIG).await;
    let mut endpoint = MockEndpoint::start().await;
    let context = json!({"@context": {"Zimmer": "https://ex.org/Room", "warm": "https://ex.org/temperature"}});
    let created = gateway.post("/ngsi-ld/v1/jsonldContexts", &context).await.expect(201);
    let (path, url) = (created.header("location").unwrap(), format!("http://{}", gateway.addr));
    let link = format!("<{url}{path}>; rel=\"http://www.w3.org/ns/json-ld#context\"");
    let mut spec = subscription(&endpoint.url("/"));
    spec["entities"] = json!([{"type": "Zimmer"}]);
    spec["throttling"] = json!(3_600);
    spec["notification"]["format"] = json!("simplified");
    gateway.post(SUBSCRIPTIONS, &spec).header("Link", &link).await.expect(201);
    gateway.delete(path).await.expect(204);
    let room =
        |value: u32| json!([{"id": "urn:a:1", "type": "https://ex.org/Room", "https://ex.org/temperature": value}]);
    for value in 1..=3 {
        assert!(gateway.post("/ngsi-ld/v1/entityOperations/upsert", &room(value)).await.status < 300);
    }
    let entity = |value: u32| json!([{"id": "urn:a:1", "type": "Zimmer", "warm": value}]);
    assert_eq!(endpoint.next().await.json()["data"], entity(1));
    wait_for_queued(&gateway, 0).await;
    gateway.restart().await;
    assert_eq!(endpoint.next().await.json()["data"], entity(3), "the throttled change is sent");
    assert!(gateway.post("/ngsi-ld/v1/entityOperations/upsert", &room(4)).await.status < 300);
    assert_eq!(endpoint.next().await.json()["data"], entity(4));
}

#[tokio::test]
async fn broker_password_is_hidden_and_survives_a_round_trip() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let mut broker = MockBroker::start().await;
    let created =
        gateway.post(SUBSCRIPTIONS, &subscription(&format!("mqtt://u:secret@{}/t", broker.addr))).await.expect(201);
    let path = created.header("location").unwrap();
    let shown = gateway.get(path).await.expect(200);
    assert!(!shown.text().contains("secret"), "{}", shown.text());
    patch(&gateway, path, &json!({"notification": shown.json()["notification"]})).await.expect(204);
    gateway.post(ENTITIES, &room()).await.expect(201);
    assert_eq!(broker.next().await.login.password.as_deref(), Some("secret"));
}

#[tokio::test]
async fn throttling_delivers_the_latest_state_last() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let mut endpoint = MockEndpoint::start().await;
    let mut spec = subscription(&endpoint.url("/"));
    spec["throttling"] = json!(0.02);
    gateway.post(SUBSCRIPTIONS, &spec).await.expect(201);
    let rooms = |value: u32| {
        let room = |number| json!({"id": format!("urn:a:{number}"), "type": "Room", "n": value});
        json!([room(1), room(2), room(3)])
    };
    for value in 1..=100 {
        assert!(gateway.post("/ngsi-ld/v1/entityOperations/upsert", &rooms(value)).await.status < 300);
    }
    let mut last = BTreeMap::<String, u64>::new();
    while last.len() < 3 || last.values().any(|value| *value < 100) {
        for entity in endpoint.next().await.json()["data"].as_array().unwrap() {
            let (id, value) = (entity["id"].as_str().unwrap(), entity["n"]["value"].as_u64().unwrap());
            let before = last.insert(id.to_owned(), value).unwrap_or_default();
            assert!(before < value, "{id}: {value} after {before}");
        }
    }
}

// A refused login does not count as a refusal of the message.
#[tokio::test]
async fn refused_login_loses_no_notification() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let mut broker = MockBroker::start().await;
    broker.refuse_logins(0x87);
    gateway.post(SUBSCRIPTIONS, &subscription(&format!("mqtt://u:p@{}/t", broker.addr))).await.expect(201);
    gateway.post(ENTITIES, &room()).await.expect(201);
    wait_for_failures(&gateway, SUBSCRIPTION, 4).await;
    broker.refuse_logins(0);
    assert_eq!(broker.next().await.message["body"]["data"], json!([room()]));
}

#[tokio::test]
async fn status_401_loses_no_notification() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let mut endpoint = MockEndpoint::start().await;
    endpoint.script((0..4).map(|_| MockReply::Status(401)));
    gateway.post(SUBSCRIPTIONS, &subscription(&endpoint.url("/"))).await.expect(201);
    gateway.post(ENTITIES, &room()).await.expect(201);
    set_temperature(&gateway, 1).await;
    assert_eq!(endpoint.take(5).await[4].json()["data"], json!([room()]));
    assert_eq!(endpoint.next().await.json()["data"][0]["temperature"]["value"], 1);
}

#[tokio::test]
async fn unresponsive_broker_does_not_block_others() {
    let gateway = Gateway::with_config(PUSH_CONFIG).await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut brokers = Vec::new();
    for number in 0..100 {
        let broker = MockBroker::start().await;
        let addr = if number == 0 { silent.local_addr().unwrap() } else { broker.addr };
        let mut spec = subscription(&format!("mqtt://{addr}/t"));
        spec["id"] = json!(format!("urn:ngsi-ld:Subscription:{number}"));
        gateway.post(SUBSCRIPTIONS, &spec).await.expect(201);
        brokers.push(broker);
    }
    gateway.post(ENTITIES, &room()).await.expect(201);
    for value in 0..20 {
        set_temperature(&gateway, value).await;
    }
    for broker in &mut brokers[1..] {
        assert_eq!(broker.take(21).await.len(), 21);
    }
}
