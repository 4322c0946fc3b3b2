//! Push consumers, which POST the messages of a topic to an HTTP endpoint (`docs/push.md`).

mod brokers;
mod consumers;

use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::{Value, json};
use sqlx::SqliteConnection;

use crate::harness::{Answer, Authority, Endpoint, Gateway, PASSWORD, Pushed, Reply, eventually, forwarded, value_of};

/// How long to wait when checking that nothing arrives.
const SILENCE: Duration = Duration::from_millis(500);

const PATH: &str = "/tidegate/v1/consumers";

/// Settings that retry quickly and allow the test endpoints, followed by `extra_config`.
fn settings(more: &str) -> String {
    format!("[push]\nallowed_networks = '127.0.0.1'\nretry_seconds = 1\n{more}")
}

/// Starts a gateway that may push to 127.0.0.1, with a device whose measurements are forwarded to the topic `Sub1`.
async fn line(more: &str) -> (Gateway, String) {
    let gateway = Gateway::with(&settings(more)).await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&forwarded("Sub1", &device)).await;
    (gateway, device)
}

fn wanted(subscriber: &str, uri: &str) -> Value {
    json!({"subscription": "Sub1", "subscriber": subscriber, "push": {"uri": uri}})
}

/// Creates a push consumer of `Sub1` and returns its path.
async fn push(gateway: &Gateway, subscriber: &str, uri: &str) -> String {
    let made = gateway.post(PATH, &wanted(subscriber, uri)).await.expect(201).json();
    format!("{PATH}/{}", made["id"].as_str().unwrap())
}

async fn measure(gateway: &Gateway, device: &str, values: RangeInclusive<u64>) {
    for value in values {
        gateway.measure(device, "t", value).await;
    }
}

fn values(pushed: &[Pushed]) -> Vec<u64> {
    pushed.iter().map(|pushed| value_of(&pushed.json())).collect()
}

/// Waits until `messages` acknowledgements are committed and the backlog is empty.
async fn settled(gateway: &Gateway, messages: f64) {
    eventually("all messages are acknowledged", async || {
        let acknowledged = gateway.metric("tidegate_messages_acknowledged_total").await;
        (acknowledged >= messages && gateway.metric("tidegate_backlog_messages").await == 0.0).then_some(())
    })
    .await;
}

/// Waits until an attempt has failed, and returns the consumer's `lastError`.
async fn trouble(gateway: &Gateway, path: &str) -> String {
    eventually("an attempt fails", async || {
        let shown = gateway.get(path).await.expect(200).json();
        shown["lastError"].as_str().map(|error| {
            assert!(shown["attempts"].as_u64().unwrap() > 0 && shown["failingSince"].is_string(), "{shown}");
            error.to_owned()
        })
    })
    .await
}

