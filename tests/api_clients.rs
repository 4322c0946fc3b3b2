//! API clients of the Messaging API and their tokens.

use serde_json::{Value, json};

use crate::harness::{Authority, Gateway, PASSWORD, claims};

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
    let left = claims(token)["exp"].as_i64().unwrap() - seconds_from_now(0);
    assert!(left <= seconds && left > seconds - 100, "{left} s instead of {seconds}");
}

#[tokio::test]
async fn an_api_client_is_made_changed_listed_and_removed() {
    let mut gateway = Gateway::start().await;
    let path = format!("{CLIENTS}/plant-1");
    gateway.get(&path).await.error(404, "no such API client");
    let acl = json!([{"action": "subscribe", "stream": "weather", "topic": "z/+/#"}]);
    let made = gateway.put(&path, &json!({"acl": acl})).await.expect(201);
    assert_eq!(made.header("location"), Some(&*format!("http://{}{path}", gateway.addr)));
    let made = made.json();
    assert_eq!((&made["id"], &made["acl"], &made["hasKey"]), (&json!("plant-1"), &acl, &json!(false)));
    assert_eq!(gateway.get(&path).await.expect(200).json(), made);
    // The body of a GET is accepted by PUT.
    assert_eq!(gateway.put(&path, &made).await.expect(200).json(), made);
    assert_eq!(gateway.put(&path, &json!({"acl": []})).await.expect(200).json()["acl"], json!([]));

    let key = gateway.post(&format!("{path}/key"), &json!({})).await.expect(200).json()["apikey"].clone();
    gateway.restart().await;
    let list = gateway.get(CLIENTS).await.expect(200).json();
    assert_eq!((&list["apiClients"][0]["id"], &list["apiClients"][0]["hasKey"]), (&json!("plant-1"), &json!(true)));
    assert!(!list.to_string().contains(key.as_str().unwrap()));
    gateway.ask_rest_token(key.as_str().unwrap(), &json!({"tenant": "plant-1"})).await.expect(200);

    gateway.delete(&path).await.expect(204);
    for call in [gateway.get(&path), gateway.delete(&path), gateway.post(&format!("{path}/key"), &json!({}))] {
        call.await.error(404, "no such API client");
    }
    assert_eq!(gateway.get(CLIENTS).await.expect(200).json()["apiClients"], json!([]));
}

#[tokio::test]
async fn what_an_api_client_cannot_be_is_refused_by_name() {
    let gateway = Gateway::with("[dsh]\napi_clients = 1\n").await;
    let path = format!("{CLIENTS}/plant");
    for (body, said) in [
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
        gateway.put(&path, &body).await.error(422, said);
    }
    let long: Vec<_> =
        (0..400).map(|n| json!({"action": "publish", "stream": "s", "topic": format!("{n}/#")})).collect();
    gateway.put(&path, &json!({"acl": long})).await.error(422, "use fewer, wider patterns");
    gateway.put(&format!("{CLIENTS}/A%20b"), &json!({"acl": []})).await.error(422, "id: must have");
    gateway.get(&path).await.error(404, "");

    gateway.put(&path, &json!({"acl": []})).await.expect(201);
    gateway.put(&format!("{CLIENTS}/other"), &json!({"acl": []})).await.error(422, "dsh.api_clients");
    gateway.put(&path, &json!({"acl": []})).await.expect(200);

    gateway.add_user("edge", "ann", "ROLE_INVENTORY_ADMIN").await;
    for call in [gateway.get(CLIENTS), gateway.delete(&path), gateway.post(&format!("{path}/key"), &json!({}))] {
        call.user("edge/ann", PASSWORD).await.error(403, "ROLE_TIDEGATE_STREAM_ADMIN");
    }
}

