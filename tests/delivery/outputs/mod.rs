//! Push consumers, which POST the messages of a topic to an HTTP endpoint (`docs/reference/outputs.md`).

mod batches;
mod brokers;
mod clouds;
mod consumers;
mod dead_letters;
mod destinations;
mod editing;
mod formats;
mod influx;
mod limits;
mod loops;
mod outages;
mod targets;
mod templates;

use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::{Value, json};
use sqlx::SqliteConnection;
use tokio_util::sync::CancellationToken;

use crate::harness::{
    Gateway, MockEndpoint, MockReply, PASSWORD, ReceivedPush, TestCa, TestResponse, eventually, measurement,
    measurement_subscription, value_of,
};
use crate::rules::StoppedClock;

const PATH: &str = "/tidegate/v1/consumers";

/// Settings that retry quickly and allow the test endpoints, followed by `extra_config`.
fn settings(extra_config: &str) -> String {
    format!("[push]\nallowed_networks = '127.0.0.1'\nretry_seconds = 1\n{extra_config}")
}

/// Starts a gateway that may push to 127.0.0.1, with a device whose measurements are forwarded to the topic `Sub1`.
async fn start_gateway(extra_config: &str) -> (Gateway, String) {
    let gateway = Gateway::with_config(&settings(extra_config)).await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    (gateway, device)
}

fn consumer_request(subscriber: &str, uri: &str) -> Value {
    json!({"subscription": "Sub1", "subscriber": subscriber, "push": {"uri": uri}})
}

/// Creates a push consumer of `Sub1` and returns its path.
async fn create_push_consumer(gateway: &Gateway, subscriber: &str, uri: &str) -> String {
    create_output(gateway, subscriber, json!({"uri": uri})).await
}

/// Like [`create_push_consumer`], with all fields of `push`.
async fn create_output(gateway: &Gateway, subscriber: &str, push: Value) -> String {
    create(gateway, &json!({"subscription": "Sub1", "subscriber": subscriber, "push": push})).await
}

/// Like [`create_output`], but messages accumulate until the test resumes the output.
async fn create_paused_output(gateway: &Gateway, subscriber: &str, push: Value) -> String {
    create(gateway, &json!({"subscription": "Sub1", "subscriber": subscriber, "push": push, "paused": true})).await
}

async fn create(gateway: &Gateway, request: &Value) -> String {
    let created = gateway.post(PATH, request).await.expect(201).json();
    format!("{PATH}/{}", created["id"].as_str().unwrap())
}

async fn set_paused(gateway: &Gateway, path: &str, paused: bool) {
    assert_eq!(gateway.put(path, &json!({"paused": paused})).await.expect(200).json()["paused"], paused);
}

async fn describe(gateway: &Gateway, path: &str) -> Value {
    gateway.get(path).await.expect(200).json()
}

/// Posts a measurement whose message has `bytes` bytes, and about 250 more.
async fn measure_padded(gateway: &Gateway, device: &str, value: u64, bytes: usize) {
    let mut padded = measurement(device, "t", value);
    padded["padding"] = "x".repeat(bytes).into();
    gateway.post_measurement(&padded).await.expect(201);
}

/// The values in a request with one measurement, an array of them, or one on each line.
fn values_in(pushed: &ReceivedPush) -> Vec<u64> {
    let parse = |line: &str| match serde_json::from_str(line).unwrap() {
        Value::Array(measurements) => measurements,
        measurement => vec![measurement],
    };
    pushed.text().lines().flat_map(parse).map(|measurement| value_of(&measurement)).collect()
}

async fn measure(gateway: &Gateway, device: &str, values: RangeInclusive<u64>) {
    for value in values {
        gateway.measure(device, "t", value).await;
    }
}

fn values(pushed: &[ReceivedPush]) -> Vec<u64> {
    pushed.iter().map(|pushed| value_of(&pushed.json())).collect()
}

