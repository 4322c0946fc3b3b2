//! The Messaging API over HTTP: publishing, latest values and permissions.

use std::time::Instant;

use serde_json::{Value, json};

use crate::harness::{Body, Call, Gateway, PATIENCE, eventually};

/// A gateway with the stream `weather`, and a client with full access to it.
struct Scene {
    gateway: Gateway,
    key: String,
    token: String,
}

impl Scene {
    async fn new() -> Self {
        Self::with("messages_per_second = 100000").await
    }

    async fn with(settings: &str) -> Self {
        let gateway = Gateway::with(&format!("[dsh]\n{settings}\n")).await;
        gateway.put("/tidegate/v1/streams/weather", &json!({})).await.expect(201);
        let key = gateway.api_client("plant", &["weather/#", "nothing/#"], &["weather/#", "nothing/#"]).await;
        let token = gateway.mqtt_token("plant", &key, "d1").await;
        Self { gateway, key, token }
    }

    fn call(&self, method: &str, path: &str) -> Call {
        self.gateway.call(method, &format!("/data/v0/{path}")).bearer(&self.token)
    }

    fn publish(&self, topic: &str, payload: impl Into<Body>) -> Call {
        self.publish_as("text/plain", topic, payload)
    }

    fn publish_as(&self, media_type: &str, topic: &str, payload: impl Into<Body>) -> Call {
        self.call("POST", &format!("single/tt/weather/{topic}")).body(media_type, payload)
    }

    fn get(&self, topic: &str) -> Call {
        self.call("GET", &format!("single/tt/weather/{topic}"))
    }

    fn multi(&self, body: &Value) -> Call {
        self.call("POST", "multi").json(body)
    }

    /// The latest values that match one filter, as text.
    async fn select(&self, filter: &str) -> Value {
        self.multi(&json!({"content-type": "text/plain", "topic-filters": [filter]})).await.expect(200).json()
    }
}

#[tokio::test]
async fn a_published_value_is_read_until_it_is_cleared() {
    let mut scene = Scene::new().await;
    scene.get("a/b").await.error(404, "no latest value");
    scene.publish("a/b", "21.5").await.expect(200);
    assert_eq!(scene.get("a/b").await.expect(200).text(), "21.5");
    scene.get("a").await.error(404, "no latest value");
    scene.publish("a/b?retained=false&qos=0", "22").await.expect(200);
    assert_eq!(scene.get("a/b").await.expect(200).text(), "21.5", "only a retained message becomes the latest value");
    scene.publish("a/b?retained=true&qos=1", "23").await.expect(200);
    scene.gateway.kill9();
    scene.gateway.restart_process().await;
    assert_eq!(scene.get("a/b").await.expect(200).text(), "23");

    scene.call("DELETE", "single/tt/weather/a/b").await.expect(200);
    scene.get("a/b").await.error(404, "no latest value");
    scene.publish("a/b", "24").await.expect(200);
    // An empty payload clears the value, as in MQTT.
    scene.publish("a/b", "").await.expect(200);
    scene.get("a/b").await.error(404, "no latest value");
}

#[tokio::test]
async fn every_level_of_a_topic_counts() {
    let scene = Scene::new().await;
    for topic in ["a", "a/", "a//b", "/a", ".", "a/./b", "\u{e4} b"] {
        scene.publish(topic, topic.to_owned()).await.expect(200);
    }
    for topic in ["a", "a/", "a//b", "/a", "\u{e4} b"] {
        assert_eq!(scene.get(topic).await.expect(200).text(), topic);
    }
    // An encoded slash is also a separator.
    assert_eq!(scene.get("a%2F%2Fb").await.expect(200).text(), "a//b");
    let topics: Vec<Value> = scene.select("/tt/weather/a/#").await.as_array().unwrap().clone();
    assert_eq!(topics.iter().map(|one| one["payload"].clone()).collect::<Vec<_>>(), ["a", "a/", "a/./b", "a//b"]);
}

