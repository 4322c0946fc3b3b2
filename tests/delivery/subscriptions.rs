//! Subscriptions (Notifications 2.0, "Creating subscriptions", and its OpenAPI).

use serde_json::{Value, json};

use crate::harness::{Gateway, measurement, measurement_subscription, typed_subscription, value_of, with_timeout};
use crate::storage::crash::switches::FaultSwitches;

const PATH: &str = "/notification2/subscriptions";
const VENDOR: &str = "application/vnd.com.nsn.cumulocity.subscription+json";

fn names(page: &Value) -> Vec<&str> {
    page["subscriptions"].as_array().unwrap().iter().map(|one| one["subscription"].as_str().unwrap()).collect()
}

// Notifications 2.0, "Creating subscriptions" and "Deleting subscriptions". The status codes are those that the
// platform's Java client requires.
#[tokio::test]
async fn subscription_is_created_read_and_deleted() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let body = json!({
        "context": "mo", "source": {"id": device}, "subscription": "Sub1", "nonPersistent": false,
        "subscriptionFilter": {"apis": ["measurements", "managedobjects"], "typeFilter": "'a' or 'b'"},
        "fragmentsToCopy": ["c8y_T"],
    });
    let response = gateway.post(PATH, &body).await.expect(201);
    let created = response.json();
    let id = created["id"].as_str().unwrap();
    assert!(id.bytes().all(|digit| digit.is_ascii_digit()), "{id}");
    let url = format!("http://{}{PATH}/{id}", gateway.addr);
    assert_eq!(created["self"], url);
    assert_eq!(response.header("location"), Some(url.as_str()));
    for name in ["context", "subscription", "subscriptionFilter", "fragmentsToCopy"] {
        assert_eq!(created[name], body[name]);
    }
    assert_eq!(created["source"]["id"], device);
    assert_eq!(created["source"]["self"], format!("http://{}/inventory/managedObjects/{device}", gateway.addr));
    let path = format!("{PATH}/{id}");
    assert_eq!(gateway.get(&path).await.expect(200).json(), created);
    assert_eq!(gateway.get(PATH).await.expect(200).json()["subscriptions"], json!([created]));
    assert!(gateway.get(&path).header("Accept", VENDOR).await.header("content-type").unwrap().starts_with(VENDOR));

    gateway.delete(&path).await.expect(204);
    for call in [gateway.get(&path), gateway.delete(&path), gateway.get(&format!("{PATH}/abc"))] {
        let refused = call.await;
        assert_eq!(refused.json()["error"], "reliable-notification/Not Found");
        refused.expect_error(404, "Finding subscription from database failed");
    }
    let tenant = gateway.subscribe(&json!({"context": "tenant", "subscription": "Sub2"})).await;
    assert_eq!(tenant["source"], json!({"id": "edge"}));
}

// Notifications 2.0 OpenAPI: a subscription is identified by source, context and name, not by its filters. "Topics and
// subscriptions": several subscriptions may share a topic.
#[tokio::test]
async fn duplicate_source_context_and_name_returns_409() {
    let gateway = Gateway::shared().await;
    let (pump, valve) = (gateway.device("pump").await, gateway.device("valve").await);
    gateway.subscribe(&measurement_subscription("Sub1", &pump)).await;
    for duplicate in [measurement_subscription("Sub1", &pump), typed_subscription("Sub1", &pump, "'t'")] {
        let refused = gateway.post(PATH, &duplicate).await;
        assert_eq!(refused.json()["error"], "reliable-notification/Duplicate");
        let text =
            format!("Subscription with source <'{pump}'>, context <'mo'> & subscription <'Sub1'> already exists!");
        refused.expect_error(409, &text);
    }
    gateway.subscribe(&measurement_subscription("Sub1", &valve)).await;
    gateway.subscribe(&measurement_subscription("Sub2", &pump)).await;
    let tenant = json!({"context": "tenant", "subscription": "Sub1"});
    gateway.subscribe(&tenant).await;
    gateway.post(PATH, &tenant).await.expect_error(409, "already exists!");
    assert_eq!(gateway.get(&format!("{PATH}?pageSize=100")).await.json()["subscriptions"].as_array().unwrap().len(), 4);
}

