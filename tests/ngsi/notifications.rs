//! Subscriptions, and the delivery of their notifications despite failures.

mod fields;

use std::collections::BTreeMap;

use super::*;
use crate::harness::Broker;

async fn warm(gateway: &Gateway, value: u32) {
    let path = format!("{ENTITIES}/urn:ngsi-ld:Room:1/attrs");
    patch(gateway, &path, &json!({"temperature": value})).await.expect(204);
}

#[tokio::test]
async fn a_subscription_is_read_and_changed_in_the_terms_of_whoever_asks() {
    let gateway = Gateway::with(PUSHES).await;
    let endpoint = Endpoint::start().await;
    let wanted = subscription(&endpoint.url("/"));
    let made = gateway.post(SUBSCRIPTIONS, &wanted).await.expect(201);
    let path = made.header("location").unwrap().to_owned();
    let found = gateway.get(&path).await.expect(200).json();
    assert_eq!((&found["status"], &found["entities"]), (&json!("active"), &wanted["entities"]));
    problem(gateway.post(SUBSCRIPTIONS, &wanted).await, 409, "AlreadyExists", "urn:ngsi-ld:Subscription:S");
    patch(&gateway, &path, &json!({"isActive": false, "description": "x"})).await.expect(204);
    assert_eq!(gateway.get(&path).await.expect(200).json()["status"], "paused");
    for (body, cause) in [
        (json!({"notification": {"format": "keyValues"}}), "notification.endpoint: is missing"),
        (json!({"expiresAt": "2020-01-01T00:00:00Z"}), "in the future"),
        (json!({"id": "urn:a:1"}), "cannot be changed"),
        (json!({"q": "a=="}), "q: is missing a value"),
    ] {
        problem(patch(&gateway, &path, &body).await, 400, "BadRequestData", cause);
    }
    assert_eq!(gateway.get(SUBSCRIPTIONS).await.expect(200).json().as_array().unwrap().len(), 1);
    gateway.delete(&path).await.expect(204);
    problem(gateway.delete(&path).await, 404, "ResourceNotFound", "urn:ngsi-ld:Subscription:S");
}

#[tokio::test]
async fn notifications_are_posted_with_their_headers_and_counted_over_a_restart() {
    let mut gateway = Gateway::with(&format!("{PUSHES}[ngsi]\nauth = 'none'")).await;
    let mut endpoint = Endpoint::start().await;
    endpoint.script([Reply::Status(503)]);
    let mut wanted = laid_over(subscription(&endpoint.url("/notify?a=b")), &patient());
    wanted["notification"]["endpoint"]["receiverInfo"] = json!([{"key": "Fiware-Service", "value": "north"}]);
    for (path, body) in [(SUBSCRIPTIONS, wanted), (ENTITIES, room())] {
        gateway.post(path, &body).header("NGSILD-Tenant", "t1").await.expect(201);
    }
    logged(&gateway, &["push delivery is failing", "503"]).await;
    gateway.restart().await;
    for pushed in endpoint.take(2).await {
        let headers = ["fiware-service", "ngsild-tenant", "content-type", "link"].map(|name| pushed.header(name));
        assert_eq!(headers, ["north", "t1", "application/json", &link(CORE)]);
        assert_eq!((&*pushed.path, &pushed.json()["data"]), ("/notify?a=b", &json!([room()])));
    }
    queued(&gateway, 0).await;
    gateway.restart().await;
    let told = &gateway.get(SUBSCRIPTION).header("NGSILD-Tenant", "t1").await.expect(200).json()["notification"];
    assert_eq!(json!([told["status"], told["timesSent"], told["timesFailed"]]), json!(["ok", 2, 1]));
    assert!(told["lastFailure"].as_str().unwrap() < told["lastSuccess"].as_str().unwrap(), "{told}");
}