#[tokio::test]
async fn payloads_pass_byte_for_byte_in_each_form() {
    let scene = Scene::new().await;
    let bytes = vec![0xef, 0xbb, 0xbf, 0, 0xff, 0xfe];
    scene.publish_as("application/octet-stream", "bytes", bytes.clone()).await.expect(200);
    let get = |topic: &str, accept: &str| scene.get(topic).header("Accept", accept);
    let answer = get("bytes", "application/octet-stream").await.expect(200);
    assert_eq!((answer.header("content-type"), &answer.body), (Some("application/octet-stream"), &bytes));
    let answer = get("bytes", "base64").await.expect(200);
    assert_eq!((answer.header("content-type"), &*answer.text()), (Some("base64"), "77u/AP/+"));
    get("bytes", "text/plain").await.error(406, "base64");
    get("bytes", "image/png").await.error(406, "text/plain");
    for text in ["77u/AP/+", "77u_AP_-", "77u/AP/+\n"] {
        scene.publish_as("base64", "again", text).await.expect(200);
        assert_eq!(scene.get("again").await.expect(200).body, bytes);
    }
    scene.publish_as("base64", "again", "no base64!").await.error(400, "not base64");

    let json = r#"{"t": 21.50}"#;
    scene.publish("json", json).await.expect(200);
    for accept in ["text/plain", "application/json", "*/*"] {
        assert_eq!(get("json", accept).await.expect(200).text(), json, "{accept}");
    }
    scene.publish_as("application/json", "json", json).await.error(415, "text/plain");
    scene.publish_as("application/x-www-form-urlencoded", "form", "a=b").await.expect(200);
    assert_eq!(scene.get("form").await.expect(200).text(), "a=b");
}

#[tokio::test]
async fn filters_select_latest_values_of_all_partitions() {
    let scene = Scene::new().await;
    for room in 0..20 {
        scene.publish(&format!("house{room}/t"), room.to_string()).await.expect(200);
    }
    scene.publish("house1/h", "\"high\"").await.expect(200);
    let one = json!([{"topic": "/tt/weather/house1/h", "payload": "\"high\""}]);
    assert_eq!(scene.select("/tt/weather/house1/h").await, one);
    assert_eq!(scene.select("/tt/weather/+/h").await, one);
    assert_eq!(scene.select("/tt/weather/#").await.as_array().unwrap().len(), 21);
    assert_eq!(scene.select("/tt/weather/+/x").await, json!([]));
    let both = json!({"content-type": "base64", "topic-filters": ["/tt/weather/house1/#", "/tt/weather/+/h"]});
    let found = scene.multi(&both).await.expect(200).json();
    let topic = |name: &str, payload: &str| json!({"topic": format!("/tt/weather/{name}"), "payload": payload});
    assert_eq!(found, json!([topic("house1/h", "ImhpZ2gi"), topic("house1/t", "MQ==")]));

    // The GET form takes the filter from the path.
    assert_eq!(scene.call("GET", "multi/tt/weather/+/h").await.expect(200).json(), one);
    let all = scene.call("GET", "multi/tt/weather/%23").await.expect(200).json();
    assert_eq!(all.as_array().unwrap().len(), 21);
    let encoded = scene.call("GET", "multi/tt/weather/%2B/h").header("Accept", "base64").await.expect(200).json();
    assert_eq!(encoded[0]["payload"], "ImhpZ2gi");

    scene.publish("house1/x", vec![0xff]).await.expect(200);
    scene
        .multi(&json!({"topic-filters": ["/tt/weather/house1/#"]}))
        .await
        .error(406, "/tt/weather/house1/x is not text");
}

#[tokio::test]
async fn wrong_requests_have_their_code() {
    let scene = Scene::new().await;
    for (path, status, said) in [
        ("single/weather/a", 404, "is not a valid topic"),
        ("single/tt/weather", 404, "is not a valid topic"),
        ("single/tt/weather/", 404, "is not a valid topic"),
        ("single/tt//a", 404, "is not a valid topic"),
        ("single/tt/nothing/a", 404, "no stream 'nothing'"),
        ("single/tt/weather/a/+", 400, "cannot contain + or #"),
        ("single/tt/weather/%23", 400, "cannot contain + or #"),
    ] {
        for method in ["GET", "POST", "DELETE"] {
            scene.call(method, path).await.error(status, said);
        }
    }
    for (query, said) in [
        ("qos=2", "qos"),
        ("qos=01", "qos"),
        ("qos=1%20", "qos"),
        ("qos=", "qos"),
        ("retained=yes", "retained"),
        ("retain=true", "qos and retained"),
    ] {
        scene.publish(&format!("a?{query}"), "x").await.error(400, said);
    }
    scene.call("PUT", "single/tt/weather/a").await.error(405, "GET, POST, DELETE");
    scene.call("DELETE", "multi").await.error(405, "POST");
    for (body, said) in [
        (json!({}), "topic-filters: is required"),
        (json!({"topic-filters": "/tt/weather/#"}), "topic-filters: must be an array"),
        (json!({"topic-filters": [1]}), "topic-filters: must be a string"),
        (json!({"content-type": "application/json", "topic-filters": []}), "content-type: must be"),
        (json!({"topic-filters": vec!["/tt/weather/a"; 101]}), "more than 100"),
        (json!({"topic-filters": ["/tt/weather/#/a"]}), "#"),
        (json!([]), ""),
    ] {
        scene.multi(&body).await.error(400, said);
    }
    scene.multi(&json!({"topic-filters": ["/tt/nothing/#"]})).await.error(404, "no stream 'nothing'");
    scene.multi(&json!({"topic-filters": []})).await.expect(200);
}