// Notifications 2.0 OpenAPI. c8y_api and pyc8y read pages until one is empty; the Java client follows `self` and
// `next`.
#[tokio::test]
async fn lists_have_pages_and_filters() {
    let gateway = Gateway::shared().await;
    let (pump, valve) = (gateway.device("pump").await, gateway.device("valve").await);
    for number in 1..=7 {
        gateway.subscribe(&typed_subscription(&format!("Sub{number}"), &pump, &format!("'a' or 'b{number}'"))).await;
    }
    gateway.subscribe(&measurement_subscription("Sub1", &valve)).await;
    gateway.subscribe(&json!({"context": "tenant", "subscription": "Sub1"})).await;
    let list = async |query: &str| gateway.get(&format!("{PATH}?{query}")).await.expect(200).json();

    let first = list(&format!("source={pump}")).await;
    assert_eq!(names(&first), ["Sub1", "Sub2", "Sub3", "Sub4", "Sub5"]);
    assert_eq!(first["statistics"]["currentPage"], 1);
    assert_eq!(first["statistics"]["pageSize"], 5);
    let link = first["self"].as_str().unwrap().strip_prefix(&format!("http://{}", gateway.addr)).unwrap();
    assert_eq!(gateway.get(link).await.expect(200).json(), first);
    let next = first["next"].as_str().unwrap().strip_prefix(&format!("http://{}", gateway.addr)).unwrap();
    let second = gateway.get(next).await.expect(200).json();
    assert_eq!(names(&second), ["Sub6", "Sub7"]);
    assert!(second.get("next").is_none_or(Value::is_null) && second["prev"].is_string(), "{second}");
    let past = list(&format!("source={pump}&pageSize=1000&currentPage=2")).await;
    assert_eq!(past["subscriptions"], json!([]));

    for (query, expected) in [
        (format!("source={valve}"), 1),
        (format!("source={valve}&context=mo"), 1),
        ("context=mo&pageSize=100".to_owned(), 8),
        ("context=tenant".to_owned(), 1),
        ("subscription=Sub1".to_owned(), 3),
        (format!("source={pump}&subscription=Sub1"), 1),
        // The filter is matched as the exact text that was sent.
        ("typeFilter='a'%20or%20'b3'".to_owned(), 1),
        ("typeFilter=a".to_owned(), 0),
        ("source=1".to_owned(), 0),
    ] {
        assert_eq!(names(&list(&query).await).len(), expected, "{query}");
    }
    // c8y_api counts this way, including the repeated parameter.
    let counted = list(&format!("source={pump}&pageSize=1&pageSize=1&withTotalPages=true")).await;
    assert_eq!(counted["statistics"]["totalPages"], 7);
    for (query, field) in [("context=other", "context"), ("pageSize=x", "pageSize"), ("currentPage=x", "currentPage")] {
        gateway.get(&format!("{PATH}?{query}")).await.expect_error(422, field);
    }
    let root = gateway.get("/notification2").await.expect(200).json();
    assert_eq!(root["self"], format!("http://{}/notification2", gateway.addr));
    assert_eq!(root["notificationSubscriptions"]["self"], format!("http://{}{PATH}", gateway.addr));
    let template = root["notificationSubscriptionsBySource"].as_str().unwrap();
    assert!(template.ends_with("?source={source}"), "{template}");
}

// The format matches the platform's. c8y_api reads the source of every subscription, and clients send back what they
// read.
#[tokio::test]
async fn subscription_response_is_a_valid_request() {
    let gateway = Gateway::start().await;
    let pump = gateway.device("pump").await;
    let cases = [
        (json!({"context": "tenant", "subscription": "S", "subscriptionFilter": {"typeFilter": "'a'"}}), "edge"),
        (
            json!({"context": "mo", "source": {"id": pump}, "subscription": "S", "subscriptionFilter": {"apis": []}}),
            &pump,
        ),
    ];
    for (new, source) in cases {
        let created = gateway.subscribe(&new).await;
        assert_eq!((&created["source"]["id"], &created["subscriptionFilter"]["apis"]), (&json!(source), &json!([])));
        let path = format!("{PATH}/{}", created["id"].as_str().unwrap());
        let mut read = gateway.get(&path).await.expect(200).json();
        gateway.delete(&path).await.expect(204);
        if read["context"] == "tenant" {
            read.as_object_mut().unwrap().remove("source");
        }
        gateway.subscribe(&read).await;
    }
    gateway
        .post(PATH, &measurement_subscription("Sub1", "99"))
        .await
        .expect_error(404, "There is no managed object '99'.");
}