#[tokio::test]
async fn a_key_leads_to_a_rest_token_and_that_to_mqtt_tokens() {
    let authority = Authority::new();
    let gateway = Gateway::with(&format!("{}[mqtt]\nmqtts_addr = '127.0.0.1:0'\n", authority.config())).await;
    let key = gateway.api_client("plant", &["weather/a/#"], &["weather/#"]).await;
    let answer = gateway.ask_rest_token(&key, &json!({"tenant": "plant"})).await.expect(200);
    assert_eq!(answer.header("cache-control"), Some("no-store"));
    let rest = answer.text();
    let (https, mqtts) = (gateway.listener("https"), gateway.listener("mqtts"));
    // The endpoint is the host that the request was sent to.
    let host = gateway.addr.ip().to_string();
    let read = claims(&rest);
    assert_eq!((&read["endpoint"], &read["tenant-id"]), (&json!(format!("{host}:{}", https.port())), &json!("plant")));
    assert_eq!(read["claims"], json!({MQTT_TOKENS: {}}), "clients read this field");
    assert!(read["gen"].is_u64() && read["iss"].is_string());
    assert_expires_in(&rest, 30 * 86_400);

    let own = json!({"name": "J\u{fc}rgen~?>", "n": 1});
    let request = json!({"tenant": "plant", "id": "d:1", "dshclc": own});
    let token = gateway.ask_mqtt_token(&rest, &request).await.expect(200).text();
    let read = claims(&token);
    assert_eq!(read["endpoint"], json!(host));
    assert_eq!(read["ports"], json!({"mqtts": [mqtts.port()], "mqttwss": [https.port()]}));
    assert_eq!((&read["client-id"], &read["tenant-id"], &read["dshclc"]), (&json!("d:1"), &json!("plant"), &own));
    assert_eq!(read["claims"], json!([claim("publish", "weather", "a/#"), claim("subscribe", "weather", "#")]));
    assert!(read["iat"].is_i64());
    assert_expires_in(&token, 7 * 86_400);
    // Published examples omit the tenant.
    gateway.ask_mqtt_token(&rest, &json!({"id": "x"})).await.expect(200);
}

#[tokio::test]
async fn a_rest_token_can_be_restricted_for_a_device() {
    let gateway = Gateway::start().await;
    let key = gateway.api_client("plant", &["s/#"], &["s/a/#"]).await;
    let restricted = async |restriction: Value| {
        let request = json!({"tenant": "plant", "claims": {MQTT_TOKENS: restriction}});
        gateway.ask_rest_token(&key, &request).await.expect(200).text()
    };
    let ask = |rest: &str, request: Value| gateway.ask_mqtt_token(rest, &request);
    let rest = restricted(json!({
        "tenant": "plant", "id": "d1", "relexp": 300, "claims": [claim("Publish", "s", "d1/+")], "dshclc": {"role": "reader"},
    }))
    .await;
    ask(&rest, json!({"id": "d2"})).await.error(403, "id: ");
    ask(&rest, json!({"id": "d1", "tenant": "other"})).await.error(403, "tenant: ");
    ask(&rest, json!({"id": "d1", "claims": [claim("publish", "s", "d1/#")]})).await.error(403, "claims[0]");
    ask(&rest, json!({"id": "d1", "claims": [claim("subscribe", "s", "d1/a")]})).await.error(403, "claims[0]");
    let narrower = json!({"id": "d1", "claims": [claim("publish", "s", "d1/t")], "dshclc": {"role": "admin", "n": 2}});
    let token = ask(&rest, narrower).await.expect(200).text();
    assert_eq!(claims(&token)["claims"], json!([claim("publish", "s", "d1/t")]));
    assert_eq!(claims(&token)["dshclc"], json!({"role": "reader", "n": 2}));
    assert_expires_in(&token, 300);
    let token = ask(&rest, json!({"id": "d1"})).await.expect(200).text();
    assert_eq!(claims(&token)["claims"], json!([claim("publish", "s", "d1/+")]));

    // There are five limits on the expiry. Make each one the earliest in turn.
    let rest = restricted(json!({"exp": seconds_from_now(2_000), "relexp": 3_000})).await;
    assert_expires_in(&ask(&rest, json!({"id": "x"})).await.expect(200).text(), 2_000);
    let token = ask(&rest, json!({"id": "x", "exp": seconds_from_now(1_000)})).await.expect(200).text();
    assert_expires_in(&token, 1_000);
    let short = json!({"tenant": "plant", "exp": seconds_from_now(500)});
    let rest = gateway.ask_rest_token(&key, &short).await.expect(200).text();
    assert_expires_in(&rest, 500);
    assert_expires_in(&ask(&rest, json!({"id": "x"})).await.expect(200).text(), 500);
    let long = json!({"tenant": "plant", "exp": seconds_from_now(100 * 86_400)});
    let rest = gateway.ask_rest_token(&key, &long).await.expect(200).text();
    assert_expires_in(&rest, 30 * 86_400);
}

