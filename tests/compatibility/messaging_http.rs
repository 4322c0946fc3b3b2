//! The Messaging API over HTTP: publishing, latest values and permissions.

use std::time::Instant;

use serde_json::{Value, json};

use crate::harness::{Body, Gateway, TEST_TIMEOUT, TestRequest, eventually};

/// A gateway with the stream `weather`, and a client with full access to it.
struct HttpFixture {
    gateway: Gateway,
    key: String,
    token: String,
}

impl HttpFixture {
    async fn new() -> Self {
        Self::with_settings("messages_per_second = 100000").await
    }

    async fn with_settings(settings: &str) -> Self {
        let gateway = Gateway::with_config(&format!("[dsh]\n{settings}\n")).await;
        gateway.put("/tidegate/v1/streams/weather", &json!({})).await.expect(201);
        let key = gateway.api_client("plant", &["weather/#", "nothing/#"], &["weather/#", "nothing/#"]).await;
        let token = gateway.mqtt_token("plant", &key, "d1").await;
        Self { gateway, key, token }
    }

    fn call(&self, method: &str, path: &str) -> TestRequest {
        self.gateway.call(method, &format!("/data/v0/{path}")).bearer(&self.token)
    }

    fn publish(&self, topic: &str, payload: impl Into<Body>) -> TestRequest {
        self.publish_as("text/plain", topic, payload)
    }

    fn publish_as(&self, media_type: &str, topic: &str, payload: impl Into<Body>) -> TestRequest {
        self.call("POST", &format!("single/tt/weather/{topic}")).body(media_type, payload)
    }

    fn get(&self, topic: &str) -> TestRequest {
        self.call("GET", &format!("single/tt/weather/{topic}"))
    }

    fn multi(&self, body: &Value) -> TestRequest {
        self.call("POST", "multi").json(body)
    }

    /// The latest values that match one filter, as text.
    async fn select(&self, filter: &str) -> Value {
        self.multi(&json!({"content-type": "text/plain", "topic-filters": [filter]})).await.expect(200).json()
    }
}

#[tokio::test]
async fn latest_value_is_readable_until_cleared() {
    let mut fixture = HttpFixture::new().await;
    fixture.get("a/b").await.expect_error(404, "no latest value");
    fixture.publish("a/b", "21.5").await.expect(200);
    assert_eq!(fixture.get("a/b").await.expect(200).text(), "21.5");
    fixture.get("a").await.expect_error(404, "no latest value");
    fixture.publish("a/b?retained=false&qos=0", "22").await.expect(200);
    assert_eq!(fixture.get("a/b").await.expect(200).text(), "21.5", "only a retained message becomes the latest value");
    fixture.publish("a/b?retained=true&qos=1", "23").await.expect(200);
    fixture.gateway.kill9();
    fixture.gateway.start_process().await;
    assert_eq!(fixture.get("a/b").await.expect(200).text(), "23");

    fixture.call("DELETE", "single/tt/weather/a/b").await.expect(200);
    fixture.get("a/b").await.expect_error(404, "no latest value");
    fixture.publish("a/b", "24").await.expect(200);
    // An empty payload clears the value, as in MQTT.
    fixture.publish("a/b", "").await.expect(200);
    fixture.get("a/b").await.expect_error(404, "no latest value");
}

#[tokio::test]
async fn topic_paths_are_not_normalized() {
    let fixture = HttpFixture::new().await;
    for topic in ["a", "a/", "a//b", "/a", ".", "a/./b", "\u{e4} b"] {
        fixture.publish(topic, topic.to_owned()).await.expect(200);
    }
    for topic in ["a", "a/", "a//b", "/a", "\u{e4} b"] {
        assert_eq!(fixture.get(topic).await.expect(200).text(), topic);
    }
    // An encoded slash is also a separator.
    assert_eq!(fixture.get("a%2F%2Fb").await.expect(200).text(), "a//b");
    let topics: Vec<Value> = fixture.select("/tt/weather/a/#").await.as_array().unwrap().clone();
    assert_eq!(topics.iter().map(|entry| entry["payload"].clone()).collect::<Vec<_>>(), ["a", "a/", "a/./b", "a//b"]);
}