#[tokio::test]
async fn each_message_is_a_post_and_a_2xx_acknowledges_it() {
    let (mut gateway, device) = line("").await;
    let mut endpoint = Endpoint::start().await;
    let path = push(&gateway, "subA", &endpoint.url("/in?a=b")).await;
    let mut last_id = 0;
    for (value, status) in (1..=3).zip([200, 202, 204]) {
        endpoint.script([Reply::Status(status)]);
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
    settled(&gateway, 3.0).await;
    assert_eq!(gateway.metric("tidegate_messages_delivered_total").await, 3.0);
    assert_eq!(gateway.metric("tidegate_push_requests_total").await, 3.0);
    assert_eq!(endpoint.connections(), 1, "the connection is reused");
    let shown = gateway.get(&path).await.expect(200).json();
    assert_eq!((&shown["attempts"], shown.get("lastError")), (&json!(0), None));
    gateway.restart().await;
    assert!(endpoint.is_silent_for(SILENCE).await, "acknowledged messages are not redelivered");
    measure(&gateway, &device, 4..=4).await;
    let next = endpoint.next().await;
    assert!(value_of(&next.json()) == 4 && next.message_id() > last_id);
}

// Delivery is at least once and in order: a retried message keeps its id, and no later message overtakes it.
#[tokio::test]
async fn what_fails_is_tried_again_and_the_order_stays() {
    let (gateway, device) = line("").await;
    let mut endpoint = Endpoint::start().await;
    endpoint.script([200, 500, 503, 429, 200, 408, 425].map(Reply::Status));
    push(&gateway, "subA", &endpoint.url("/")).await;
    measure(&gateway, &device, 1..=5).await;
    let pushed = endpoint.take(10).await;
    assert_eq!(values(&pushed), [1, 2, 2, 2, 2, 3, 3, 3, 4, 5]);
    for pair in pushed.windows(2) {
        let same = value_of(&pair[0].json()) == value_of(&pair[1].json());
        assert_eq!(pair[0].message_id() == pair[1].message_id(), same);
    }
    settled(&gateway, 5.0).await;
    assert_eq!(gateway.metric("tidegate_messages_delivered_total").await, 5.0);
    let metrics = gateway.get("/metrics").await.expect(200).text();
    for sample in ["{outcome=\"delivered\"} 5", "{outcome=\"unavailable\"} 5"] {
        assert!(metrics.contains(&format!("tidegate_push_requests_total{sample}")), "{metrics}");
    }
}

#[tokio::test]
async fn a_message_past_its_time_to_live_is_not_tried_again() {
    let (gateway, device) = line("[backlog]\nttl_seconds = 3").await;
    let mut endpoint = Endpoint::start().await;
    endpoint.otherwise(Reply::Status(500));
    let path = push(&gateway, "subA", &endpoint.url("/")).await;
    measure(&gateway, &device, 1..=1).await;
    assert_eq!(value_of(&endpoint.next().await.json()), 1);
    eventually("the message is dropped", async || {
        (gateway.metric("tidegate_messages_dropped_total").await >= 1.0).then_some(())
    })
    .await;
    while !endpoint.is_silent_for(2 * SILENCE).await {}
    assert!(
        gateway.get(&path).await.expect(200).json()["attempts"].as_u64().unwrap() > 0,
        "the failure is still reported"
    );
    endpoint.otherwise(Reply::Status(200));
    measure(&gateway, &device, 2..=2).await;
    assert_eq!(value_of(&endpoint.next().await.json()), 2);
    settled(&gateway, 1.0).await;
}

// RFC 9110, section 10.2.3: `Retry-After` is a number of seconds or a date.
#[tokio::test]
async fn an_endpoint_that_asks_for_a_pause_gets_it() {
    let (gateway, device) = line("").await;
    let mut endpoint = Endpoint::start().await;
    endpoint.script([Reply::RetryAfter("2".to_owned()), Reply::RetryAt(Duration::from_secs(3))]);
    push(&gateway, "subA", &endpoint.url("/")).await;
    measure(&gateway, &device, 1..=1).await;
    let pushed = endpoint.take(3).await;
    assert!(pushed[1].at - pushed[0].at >= Duration::from_secs(2), "{pushed:?}");
    // HTTP dates have a resolution of one second.
    assert!(pushed[2].at - pushed[1].at >= Duration::from_secs(2), "{pushed:?}");
}

#[tokio::test]
async fn a_refusal_is_shown_and_tried_again_until_somebody_mends_it() {
    let (gateway, device) = line("").await;
    let (mut endpoint, mut elsewhere) = (Endpoint::start().await, Endpoint::start().await);
    endpoint.script([Reply::Redirect(elsewhere.url("/")), Reply::Status(301)]);
    endpoint.otherwise(Reply::Status(401));
    let path = push(&gateway, "subA", &endpoint.url("/")).await;
    measure(&gateway, &device, 1..=2).await;
    assert_eq!(values(&endpoint.take(3).await), [1, 1, 1]);
    eventually("the rejection is reported", async || {
        (trouble(&gateway, &path).await == "the endpoint answered 401 Unauthorized").then_some(())
    })
    .await;
    endpoint.otherwise(Reply::Status(200));
    eventually("the second message arrives", async || (value_of(&endpoint.next().await.json()) == 2).then_some(()))
        .await;
    settled(&gateway, 2.0).await;
    let shown = gateway.get(&path).await.expect(200).json();
    assert_eq!((&shown["attempts"], shown.get("lastError"), shown.get("failingSince")), (&json!(0), None, None));
    assert!(elsewhere.is_silent_for(SILENCE).await, "redirects are not followed");
}

#[tokio::test]
async fn consumers_share_the_lane_of_their_endpoint_and_harm_no_other() {
    let (gateway, device) = line("connections_per_endpoint = 2").await;
    let (mut slow, mut quick) = (Endpoint::start().await, Endpoint::start().await);
    slow.otherwise(Reply::After(Duration::from_millis(50)));
    for name in ["subA", "subB", "subC", "subD"] {
        push(&gateway, name, &slow.url(&format!("/{name}"))).await;
    }
    push(&gateway, "subE", &quick.url("/")).await;
    measure(&gateway, &device, 1..=5).await;
    assert_eq!(values(&quick.take(5).await), [1, 2, 3, 4, 5]);
    let pushed = slow.take(20).await;
    for name in ["subA", "subB", "subC", "subD"] {
        let own = pushed.iter().filter(|pushed| pushed.header("tidegate-subscriber") == name);
        let own: Vec<_> = own
            .inspect(|pushed| assert_eq!(pushed.path, format!("/{name}")))
            .map(|pushed| value_of(&pushed.json()))
            .collect();
        assert_eq!(own, [1, 2, 3, 4, 5], "{name}");
    }
    assert_eq!((slow.most_at_a_time(), quick.most_at_a_time()), (2, 1));
    settled(&gateway, 25.0).await;
    // An endpoint that never responds blocks only its own connections.
    slow.otherwise(Reply::Silence);
    measure(&gateway, &device, 6..=9).await;
    assert_eq!(values(&quick.take(4).await), [6, 7, 8, 9]);
    assert!(slow.waiting() <= 2);
}

#[tokio::test]
async fn an_endpoint_that_does_not_answer_in_time_or_at_all_is_tried_again() {
    let (gateway, device) = line("timeout_seconds = 1").await;
    let mut endpoint = Endpoint::start().await;
    endpoint.script([Reply::Silence]);
    let path = push(&gateway, "subA", &endpoint.url("/")).await;
    measure(&gateway, &device, 1..=2).await;
    assert_eq!(values(&endpoint.take(3).await), [1, 1, 2]);
    let addr = endpoint.addr;
    drop(endpoint);
    measure(&gateway, &device, 3..=3).await;
    assert!(trouble(&gateway, &path).await.contains("onnection refused"));
    let mut endpoint = Endpoint::bind(addr, None).await;
    assert_eq!(value_of(&endpoint.next().await.json()), 3);
    let metrics = gateway.get("/metrics").await.expect(200).text();
    for outcome in ["timeout", "unreachable"] {
        assert!(metrics.contains(&format!("tidegate_push_requests_total{{outcome=\"{outcome}\"}}")), "{metrics}");
    }
}

#[tokio::test]
async fn an_endless_answer_costs_neither_memory_nor_the_message() {
    let (gateway, device) = line("").await;
    let mut endpoint = Endpoint::start().await;
    endpoint.otherwise(Reply::Endless);
    push(&gateway, "subA", &endpoint.url("/")).await;
    measure(&gateway, &device, 1..=1).await;
    endpoint.next().await;
    settled(&gateway, 1.0).await;
    let before = gateway.rss_kib();
    measure(&gateway, &device, 2..=30).await;
    assert_eq!(values(&endpoint.take(29).await), (2..=30).collect::<Vec<_>>());
    settled(&gateway, 30.0).await;
    let grown = gateway.rss_kib().saturating_sub(before);
    assert!(grown < 10_000, "{grown} KiB");
}

// Notifications 2.0, "Consumer lifecycle": consumers and their positions are persistent. The same holds for push
// consumers.
#[tokio::test]
async fn pushing_goes_on_after_a_restart_and_after_kill_9() {
    let (mut gateway, device) = line("").await;
    let mut endpoint = Endpoint::start().await;
    let path = push(&gateway, "subA", &endpoint.url("/")).await;
    let mut next = 1;
    for kill in [false, true] {
        measure(&gateway, &device, next..=next + 1).await;
        assert_eq!(values(&endpoint.take(2).await), [next, next + 1]);
        settled(&gateway, 2.0).await;
        endpoint.otherwise(Reply::Status(500));
        measure(&gateway, &device, next + 2..=next + 3).await;
        let tried = endpoint.next().await;
        if kill {
            gateway.kill9();
            gateway.restart_process().await;
        } else {
            gateway.restart().await;
        }
        endpoint.otherwise(Reply::Status(200));
        let last = async |endpoint: &mut Endpoint| {
            let pushed = endpoint.next().await;
            (value_of(&pushed.json()) == next + 3).then_some(pushed)
        };
        let mut again = Vec::new();
        let last = loop {
            match last(&mut endpoint).await {
                Some(pushed) => break pushed,
                None => again.push(next + 2),
            }
        };
        assert!(!again.is_empty() && last.message_id() > tried.message_id(), "kill: {kill}");
        settled(&gateway, 2.0).await;
        next += 4;
    }
    gateway.get(&path).await.expect(200);
}

#[tokio::test]
async fn a_request_that_is_on_its_way_is_answered_before_the_gateway_ends() {
    let (mut gateway, device) = line("").await;
    let mut endpoint = Endpoint::start().await;
    endpoint.script([Reply::After(Duration::from_millis(700))]);
    push(&gateway, "subA", &endpoint.url("/")).await;
    measure(&gateway, &device, 1..=1).await;
    endpoint.next().await;
    gateway.restart().await;
    assert!(endpoint.is_silent_for(SILENCE).await, "the message was acknowledged before the shutdown");
    // Shutdown does not wait indefinitely for an endpoint that never responds.
    endpoint.otherwise(Reply::Silence);
    measure(&gateway, &device, 2..=2).await;
    endpoint.next().await;
    endpoint.otherwise(Reply::After(Duration::from_millis(50)));
    let begun = std::time::Instant::now();
    gateway.restart().await;
    assert!(begun.elapsed() < Duration::from_secs(20), "{:?}", begun.elapsed());
    assert_eq!(value_of(&endpoint.next().await.json()), 2);
    // Shutdown does not wait for the rest of the backlog either.
    measure(&gateway, &device, 3..=100).await;
    gateway.stop().await;
    gateway.restart_process().await;
    assert!(!gateway.stderr().contains("did not close in time"));
}

// Notifications 2.0, "Persistent and non-persistent subscriptions".
#[tokio::test]
async fn a_push_consumer_of_a_non_persistent_topic_gets_what_comes_while_the_gateway_runs() {
    let (mut gateway, device) = line("").await;
    let mut subscription = forwarded("Passing", &device);
    subscription["nonPersistent"] = json!(true);
    gateway.subscribe(&subscription).await;
    let mut endpoint = Endpoint::start().await;
    let request = json!({
        "subscription": "Passing", "subscriber": "subA", "nonPersistent": true, "push": {"uri": endpoint.url("/")},
    });
    let made = gateway.post(PATH, &request).await.expect(201).json();
    assert_eq!(made["nonPersistent"], json!(true));
    for restarted in [0, 10] {
        endpoint.script([Reply::Status(500)]);
        measure(&gateway, &device, restarted + 1..=restarted + 2).await;
        assert_eq!(values(&endpoint.take(3).await), [1, 1, 2].map(|value| value + restarted));
        gateway.restart().await;
    }
    let path = format!("{PATH}/{}", made["id"].as_str().unwrap());
    gateway.delete(&path).await.expect(204);
    gateway.restart().await;
    gateway.get(&path).await.expect(404);
}

#[tokio::test]
async fn addresses_that_are_not_allowed_are_not_reached() {
    let gateway = Gateway::with("[push]\nallow_plain = true\nretry_seconds = 1").await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&forwarded("Sub1", &device)).await;
    let endpoint = Endpoint::start().await;
    let port = endpoint.addr.port();
    for host in ["127.0.0.1", "10.0.0.1", "169.254.169.254", "[::1]", "[::ffff:127.0.0.1]", "[fd00::1]", "0.0.0.0"] {
        for scheme in ["http", "https"] {
            let request = wanted("subA", &format!("{scheme}://{host}:{port}/"));
            gateway.post(PATH, &request).await.error(422, "push.allowed_networks");
        }
    }
    assert_eq!(gateway.get(PATH).await.expect(200).json()["consumers"], json!([]));
    // A host name is checked when it is resolved for a request.
    let path = push(&gateway, "subA", &format!("http://localhost:{port}/")).await;
    measure(&gateway, &device, 1..=1).await;
    let said = trouble(&gateway, &path).await;
    assert!(said.contains("may not be reached;") && said.contains("push.allowed_networks"), "{said}");
    assert_eq!(endpoint.connections(), 0);
    assert!(gateway.metric("tidegate_push_requests_total").await >= 1.0);
    // A numeric host is rejected, because a resolver might treat it as an address.
    gateway.post(PATH, &wanted("subB", &format!("http://2130706433:{port}/"))).await.error(422, "push.uri");
    let gateway = Gateway::start().await;
    gateway.post(PATH, &wanted("subA", "http://a.example/")).await.error(422, "push.allow_plain");
}