#[tokio::test]
async fn wrong_requests_for_tokens_are_refused_by_name() {
    let gateway = Gateway::start().await;
    let key = gateway.api_client("plant", &[], &["s/a/#"]).await;
    let other = gateway.api_client("other", &[], &[]).await;
    let asked = json!({"tenant": "plant"});
    gateway.call("POST", "/auth/v0/token").anonymous().body("text/plain", asked.to_string()).await.error(401, "apikey");
    for wrong in ["x", &other, ""] {
        gateway.ask_rest_token(wrong, &asked).await.error(401, "API key");
    }
    gateway.ask_rest_token(&key, &json!({"tenant": "nobody"})).await.error(401, "API key");
    for (request, status, said) in [
        (json!([]), 400, "object"),
        (json!({}), 400, "tenant: is required"),
        (json!({"tenant": 1}), 400, "tenant: must be a string"),
        (json!({"tenant": "plant", "exp": 1}), 400, "exp: has passed"),
        (json!({"tenant": "plant", "relexp": 60}), 400, "relexp: "),
        (json!({"tenant": "plant", "claims": {"x/v0": {}}}), 400, MQTT_TOKENS),
        (json!({"tenant": "plant", "claims": {MQTT_TOKENS: {"relExp": 60}}}), 400, "relExp: is not a known field"),
        (json!({"tenant": "plant", "claims": {MQTT_TOKENS: {"tenant": "other"}}}), 400, "tenant: must be"),
        (
            json!({"tenant": "plant", "claims": {MQTT_TOKENS: {"claims": [claim("subscribe", "s", "#")]}}}),
            403,
            "claims[0]",
        ),
    ] {
        gateway.ask_rest_token(&key, &request).await.error(status, said);
    }
    let broken = gateway.call("POST", "/auth/v0/token").anonymous().header("apikey", &key);
    broken.body("application/json", "{tenant: plant}").await.error(400, "");
    gateway.ask_rest_token(&key, &json!({"tenant": "plant", "x": "x".repeat(100_000)})).await.error(413, "at most");

    let rest = gateway.ask_rest_token(&key, &asked).await.expect(200).text();
    let mqtt = gateway.mqtt_token("plant", &key, "x").await;
    gateway
        .call("POST", "/datastreams/v0/mqtt/token")
        .anonymous()
        .json(&json!({"id": "x"}))
        .await
        .error(401, "REST token");
    for wrong in ["x", &format!("{rest}x"), &rest[1..]] {
        gateway.ask_mqtt_token(wrong, &json!({"id": "x"})).await.error(401, "not a token of the Messaging API");
    }
    gateway.ask_mqtt_token(&mqtt, &json!({"id": "x"})).await.error(401, "This is an MQTT token");
    for (request, status, said) in [
        (json!({}), 400, "id: is required"),
        (json!({"id": ""}), 400, "id: must have 1 to 64"),
        (json!({"id": "a/b"}), 400, "id: must have"),
        (json!({"id": "x".repeat(65)}), 400, "id: must have"),
        (json!({"id": "x", "claims": [claim("fly", "s", "a")]}), 400, "claims[0].action"),
        (json!({"id": "x", "claims": [claim("subscribe", "s", "#")]}), 403, "claims[0]"),
        (json!({"id": "x", "exp": 1}), 403, "exp: "),
        (json!({"id": "x", "dshclc": {"x": "x".repeat(50_000)}}), 400, "longer than"),
    ] {
        gateway.ask_mqtt_token(&rest, &request).await.error(status, said);
    }
}