#[tokio::test]
async fn each_condition_lets_pass_what_it_names_and_nothing_else() {
    let gateway = Gateway::with(PUSHES).await;
    let mut endpoint = Endpoint::start().await;
    let place = |relation: &str, geometry: &str, at: &Value| json!({"geoQ": {"georel": relation, "geometry": geometry, "coordinates": at}});
    let (point, square) = (json!([1, 1.001]), json!([[[0, 0], [2, 0], [2, 2], [0, 2], [0, 0]]]));
    let conditions = [
        (json!({"entities": [{"type": "(Room;Hall)|Car"}]}), 2),
        (json!({"entities": [{"type": "Room", "id": "urn:a:1"}]}), 1),
        (json!({"entities": [{"type": "*", "idPattern": "2$"}]}), 2),
        (json!({"watchedAttributes": ["open"]}), 2),
        (json!({"q": "temperature==0..1"}), 1),
        (json!({"q": "name!~=^x"}), 1),
        (json!({"scopeQ": "/Lyon/#"}), 1),
        (place("near;maxDistance==120", "Point", &point), 1),
        (place("near;minDistance==120", "Point", &point), 2),
        (place("within", "Polygon", &square), 1),
        (place("intersects", "Polygon", &square), 1),
        (place("disjoint", "Polygon", &square), 2),
        (place("equals", "Point", &json!([1, 1])), 1),
        (place("contains", "Point", &json!([6, 6])), 2),
        (place("overlaps", "Polygon", &json!([[[0, 0], [6, 0], [6, 6], [0, 6], [0, 0]]])), 2),
    ];
    for (at, (condition, _)) in conditions.iter().enumerate() {
        let more = laid_over(json!({"id": format!("urn:s:{at}")}), condition);
        subscribe(&gateway, &endpoint.url(&format!("/{at}")), &more).await;
    }
    let rooms = json!([
        {"id": "urn:a:1", "type": "Room", "temperature": 1, "name": "a", "scope": "/Lyon/North",
         "location": {"type": "Point", "coordinates": [1, 1]}},
        {"id": "urn:a:2", "type": ["Room", "Hall"], "temperature": 2, "name": 5, "scope": "/Paris", "open": true,
         "location": {"type": "Polygon", "coordinates": [[[5, 5], [7, 5], [7, 7], [5, 7], [5, 5]]]}},
    ]);
    gateway.post(UPSERT, &rooms).await.expect(201);
    queued(&gateway, 0).await;
    let pushed = endpoint.rest();
    for (at, (condition, wanted)) in conditions.iter().enumerate() {
        let own = pushed.iter().filter(|one| one.path == format!("/{at}"));
        assert_eq!(own.flat_map(|one| temperatures(&one.json())).collect::<Vec<_>>(), [*wanted], "{condition}");
    }
}