/// Waits until `messages` acknowledgements are committed and the backlog is empty.
async fn wait_until_acknowledged(gateway: &Gateway, messages: f64) {
    eventually("all messages are acknowledged", async || {
        let acknowledged = gateway.metric("tidegate_messages_acknowledged_total").await;
        (acknowledged >= messages && gateway.metric("tidegate_backlog_messages").await == 0.0).then_some(())
    })
    .await;
}

/// Waits until an attempt has failed, and returns the consumer's `lastError`.
async fn wait_for_error(gateway: &Gateway, path: &str) -> String {
    eventually("an attempt fails", async || {
        let consumer = gateway.get(path).await.expect(200).json();
        consumer["lastError"].as_str().map(|error| {
            assert!(consumer["attempts"].as_u64().unwrap() > 0 && consumer["failingSince"].is_string(), "{consumer}");
            error.to_owned()
        })
    })
    .await
}

#[tokio::test]
async fn each_message_is_posted_and_acknowledged_by_2xx() {
    let (mut gateway, device) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;
    let path = create_push_consumer(&gateway, "subA", &endpoint.url("/in?a=b")).await;
    let mut last_id = 0;
    for (value, status) in (1..=3).zip([200, 202, 204]) {
        endpoint.script([MockReply::Status(status)]);
        let posted = gateway.measure(&device, "t", value).await;
        let pushed = endpoint.next().await;
        assert_eq!(pushed.path, "/in?a=b");
        assert_eq!(pushed.json(), posted);
        assert_eq!(pushed.header("content-type"), "application/json");
        assert_eq!(pushed.header("host"), endpoint.addr.to_string());
        assert_eq!(pushed.header("content-length"), pushed.body.len().to_string());
        assert_eq!(pushed.header("tidegate-notification"), format!("/edge/measurements/{device}"));
        assert_eq!(pushed.header("tidegate-action"), "CREATE");
        assert_eq!(pushed.header("tidegate-subscription"), "Sub1");
        assert_eq!(pushed.header("tidegate-subscriber"), "subA");
        assert!(pushed.header("user-agent").starts_with("Tidegate/"));
        assert!(pushed.message_id() > last_id, "message ids increase");
        last_id = pushed.message_id();
    }
    wait_until_acknowledged(&gateway, 3.0).await;
    assert_eq!(gateway.metric("tidegate_messages_delivered_total").await, 3.0);
    assert_eq!(gateway.metric("tidegate_push_requests_total").await, 3.0);
    assert_eq!(endpoint.connections(), 1, "the connection is reused");
    let consumer = gateway.get(&path).await.expect(200).json();
    assert_eq!((&consumer["attempts"], consumer.get("lastError")), (&json!(0), None));
    gateway.restart().await;
    // A redelivered message would arrive before this one.
    measure(&gateway, &device, 4..=4).await;
    let next = endpoint.next().await;
    assert!(value_of(&next.json()) == 4 && next.message_id() > last_id);
}

// Delivery is at least once and in order: a retried message keeps its id, and no later message overtakes it.
#[tokio::test]
async fn failed_requests_are_retried_in_order() {
    let (gateway, device) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;
    endpoint.script([200, 500, 503, 429, 200, 408, 425].map(MockReply::Status));
    create_push_consumer(&gateway, "subA", &endpoint.url("/")).await;
    measure(&gateway, &device, 1..=5).await;
    let pushed = endpoint.take(10).await;
    assert_eq!(values(&pushed), [1, 2, 2, 2, 2, 3, 3, 3, 4, 5]);
    for pair in pushed.windows(2) {
        let same = value_of(&pair[0].json()) == value_of(&pair[1].json());
        assert_eq!(pair[0].message_id() == pair[1].message_id(), same);
    }
    wait_until_acknowledged(&gateway, 5.0).await;
    assert_eq!(gateway.metric("tidegate_messages_delivered_total").await, 5.0);
    let metrics = gateway.get("/metrics").await.expect(200).text();
    for sample in ["{outcome=\"delivered\"} 5", "{outcome=\"unavailable\"} 5"] {
        assert!(metrics.contains(&format!("tidegate_push_requests_total{sample}")), "{metrics}");
    }
}

