//! Each field and parameter of a subscription either works or is refused.

use sqlx::Connection as _;

use super::*;

fn geo_query(field: &str) -> Value {
    json!({"geoQ": {"georel": "near;maxDistance==9", "geometry": "Point", "coordinates": [1, 1], field: "home"}})
}

#[tokio::test]
async fn fields_without_effect_are_refused() {
    let (gateway, endpoint) = start_with_subscription("", &json!({"ngsildConformance": "1.9"})).await;
    let misspelt = json!({"notification": {"endpoint": {"notifierInfo": [{"key": "MQTT_QoS", "value": "1"}]}}});
    for (fields, status, kind, cause) in [
        (json!({"ngsildConformance": "1.6"}), 422, "OperationNotSupported", "version 1.6"),
        (geo_query("geoProperty"), 400, "BadRequestData", "geoQ.geoProperty"),
        (json!({"expandValues": "a b"}), 400, "BadRequestData", "expandValues"),
        (misspelt, 400, "BadRequestData", "MQTT_QoS"),
    ] {
        let spec = deep_merge(subscription(&endpoint.url("/")), &fields);
        assert_problem(patch(&gateway, SUBSCRIPTION, &spec).await, status, kind, cause);
        assert_problem(
            gateway.post(SUBSCRIPTIONS, &deep_merge(spec, &json!({"id": "urn:a:2"}))).await,
            status,
            kind,
            cause,
        );
    }
    update_subscription(&gateway, &deep_merge(geo_query("geoproperty"), &json!({"ngsildConformance": "1.10"}))).await;
}

#[tokio::test]
async fn parameters_of_subscriptions_are_not_ignored() {
    let (gateway, _endpoint) = start_with_subscription("", &json!({})).await;
    assert!(gateway.get(&format!("{SUBSCRIPTION}?sysAttrs=true")).await.expect(200).json()["createdAt"].is_string());
    let counted = gateway.get(&format!("{SUBSCRIPTIONS}?options=count")).await.expect(200);
    assert_eq!(counted.header("ngsild-results-count"), Some("1"));
    assert_problem(gateway.get(&format!("{SUBSCRIPTIONS}?options=concise")).await, 400, "InvalidRequest", "'concise'");
    assert_problem(gateway.get(&format!("{SUBSCRIPTION}?local=maybe")).await, 400, "BadRequestData", "local");
    assert_problem(gateway.delete(&format!("{SUBSCRIPTION}?dryRun=true")).await, 400, "InvalidRequest", "'dryRun'");
    gateway.get(SUBSCRIPTION).await.expect(200);
}

#[tokio::test]
async fn stored_subscription_with_obsolete_fields_keeps_working() {
    let (mut gateway, mut endpoint) = start_with_subscription("", &json!({})).await;
    gateway.stop().await;
    let mut database = gateway.database().await;
    let fields = json!({"ngsildConformance": "1.6", "q": "temperature>0", "expandValues": "no name", "jsonKeys": ","});
    let update = sqlx::query("UPDATE ngsi_subscription SET body = json_patch(body, ?)").bind(fields.to_string());
    update.execute(&mut database).await.unwrap();
    database.close().await.unwrap();
    gateway.start_process().await;
    wait_for_log(&gateway, &["has no effect", "Subscription:S"]).await;
    update_subscription(&gateway, &deep_merge(fields, &json!({"description": "still works"}))).await;
    upsert(&gateway, [1], 5).await;
    assert_eq!(received_temperatures(&gateway, &mut endpoint).await, [[5]]);
}

#[tokio::test]
async fn expand_values_and_json_keys_apply_to_the_query() {
    let (gateway, mut endpoint) = start_with_subscription("", &json!({"q": "usage==\"office\""})).await;
    let iri = "https://uri.etsi.org/ngsi-ld/default-context/office";
    let room = json!({"id": "urn:ngsi-ld:Room:1", "type": "Room", "temperature": 0, "usage": iri});
    gateway.post(ENTITIES, &room).await.expect(201);
    for (temperature, fields) in [(1, json!({"expandValues": "floor, usage"})), (2, json!({"jsonKeys": "usage"}))] {
        update_subscription(&gateway, &fields).await;
        let path = format!("{ENTITIES}/urn:ngsi-ld:Room:1");
        patch(&gateway, &path, &json!({"temperature": temperature})).await.expect(204);
    }
    assert_eq!(received_temperatures(&gateway, &mut endpoint).await, [[1]]);
    // The names are translated like those in `q`.
    let context = json!({"@context": {"use": "https://uri.etsi.org/ngsi-ld/default-context/usage"}});
    let hosted = gateway.post(CONTEXTS, &context).await.expect(201);
    let url = format!("http://{}{}", gateway.addr, hosted.header("location").unwrap());
    let shown = gateway.get(SUBSCRIPTION).header("Link", &context_link(&url)).await.expect(200).json();
    assert_eq!([&shown["expandValues"], &shown["jsonKeys"]], ["floor,use", "use"]);
}