// Notifications 2.0 OpenAPI: `context` defaults to `mo`, which requires a source.
#[tokio::test]
async fn bulk_delete_requires_a_source_or_the_tenant_context() {
    let gateway = Gateway::shared().await;
    let (pump, valve) = (gateway.device("pump").await, gateway.device("valve").await);
    let all = async || {
        let all = gateway.get(&format!("{PATH}?pageSize=100")).await.expect(200).json();
        names(&all).join(" ")
    };
    gateway.subscribe(&measurement_subscription("Pump1", &pump)).await;
    gateway.subscribe(&measurement_subscription("Pump2", &pump)).await;
    gateway.subscribe(&measurement_subscription("Valve1", &valve)).await;
    gateway.subscribe(&json!({"context": "tenant", "subscription": "Tenant1"})).await;
    for (query, reason) in [
        ("", "source: is required"),
        ("?context=mo", "source: is required"),
        ("?context=other", "context: must be"),
        ("?source=", "source: is required"),
        (&*format!("?context=tenant&source={pump}"), "source: is only for the context 'mo'"),
    ] {
        gateway.delete(&format!("{PATH}{query}")).await.expect_error(422, reason);
    }
    assert_eq!(all().await, "Pump1 Pump2 Valve1 Tenant1");
    gateway.delete(&format!("{PATH}?source={pump}")).await.expect(204);
    assert_eq!(all().await, "Valve1 Tenant1");
    gateway.delete(&format!("{PATH}?context=tenant")).await.expect(204);
    assert_eq!(all().await, "Valve1");
    gateway.delete(&format!("{PATH}?source={valve}&context=mo")).await.expect(204);
    gateway.delete(&format!("{PATH}?source={valve}&context=mo")).await.expect(204);
    assert_eq!(all().await, "");
}

// Notifications 2.0, "Subscription filters", spells the filter fields in two ways, and the OpenAPI document and all
// clients in a third. Whichever a client uses, it must not get an unfiltered subscription by mistake.
#[tokio::test]
async fn all_spellings_of_the_filter_are_applied() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let spellings = [
        json!({"subscriptionFilter": {"apis": ["measurements"], "typeFilter": "'t'"}}),
        json!({"filter": {"apis": ["measurements"], "type": "'t'"}}),
        json!({"filter": {"apis": ["measurements"], "typeFilter": "'t'"}, "subscriptionFilter": null}),
        json!({"subscriptionFilter": {"apis": null, "type": "'t'", "typeFilter": null}}),
        json!({"subscriptionFilter": {"apis": ["measurements", "events", "measurements"], "typeFilter": "'t'"}}),
    ];
    let mut consumers = Vec::new();
    for (number, filter) in spellings.into_iter().enumerate() {
        let topic = format!("Sub{number}");
        let mut subscription = json!({"context": "mo", "source": {"id": device}, "subscription": topic});
        subscription.as_object_mut().unwrap().extend(filter.as_object().unwrap().clone());
        let created = gateway.subscribe(&subscription).await;
        assert_eq!(created["subscriptionFilter"]["typeFilter"], "'t'", "responses use the platform's spelling");
        assert_eq!(created.get("filter"), None);
        consumers.push(gateway.consumer(&topic, "subA").await);
    }
    gateway.measure(&device, "u", 1).await;
    gateway.measure(&device, "t", 2).await;
    for consumer in &mut consumers {
        assert_eq!(value_of(&consumer.receive().await.json()), 2);
    }
    let last = gateway.get(&format!("{PATH}?subscription=Sub4")).await.expect(200).json();
    let apis = &last["subscriptions"][0]["subscriptionFilter"]["apis"];
    assert_eq!(*apis, json!(["measurements", "events"]), "duplicates are removed");
    let both = json!({"apis": ["measurements"]});
    let twice = json!({"context": "tenant", "subscription": "S", "filter": both, "subscriptionFilter": both});
    gateway.post(PATH, &twice).await.expect_error(422, "filter");
    let twice = json!({"context": "tenant", "subscription": "S", "filter": {"type": "'t'", "typeFilter": "'t'"}});
    gateway.post(PATH, &twice).await.expect_error(422, "type");
}