#[tokio::test]
async fn expired_message_is_not_retried() {
    let mut clock = StoppedClock::at("2027-03-01T12:00:00Z");
    let gateway = clock.gateway().config(&settings("[backlog]\nttl_seconds = 3")).start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let mut endpoint = MockEndpoint::start().await;
    endpoint.set_default(MockReply::Status(500));
    let path = create_push_consumer(&gateway, "subA", &endpoint.url("/")).await;
    measure(&gateway, &device, 1..=1).await;
    assert_eq!(value_of(&endpoint.next().await.json()), 1);
    wait_for_error(&gateway, &path).await;
    clock.advance(5_000);
    eventually("the message is dropped", async || {
        (gateway.metric("tidegate_messages_dropped_total").await >= 1.0).then_some(())
    })
    .await;
    endpoint.drain();
    let response = CancellationToken::new();
    let held = MockReply::OnSignal(response.clone());
    endpoint
        .respond_with(move |pushed| if value_of(&pushed.json()) == 2 { held.clone() } else { MockReply::Status(500) });
    measure(&gateway, &device, 2..=2).await;
    // One attempt may have been in flight when the first message expired.
    if value_of(&endpoint.next().await.json()) == 1 {
        assert_eq!(value_of(&endpoint.next().await.json()), 2);
    }
    assert!(
        gateway.get(&path).await.expect(200).json()["attempts"].as_u64().unwrap() > 0,
        "the failure is still reported"
    );
    response.cancel();
    wait_until_acknowledged(&gateway, 1.0).await;
}

// RFC 9110, section 10.2.3: `Retry-After` is a number of seconds or a date.
#[tokio::test]
async fn retry_after_is_honoured() {
    let (gateway, device) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;
    endpoint.script([MockReply::RetryAfter("2".to_owned()), MockReply::RetryAt(Duration::from_secs(3))]);
    create_push_consumer(&gateway, "subA", &endpoint.url("/")).await;
    measure(&gateway, &device, 1..=1).await;
    let pushed = endpoint.take(3).await;
    assert!(pushed[1].received_at - pushed[0].received_at >= Duration::from_secs(2), "{pushed:?}");
    // HTTP dates have a resolution of one second.
    assert!(pushed[2].received_at - pushed[1].received_at >= Duration::from_secs(2), "{pushed:?}");
}

#[tokio::test]
async fn rejection_is_reported_and_retried_until_fixed() {
    let (gateway, device) = start_gateway("").await;
    let (mut endpoint, mut elsewhere) = (MockEndpoint::start().await, MockEndpoint::start().await);
    endpoint.script([MockReply::Redirect(elsewhere.url("/")), MockReply::Status(301)]);
    endpoint.set_default(MockReply::Status(401));
    let path = create_push_consumer(&gateway, "subA", &endpoint.url("/")).await;
    measure(&gateway, &device, 1..=2).await;
    assert_eq!(values(&endpoint.take(3).await), [1, 1, 1]);
    eventually("the rejection is reported", async || {
        let error = wait_for_error(&gateway, &path).await;
        (error == "the endpoint answered 401 Unauthorized; check the credentials").then_some(())
    })
    .await;
    endpoint.set_default(MockReply::Status(200));
    eventually("the second message arrives", async || (value_of(&endpoint.next().await.json()) == 2).then_some(()))
        .await;
    wait_until_acknowledged(&gateway, 2.0).await;
    let consumer = gateway.get(&path).await.expect(200).json();
    assert_eq!(
        (&consumer["attempts"], consumer.get("lastError"), consumer.get("failingSince")),
        (&json!(0), None, None)
    );
    assert!(elsewhere.drain().is_empty(), "redirects are not followed");
}