#[tokio::test]
async fn payloads_are_preserved_in_every_encoding() {
    let fixture = HttpFixture::new().await;
    let bytes = vec![0xef, 0xbb, 0xbf, 0, 0xff, 0xfe];
    fixture.publish_as("application/octet-stream", "bytes", bytes.clone()).await.expect(200);
    let get = |topic: &str, accept: &str| fixture.get(topic).header("Accept", accept);
    let response = get("bytes", "application/octet-stream").await.expect(200);
    assert_eq!((response.header("content-type"), &response.body), (Some("application/octet-stream"), &bytes));
    let response = get("bytes", "base64").await.expect(200);
    assert_eq!((response.header("content-type"), &*response.text()), (Some("base64"), "77u/AP/+"));
    get("bytes", "text/plain").await.expect_error(406, "base64");
    get("bytes", "image/png").await.expect_error(406, "text/plain");
    for text in ["77u/AP/+", "77u_AP_-", "77u/AP/+\n"] {
        fixture.publish_as("base64", "again", text).await.expect(200);
        assert_eq!(fixture.get("again").await.expect(200).body, bytes);
    }
    fixture.publish_as("base64", "again", "no base64!").await.expect_error(400, "not base64");

    let json = r#"{"t": 21.50}"#;
    fixture.publish("json", json).await.expect(200);
    for accept in ["text/plain", "application/json", "*/*"] {
        assert_eq!(get("json", accept).await.expect(200).text(), json, "{accept}");
    }
    fixture.publish_as("application/json", "json", json).await.expect_error(415, "text/plain");
    fixture.publish_as("application/x-www-form-urlencoded", "form", "a=b").await.expect(200);
    assert_eq!(fixture.get("form").await.expect(200).text(), "a=b");
}

#[tokio::test]
async fn filters_select_latest_values_of_all_partitions() {
    let fixture = HttpFixture::new().await;
    for room in 0..20 {
        fixture.publish(&format!("house{room}/t"), room.to_string()).await.expect(200);
    }
    fixture.publish("house1/h", "\"high\"").await.expect(200);
    let expected = json!([{"topic": "/tt/weather/house1/h", "payload": "\"high\""}]);
    assert_eq!(fixture.select("/tt/weather/house1/h").await, expected);
    assert_eq!(fixture.select("/tt/weather/+/h").await, expected);
    assert_eq!(fixture.select("/tt/weather/#").await.as_array().unwrap().len(), 21);
    assert_eq!(fixture.select("/tt/weather/+/x").await, json!([]));
    let both = json!({"content-type": "base64", "topic-filters": ["/tt/weather/house1/#", "/tt/weather/+/h"]});
    let found = fixture.multi(&both).await.expect(200).json();
    let topic = |name: &str, payload: &str| json!({"topic": format!("/tt/weather/{name}"), "payload": payload});
    assert_eq!(found, json!([topic("house1/h", "ImhpZ2gi"), topic("house1/t", "MQ==")]));

    // The GET form takes the filter from the path.
    assert_eq!(fixture.call("GET", "multi/tt/weather/+/h").await.expect(200).json(), expected);
    let all = fixture.call("GET", "multi/tt/weather/%23").await.expect(200).json();
    assert_eq!(all.as_array().unwrap().len(), 21);
    let encoded = fixture.call("GET", "multi/tt/weather/%2B/h").header("Accept", "base64").await.expect(200).json();
    assert_eq!(encoded[0]["payload"], "ImhpZ2gi");

    fixture.publish("house1/x", vec![0xff]).await.expect(200);
    fixture
        .multi(&json!({"topic-filters": ["/tt/weather/house1/#"]}))
        .await
        .expect_error(406, "/tt/weather/house1/x is not text");
}

#[tokio::test]
async fn invalid_requests_get_the_right_status() {
    let fixture = HttpFixture::new().await;
    for (path, status, message) in [
        ("single/weather/a", 404, "is not a valid topic"),
        ("single/tt/weather", 404, "is not a valid topic"),
        ("single/tt/weather/", 404, "is not a valid topic"),
        ("single/tt//a", 404, "is not a valid topic"),
        ("single/tt/nothing/a", 404, "no stream 'nothing'"),
        ("single/tt/weather/a/+", 400, "cannot contain + or #"),
        ("single/tt/weather/%23", 400, "cannot contain + or #"),
    ] {
        for method in ["GET", "POST", "DELETE"] {
            fixture.call(method, path).await.expect_error(status, message);
        }
    }
    for (query, message) in [
        ("qos=2", "qos"),
        ("qos=01", "qos"),
        ("qos=1%20", "qos"),
        ("qos=", "qos"),
        ("retained=yes", "retained"),
        ("retain=true", "qos and retained"),
    ] {
        fixture.publish(&format!("a?{query}"), "x").await.expect_error(400, message);
    }
    fixture.call("PUT", "single/tt/weather/a").await.expect_error(405, "GET, POST, DELETE");
    fixture.call("DELETE", "multi").await.expect_error(405, "POST");
    for (body, message) in
        [(json!({}), "topic-filters: is required"), (json!({"topic-filters": ["/tt/weather/#/a"]}), "#")]
    {
        fixture.multi(&body).await.expect_error(400, message);
    }
    fixture.multi(&json!({"topic-filters": ["/tt/nothing/#"]})).await.expect_error(404, "no stream 'nothing'");
    fixture.multi(&json!({"topic-filters": []})).await.expect(200);
}