// c8y_api sends explicit nulls for absent fields, and generated clients send back the fields that the server sets.
#[tokio::test]
async fn nulls_and_read_only_fields_are_ignored() {
    let gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let created = gateway
        .subscribe(&json!({
            "id": "7", "self": "http://x", "context": "mo", "subscription": "Sub1", "nonPersistent": null,
            "source": {"id": device, "name": "x", "self": "http://x"},
            "subscriptionFilter": {"apis": ["measurements"], "typeFilter": null}, "fragmentsToCopy": null,
        }))
        .await;
    assert_ne!(created["id"], "7");
    assert_eq!(created["subscriptionFilter"], json!({"apis": ["measurements"]}));
    assert_eq!(created.get("fragmentsToCopy"), None);
    let tenant = json!({"context": "tenant", "subscription": "Sub2", "source": null, "subscriptionFilter": null});
    let created = gateway.subscribe(&tenant).await;
    assert_eq!(created["source"], json!({"id": "edge"}));
}

// Notifications 2.0, "Creating subscriptions": "There are two valid context values", and `source` is allowed with only
// one of them. "Subscription filters": `*` cannot be combined with other APIs, and typeFilter supports only `or`.
#[tokio::test]
async fn validation_errors_return_422_and_name_the_field() {
    let gateway = Gateway::shared().await;
    let filter = |filter: Value| json!({"context": "tenant", "subscription": "S", "subscriptionFilter": filter});
    for (body, field) in [
        (json!({}), "context"),
        // The built-in plugins refuse the rest.
        (filter(json!({"typeFilter": "'a' and 'b'"})), "typeFilter"),
        (filter(json!({"typeFilter": "'a' or"})), "typeFilter"),
        (filter(json!({"typeFilter": "'a"})), "typeFilter"),
        // These limits are not configurable.
        (filter(json!({"typeFilter": "a".repeat(4097)})), "typeFilter"),
        (json!({"context": "tenant", "subscription": "S", "fragmentsToCopy": vec!["a"; 201]}), "fragmentsToCopy"),
        (json!({"context": "tenant", "subscription": "S", "fragmentsToCopy": ["a".repeat(257)]}), "fragmentsToCopy"),
    ] {
        let refused = gateway.post(PATH, &body).await;
        assert_eq!(refused.status, 422, "{body}: {}", refused.text());
        assert_eq!(refused.json()["error"], "undefined/validationError");
        refused.expect_error(422, field);
    }
    let unknown = gateway.post(PATH, &measurement_subscription("S", "1")).await;
    assert_eq!(unknown.json()["error"], "reliable-notification/Not Found");
    unknown.expect_error(404, "There is no managed object '1'.");
    for (body, reason) in [("[]", "must be a JSON object"), (r#"{"context":"#, "EOF while parsing")] {
        gateway.call("POST", PATH).body("application/json", body).await.expect_error(400, reason);
    }
    for (body, field) in [
        (r#"{"context":"tenant","subscription":"S","filter":{"apis":["events"]},"filter":null}"#, "filter"),
        (r#"{"context":"tenant","subscription":"S","filter":{"type":"'a'","type":null}}"#, "filter.type"),
    ] {
        gateway.call("POST", PATH).body("application/json", body).await.expect_error(422, field);
    }
    assert_eq!(gateway.get(PATH).await.expect(200).json()["subscriptions"], json!([]));
}

// `limits.subscriptions_per_tenant`.
#[tokio::test]
async fn subscriptions_per_tenant_are_limited() {
    let gateway = Gateway::with_config("[limits]\nsubscriptions_per_tenant = 2").await;
    let tenant = |name: &str| json!({"context": "tenant", "subscription": name});
    gateway.subscribe(&tenant("A")).await;
    let second = gateway.subscribe(&tenant("B")).await;
    gateway.post(PATH, &tenant("C")).await.expect_error(422, "at most 2");
    gateway.delete(&format!("{PATH}/{}", second["id"].as_str().unwrap())).await.expect(204);
    gateway.subscribe(&tenant("C")).await;
}

// Notifications 2.0, "Deleting subscriptions": the topic gets no new messages but is not deleted, and consumers can
// drain it. c8y_api expects that deleting a managed object deletes its subscriptions.
#[tokio::test]
async fn subscriptions_are_deleted_with_their_object_and_consumers_remain() {
    let mut gateway = Gateway::start().await;
    let (pump, valve) = (gateway.device("pump").await, gateway.device("valve").await);
    let subscription = gateway.subscribe(&measurement_subscription("Sub1", &pump)).await;
    let other = gateway.subscribe(&measurement_subscription("Sub1", &valve)).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    gateway.measure(&pump, "t", 1).await;
    let one = consumer.next().await;

    gateway.delete(&format!("{PATH}/{}", subscription["id"].as_str().unwrap())).await.expect(204);
    gateway.measure(&pump, "t", 2).await;
    gateway.delete(&format!("/inventory/managedObjects/{valve}")).await.expect(204);
    gateway.get(&format!("{PATH}/{}", other["id"].as_str().unwrap())).await.expect_error(404, "Finding subscription");
    gateway.post_measurement(&measurement(&valve, "t", 3)).await.expect_error(422, "source");

    gateway.restart().await;
    assert_eq!(gateway.get(PATH).await.expect(200).json()["subscriptions"], json!([]));
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    assert_eq!(consumer.next().await.body, one.body, "the backlog is kept");
    gateway.subscribe(&measurement_subscription("Sub1", &pump)).await;
    gateway.measure(&pump, "t", 4).await;
    assert_eq!(value_of(&consumer.next().await.json()), 4);
}

#[tokio::test]
async fn subscriptions_survive_a_restart() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let mut subscription = typed_subscription("Sub1", &device, "'t' or 'u'");
    subscription["fragmentsToCopy"] = json!(["c8y_Reading"]);
    let created = gateway.subscribe(&subscription).await;
    gateway.restart().await;
    let path = format!("{PATH}/{}", created["id"].as_str().unwrap());
    assert_eq!(gateway.get(&path).await.expect(200).json(), created);
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    for (kind, value) in [("v", 1), ("t", 2), ("u", 3)] {
        let mut one = measurement(&device, kind, value);
        one["c8y_Other"] = json!({"O": {"value": 1}});
        gateway.post_measurement(&one).await.expect(201);
    }
    for value in [2, 3] {
        let body = consumer.receive().await.json();
        assert_eq!(value_of(&body), value);
        assert_eq!(body.get("c8y_Other"), None);
    }
}

// If a client disconnects before its response, a stored subscription must still become active in memory.
#[tokio::test]
async fn subscriptions_of_disconnected_clients_become_active() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    const ROUNDS: usize = 10;
    let switches = FaultSwitches::new();
    let mut gateway = switches.gateway().start().await;
    gateway.device("the first request, which waits for its password to be verified").await;
    // There are several rounds, because the held commit can also be that of a background job.
    for n in 0..ROUNDS {
        let body = format!(r#"{{"context":"tenant","subscription":"Sub{n}"}}"#);
        let post = format!(
            "POST /notification2/subscriptions HTTP/1.1\r\nHost: g\r\nContent-Length: {}\r\n\
             Authorization: Basic ZWRnZS9hZG1pbjpjb3JyZWN0IGhvcnNlIGJhdHRlcnkgc3RhcGxl\r\n\r\n{body}",
            body.len()
        );
        let mut socket = tokio::net::TcpStream::connect(gateway.addr).await.unwrap();
        switches.hold("before-commit");
        socket.write_all(post.as_bytes()).await.unwrap();
        switches.reached("before-commit").await;
        socket.shutdown().await.unwrap();
        let mut response = Vec::new();
        with_timeout("the gateway closes the connection", socket.read_to_end(&mut response)).await.unwrap();
        switches.release("before-commit");
        // Requests are processed one at a time, so the abandoned one finishes before this one.
        gateway.subscribe(&json!({"context": "tenant", "subscription": format!("Last{n}")})).await;
    }
    let list_all = async |gateway: &Gateway| {
        gateway.get("/notification2/subscriptions?pageSize=2000").await.expect(200).json()["subscriptions"].clone()
    };
    let before = list_all(&gateway).await;
    assert!(before.as_array().unwrap().len() > ROUNDS, "none of the abandoned requests was processed");
    gateway.restart().await;
    assert_eq!(list_all(&gateway).await, before);
}
