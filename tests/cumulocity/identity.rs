//! External ids (Cumulocity OpenAPI, "External IDs").

use serde_json::{Value, json};

use crate::harness::{Gateway, PASSWORD, TIME, eventually};

const NOT_FOUND: &str = "External ID not found";

fn ids_path(device: &str) -> String {
    format!("/identity/globalIds/{device}/externalIds")
}

#[tokio::test]
async fn an_external_id_is_bound_found_and_unbound() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    let base = format!("http://{}", gateway.addr);

    let id = json!({"type": "c8y_Serial", "externalId": "4711"});
    let created = gateway.post(&ids_path(&device), &id).await.expect(201);
    let link = format!("{base}/identity/externalIds/c8y_Serial/4711");
    let expected = json!({
        "externalId": "4711", "type": "c8y_Serial", "self": link,
        "managedObject": {"id": device, "self": format!("{base}/inventory/managedObjects/{device}")},
    });
    assert_eq!(created.header("location"), Some(link.as_str()));
    assert_eq!(created.json(), expected);
    assert_eq!(gateway.get("/identity/externalIds/c8y_Serial/4711").await.expect(200).json(), expected);
    let all = json!({"externalIds": [expected], "self": format!("{base}{}", ids_path(&device))});
    assert_eq!(gateway.get(&ids_path(&device)).await.expect(200).json(), all);
    let repeated = gateway.post(&ids_path(&device), &id).await.expect(201);
    assert_eq!((repeated.header("location"), repeated.json()), (Some(link.as_str()), expected.clone()));
    assert_eq!(gateway.get(&ids_path(&device)).await.expect(200).json(), all);
    // Without `Accept` there is no body.
    let quiet =
        gateway.call("POST", &ids_path(&device)).json(&json!({"type": "a", "externalId": "b"})).await.expect(201);
    assert!(!quiet.header("location").unwrap().is_empty());

    assert!(gateway.delete("/identity/externalIds/c8y_Serial/4711").await.expect(204).body.is_empty());
    for call in
        [gateway.get("/identity/externalIds/c8y_Serial/4711"), gateway.delete("/identity/externalIds/c8y_Serial/4711")]
    {
        let refused = call.await;
        assert_eq!(refused.json()["error"], "identity/Not Found");
        refused.expect_error(404, NOT_FOUND);
    }
    gateway.get(&format!("/inventory/managedObjects/{device}")).await.expect(200);
}

#[tokio::test]
async fn special_characters_work_encoded_or_not() {
    let gateway = Gateway::shared().await;
    let device = gateway.device("pump").await;
    for (value, encoded) in [
        ("device:main/service a+b", "device%3Amain%2Fservice%20a%2Bb"),
        ("a/b:c", "a/b:c"),
        ("50%", "50%25"),
        ("ü\"?#", "%C3%BC%22%3F%23"),
    ] {
        let id = json!({"type": "c8y/Type", "externalId": value});
        let created = gateway.post(&ids_path(&device), &id).await.expect(201).json();
        let link = created["self"].as_str().unwrap();
        let self_path = link.strip_prefix(&format!("http://{}", gateway.addr)).unwrap();
        for path in [self_path, &format!("/identity/externalIds/c8y%2FType/{encoded}")] {
            let found = gateway.get(path).await.expect(200).json();
            assert_eq!(
                (&found["externalId"], &found["managedObject"]["id"]),
                (&json!(value), &json!(device)),
                "{path}"
            );
        }
        gateway.delete(self_path).await.expect(204);
        gateway.get(self_path).await.expect_error(404, NOT_FOUND);
    }
    gateway.get("/identity/externalIds/c8y_Serial/%ff").await.expect_error(404, NOT_FOUND);
}