#[tokio::test]
async fn only_a_valid_token_opens_what_it_names() {
    let scene = Scene::new().await;
    let Scene { gateway, key, .. } = &scene;
    let path = "/data/v0/single/tt/weather/a/b";
    gateway.get(path).anonymous().await.error(401, "MQTT token");
    gateway.get(path).await.error(401, "MQTT token");
    let rest = gateway.ask_rest_token(key, &json!({"tenant": "plant"})).await.expect(200).text();
    gateway.get(path).bearer(&rest).await.error(401, "This is a REST token");
    // The token is not valid for other APIs.
    gateway.get("/inventory/managedObjects").bearer(&scene.token).await.error(401, "");

    let claim =
        |action: &str, topic: &str| json!({"action": action, "resource": {"stream": "weather", "topic": topic}});
    let request = json!({"id": "d2", "claims": [claim("publish", "a/+"), claim("subscribe", "b/#")]});
    let token = gateway.ask_mqtt_token(&rest, &request).await.expect(200).text();
    let call =
        |method: &str, topic: &str| gateway.call(method, &format!("/data/v0/single/tt/weather/{topic}")).bearer(&token);
    call("POST", "a/b").body("text/plain", "1").await.expect(200);
    call("DELETE", "a/b").await.expect(200);
    call("GET", "b/a").await.error(404, "no latest value");
    for (method, topic, said) in [
        ("GET", "a/b", "subscribe to /tt/weather/a/b"),
        ("POST", "b/a", "publish to /tt/weather/b/a"),
        ("POST", "a/b/c", "publish"),
        ("DELETE", "b/a", "publish"),
    ] {
        call(method, topic).await.error(403, said);
    }
    let multi =
        |filter: &str| gateway.call("POST", "/data/v0/multi").bearer(&token).json(&json!({"topic-filters": [filter]}));
    multi("/tt/weather/b/#").await.expect(200);
    for filter in ["/tt/weather/#", "/tt/weather/+/a", "/tt/other/#"] {
        multi(filter).await.error(403, "subscribe");
    }
    gateway.delete("/tidegate/v1/api-clients/plant").await.expect(204);
    call("GET", "b/a").await.error(401, "was deleted");
}

#[tokio::test]
async fn a_payload_has_128_kib_at_most() {
    let scene = Scene::new().await;
    let largest = vec![b'x'; 128 << 10];
    scene.publish("a", largest.clone()).await.expect(200);
    assert_eq!(scene.get("a").await.expect(200).body, largest);
    scene.publish("a", [&largest[..], b"x"].concat()).await.error(413, "131072 bytes");
    let text = |triples: usize| "AAAA".repeat(triples);
    scene.publish_as("base64", "b", format!("{}AAA=", text(43_690))).await.expect(200);
    scene.publish_as("base64", "b", text(43_691)).await.error(413, "131072 bytes");
    let chunked = Body::chunked(vec![largest, vec![b'x']]);
    scene.publish("a", chunked).await.error(413, "");
}

#[tokio::test]
async fn a_client_publishes_ten_messages_a_second() {
    let scene = Scene::with("").await;
    let start = Instant::now();
    let (mut taken, mut refused) = (0, 0);
    while refused < 5 {
        assert!(start.elapsed() < PATIENCE);
        let answer = scene.publish("a", "x").await;
        if answer.status == 429 {
            assert_eq!(answer.header("retry-after"), Some("1"));
            answer.error(429, "dsh.messages_per_second");
            refused += 1;
        } else {
            answer.expect(200);
            taken += 1;
        }
    }
    // The token bucket starts with ten messages, and gains one every 100 ms.
    let most = 10 + start.elapsed().as_millis() / 100 + 1;
    assert!(taken >= 10 && taken <= most, "{taken} in {:?}", start.elapsed());
    // Reads are not limited, and each client has its own bucket.
    scene.get("a").await.expect(200);
    let other = scene.gateway.mqtt_token("plant", &scene.key, "d2").await;
    let path = "/data/v0/single/tt/weather/a";
    scene.gateway.call("POST", path).bearer(&other).body("text/plain", "y").await.expect(200);
    // The bucket refills.
    let published = async || (scene.publish("a", "z").await.status == 200).then_some(());
    eventually("the next message is accepted", published).await;
}
