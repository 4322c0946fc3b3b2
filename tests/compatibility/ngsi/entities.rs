//! Creating, reading, updating and deleting entities over HTTP.

use super::*;

#[tokio::test]
async fn entity_can_be_created_updated_queried_and_deleted() {
    let mut gateway = Gateway::start().await;
    let created = gateway.post(ENTITIES, &room()).await.expect(201);
    assert_eq!(created.header("location"), Some("/ngsi-ld/v1/entities/urn:ngsi-ld:Room:1"));
    assert_problem(gateway.post(ENTITIES, &room()).await, 409, "AlreadyExists", "urn:ngsi-ld:Room:1");
    let path = format!("{ENTITIES}/urn:ngsi-ld:Room:1");
    let found = gateway.get(&path).await.expect(200);
    assert!(found.header("link").unwrap().contains("ngsi-ld-core-context"));
    assert_eq!(found.json(), room());

    let attributes = format!("{path}/attrs");
    patch(&gateway, &format!("{attributes}/temperature"), &json!({"value": 22})).await.expect(204);
    gateway.post(&attributes, &json!({"open": true})).await.expect(204);
    gateway.call("POST", &format!("{attributes}?options=noOverwrite")).json(&json!({"open": false})).await.expect(207);
    patch(&gateway, &path, &json!({"isIn": "urn:ngsi-ld:null", "address": {"city": "Paris"}})).await.expect(204);
    let simplified = json!({"id": "urn:ngsi-ld:Room:1", "type": "Room", "temperature": 22, "open": true, "address": {"city": "Paris"}});
    assert_eq!(gateway.get(&format!("{path}?options=keyValues")).await.expect(200).json(), simplified);
    gateway.restart().await;
    for (query, count) in [
        ("type=Room", 1),
        ("type=Car", 0),
        ("type=Room&q=temperature%3E21;open==true", 1),
        ("q=address%5Bcity%5D==%22Rome%22", 0),
        ("attrs=open", 1),
    ] {
        let found = gateway.get(&format!("{ENTITIES}?{query}&count=true&options=keyValues")).await.expect(200);
        assert_eq!(found.header("ngsild-results-count"), Some(&*count.to_string()), "{query}");
        assert_eq!(found.json().as_array().unwrap().len(), count, "{query}");
    }
    gateway.delete(&format!("{attributes}/open")).await.expect(204);
    assert_problem(gateway.delete(&format!("{attributes}/open")).await, 404, "ResourceNotFound", "open");
    gateway.delete(&path).await.expect(204);
    assert_problem(gateway.get(&path).await, 404, "ResourceNotFound", "urn:ngsi-ld:Room:1");
}

#[tokio::test]
async fn batch_operations_report_errors_per_entity() {
    let gateway = Gateway::start().await;
    let entity_with = |number: u32, value: Value| json!({"id": format!("urn:ngsi-ld:Room:{number}"), "type": "Room", "value1": value});
    let batch = async |name: &str, body: &Value| {
        gateway.call("POST", &format!("/ngsi-ld/v1/entityOperations/{name}")).json(body).await
    };
    let created =
        batch("create", &json!([entity_with(1, json!(1)), entity_with(2, json!(2))])).await.expect(201).json();
    assert_eq!(created, json!(["urn:ngsi-ld:Room:1", "urn:ngsi-ld:Room:2"]));
    let partial =
        batch("create", &json!([entity_with(2, json!(2)), entity_with(3, json!(3)), entity_with(4, Value::Null)]))
            .await
            .expect(207)
            .json();
    assert_eq!(partial["success"], json!(["urn:ngsi-ld:Room:3"]));
    let refused: Vec<_> = partial["errors"].as_array().unwrap().iter().map(|error| error["entityId"].clone()).collect();
    assert_eq!(refused, ["urn:ngsi-ld:Room:4", "urn:ngsi-ld:Room:2"]);
    batch("upsert", &json!([entity_with(1, json!(5)), entity_with(1, json!(6))])).await.expect(204);
    batch("delete", &json!(["urn:ngsi-ld:Room:2", "urn:ngsi-ld:Room:3"])).await.expect(204);
    let query = json!({"type": "Query", "entities": [{"type": "Room"}], "q": "value1>5"});
    let found = batch("query?options=keyValues", &query).await.expect(200).json();
    assert_eq!(found, json!([entity_with(1, json!(6))]));
    assert_problem(batch("create", &json!([])).await, 400, "BadRequestData", "array of 1 to");
    assert_problem(batch("create", &json!({})).await, 400, "BadRequestData", "array");
}

