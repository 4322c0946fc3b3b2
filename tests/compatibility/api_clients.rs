//! API clients of the Messaging API and their tokens.

use serde_json::{Value, json};

use crate::harness::{Gateway, PASSWORD, TestCa, claims};

const CLIENTS: &str = "/tidegate/v1/api-clients";
const MQTT_TOKENS: &str = "datastreams/v0/mqtt/token";

fn claim(action: &str, stream: &str, topic: &str) -> Value {
    json!({"action": action, "resource": {"type": "topic", "prefix": "/tt", "stream": stream, "topic": topic}})
}

fn seconds_from_now(seconds: i64) -> i64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    i64::try_from(now.as_secs()).unwrap() + seconds
}

/// Allows some tolerance for the duration of the request.
fn assert_expires_in(token: &str, seconds: i64) {
    let remaining = claims(token)["exp"].as_i64().unwrap() - seconds_from_now(0);
    assert!(remaining <= seconds && remaining > seconds - 100, "{remaining} s instead of {seconds}");
}

#[tokio::test]
async fn api_client_can_be_created_updated_listed_and_deleted() {
    let mut gateway = Gateway::start().await;
    let path = format!("{CLIENTS}/plant-1");
    gateway.get(&path).await.expect_error(404, "no such API client");
    let acl = json!([{"action": "subscribe", "stream": "weather", "topic": "z/+/#"}]);
    let created = gateway.put(&path, &json!({"acl": acl})).await.expect(201);
    assert_eq!(created.header("location"), Some(&*format!("http://{}{path}", gateway.addr)));
    let created = created.json();
    assert_eq!((&created["id"], &created["acl"], &created["hasKey"]), (&json!("plant-1"), &acl, &json!(false)));
    assert_eq!(gateway.get(&path).await.expect(200).json(), created);
    // The body of a GET is accepted by PUT.
    assert_eq!(gateway.put(&path, &created).await.expect(200).json(), created);
    assert_eq!(gateway.put(&path, &json!({"acl": []})).await.expect(200).json()["acl"], json!([]));

    let key = gateway.post(&format!("{path}/key"), &json!({})).await.expect(200).json()["apikey"].clone();
    gateway.restart().await;
    let list = gateway.get(CLIENTS).await.expect(200).json();
    assert_eq!((&list["apiClients"][0]["id"], &list["apiClients"][0]["hasKey"]), (&json!("plant-1"), &json!(true)));
    assert!(!list.to_string().contains(key.as_str().unwrap()));
    gateway.request_rest_token(key.as_str().unwrap(), &json!({"tenant": "plant-1"})).await.expect(200);

    gateway.delete(&path).await.expect(204);
    for call in [gateway.get(&path), gateway.delete(&path), gateway.post(&format!("{path}/key"), &json!({}))] {
        call.await.expect_error(404, "no such API client");
    }
    assert_eq!(gateway.get(CLIENTS).await.expect(200).json()["apiClients"], json!([]));
}