// Users of the Data Services Hub have reported tokens that became invalid early, after their issuer restarted.
#[tokio::test]
async fn tokens_outlive_a_restart_and_a_new_key_but_not_their_api_client() {
    let mut gateway = Gateway::start().await;
    let key = gateway.api_client("plant", &["s/#"], &[]).await;
    let rest = gateway.ask_rest_token(&key, &json!({"tenant": "plant"})).await.expect(200).text();
    gateway.restart().await;
    let ask = async |gateway: &Gateway| gateway.ask_mqtt_token(&rest, &json!({"id": "x"})).await;
    ask(&gateway).await.expect(200);
    let new = gateway.api_client("plant", &[], &["s/#"]).await;
    gateway.ask_rest_token(&key, &json!({"tenant": "plant"})).await.error(401, "");
    gateway.ask_rest_token(&new, &json!({"tenant": "plant"})).await.expect(200);
    let token = ask(&gateway).await.expect(200).text();
    assert_eq!(
        claims(&token)["claims"],
        json!([claim("subscribe", "s", "#")]),
        "the token has the API client's current permissions"
    );

    gateway.delete(&format!("{CLIENTS}/plant")).await.expect(204);
    ask(&gateway).await.error(401, "was deleted");
    gateway.api_client("plant", &["s/#"], &[]).await;
    ask(&gateway).await.error(401, "was deleted");
}

#[tokio::test]
async fn the_command_line_does_the_same() {
    let gateway = Gateway::start().await;
    gateway.put("/tidegate/v1/streams/weather", &json!({})).await.expect(201);
    let run = |arguments: &[&str]| gateway.run(&[&["api-client"], arguments].concat(), "");
    let topics = ["--publish", "weather/a/#", "--subscribe", "/tt/weather/#", "--subscribe", "news/+/#"];
    let (done, key, said) = run(&[&["add", "plant"], &topics[..]].concat());
    assert!(done && said.contains("not shown again"), "{said}");
    assert!(said.contains("no stream news") && !said.contains("weather"), "{said}");
    gateway.ask_rest_token(key.trim_end(), &json!({"tenant": "plant"})).await.expect(200);
    let (_, list, _) = run(&["list"]);
    let rows: Vec<Vec<_>> = list.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(
        rows,
        [vec!["ID", "KEY", "PUBLISH", "SUBSCRIBE"], vec!["plant", "yes", "weather/a/#", "weather/#", "news/+/#"]]
    );
    assert!(run(&[&["add", "plant"], &topics[..]].concat()).2.contains("exists already"));

    assert!(run(&["allow", "plant", "--nothing"]).0);
    assert_eq!(gateway.get(&format!("{CLIENTS}/plant")).await.expect(200).json()["acl"], json!([]));
    let (done, new, _) = run(&["key", "plant"]);
    assert!(done && new != key);
    gateway.ask_rest_token(key.trim_end(), &json!({"tenant": "plant"})).await.error(401, "");
    let (_, json, _) = run(&["list", "--json"]);
    assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["apiClients"][0]["id"], "plant");
    assert!(run(&["remove", "plant"]).0);
    assert!(run(&["list"]).2.contains("no API clients"));

    for (arguments, said) in [
        (&["add", "plant"][..], "--publish"),
        (&["add", "plant", "--publish", "weather"], "a stream name and a topic"),
        (&["add", "Plant", "--nothing"], "id: must have"),
        (&["allow", "plant", "--nothing"], "no API client plant"),
        (&["key", "plant"], "no such API client"),
        (&["remove", "plant"], "no such API client"),
    ] {
        let (done, _, error) = run(arguments);
        assert!(!done && error.contains(said), "{arguments:?}: {error}");
    }
}