#[tokio::test]
async fn external_id_is_unique_within_a_tenant() {
    let gateway = Gateway::start().await;
    let (one, two) = (gateway.device("one").await, gateway.device("two").await);
    let id = json!({"type": "c8y_Serial", "externalId": "4711"});
    let binds = (0..8).map(|n| gateway.post(&ids_path(if n % 2 == 0 { &one } else { &two }), &id).send());
    let statuses: Vec<_> =
        futures_util::future::join_all(binds).await.into_iter().map(|response| response.unwrap().status).collect();
    let bound = gateway.get("/identity/externalIds/c8y_Serial/4711").await.expect(200).json();
    let (first, other) = if bound["managedObject"]["id"] == one.as_str() { (0, &two) } else { (1, &one) };
    for (n, status) in statuses.iter().enumerate() {
        assert_eq!(*status, if n % 2 == first { 201 } else { 409 }, "{statuses:?}");
    }
    let refused = gateway.post(&ids_path(other), &id).await;
    assert_eq!(refused.json()["error"], "identity/Duplicate");
    refused.expect_error(409, "The external id '4711' of type 'c8y_Serial' is already bound to another object.");

    gateway.add_user("other", "boss", "*").await;
    let boss = "other/boss";
    gateway.get("/identity/externalIds/c8y_Serial/4711").user(boss, PASSWORD).await.expect_error(404, NOT_FOUND);
    gateway.delete("/identity/externalIds/c8y_Serial/4711").user(boss, PASSWORD).await.expect_error(404, NOT_FOUND);
    assert_eq!(gateway.get(&ids_path(&one)).user(boss, PASSWORD).await.expect(200).json()["externalIds"], json!([]));
    gateway
        .post(&ids_path(&one), &json!({"type": "x", "externalId": "y"}))
        .user(boss, PASSWORD)
        .await
        .expect_error(404, "Global id not found");
    let theirs = gateway.post("/inventory/managedObjects", &json!({})).user(boss, PASSWORD).await.expect(201).json();
    gateway.post(&ids_path(theirs["id"].as_str().unwrap()), &id).user(boss, PASSWORD).await.expect(201);
    gateway.get("/identity/externalIds/c8y_Serial/4711").await.expect(200);
}

#[tokio::test]
async fn invalid_external_id_errors_name_the_field() {
    let gateway = Gateway::with_config("[limits]\nexternal_ids_per_object = 2").await;
    let device = gateway.device("pump").await;
    for (body, text) in [
        (json!({}), "Following mandatory fields should be included: externalId,type"),
        (json!({"type": "t", "externalId": ""}), "externalId: must not be empty"),
        (json!({"type": "t".repeat(257), "externalId": "x"}), "type: is longer than 256 characters"),
        (json!({"type": "t", "externalId": "a\0b"}), "externalId: must not contain the character U+0000"),
    ] {
        gateway.post(&ids_path(&device), &body).await.expect_error(422, text);
    }
    let unreadable = gateway.post(&ids_path(&device), &json!({"type": [], "externalId": "x"})).await;
    assert_eq!(unreadable.json()["error"], "Failed to parse JSON string");
    unreadable.expect_error(400, "type: must be a string");
    // Numbers are converted to strings, and unknown fields are ignored.
    let bind = |value: u64| gateway.post(&ids_path(&device), &json!({"type": "t", "externalId": value, "colour": 1}));
    bind(1).await.expect(201);
    bind(2).await.expect(201);
    bind(3).await.expect_error(422, "at most 2 external ids");
    assert_eq!(gateway.get("/identity/externalIds/t/1").await.expect(200).json()["externalId"], "1");
    let unknown = gateway.post(&ids_path("1"), &json!({"type": "t", "externalId": "4"})).await;
    assert_eq!(unknown.json()["error"], "identity/Not Found");
    unknown.expect_error(404, "there is no managed object '1'");
    assert_eq!(gateway.get(&ids_path("1")).await.expect(200).json()["externalIds"], json!([]));
    for id in ["abc", "%ff"] {
        for call in [gateway.get(&ids_path(id)), gateway.post(&ids_path(id), &json!({"type": "t", "externalId": "4"}))]
        {
            let refused = call.await;
            assert_eq!(refused.json()["error"], "identity/Invalid Data");
            refused.expect_error(422, "has to be a number");
        }
    }
    // Cumulocity's identity roles apply.
    gateway.add_user("edge", "reader", "ROLE_IDENTITY_READ").await;
    gateway.get(&ids_path(&device)).user("edge/reader", PASSWORD).await.expect(200);
    gateway.get("/identity/externalIds/t/1").user("edge/reader", PASSWORD).await.expect(200);
    gateway
        .post(&ids_path(&device), &json!({}))
        .user("edge/reader", PASSWORD)
        .await
        .expect_error(403, "ROLE_IDENTITY_ADMIN");
    gateway
        .delete("/identity/externalIds/t/1")
        .user("edge/reader", PASSWORD)
        .await
        .expect_error(403, "ROLE_IDENTITY_ADMIN");
}