#[tokio::test]
async fn invalid_api_client_errors_name_the_field() {
    let gateway = Gateway::with_config("[dsh]\napi_clients = 1\n").await;
    let path = format!("{CLIENTS}/plant");
    for (body, message) in [
        (json!({}), "acl: is required"),
        (json!({"acl": null}), "acl: is required"),
        (json!({"acl": {}}), "acl: must be an array"),
        (
            json!({"acl": [{"action": "read", "stream": "s", "topic": "#"}]}),
            "acl[0].action: must be publish or subscribe",
        ),
        (json!({"acl": [{"action": "publish", "stream": "s/t", "topic": "#"}]}), "acl[0].stream: "),
        (json!({"acl": [{"action": "publish", "stream": "s", "topic": "#/a"}]}), "acl[0].topic: "),
        (json!({"acl": [{"action": "publish", "stream": "s", "topic": "/tt/s/a"}]}), "must be relative to the stream"),
        (json!({"acl": [], "rate": 1}), "rate: is not a known field"),
    ] {
        gateway.put(&path, &body).await.expect_error(422, message);
    }
    let long: Vec<_> =
        (0..400).map(|n| json!({"action": "publish", "stream": "s", "topic": format!("{n}/#")})).collect();
    gateway.put(&path, &json!({"acl": long})).await.expect_error(422, "use fewer, wider patterns");
    gateway.put(&format!("{CLIENTS}/A%20b"), &json!({"acl": []})).await.expect_error(422, "id: must have");
    gateway.get(&path).await.expect_error(404, "no such API client");

    gateway.put(&path, &json!({"acl": []})).await.expect(201);
    gateway.put(&format!("{CLIENTS}/other"), &json!({"acl": []})).await.expect_error(422, "dsh.api_clients");
    gateway.put(&path, &json!({"acl": []})).await.expect(200);

    gateway.add_user("edge", "ann", "ROLE_INVENTORY_ADMIN").await;
    for call in [gateway.get(CLIENTS), gateway.delete(&path), gateway.post(&format!("{path}/key"), &json!({}))] {
        call.user("edge/ann", PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_STREAM_ADMIN");
    }
}

#[tokio::test]
async fn api_key_yields_rest_token_which_yields_mqtt_tokens() {
    let ca = TestCa::new();
    let gateway = Gateway::with_config(&format!("{}[mqtt]\nmqtts_addr = '127.0.0.1:0'\n", ca.config())).await;
    let key = gateway.api_client("plant", &["weather/a/#"], &["weather/#"]).await;
    let response = gateway.request_rest_token(&key, &json!({"tenant": "plant"})).await.expect(200);
    assert_eq!(response.header("cache-control"), Some("no-store"));
    let rest_token = response.text();
    let (https, mqtts) = (gateway.listener_addr("https"), gateway.listener_addr("mqtts"));
    // The endpoint is the host that the request was sent to.
    let host = gateway.addr.ip().to_string();
    let decoded = claims(&rest_token);
    assert_eq!(
        (&decoded["endpoint"], &decoded["tenant-id"]),
        (&json!(format!("{host}:{}", https.port())), &json!("plant"))
    );
    assert_eq!(decoded["claims"], json!({MQTT_TOKENS: {}}), "clients read this field");
    assert!(decoded["gen"].is_u64() && decoded["iss"].is_string());
    assert_expires_in(&rest_token, 30 * 86_400);

    let client_claims = json!({"name": "J\u{fc}rgen~?>", "n": 1});
    let request = json!({"tenant": "plant", "id": "d:1", "dshclc": client_claims});
    let token = gateway.request_mqtt_token(&rest_token, &request).await.expect(200).text();
    let decoded = claims(&token);
    assert_eq!(decoded["endpoint"], json!(host));
    assert_eq!(decoded["ports"], json!({"mqtts": [mqtts.port()], "mqttwss": [https.port()]}));
    assert_eq!(
        (&decoded["client-id"], &decoded["tenant-id"], &decoded["dshclc"]),
        (&json!("d:1"), &json!("plant"), &client_claims)
    );
    assert_eq!(decoded["claims"], json!([claim("publish", "weather", "a/#"), claim("subscribe", "weather", "#")]));
    assert!(decoded["iat"].is_i64());
    assert_expires_in(&token, 7 * 86_400);
    // Published examples omit the tenant.
    gateway.request_mqtt_token(&rest_token, &json!({"id": "x"})).await.expect(200);
}

#[tokio::test]
async fn a_rest_token_can_be_restricted_for_a_device() {
    let gateway = Gateway::start().await;
    let key = gateway.api_client("plant", &["s/#"], &["s/a/#"]).await;
    let restricted = async |restriction: Value| {
        let request = json!({"tenant": "plant", "claims": {MQTT_TOKENS: restriction}});
        gateway.request_rest_token(&key, &request).await.expect(200).text()
    };
    let request_token = |rest_token: &str, request: Value| gateway.request_mqtt_token(rest_token, &request);
    let rest_token = restricted(json!({
        "tenant": "plant", "id": "d1", "relexp": 300, "claims": [claim("Publish", "s", "d1/+")], "dshclc": {"role": "reader"},
    }))
    .await;
    request_token(&rest_token, json!({"id": "d2"})).await.expect_error(403, "id: ");
    request_token(&rest_token, json!({"id": "d1", "tenant": "other"})).await.expect_error(403, "tenant: ");
    request_token(&rest_token, json!({"id": "d1", "claims": [claim("publish", "s", "d1/#")]}))
        .await
        .expect_error(403, "claims[0]");
    request_token(&rest_token, json!({"id": "d1", "claims": [claim("subscribe", "s", "d1/a")]}))
        .await
        .expect_error(403, "claims[0]");
    let narrower = json!({"id": "d1", "claims": [claim("publish", "s", "d1/t")], "dshclc": {"role": "admin", "n": 2}});
    let token = request_token(&rest_token, narrower).await.expect(200).text();
    assert_eq!(claims(&token)["claims"], json!([claim("publish", "s", "d1/t")]));
    assert_eq!(claims(&token)["dshclc"], json!({"role": "reader", "n": 2}));
    assert_expires_in(&token, 300);
    let token = request_token(&rest_token, json!({"id": "d1"})).await.expect(200).text();
    assert_eq!(claims(&token)["claims"], json!([claim("publish", "s", "d1/+")]));

    // There are five limits on the expiry. Make each one the earliest in turn.
    let rest_token = restricted(json!({"exp": seconds_from_now(2_000), "relexp": 3_000})).await;
    assert_expires_in(&request_token(&rest_token, json!({"id": "x"})).await.expect(200).text(), 2_000);
    let token = request_token(&rest_token, json!({"id": "x", "exp": seconds_from_now(1_000)})).await.expect(200).text();
    assert_expires_in(&token, 1_000);
    let short = json!({"tenant": "plant", "exp": seconds_from_now(500)});
    let rest_token = gateway.request_rest_token(&key, &short).await.expect(200).text();
    assert_expires_in(&rest_token, 500);
    assert_expires_in(&request_token(&rest_token, json!({"id": "x"})).await.expect(200).text(), 500);
    let long = json!({"tenant": "plant", "exp": seconds_from_now(100 * 86_400)});
    let rest_token = gateway.request_rest_token(&key, &long).await.expect(200).text();
    assert_expires_in(&rest_token, 30 * 86_400);
}

#[tokio::test]
async fn invalid_token_request_errors_name_the_field() {
    let gateway = Gateway::start().await;
    let key = gateway.api_client("plant", &[], &["s/a/#"]).await;
    let other = gateway.api_client("other", &[], &[]).await;
    let valid_request = json!({"tenant": "plant"});
    gateway
        .call("POST", "/auth/v0/token")
        .anonymous()
        .body("text/plain", valid_request.to_string())
        .await
        .expect_error(401, "apikey");
    for wrong in ["x", &other, ""] {
        gateway.request_rest_token(wrong, &valid_request).await.expect_error(401, "API key");
    }
    gateway.request_rest_token(&key, &json!({"tenant": "nobody"})).await.expect_error(401, "API key");
    for (request, status, message) in [
        (json!([]), 400, "object"),
        (json!({}), 400, "tenant: is required"),
        (json!({"tenant": 1}), 400, "tenant: must be a string"),
        (json!({"tenant": "plant", "exp": 1}), 400, "exp: is in the past"),
        (json!({"tenant": "plant", "relexp": 60}), 400, "relexp: "),
        (json!({"tenant": "plant", "claims": {"x/v0": {}}}), 400, MQTT_TOKENS),
        (json!({"tenant": "plant", "claims": {MQTT_TOKENS: {"relExp": 60}}}), 400, "relExp: is not a known field"),
        (json!({"tenant": "plant", "claims": {MQTT_TOKENS: {"tenant": "other"}}}), 400, "tenant: must match"),
        (
            json!({"tenant": "plant", "claims": {MQTT_TOKENS: {"claims": [claim("subscribe", "s", "#")]}}}),
            403,
            "claims[0]",
        ),
    ] {
        gateway.request_rest_token(&key, &request).await.expect_error(status, message);
    }
    let broken = gateway.call("POST", "/auth/v0/token").anonymous().header("apikey", &key);
    broken.body("application/json", "{tenant: plant}").await.expect_error(400, "key must be a string");
    gateway
        .request_rest_token(&key, &json!({"tenant": "plant", "x": "x".repeat(100_000)}))
        .await
        .expect_error(413, "at most");

    let rest_token = gateway.request_rest_token(&key, &valid_request).await.expect(200).text();
    let mqtt = gateway.mqtt_token("plant", &key, "x").await;
    gateway
        .call("POST", "/datastreams/v0/mqtt/token")
        .anonymous()
        .json(&json!({"id": "x"}))
        .await
        .expect_error(401, "REST token");
    for wrong in ["x", &format!("{rest_token}x"), &rest_token[1..]] {
        gateway.request_mqtt_token(wrong, &json!({"id": "x"})).await.expect_error(401, "not a Messaging API token");
    }
    gateway.request_mqtt_token(&mqtt, &json!({"id": "x"})).await.expect_error(401, "This is an MQTT token");
    for (request, status, message) in [
        (json!({}), 400, "id: is required"),
        (json!({"id": ""}), 400, "id: must have 1 to 64"),
        (json!({"id": "a/b"}), 400, "id: must have"),
        (json!({"id": "x".repeat(65)}), 400, "id: must have"),
        (json!({"id": "x", "claims": [claim("fly", "s", "a")]}), 400, "claims[0].action"),
        (json!({"id": "x", "claims": [claim("subscribe", "s", "#")]}), 403, "claims[0]"),
        (json!({"id": "x", "exp": 1}), 403, "exp: "),
        (json!({"id": "x", "dshclc": {"x": "x".repeat(50_000)}}), 400, "longer than"),
    ] {
        gateway.request_mqtt_token(&rest_token, &request).await.expect_error(status, message);
    }
}

// Users of the Data Services Hub have reported tokens that became invalid early, after their issuer restarted.
#[tokio::test]
async fn tokens_survive_restart_and_key_rotation_but_not_client_deletion() {
    let mut gateway = Gateway::start().await;
    let key = gateway.api_client("plant", &["s/#"], &[]).await;
    let rest_token = gateway.request_rest_token(&key, &json!({"tenant": "plant"})).await.expect(200).text();
    gateway.restart().await;
    let request_token = async |gateway: &Gateway| gateway.request_mqtt_token(&rest_token, &json!({"id": "x"})).await;
    request_token(&gateway).await.expect(200);
    let new = gateway.api_client("plant", &[], &["s/#"]).await;
    gateway.request_rest_token(&key, &json!({"tenant": "plant"})).await.expect_error(401, "API key is wrong");
    gateway.request_rest_token(&new, &json!({"tenant": "plant"})).await.expect(200);
    let token = request_token(&gateway).await.expect(200).text();
    assert_eq!(
        claims(&token)["claims"],
        json!([claim("subscribe", "s", "#")]),
        "the token has the API client's current permissions"
    );

    gateway.delete(&format!("{CLIENTS}/plant")).await.expect(204);
    request_token(&gateway).await.expect_error(401, "was deleted");
    gateway.api_client("plant", &["s/#"], &[]).await;
    request_token(&gateway).await.expect_error(401, "was deleted");
}

#[tokio::test]
async fn cli_manages_api_clients() {
    let gateway = Gateway::start().await;
    gateway.put("/tidegate/v1/streams/weather", &json!({})).await.expect(201);
    let run = |arguments: &[&str]| gateway.run(&[&["api-client"], arguments].concat(), "");
    let topics = ["--publish", "weather/a/#", "--subscribe", "/tt/weather/#", "--subscribe", "news/+/#"];
    let (succeeded, key, text) = run(&[&["create", "plant"], &topics[..]].concat());
    assert!(succeeded && text.contains("not shown again"), "{text}");
    assert!(text.contains("no stream news") && !text.contains("weather"), "{text}");
    gateway.request_rest_token(key.trim_end(), &json!({"tenant": "plant"})).await.expect(200);
    let (_, list, _) = run(&["list"]);
    let rows: Vec<Vec<_>> = list.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(
        rows,
        [vec!["ID", "KEY", "PUBLISH", "SUBSCRIBE"], vec!["plant", "yes", "weather/a/#", "weather/#", "news/+/#"]]
    );
    assert!(run(&[&["create", "plant"], &topics[..]].concat()).2.contains("already exists"));

    assert!(run(&["update", "plant", "--nothing"]).0);
    assert_eq!(gateway.get(&format!("{CLIENTS}/plant")).await.expect(200).json()["acl"], json!([]));
    let (succeeded, new, _) = run(&["key", "plant"]);
    assert!(succeeded && new != key);
    gateway.request_rest_token(key.trim_end(), &json!({"tenant": "plant"})).await.expect_error(401, "API key is wrong");
    let (_, json, _) = run(&["list", "--json"]);
    assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["apiClients"][0]["id"], "plant");
    assert!(run(&["delete", "plant"]).0);
    assert!(run(&["list"]).2.contains("no API clients"));

    for (arguments, text) in [
        (&["create", "plant"][..], "--publish"),
        (&["create", "plant", "--publish", "weather"], "a stream name and a topic"),
        (&["create", "Plant", "--nothing"], "id: must have"),
        (&["update", "plant", "--nothing"], "no API client plant"),
        (&["key", "plant"], "no such API client"),
        (&["delete", "plant"], "no such API client"),
    ] {
        let (succeeded, _, error) = run(arguments);
        assert!(!succeeded && error.contains(text), "{arguments:?}: {error}");
    }
}