#[tokio::test]
async fn endpoints_over_tls_have_to_be_trusted() {
    let authority = Authority::new();
    let ca = format!("ca = '{}'", authority.file("ca.pem").display());
    for (more, trusted) in [(&*ca, true), ("", false)] {
        let (gateway, device) = line(more).await;
        let mut endpoint = Endpoint::secure(authority.acceptor()).await;
        let path = push(&gateway, "subA", &endpoint.url("/")).await;
        measure(&gateway, &device, 1..=2).await;
        if trusted {
            assert_eq!(values(&endpoint.take(2).await), [1, 2]);
        } else {
            let said = trouble(&gateway, &path).await;
            assert!(said.contains("certificate"), "{said}");
            assert!(endpoint.is_silent_for(SILENCE).await);
        }
    }
}

#[tokio::test]
async fn five_hundred_push_consumers_are_served() {
    let (gateway, device) = line("connections_per_endpoint = 32").await;
    let mut endpoint = Endpoint::start().await;
    let before = gateway.rss_kib();
    for number in 0..500 {
        push(&gateway, &format!("sub{number}"), &endpoint.url("/")).await;
    }
    measure(&gateway, &device, 1..=4).await;
    let mut last = std::collections::HashMap::new();
    for pushed in endpoint.take(2000).await {
        let value = value_of(&pushed.json());
        assert_eq!(last.insert(pushed.header("tidegate-subscriber").to_owned(), value).unwrap_or_default() + 1, value);
    }
    assert_eq!(last.len(), 500);
    settled(&gateway, 2000.0).await;
    assert!(endpoint.most_at_a_time() <= 32 && endpoint.connections() <= 64, "{}", endpoint.connections());
    let grown = gateway.rss_kib().saturating_sub(before);
    assert!(grown < 50_000, "{grown} KiB");
}

// RFC 9110, section 10.2.2.
#[tokio::test]
async fn a_fetch_follows_relative_redirects() {
    let gateway = Gateway::with(&settings("[ngsi]\nfetch_contexts = true")).await;
    let mut server = Endpoint::start().await;
    let locations =
        ["/b/c/v2.jsonld".to_owned(), "../v3.jsonld?x=1#top".to_owned(), server.url("/v4").replace("http:", "")];
    server.script(locations.map(Reply::Redirect));
    server.otherwise(Reply::Json(json!({"@context": {"Zimmer": "https://ex.org/Room"}})));
    let entity = json!({"@context": server.url("/a/v1.jsonld"), "id": "urn:a:1", "type": "Zimmer"});
    gateway.call("POST", "/ngsi-ld/v1/entities").body("application/ld+json", entity.to_string()).await.expect(201);
    let paths: Vec<_> = server.rest().into_iter().map(|request| request.path).collect();
    assert_eq!(paths, ["/a/v1.jsonld", "/b/c/v2.jsonld", "/b/v3.jsonld?x=1", "/v4"]);
}