#[tokio::test]
async fn token_grants_only_its_claims() {
    let fixture = HttpFixture::new().await;
    let HttpFixture { gateway, key, .. } = &fixture;
    let path = "/data/v0/single/tt/weather/a/b";
    gateway.get(path).anonymous().await.expect_error(401, "MQTT token");
    gateway.get(path).await.expect_error(401, "MQTT token");
    let rest_token = gateway.request_rest_token(key, &json!({"tenant": "plant"})).await.expect(200).text();
    gateway.get(path).bearer(&rest_token).await.expect_error(401, "This is a REST token");
    // The token is not valid for other APIs.
    gateway
        .get("/inventory/managedObjects")
        .bearer(&fixture.token)
        .await
        .expect_error(401, "not valid for the REST API");

    let claim =
        |action: &str, topic: &str| json!({"action": action, "resource": {"stream": "weather", "topic": topic}});
    let request = json!({"id": "d2", "claims": [claim("publish", "a/+"), claim("subscribe", "b/#")]});
    let token = gateway.request_mqtt_token(&rest_token, &request).await.expect(200).text();
    let call =
        |method: &str, topic: &str| gateway.call(method, &format!("/data/v0/single/tt/weather/{topic}")).bearer(&token);
    call("POST", "a/b").body("text/plain", "1").await.expect(200);
    call("DELETE", "a/b").await.expect(200);
    call("GET", "b/a").await.expect_error(404, "no latest value");
    for (method, topic, message) in [
        ("GET", "a/b", "subscribe to /tt/weather/a/b"),
        ("POST", "b/a", "publish to /tt/weather/b/a"),
        ("POST", "a/b/c", "publish"),
        ("DELETE", "b/a", "publish"),
    ] {
        call(method, topic).await.expect_error(403, message);
    }
    let multi =
        |filter: &str| gateway.call("POST", "/data/v0/multi").bearer(&token).json(&json!({"topic-filters": [filter]}));
    multi("/tt/weather/b/#").await.expect(200);
    for filter in ["/tt/weather/#", "/tt/weather/+/a", "/tt/other/#"] {
        multi(filter).await.expect_error(403, "subscribe");
    }
    gateway.delete("/tidegate/v1/api-clients/plant").await.expect(204);
    call("GET", "b/a").await.expect_error(401, "was deleted");
}

#[tokio::test]
async fn payload_is_limited_to_128_kib() {
    let fixture = HttpFixture::new().await;
    let largest = vec![b'x'; 128 << 10];
    fixture.publish("a", largest.clone()).await.expect(200);
    assert_eq!(fixture.get("a").await.expect(200).body, largest);
    fixture.publish("a", [&largest[..], b"x"].concat()).await.expect_error(413, "131072 bytes");
    let text = |triples: usize| "AAAA".repeat(triples);
    fixture.publish_as("base64", "b", format!("{}AAA=", text(43_690))).await.expect(200);
    fixture.publish_as("base64", "b", text(43_691)).await.expect_error(413, "131072 bytes");
    let chunked = Body::chunked(vec![largest, vec![b'x']]);
    fixture.publish("a", chunked).await.expect_error(413, "131072 bytes");
}

#[tokio::test]
async fn publishing_is_limited_to_ten_messages_per_second() {
    let fixture = HttpFixture::with_settings("").await;
    let start = Instant::now();
    let (mut accepted, mut refused) = (0, 0);
    while refused < 5 {
        assert!(start.elapsed() < TEST_TIMEOUT);
        let response = fixture.publish("a", "x").await;
        if response.status == 429 {
            assert_eq!(response.header("retry-after"), Some("1"));
            response.expect_error(429, "dsh.messages_per_second");
            refused += 1;
        } else {
            response.expect(200);
            accepted += 1;
        }
    }
    // The token bucket starts with ten messages, and gains one every 100 ms.
    let max_accepted = 10 + start.elapsed().as_millis() / 100 + 1;
    assert!(accepted >= 10 && accepted <= max_accepted, "{accepted} in {:?}", start.elapsed());
    // Reads are not limited, and each client has its own bucket.
    fixture.get("a").await.expect(200);
    let other = fixture.gateway.mqtt_token("plant", &fixture.key, "d2").await;
    let path = "/data/v0/single/tt/weather/a";
    fixture.gateway.call("POST", path).bearer(&other).body("text/plain", "y").await.expect(200);
    // The bucket refills.
    let published = async || (fixture.publish("a", "z").await.status == 200).then_some(());
    eventually("the next message is accepted", published).await;
}