#[tokio::test]
async fn invalid_requests_are_refused_with_the_cause() {
    let gateway = Gateway::start().await;
    for (body, cause) in [
        (json!({"type": "Room"}), "id: is missing"),
        (json!({"id": "urn:a:1", "type": "Room", "@context": {}}), "application/ld+json only"),
    ] {
        assert_problem(gateway.post(ENTITIES, &body).await, 400, "BadRequestData", cause);
    }
    let post_text = |media_type: &str, body: &str| gateway.call("POST", ENTITIES).body(media_type, body.to_owned());
    assert_problem(post_text("application/json", "{\"id\":").await, 400, "InvalidRequest", "line 1");
    assert_problem(post_text("text/plain", "{}").await, 415, "InvalidRequest", "application/ld+json");
    let remote_context = r#"{"id":"urn:a:1","type":"A","@context":"http://nobody.example/c.jsonld"}"#;
    assert_problem(
        post_text("application/ld+json", remote_context).await,
        504,
        "LdContextNotAvailable",
        "ngsi.fetch_contexts",
    );
    assert_problem(gateway.get(&format!("{ENTITIES}?tpye=Room")).await, 400, "InvalidRequest", "tpye");
    assert_problem(gateway.get(ENTITIES).await, 400, "BadRequestData", "one of type");
    assert_problem(
        gateway.get(&format!("{ENTITIES}?type=Room")).header("NGSILD-Tenant", "other").await,
        404,
        "NonexistentTenant",
        "other",
    );
    gateway.get(&format!("{ENTITIES}?type=Room")).anonymous().await.expect(401);
}

#[tokio::test]
async fn entities_are_compacted_with_hosted_contexts() {
    let gateway = Gateway::start().await;
    let context = json!({"@context": {"Zimmer": "https://ex.org/Room", "temp": "https://ex.org/t"}});
    let created = gateway.post("/ngsi-ld/v1/jsonldContexts", &context).await.expect(201);
    let location = created.header("location").unwrap().to_owned();
    assert_eq!(gateway.get(&location).await.expect(200).json(), context);
    let link = format!("<http://{}{location}>; rel=\"http://www.w3.org/ns/json-ld#context\"", gateway.addr);
    let body = json!({"id": "urn:a:1", "type": "Zimmer", "temp": 5});
    gateway.post(ENTITIES, &body).header("Link", &link).await.expect(201);
    let path = format!("{ENTITIES}/urn:a:1?options=keyValues");
    assert_eq!(gateway.get(&path).header("Link", &link).await.expect(200).json(), body);
    let expanded = json!({"id": "urn:a:1", "type": "https://ex.org/Room", "https://ex.org/t": 5});
    assert_eq!(gateway.get(&path).await.expect(200).json(), expanded);
    gateway.delete(&location).await.expect(204);
    assert_problem(gateway.get(&path).header("Link", &link).await, 504, "LdContextNotAvailable", "is not stored");
}

/// An attribute with `depth` levels of nested sub-attributes.
fn nested(depth: usize) -> Value {
    (0..depth).fold(
        json!({"type": "Property", "value": 0}),
        |inner, level| json!({"type": "Property", "value": level, "a": inner}),
    )
}

#[tokio::test]
async fn deepest_accepted_nesting_can_be_read_back() {
    let mut gateway = Gateway::start().await;
    let body = |depth| json!({"id": format!("urn:a:{depth}"), "type": "A", "a": nested(depth)});
    assert_problem(gateway.post(ENTITIES, &body(17)).await, 400, "BadRequestData", "is nested in more than");
    gateway.post(ENTITIES, &body(16)).await.expect(201);
    gateway.restart().await;
    assert_eq!(gateway.get(&format!("{ENTITIES}/urn:a:16")).await.expect(200).json(), body(16));
}

#[tokio::test]
async fn malformed_requests_do_not_affect_other_entities() {
    let gateway = Gateway::start().await;
    gateway.post(ENTITIES, &room()).await.expect(201);
    for query in ["type=Room&id=", "type=Room&q=", "type=Room&geometry=Point&coordinates=[1,1]", "type=(Room"] {
        assert_eq!(gateway.delete(&format!("{ENTITIES}?{query}")).await.status, 400, "{query}");
    }
    let operation = |name: &str| format!("/ngsi-ld/v1/entityOperations/{name}");
    let other = json!([{"id": "urn:ngsi-ld:Room:1", "type": "Room"}]);
    let misspelt = gateway.post(&operation("upsert?options=updat"), &other).await;
    assert_problem(misspelt, 400, "InvalidRequest", "'updat' is not an option");
    for query in [json!({}), json!({"type": "Query", "entities": {}}), json!({"q": "a", "entitites": []})] {
        assert_eq!(gateway.post(&operation("query"), &query).await.status, 400, "{query}");
    }
    assert_eq!(gateway.get(&format!("{ENTITIES}/urn:ngsi-ld:Room:1")).await.expect(200).json(), room());
    let response = gateway.post(&operation("delete"), &json!(["urn:ngsi-ld:Room:1", "Room1"])).await.expect(207).json();
    assert_eq!(
        (&response["success"], &response["errors"][0]["entityId"]),
        (&json!(["urn:ngsi-ld:Room:1"]), &json!("Room1"))
    );
}
