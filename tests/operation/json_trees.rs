//! Bodies that become document trees, which take far more memory than their text. See `limits.json_nodes`.

use futures_util::future::join_all;
use serde_json::json;

use crate::harness::Gateway;

const SITE: &str = "/tidegate/v1/site?dryRun=true";
const ENTITIES: &str = "/ngsi-ld/v1/entities";
const UPSERT: &str = "/ngsi-ld/v1/entityOperations/upsert";
const SMALL_PROFILE: &str = "[limits]\nprofile = \"small\"";

/// An array of the objects that take the most memory per byte. Each counts as 9 nodes.
fn objects(count: usize) -> String {
    format!("[{}]", vec![r#"{"":0}"#; count].join(","))
}

/// A valid batch whose attributes are as short as they can be.
fn simplified_entities(count: usize) -> String {
    let attributes: Vec<_> = (0..900).map(|number| format!(r#""a{number}":1"#)).collect();
    let entity = |number| format!(r#"{{"id":"urn:a:{number}","type":"T",{}}}"#, attributes.join(","));
    format!("[{}]", (0..count).map(entity).collect::<Vec<_>>().join(","))
}

/// A request for each route that builds a tree, with `value` in its body.
fn requests(value: &str) -> Vec<(&'static str, &'static str, String)> {
    let with_value = |fields: &str| format!(r#"{{{fields}"x":{value}}}"#);
    let entity = format!(r#"{{"id":"urn:a:b","type":"T","location":{{"type":"GeoProperty","value":{value}}}}}"#);
    vec![
        ("PUT", SITE, with_value("")),
        ("POST", "/notification2/subscriptions", with_value("")),
        ("POST", "/tidegate/v1/consumers", with_value("")),
        ("PUT", "/tidegate/v1/inputs/a", with_value("")),
        ("POST", ENTITIES, entity.clone()),
        ("POST", "/ngsi-ld/v1/entityOperations/create", format!("[{entity}]")),
        ("POST", "/ngsi-ld/v1/entityOperations/query", with_value(r#""type":"Query","#)),
        ("POST", "/ngsi-ld/v1/subscriptions", with_value(r#""type":"Subscription","#)),
        ("POST", "/ngsi-ld/v1/jsonldContexts", format!(r#"{{"@context":{value}}}"#)),
    ]
}

#[tokio::test]
async fn large_documents_take_bounded_memory() {
    let factor: usize = std::env::var("LOAD_FACTOR").map_or(1, |factor| factor.parse().expect("LOAD_FACTOR"));
    let gateway = Gateway::with_config(SMALL_PROFILE).await;
    let device = gateway.device("pump").await;
    let idle_kib = gateway.rss_kib();
    let send = async |(method, path, body): (&str, &str, String)| {
        gateway.call(method, path).body("application/json", body).await
    };

    for request in requests(&objects(140_000)) {
        send(request).await.expect_error(413, "at most 200000 are allowed (limits.json_nodes)");
    }
    send(("POST", UPSERT, simplified_entities(200))).await.expect_error(413, "limits.json_nodes");
    // JSON inside a string, and a name that each table of an array repeats.
    let in_string = json!({"type": "GeoProperty", "value": objects(200_000)});
    let entity = json!({"id": "urn:a:b", "type": "T", "location": in_string});
    gateway.post(ENTITIES, &entity).await.expect(400);
    let long_name = json!({"outputs": {"a".repeat(100_000): vec![json!({}); 2_000]}});
    gateway.put(SITE, &long_name).await.expect_error(422, "longer than 256 characters");
    let mut context = json!({"p": format!("http://a/{}/", "a".repeat(100_000))});
    for term in 0..2_000 {
        context[format!("t{term}")] = json!("p:a");
    }
    let hosted = gateway.post("/ngsi-ld/v1/jsonldContexts", &json!({"@context": context})).await;
    hosted.expect_error(400, "the terms may expand to at most");

    // Bodies just within the limit, all at once. Most are invalid for other reasons, and some may have to wait too long.
    let is_ngsi = |request: &(&str, &str, String)| request.1.starts_with("/ngsi-ld");
    let mut within_limit: Vec<_> = requests(&objects(22_000)).into_iter().filter(|request| !is_ngsi(request)).collect();
    within_limit.extend(requests(&objects(10_000)).into_iter().filter(is_ngsi));
    within_limit.push(("POST", UPSERT, simplified_entities(19)));
    let load = join_all(within_limit.iter().cycle().take(2 * factor * within_limit.len()).cloned().map(send));
    let (responses, _) = tokio::join!(load, gateway.measure(&device, "t", 1));
    for response in responses {
        assert!(
            matches!(response.status, 201 | 204 | 207 | 400 | 422 | 503),
            "{}: {:.300}",
            response.status,
            response.text()
        );
    }
    gateway.post(ENTITIES, &json!({"id": "urn:a:c", "type": "T"})).await.expect(201);
    let peak_kib = gateway.peak_rss_kib();
    #[allow(clippy::print_stdout, reason = "the peak is the result of a run with LOAD_FACTOR")]
    {
        println!("peak RSS: {} MiB, idle: {} MiB", peak_kib >> 10, idle_kib >> 10);
    }
    // A debug build takes more memory when it is idle.
    assert!(peak_kib - idle_kib < 64 << 10, "{peak_kib} KiB at the peak, {idle_kib} KiB when idle");
}