#[tokio::test]
async fn every_way_to_change_an_entity_makes_one_notification() {
    let gateway = Gateway::with(PUSHES).await;
    let mut broker = Broker::start().await;
    subscribe(&gateway, &format!("mqtt://{}/t", broker.addr), &json!({})).await;
    let ways = [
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
    for (value, (method, path)) in (0..).zip(ways) {
        let mut body = json!({"id": "urn:a:1", "type": "Room", "temperature": {"type": "Property", "value": value}});
        (1..12).for_each(|at| body[format!("a{at}")] = json!(value));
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
    queued(&gateway, 0).await;
    assert_eq!(counts(&gateway, SUBSCRIPTION).await, (10, 0), "deletions are not among the default triggers");
}

#[tokio::test]
async fn places_are_posted_as_features_with_a_link_to_their_context() {
    let (gateway, mut endpoint) =
        scene("", &json!({"notification": {"endpoint": {"accept": "application/geo+json"}}})).await;
    let point = json!({"type": "Point", "coordinates": [1.5, 2.5]});
    gateway.post(ENTITIES, &json!({"id": "urn:a:1", "type": "Room", "location": point})).await.expect(201);
    let pushed = endpoint.next().await;
    assert_eq!([pushed.header("content-type"), pushed.header("link")], ["application/geo+json", &link(CORE)]);
    assert_eq!(pushed.json()["data"]["features"][0]["geometry"], point);
}

#[tokio::test]
async fn a_silent_endpoint_holds_up_no_other() {
    let gateway = Gateway::with(PUSHES).await;
    let (mut good, silent) = (Endpoint::start().await, Endpoint::start().await);
    silent.otherwise(Reply::Silence);
    for (number, endpoint) in [&silent, &good].into_iter().enumerate() {
        let mut wanted = subscription(&endpoint.url("/"));
        wanted["id"] = json!(format!("urn:ngsi-ld:Subscription:{number}"));
        gateway.post(SUBSCRIPTIONS, &wanted).await.expect(201);
    }
    gateway.post(ENTITIES, &room()).await.expect(201);
    for value in 0..20 {
        warm(&gateway, value).await;
    }
    assert_eq!(good.take(21).await.len(), 21);
}

#[tokio::test]
async fn a_subscription_outlives_its_context_and_a_stop_what_is_held_back() {
    let mut gateway = Gateway::with(PUSHES).await;
    let mut endpoint = Endpoint::start().await;
    let context = json!({"@context": {"Zimmer": "https://ex.org/Room", "warm": "https://ex.org/temperature"}});
    let made = gateway.post("/ngsi-ld/v1/jsonldContexts", &context).await.expect(201);
    let (path, url) = (made.header("location").unwrap(), format!("http://{}", gateway.addr));
    let link = format!("<{url}{path}>; rel=\"http://www.w3.org/ns/json-ld#context\"");
    let mut wanted = subscription(&endpoint.url("/"));
    wanted["entities"] = json!([{"type": "Zimmer"}]);
    wanted["throttling"] = json!(3_600);
    wanted["notification"]["format"] = json!("simplified");
    gateway.post(SUBSCRIPTIONS, &wanted).header("Link", &link).await.expect(201);
    gateway.delete(path).await.expect(204);
    let room =
        |value: u32| json!([{"id": "urn:a:1", "type": "https://ex.org/Room", "https://ex.org/temperature": value}]);
    for value in 1..=3 {
        assert!(gateway.post("/ngsi-ld/v1/entityOperations/upsert", &room(value)).await.status < 300);
    }
    let entity = |value: u32| json!([{"id": "urn:a:1", "type": "Zimmer", "warm": value}]);
    assert_eq!(endpoint.next().await.json()["data"], entity(1));
    queued(&gateway, 0).await;
    gateway.restart().await;
    assert_eq!(endpoint.next().await.json()["data"], entity(3), "the throttled change is sent");
    assert!(gateway.post("/ngsi-ld/v1/entityOperations/upsert", &room(4)).await.status < 300);
    assert_eq!(endpoint.next().await.json()["data"], entity(4));
}

#[tokio::test]
async fn the_password_of_a_broker_is_not_shown_and_stays_when_it_comes_back() {
    let gateway = Gateway::with(PUSHES).await;
    let mut broker = Broker::start().await;
    let made =
        gateway.post(SUBSCRIPTIONS, &subscription(&format!("mqtt://u:secret@{}/t", broker.addr))).await.expect(201);
    let path = made.header("location").unwrap();
    let shown = gateway.get(path).await.expect(200);
    assert!(!shown.text().contains("secret"), "{}", shown.text());
    patch(&gateway, path, &json!({"notification": shown.json()["notification"]})).await.expect(204);
    gateway.post(ENTITIES, &room()).await.expect(201);
    assert_eq!(broker.next().await.login.password.as_deref(), Some("secret"));
}

#[tokio::test]
async fn a_subscriber_with_throttling_hears_the_last_state_last() {
    let gateway = Gateway::with(PUSHES).await;
    let mut endpoint = Endpoint::start().await;
    let mut wanted = subscription(&endpoint.url("/"));
    wanted["throttling"] = json!(0.02);
    gateway.post(SUBSCRIPTIONS, &wanted).await.expect(201);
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
async fn a_login_that_is_refused_loses_no_notification() {
    let gateway = Gateway::with(PUSHES).await;
    let mut broker = Broker::start().await;
    broker.refuse_logins(0x87);
    gateway.post(SUBSCRIPTIONS, &subscription(&format!("mqtt://u:p@{}/t", broker.addr))).await.expect(201);
    gateway.post(ENTITIES, &room()).await.expect(201);
    has_failed(&gateway, SUBSCRIPTION, 4).await;
    broker.refuse_logins(0);
    assert_eq!(broker.next().await.message["body"]["data"], json!([room()]));
}

#[tokio::test]
async fn a_broker_that_does_not_answer_holds_up_no_other() {
    let gateway = Gateway::with(PUSHES).await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut brokers = Vec::new();
    for number in 0..100 {
        let broker = Broker::start().await;
        let addr = if number == 0 { silent.local_addr().unwrap() } else { broker.addr };
        let mut wanted = subscription(&format!("mqtt://{addr}/t"));
        wanted["id"] = json!(format!("urn:ngsi-ld:Subscription:{number}"));
        gateway.post(SUBSCRIPTIONS, &wanted).await.expect(201);
        brokers.push(broker);
    }
    gateway.post(ENTITIES, &room()).await.expect(201);
    for value in 0..20 {
        warm(&gateway, value).await;
    }
    for broker in &mut brokers[1..] {
        assert_eq!(broker.take(21).await.len(), 21);
    }
}