#[tokio::test]
async fn connection_limit_is_per_endpoint() {
    let (gateway, device) = start_gateway("connections_per_endpoint = 2").await;
    let (mut slow, mut fast) = (MockEndpoint::start().await, MockEndpoint::start().await);
    slow.set_default(MockReply::After(Duration::from_millis(50)));
    for name in ["subA", "subB", "subC", "subD"] {
        create_push_consumer(&gateway, name, &slow.url(&format!("/{name}"))).await;
    }
    create_push_consumer(&gateway, "subE", &fast.url("/")).await;
    measure(&gateway, &device, 1..=5).await;
    assert_eq!(values(&fast.take(5).await), [1, 2, 3, 4, 5]);
    let pushed = slow.take(20).await;
    for name in ["subA", "subB", "subC", "subD"] {
        let own = pushed.iter().filter(|pushed| pushed.header("tidegate-subscriber") == name);
        let own: Vec<_> = own
            .inspect(|pushed| assert_eq!(pushed.path, format!("/{name}")))
            .map(|pushed| value_of(&pushed.json()))
            .collect();
        assert_eq!(own, [1, 2, 3, 4, 5], "{name}");
    }
    assert_eq!((slow.max_in_flight(), fast.max_in_flight()), (2, 1));
    wait_until_acknowledged(&gateway, 25.0).await;
    // An endpoint that never responds blocks only its own connections.
    slow.set_default(MockReply::NoReply);
    measure(&gateway, &device, 6..=9).await;
    assert_eq!(values(&fast.take(4).await), [6, 7, 8, 9]);
    assert!(slow.in_flight() <= 2);
}

#[tokio::test]
async fn timeouts_and_connection_errors_are_retried() {
    let (gateway, device) = start_gateway("timeout_seconds = 1").await;
    let mut endpoint = MockEndpoint::start().await;
    endpoint.script([MockReply::NoReply]);
    let path = create_push_consumer(&gateway, "subA", &endpoint.url("/")).await;
    measure(&gateway, &device, 1..=2).await;
    assert_eq!(values(&endpoint.take(3).await), [1, 1, 2]);
    let addr = endpoint.addr;
    drop(endpoint);
    measure(&gateway, &device, 3..=3).await;
    assert!(wait_for_error(&gateway, &path).await.contains("onnection refused"));
    let mut endpoint = MockEndpoint::bind(addr, None).await;
    assert_eq!(value_of(&endpoint.next().await.json()), 3);
    let metrics = gateway.get("/metrics").await.expect(200).text();
    for outcome in ["timeout", "unreachable"] {
        assert!(metrics.contains(&format!("tidegate_push_requests_total{{outcome=\"{outcome}\"}}")), "{metrics}");
    }
}

#[tokio::test]
async fn endless_response_body_is_not_buffered() {
    let (gateway, device) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;
    endpoint.set_default(MockReply::Endless);
    create_push_consumer(&gateway, "subA", &endpoint.url("/")).await;
    measure(&gateway, &device, 1..=1).await;
    endpoint.next().await;
    wait_until_acknowledged(&gateway, 1.0).await;
    let before = gateway.rss_kib();
    measure(&gateway, &device, 2..=30).await;
    assert_eq!(values(&endpoint.take(29).await), (2..=30).collect::<Vec<_>>());
    wait_until_acknowledged(&gateway, 30.0).await;
    let growth_kib = gateway.rss_kib().saturating_sub(before);
    assert!(growth_kib < 10_000, "{growth_kib} KiB");
}

