//! Entity queries: selection, representation and errors.

use super::*;

const QUERY: &str = "/ngsi-ld/v1/entityOperations/query";
const GEO_JSON: &str = "application/geo+json";

pub(super) fn query_url(parameters: &[(&str, &str)]) -> String {
    format!("{ENTITIES}?{}", form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish())
}

pub(super) fn entity_ids(response: TestResponse) -> Vec<String> {
    let entities = response.expect(200).json();
    entities.as_array().unwrap().iter().map(|entity| entity["id"].as_str().unwrap().to_owned()).collect()
}

/// Sends text, because `Value` would round long numbers.
async fn send_text(gateway: &Gateway, method: &str, path: &str, body: &str) -> TestResponse {
    gateway.call(method, path).body("application/json", body.to_owned()).await
}

#[tokio::test]
async fn numbers_keep_full_precision() {
    let (gateway, mut endpoint) = start_with_subscription("", &json!({"q": "iccid==8949020000012345678"})).await;
    for (id, iccid) in [(1, "8949020000012345678"), (2, "8949020000012345686"), (3, "89490200000123456780001")] {
        let body = format!(r#"{{"id":"urn:a:{id}","type":"Room","temperature":{id},"iccid":{iccid}}}"#);
        send_text(&gateway, "POST", ENTITIES, &body).await.expect(201);
    }
    assert_eq!(received_temperatures(&gateway, &mut endpoint).await, [[1]]);
    for (query, expected) in [
        ("iccid==8949020000012345678", &["urn:a:1"][..]),
        ("iccid==8949020000012345678.0", &["urn:a:1"]),
        ("iccid>8949020000012345678", &["urn:a:2", "urn:a:3"]),
        ("iccid==8949020000012345679..89490200000123456780000", &["urn:a:2"]),
    ] {
        assert_eq!(entity_ids(gateway.get(&query_url(&[("q", query)])).await), expected, "{query}");
    }

    let path = format!("{ENTITIES}/urn:a:2");
    for (change, expected) in [
        (r#"{"iccid":8949020000012345687}"#, r#""iccid":8949020000012345687"#),
        (r#"{"sim":{"id":89490200000123456780001,"far":1e999}}"#, "89490200000123456780001"),
        (r#"{"sim":{"price":1.50}}"#, r#""sim":{"far":1e999,"id":89490200000123456780001,"price":1.50}"#),
    ] {
        send_text(&gateway, "PATCH", &path, change).await.expect(204);
        let shown = gateway.get(&format!("{path}?format=simplified")).await.expect(200).text();
        assert!(shown.contains(expected), "{shown}");
    }
}

#[tokio::test]
async fn relationships_and_vocabularies_match_per_the_standard() {
    let gateway = Gateway::start().await;
    let entity = json!({"id": "urn:a:1", "type": "A", "r": {"object": "urn:x:b"}, "use": {"vocab": "museum"}});
    gateway.post(ENTITIES, &entity).await.expect(201);
    for (parameters, count) in [
        (&[("q", "r==\"urn:x:b\"")][..], 1),
        (&[("q", "r!=\"urn:a\"")], 1),
        (&[("q", "r>\"urn:a\"")], 0),
        (&[("q", "r~=urn")], 0),
        (&[("q", "use==museum")], 0),
        (&[("q", "use==museum"), ("expandValues", "r,use")], 1),
        (&[("q", "use!=museum"), ("expandValues", "use")], 0),
        (&[("q", "use==museum"), ("expandValues", "use"), ("jsonKeys", "use")], 0),
    ] {
        assert_eq!(entity_ids(gateway.get(&query_url(parameters)).await).len(), count, "{parameters:?}");
    }
    assert_eq!(entity_ids(gateway.post(QUERY, &json!({"q": "use==museum", "expandValues": "use"})).await).len(), 1);
}

#[tokio::test]
async fn query_body_works_like_parameters() {
    let gateway = Gateway::start().await;
    let entity = json!({
        "id": "urn:a:1", "type": "A", "t": [{"value": 1}, {"value": 2, "datasetId": "urn:d:1"}],
        "name": {"languageMap": {"de": "Hof", "nl": "Hoeve"}},
    });
    gateway.post(ENTITIES, &entity).await.expect(201);
    let query = async |parameters: &str, fields: Value| {
        let body = deep_merge(json!({"type": "Query", "entities": [{"type": "A"}]}), &fields);
        gateway.post(&format!("{QUERY}?format=simplified{parameters}"), &body).await
    };
    for (fields, expected) in [
        (json!({"omit": ["t", "type"], "lang": "nl"}), json!({"id": "urn:a:1", "name": "Hoeve"})),
        (json!({"pick": ["t"], "datasetId": ["urn:d:1"], "q": null}), json!({"t": 2})),
    ] {
        assert_eq!(query("", fields).await.expect(200).json(), json!([expected]));
    }
    for (parameters, fields, cause) in [
        ("", json!({"q": 42}), "q: must be a non-empty string"),
        ("", json!({"attrs": []}), "attrs: must be an array"),
        ("", json!({"pick": "t"}), "pick: must be an array"),
        ("", json!({"type": "A"}), "type: must be Query"),
        ("", json!({"join": "inline"}), "join: is not supported"),
        ("", json!({"geoQ": {"geoProperty": "home"}}), "geoQ.geoProperty: is unknown"),
        ("&lang=de", json!({"lang": "nl"}), "lang: differs"),
    ] {
        assert_problem(query(parameters, fields).await, 400, "BadRequestData", cause);
    }
    let with_ids =
        |count| json!({"entities": [{"type": "A", "id": Vec::from_iter((1..=count).map(|n| format!("urn:a:{n}")))}]});
    assert_eq!(entity_ids(query("", with_ids(10_000)).await), ["urn:a:1"]);
    assert_problem(query("", with_ids(10_001)).await, 400, "BadRequestData", "at most 10000");
}

#[tokio::test]
async fn a_language_is_chosen_by_weight_and_by_prefix() {
    let gateway = Gateway::start().await;
    let map = json!({"de": "Hof", "en-GB": "Farm", "fr": "Ferme", "nl": "Hoeve"});
    let name = json!({"languageMap": map, "observedAt": "2026-01-01 00:00:00Z"});
    gateway.post(ENTITIES, &json!({"id": "urn:a:1", "type": "A", "name": name})).await.expect(201);
    for (ranges, language) in
        [("en", "en-GB"), ("EN-us", "en-GB"), ("fr;q=0.2,nl;q=0.9", "nl"), ("nl-BE,fr", "nl"), ("pt,fr;q=0", "de")]
    {
        let found = gateway.get(&query_url(&[("type", "A"), ("lang", ranges)])).await.expect(200).json();
        let expected =
            json!({"type": "Property", "value": map[language], "lang": language, "observedAt": "2026-01-01T00:00:00Z"});
        assert_eq!(found[0]["name"], expected, "{ranges}");
    }
}

#[tokio::test]
async fn a_feature_has_the_geometry_of_the_default_instance() {
    let gateway = Gateway::start().await;
    let point = |x: u8| json!({"type": "Point", "coordinates": [x, 1]});
    let location = json!([{"value": point(9), "datasetId": "urn:d:1"}, {"value": point(1)}]);
    gateway.post(ENTITIES, &json!({"id": "urn:a:1", "type": "A", "location": location})).await.expect(201);
    let get = |query: &str| gateway.get(&format!("{ENTITIES}/urn:a:1?{query}")).header("Accept", GEO_JSON);
    for (query, geometry) in [
        ("", point(1)),
        ("format=concise", point(1)),
        ("format=simplified", point(1)),
        ("geometryProperty=ngsi-ld:location&datasetId=urn:d:1", point(9)),
        ("geometryProperty=home", Value::Null),
    ] {
        let feature = get(query).await.expect(200).json();
        assert_eq!((&feature["geometry"], &feature["@context"]), (&geometry, &json!(CORE_CONTEXT)), "{query}");
    }
    let plain = get("").header("Prefer", "body=json").await.expect(200);
    assert!(plain.header("link").unwrap().contains(CORE_CONTEXT) && plain.json().get("@context").is_none());
}

#[tokio::test]
async fn self_intersecting_polygon_equals_itself() {
    let gateway = Gateway::start().await;
    let points = json!([[[0, 0], [2, 2], [2, 0], [0, 2], [0, 0]]]);
    let entity = json!({"id": "urn:a:1", "type": "A", "location": {"type": "Polygon", "coordinates": points}});
    gateway.post(ENTITIES, &entity).await.expect(201);
    for (georel, count) in [("equals", 1), ("within", 1), ("intersects", 1), ("disjoint", 0)] {
        let query = query_url(&[("georel", georel), ("geometry", "Polygon"), ("coordinates", &points.to_string())]);
        assert_eq!(entity_ids(gateway.get(&query).await).len(), count, "{georel}");
    }
}

#[tokio::test]
async fn list_parameters_accept_all_usual_forms() {
    let gateway = Gateway::start().await;
    gateway.post(ENTITIES, &json!({"id": "urn:a:1", "type": "A", "a": 1, "b": 2, "c": 3})).await.expect(201);
    for query in ["type=A&pick=a,b", "type=A&pick=a%7Cb", "type=B&type=A&pick=a&pick=b"] {
        let found = gateway.get(&format!("{ENTITIES}?{query}&options=keyValues")).await.expect(200).json();
        assert_eq!(found, json!([{"a": 1, "b": 2}]), "{query}");
    }
    for query in ["attrs=d", "pick=d,scope", "omit=id,type,a,b,c"] {
        assert_problem(
            gateway.get(&format!("{ENTITIES}/urn:a:1?{query}")).await,
            404,
            "ResourceNotFound",
            "none of the fields",
        );
    }
}

#[tokio::test]
async fn no_parameter_is_ignored() {
    let gateway = Gateway::start().await;
    gateway.post(ENTITIES, &room()).await.expect(201);
    for (query, kind, cause) in [
        ("q=createdAt", "BadRequestData", "system attributes"),
        ("type=Room&datasetId=gps", "BadRequestData", "datasetId"),
        ("type=Room&geometryProperty=location", "BadRequestData", GEO_JSON),
        ("type=Room&orderBy=name", "BadRequestData", "orderBy: is not supported"),
        ("type=Room&format=x", "InvalidRequest", "format: 'x'"),
    ] {
        assert_problem(gateway.get(&format!("{ENTITIES}?{query}")).await, 400, kind, cause);
    }
    let entity = "entities/urn:ngsi-ld:Room:1";
    for (method, path, kind, cause) in [
        ("PUT", format!("{entity}?options=noOverwrite"), "InvalidRequest", "noOverwrite"),
        ("PATCH", format!("{entity}?options=noOverwrite"), "InvalidRequest", "noOverwrite"),
        ("PATCH", format!("{entity}?observedAt=today"), "BadRequestData", "observedAt"),
        ("POST", format!("{entity}/attrs?lang=en"), "InvalidRequest", "lang"),
        ("PATCH", format!("{entity}/attrs/temperature?format=x"), "InvalidRequest", "format"),
        ("POST", "entityOperations/upsert?options=update,replace".into(), "InvalidRequest", "replace"),
        ("POST", "entityOperations/merge?options=noOverwrite".into(), "InvalidRequest", "noOverwrite"),
    ] {
        let response = gateway.call(method, &format!("/ngsi-ld/v1/{path}")).json(&json!({"temperature": 0})).await;
        assert_problem(response, 400, kind, cause);
    }
    let colder = json!({"id": "urn:ngsi-ld:Room:1", "type": "Room", "temperature": 0});
    patch(&gateway, &format!("/ngsi-ld/v1/{entity}/attrs?options=noOverwrite"), &colder).await.expect(207);
    gateway.post(&format!("{UPSERT}?options=noOverwrite"), &json!([colder])).await.expect(207);
    assert_eq!(gateway.get(&format!("/ngsi-ld/v1/{entity}")).await.expect(200).json(), room());
}

#[tokio::test]
async fn errors_in_values_name_their_cause() {
    let gateway = Gateway::start().await;
    assert_problem(gateway.post(CONTEXTS, &json!({"@context": [""]})).await, 400, "BadRequestData", "absolute URL");
    let far_north = json!({"type": "Point", "coordinates": [10, 100]});
    for (attributes, cause) in [
        (json!({"location": far_north}), "latitude 100"),
        (json!({"location": {"value": far_north}}), "latitude 100"),
        (json!({"home": {"type": "GeoProperty", "value": far_north}}), "latitude 100"),
        (json!({"location": {"type": "Polygon", "coordinates": [[[0, 0], [1, 0], [1, 1], [0, 1]]]}}), "first point"),
        (json!({"info": [{"name": "a", "value": "4"}, {"name": "b", "value": "5"}]}), "If the array is the value"),
    ] {
        let entity = deep_merge(json!({"id": "urn:a:1", "type": "A"}), &attributes);
        assert_problem(gateway.post(ENTITIES, &entity).await, 400, "BadRequestData", cause);
    }
}
