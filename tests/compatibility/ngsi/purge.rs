//! Deletion by query.

use super::queries::{entity_ids, query_url};
use super::*;

#[tokio::test]
async fn a_refused_purge_deletes_nothing() {
    let gateway = Gateway::start().await;
    gateway.post(ENTITIES, &room()).await.expect(201);
    for (query, cause) in [
        ("q=createdAt", "system attributes"),
        ("type=Room&attrs=", "attrs: is empty"),
        ("type=Room&drop=", "drop: is empty"),
        ("type=Room&keep=", "keep: is empty"),
        ("type=Room&keep=id", "not an attribute"),
        ("type=Room&keep=isIn&drop=temperature", "cannot be combined"),
    ] {
        assert_problem(gateway.delete(&format!("{ENTITIES}?{query}")).await, 400, "BadRequestData", cause);
    }
    assert_eq!(gateway.get(&query_url(&[("local", "true")])).await.expect(200).json(), json!([room()]));
}

#[tokio::test]
async fn drop_and_keep_delete_attributes_and_leave_the_entities() {
    let gateway = Gateway::start().await;
    let entity = |id: &str, kind: &str| json!({"id": id, "type": kind, "a": 1, "b": 2, "c": 3});
    gateway.post(UPSERT, &json!([entity("urn:a:1", "A"), entity("urn:b:1", "B")])).await.expect(201);
    let all = query_url(&[("type", "*"), ("format", "simplified")]);
    for (query, remaining) in [
        ("type=A&drop=b,missing", json!([{"id": "urn:a:1", "type": "A", "a": 1, "c": 3}, entity("urn:b:1", "B")])),
        ("type=A&keep=c", json!([{"id": "urn:a:1", "type": "A", "c": 3}, entity("urn:b:1", "B")])),
        ("attrs=a", json!([{"id": "urn:a:1", "type": "A", "c": 3}])),
    ] {
        gateway.delete(&format!("{ENTITIES}?{query}")).await.expect(204);
        assert_eq!(gateway.get(&all).await.expect(200).json(), remaining, "{query}");
    }
}

#[tokio::test]
async fn a_purge_goes_through_many_entities() {
    let gateway = Gateway::start().await;
    upsert(&gateway, 0..600, 20).await;
    upsert(&gateway, [0, 300, 599], 30).await;
    gateway.delete(&query_url(&[("q", "temperature<25")])).await.expect(204);
    let remaining = entity_ids(gateway.get(&query_url(&[("type", "Room")])).await);
    assert_eq!(remaining, [0, 300, 599].map(|number| format!("urn:ngsi-ld:Room:{number}")));
}