// Notifications 2.0, "Consumer lifecycle": consumers and their positions are persistent. The same holds for push
// consumers.
#[tokio::test]
async fn pushing_resumes_after_a_restart_and_a_kill() {
    let (mut gateway, device) = start_gateway("").await;
    let mut endpoint = MockEndpoint::start().await;
    let path = create_push_consumer(&gateway, "subA", &endpoint.url("/")).await;
    let mut next = 1;
    for kill in [false, true] {
        measure(&gateway, &device, next..=next + 1).await;
        assert_eq!(values(&endpoint.take(2).await), [next, next + 1]);
        wait_until_acknowledged(&gateway, 2.0).await;
        endpoint.set_default(MockReply::Status(500));
        measure(&gateway, &device, next + 2..=next + 3).await;
        let failed_attempt = endpoint.next().await;
        if kill {
            gateway.kill9();
            gateway.start_process().await;
        } else {
            gateway.restart().await;
        }
        endpoint.set_default(MockReply::Status(200));
        let last = async |endpoint: &mut MockEndpoint| {
            let pushed = endpoint.next().await;
            (value_of(&pushed.json()) == next + 3).then_some(pushed)
        };
        let mut redelivered = Vec::new();
        let last = loop {
            match last(&mut endpoint).await {
                Some(pushed) => break pushed,
                None => redelivered.push(next + 2),
            }
        };
        assert!(!redelivered.is_empty() && last.message_id() > failed_attempt.message_id(), "kill: {kill}");
        wait_until_acknowledged(&gateway, 2.0).await;
        next += 4;
    }
    gateway.get(&path).await.expect(200);
}

#[tokio::test]
async fn shutdown_waits_briefly_for_requests_in_flight() {
    // The request's timeout must not be what ends the wait.
    let (mut gateway, device) = start_gateway("timeout_seconds = 600").await;
    let mut endpoint = MockEndpoint::start().await;
    endpoint.script([MockReply::After(Duration::from_millis(700))]);
    create_push_consumer(&gateway, "subA", &endpoint.url("/")).await;
    measure(&gateway, &device, 1..=1).await;
    endpoint.next().await;
    gateway.restart().await;
    // Shutdown does not wait indefinitely for an endpoint that never responds.
    endpoint.set_default(MockReply::NoReply);
    measure(&gateway, &device, 2..=2).await;
    assert_eq!(value_of(&endpoint.next().await.json()), 2, "the first message was acknowledged before the shutdown");
    endpoint.set_default(MockReply::After(Duration::from_millis(50)));
    gateway.restart().await;
    assert_eq!(value_of(&endpoint.next().await.json()), 2);
    // Shutdown does not wait for the rest of the backlog either.
    measure(&gateway, &device, 3..=100).await;
    gateway.stop().await;
    gateway.start_process().await;
    assert!(!gateway.stderr().contains("did not close in time"));
}

// Notifications 2.0, "Persistent and non-persistent subscriptions".
#[tokio::test]
async fn push_consumer_of_a_non_persistent_topic_works_across_restarts() {
    let (mut gateway, device) = start_gateway("").await;
    let mut subscription = measurement_subscription("Passing", &device);
    subscription["nonPersistent"] = json!(true);
    gateway.subscribe(&subscription).await;
    let mut endpoint = MockEndpoint::start().await;
    let request = json!({
        "subscription": "Passing", "subscriber": "subA", "nonPersistent": true, "push": {"uri": endpoint.url("/")},
    });
    let created = gateway.post(PATH, &request).await.expect(201).json();
    assert_eq!(created["nonPersistent"], json!(true));
    for restarted in [0, 10] {
        endpoint.script([MockReply::Status(500)]);
        measure(&gateway, &device, restarted + 1..=restarted + 2).await;
        assert_eq!(values(&endpoint.take(3).await), [1, 1, 2].map(|value| value + restarted));
        gateway.restart().await;
    }
    let path = format!("{PATH}/{}", created["id"].as_str().unwrap());
    gateway.delete(&path).await.expect(204);
    gateway.restart().await;
    gateway.get(&path).await.expect(404);
}