#[tokio::test]
async fn search_finds_many_external_ids() {
    let gateway = Gateway::start().await;
    let (one, two) = (gateway.device("one").await, gateway.device("two").await);
    let id = |kind: &str, value: &str| json!({"type": kind, "externalId": value});
    gateway.post(&ids_path(&one), &id("a", "1")).await.expect(201);
    gateway.post(&ids_path(&two), &id("a", "ä \"2\"")).await.expect(201);
    gateway.add_user("other", "boss", "*").await;
    let search = |ids: serde_json::Value| gateway.post("/identity/search", &json!({"externalIds": ids}));
    let query = json!([id("a", "ä \"2\""), id("a", "3"), id("A", "1"), {"type": "a", "externalId": 1}, id("a", "1")]);
    let found = search(query.clone()).await.expect(200).json();
    assert_eq!(found.as_object().unwrap().len(), 1);
    let objects: Vec<_> =
        found["externalIds"].as_array().unwrap().iter().map(|id| &id["managedObject"]["id"]).collect();
    assert_eq!(objects, [&two, &one, &one], "in the order of the request");
    assert_eq!(found["externalIds"][1], gateway.get("/identity/externalIds/a/1").await.expect(200).json());
    assert_eq!(search(query).user("other/boss", PASSWORD).await.expect(200).json(), json!({"externalIds": []}));
    for (ids, status, text) in [
        (json!(null), 422, "externalIds"),
        (json!([]), 422, "externalIds: must not be empty"),
        (json!([id("a", "1"), {"type": "a"}]), 422, "externalIds[1]"),
        (json!({}), 400, "externalIds: must be a JSON array"),
    ] {
        search(ids).await.expect_error(status, text);
    }
    gateway.get("/identity/search").await.expect_error(405, "POST");
}

// Other requests can find the object as soon as it is stored, before the creating request has finished.
#[tokio::test]
async fn object_is_usable_as_soon_as_it_can_be_found() {
    let gateway = Gateway::builder().env("TIDEGATE_FAULT", "slow-at:created-objects").start().await;
    for value in ["found", "searched"] {
        let id = json!({"type": "t", "externalId": value});
        let create = gateway.post("/inventory/managedObjects", &json!({"externalIds": [id]}));
        let use_object = async {
            let found = eventually("the external id", async || {
                let found = if value == "found" {
                    gateway.get("/identity/externalIds/t/found").await.json()
                } else {
                    let response = gateway.post("/identity/search", &json!({"externalIds": [id]})).await;
                    response.expect(200).json()["externalIds"][0].clone()
                };
                found["managedObject"]["id"].as_str().map(str::to_owned)
            });
            let measurement =
                json!({"source": {"id": found.await}, "type": "t", "time": TIME, "f": {"s": {"value": 1}}});
            gateway.post("/measurement/measurements", &measurement).await.expect(201);
        };
        let (created, ()) = tokio::join!(create.into_future(), use_object);
        created.expect(201);
    }
}

#[tokio::test]
async fn external_ids_persist_and_are_deleted_with_their_object() {
    let mut gateway = Gateway::start().await;
    let (one, two) = (gateway.device("one").await, gateway.device("two").await);
    let id = |value: &str| json!({"type": "c8y_Serial", "externalId": value});
    gateway.post(&ids_path(&one), &id("1")).await.expect(201);
    gateway.post(&ids_path(&two), &id("2")).await.expect(201);
    gateway.kill9();
    gateway.start_process().await;
    gateway.get("/identity/externalIds/c8y_Serial/1").await.expect(200);
    gateway.delete(&format!("/inventory/managedObjects/{one}")).await.expect(204);
    gateway.get("/identity/externalIds/c8y_Serial/1").await.expect_error(404, NOT_FOUND);
    gateway.get("/identity/externalIds/c8y_Serial/2").await.expect(200);
    let bound: Value = gateway.post(&ids_path(&two), &id("1")).await.expect(201).json();
    assert_eq!(bound["managedObject"]["id"], two.as_str());
}
