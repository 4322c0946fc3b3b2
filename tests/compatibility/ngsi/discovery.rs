//! The `/types` and `/attributes` resources.

use super::*;
use crate::harness::PASSWORD;

const VOCABULARY: &str = "https://uri.etsi.org/ngsi-ld/default-context/";

async fn get(gateway: &Gateway, path: &str) -> Value {
    gateway.get(&format!("/ngsi-ld/v1/{path}")).await.expect(200).json()
}

#[tokio::test]
async fn types_and_attributes_follow_the_entities() {
    let gateway = Gateway::start().await;
    assert_eq!(get(&gateway, "types").await["typeList"], json!([]));
    let hall = json!({"id": "urn:a:1", "type": ["Hall", "Room"], "isIn": [{"value": "A"}, {"value": "B", "datasetId": "urn:d:1"}]});
    gateway.post(UPSERT, &json!([room(), hall])).await.expect(201);
    let iri = |name: &str| format!("{VOCABULARY}{name}");

    assert_eq!(get(&gateway, "types").await["typeList"], json!(["Hall", "Room"]));
    let details =
        json!({"id": iri("Room"), "type": "EntityType", "typeName": "Room", "attributeNames": ["isIn", "temperature"]});
    assert_eq!(get(&gateway, "types?details=true").await[1], details);
    let info = json!({
        "id": iri("Hall"), "type": "EntityTypeInfo", "typeName": "Hall", "entityCount": 1,
        "attributeDetails": [{"id": iri("isIn"), "type": "Attribute", "attributeName": "isIn", "attributeTypes": ["Property"]}],
    });
    assert_eq!(get(&gateway, "types/Hall").await, info);
    assert_eq!(get(&gateway, &format!("types/{}", iri("Hall").replace('/', "%2F"))).await, info);

    assert_eq!(get(&gateway, "attributes").await["attributeList"], json!(["isIn", "temperature"]));
    let is_in = json!({"id": iri("isIn"), "type": "Attribute", "attributeName": "isIn", "typeNames": ["Hall", "Room"]});
    assert_eq!(get(&gateway, "attributes?details=true").await[0], is_in);
    let counted = deep_merge(is_in, &json!({"attributeCount": 3, "attributeTypes": ["Property", "Relationship"]}));
    assert_eq!(get(&gateway, "attributes/isIn").await, counted);
    let linked_data = gateway.get("/ngsi-ld/v1/types").header("Accept", "application/ld+json").await;
    assert_eq!(linked_data.expect(200).json()["@context"], CORE_CONTEXT);

    gateway.delete(&format!("{ENTITIES}/urn:a:1")).await.expect(204);
    assert_eq!(get(&gateway, "types").await["typeList"], json!(["Room"]));
    assert_problem(gateway.get("/ngsi-ld/v1/types/Hall").await, 404, "ResourceNotFound", "Hall");
    assert_problem(gateway.get("/ngsi-ld/v1/attributes/id").await, 404, "ResourceNotFound", "id");
}

#[tokio::test]
async fn hidden_devices_are_excluded_from_types_and_counts() {
    let gateway = Gateway::with_config("[ngsi]\nmirror = true").await;
    gateway.add_user("edge", "reader", "ROLE_INVENTORY_READ").await;
    gateway.device("pump").await;
    gateway.post(ENTITIES, &room()).await.expect(201);
    let has_device = async || get(&gateway, "types").await["typeList"][0] == "ManagedObject";
    eventually("the device is an entity", async || has_device().await.then_some(())).await;
    let as_reader = |path: &str| gateway.get(&format!("/ngsi-ld/v1/{path}")).user("reader", PASSWORD);
    assert_eq!(as_reader("types").await.expect(200).json()["typeList"], json!(["Room"]));
    assert_eq!(as_reader("attributes").await.expect(200).json()["attributeList"], json!(["isIn", "temperature"]));
    as_reader("types/ManagedObject").await.expect(404);
    let counted = as_reader("entities?type=*&limit=0&count=true").await.expect(200);
    assert_eq!(counted.header("ngsild-results-count"), Some("1"));
}

#[tokio::test]
async fn a_summary_is_bounded() {
    let gateway = Gateway::start().await;
    let mut entity = json!({"id": "urn:a:1", "type": Vec::from_iter((0..200).map(|n| format!("T{n}")))});
    (0..500).for_each(|n| entity[format!("a{n}")] = json!(n));
    gateway.post(ENTITIES, &entity).await.expect(201);
    assert_eq!(get(&gateway, "attributes").await["attributeList"].as_array().unwrap().len(), 500);
    gateway.post(ENTITIES, &json!({"id": "urn:a:2", "type": "U", "a": 1})).await.expect(201);
    assert_problem(gateway.get("/ngsi-ld/v1/attributes").await, 403, "TooManyResults", "types/{type}");
    assert_eq!(get(&gateway, "types/U").await["entityCount"], 1);
}