#[tokio::test]
async fn disallowed_addresses_are_not_contacted() {
    let gateway = Gateway::with_config("[push]\nallow_plain = true\nretry_seconds = 1").await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let endpoint = MockEndpoint::start().await;
    let port = endpoint.addr.port();
    for host in ["127.0.0.1", "10.0.0.1", "169.254.169.254", "[::1]", "[::ffff:127.0.0.1]", "[fd00::1]", "0.0.0.0"] {
        for scheme in ["http", "https"] {
            let request = consumer_request("subA", &format!("{scheme}://{host}:{port}/"));
            gateway.post(PATH, &request).await.expect_error(422, "push.allowed_networks");
        }
    }
    assert_eq!(gateway.get(PATH).await.expect(200).json()["consumers"], json!([]));
    // A host name is checked when it is resolved for a request.
    let path = create_push_consumer(&gateway, "subA", &format!("http://localhost:{port}/")).await;
    measure(&gateway, &device, 1..=1).await;
    let error = wait_for_error(&gateway, &path).await;
    assert!(error.contains("may not be reached;") && error.contains("push.allowed_networks"), "{error}");
    assert_eq!(endpoint.connections(), 0);
    assert!(gateway.metric("tidegate_push_requests_total").await >= 1.0);
    // A numeric host is rejected, because a resolver might treat it as an address.
    gateway
        .post(PATH, &consumer_request("subB", &format!("http://2130706433:{port}/")))
        .await
        .expect_error(422, "push.uri");
    let gateway = Gateway::start().await;
    gateway.post(PATH, &consumer_request("subA", "http://a.example/")).await.expect_error(422, "push.allow_plain");
}

#[tokio::test]
async fn tls_endpoints_must_be_trusted() {
    let test_ca = TestCa::new();
    let ca = format!("ca = '{}'", test_ca.file("ca.pem").display());
    for (extra_config, trusted) in [(&*ca, true), ("", false)] {
        let (gateway, device) = start_gateway(extra_config).await;
        let mut endpoint = MockEndpoint::start_tls(test_ca.acceptor()).await;
        let path = create_push_consumer(&gateway, "subA", &endpoint.url("/")).await;
        measure(&gateway, &device, 1..=2).await;
        if trusted {
            assert_eq!(values(&endpoint.take(2).await), [1, 2]);
        } else {
            let error = wait_for_error(&gateway, &path).await;
            assert!(error.contains("certificate"), "{error}");
            assert!(endpoint.drain().is_empty());
        }
    }
}

#[tokio::test]
async fn five_hundred_push_consumers_are_served() {
    let (gateway, device) = start_gateway("connections_per_endpoint = 32").await;
    let mut endpoint = MockEndpoint::start().await;
    let before = gateway.rss_kib();
    for number in 0..500 {
        create_push_consumer(&gateway, &format!("sub{number}"), &endpoint.url("/")).await;
    }
    measure(&gateway, &device, 1..=4).await;
    let mut last = std::collections::HashMap::new();
    for pushed in endpoint.take(2000).await {
        let value = value_of(&pushed.json());
        assert_eq!(last.insert(pushed.header("tidegate-subscriber").to_owned(), value).unwrap_or_default() + 1, value);
    }
    assert_eq!(last.len(), 500);
    wait_until_acknowledged(&gateway, 2000.0).await;
    assert!(endpoint.max_in_flight() <= 32 && endpoint.connections() <= 64, "{}", endpoint.connections());
    let growth_kib = gateway.rss_kib().saturating_sub(before);
    assert!(growth_kib < 50_000, "{growth_kib} KiB");
}

// RFC 9110, section 10.2.2.
#[tokio::test]
async fn context_fetch_follows_relative_redirects() {
    let gateway = Gateway::with_config(&settings("[ngsi]\nfetch_contexts = true")).await;
    let mut server = MockEndpoint::start().await;
    let locations =
        ["/b/c/v2.jsonld".to_owned(), "../v3.jsonld?x=1#top".to_owned(), server.url("/v4").replace("http:", "")];
    server.script(locations.map(MockReply::Redirect));
    server.set_default(MockReply::Json(json!({"@context": {"Zimmer": "https://ex.org/Room"}})));
    let entity = json!({"@context": server.url("/a/v1.jsonld"), "id": "urn:a:1", "type": "Zimmer"});
    gateway.call("POST", "/ngsi-ld/v1/entities").body("application/ld+json", entity.to_string()).await.expect(201);
    let paths: Vec<_> = server.drain().into_iter().map(|request| request.path).collect();
    assert_eq!(paths, ["/a/v1.jsonld", "/b/c/v2.jsonld", "/b/v3.jsonld?x=1", "/v4"]);
}
