//! Metrics, health checks, the log and `tidegate status`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::{Value, json};

use crate::compatibility::ngsi::PUSH_CONFIG;
use crate::devices::drivers::ModbusMock;
use crate::devices::inputs::{create_input, json_input};
use crate::harness::{
    Gateway, GatewayBuilder, MockBroker, MockEndpoint, MqttClient, PASSWORD, TestCa, USER, component, eventually,
    measurement, measurement_subscription, typed_subscription,
};
use crate::mqtt::bridges::put_bridge;
use crate::operation::sites::MockSite;
use crate::plugins::registry::upload;

const KAFKA_PREFIX: &str = "tidegate_kafka_";

/// A metric family, as described by `/metrics` or by docs/reference/metrics.md.
#[derive(Debug, PartialEq, Eq)]
struct MetricFamily {
    kind: String,
    labels: BTreeSet<String>,
    text: String,
}

fn metrics_reference() -> String {
    std::fs::read_to_string(Path::new(repository_root!()).join("docs/reference/metrics.md")).unwrap()
}

/// The metric families listed in the tables of docs/reference/metrics.md.
fn documented_families() -> BTreeMap<String, MetricFamily> {
    let mut families = BTreeMap::new();
    for row in metrics_reference().lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<_> = row.trim_matches(['|', ' ']).split(" | ").collect();
        let [name, kind, labels, unit, text, alarm] = cells[..] else { panic!("{row}") };
        assert!(!unit.is_empty() && text.ends_with('.') && !alarm.is_empty(), "{row}");
        let labels = labels.split(", ").filter(|label| *label != "–").map(str::to_owned).collect();
        let family = MetricFamily { kind: kind.to_owned(), labels, text: text.to_owned() };
        assert!(families.insert(name.trim_matches('`').to_owned(), family).is_none(), "documented twice: {name}");
    }
    families
}

/// The name and labels of each documented metric that exists only with Kafka.
pub(crate) fn documented_kafka_metrics() -> impl Iterator<Item = (String, BTreeSet<String>)> {
    let families = documented_families().into_iter();
    families.filter(|(name, _)| name.starts_with(KAFKA_PREFIX)).map(|(name, family)| (name, family.labels))
}

/// Parses a sample line into its name, labels and value.
fn parse_sample(line: &str) -> (&str, BTreeMap<String, String>, f64) {
    let (series, value) = line.rsplit_once(' ').unwrap();
    let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
    let mut rest = labels.strip_suffix('}').unwrap_or_else(|| panic!("{line}"));
    let mut found = BTreeMap::new();
    while let Some((label, value)) = rest.split_once("=\"") {
        // The value ends at the first unescaped quote.
        let mut escaped = false;
        let end = value.find(|c| {
            let ends = c == '"' && !escaped;
            escaped = c == '\\' && !escaped;
            ends
        });
        let (value, after) = value.split_at(end.unwrap_or_else(|| panic!("{line}")));
        found.insert(label.trim_start_matches(',').to_owned(), value.to_owned());
        rest = &after[1..];
    }
    (name, found, value.parse().unwrap())
}

/// Parses the metric families in a `/metrics` response.
fn parse_families(output: &str) -> BTreeMap<String, MetricFamily> {
    let mut families: BTreeMap<String, MetricFamily> = BTreeMap::new();
    let mut texts = BTreeMap::new();
    for line in output.lines().filter(|line| !line.is_empty()) {
        if let Some(help) = line.strip_prefix("# HELP ") {
            let (name, text) = help.split_once(' ').unwrap();
            texts.insert(name.to_owned(), text.to_owned());
        } else if let Some(kind) = line.strip_prefix("# TYPE ") {
            let (name, kind) = kind.split_once(' ').unwrap();
            let text = texts.remove(name).unwrap_or_default();
            let family = MetricFamily { kind: kind.to_owned(), labels: BTreeSet::new(), text };
            assert!(families.insert(name.to_owned(), family).is_none(), "exported twice: {name}");
        } else {
            let (name, labels, _) = parse_sample(line);
            let histogram = ["_bucket", "_sum", "_count"].into_iter().find_map(|end| name.strip_suffix(end));
            let family = histogram.filter(|name| families.contains_key(*name)).unwrap_or(name);
            let family = families.get_mut(family).unwrap_or_else(|| panic!("no type: {line}"));
            family.labels.extend(labels.into_keys().filter(|label| label != "le"));
        }
    }
    families
}

/// Starts a gateway and sends three measurements to a consumer, which acknowledges one. Also returns the device id.
async fn start_with_traffic(setup: GatewayBuilder) -> (Gateway, String) {
    let gateway = setup.start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&typed_subscription("Sub1", &device, "'t'")).await;
    let mut consumer = gateway.consumer("Sub1", "subA").await;
    for value in 1..=3 {
        gateway.measure(&device, "t", value).await;
    }
    consumer.receive().await;
    consumer.ping().await;
    consumer.close().await;
    gateway.wait_for_backlog("Sub1", "subA", 2).await;
    (gateway, device)
}

#[tokio::test]
async fn reference_lists_exactly_the_exported_metrics() {
    let ca = TestCa::new();
    let backups = tempfile::tempdir().unwrap();
    let config = format!("{PUSH_CONFIG}\n{}\n[backup]\ndirectory = {:?}", ca.config(), backups.path());
    let (gateway, _) = start_with_traffic(Gateway::builder().config(&config)).await;
    let endpoint = MockEndpoint::start().await;
    let output = json!({"subscription": "Sub1", "subscriber": "hook", "push": {"uri": endpoint.url("/")}});
    gateway.post("/tidegate/v1/consumers", &output).await.expect(201);
    upload(&gateway, "mine", &component("faulty/trap-third")).await.expect(201);
    let mut subscription = measurement_subscription("Sub1", &gateway.device("valve").await);
    subscription["tidegate"] = json!({"filters": [{"plugin": "mine"}]});
    gateway.subscribe(&subscription).await;
    gateway.put("/tidegate/v1/streams/weather", &json!({})).await.expect(201);
    create_input(&gateway, "plugs", &json_input("tele/+")).await;
    let meter = ModbusMock::start().await;
    create_input(&gateway, "cellar", &json!({"connect": meter.url(), "driver": {"plugin": "modbus"}})).await;
    let broker = MockBroker::start().await;
    put_bridge(&gateway, "office", &json!({"uri": format!("mqtt://{}", broker.addr), "out": ["a"]})).await.expect(201);
    MockSite::enrol(&gateway, "north").await.report(&gateway, &json!({"diskPercent": 1})).await.expect(204);
    let documented = documented_families();
    let exported = eventually("retention and the backup have run once", async || {
        let exported = parse_families(&gateway.get("/metrics").await.expect(200).text());
        let names = ["tidegate_objects_deleted_total", "tidegate_backup_timestamp_seconds"];
        names.iter().all(|name| exported.contains_key(*name)).then_some(exported)
    })
    .await;
    for (name, family) in &documented {
        // This gateway does not use Kafka.
        assert_eq!(exported.get(name), (!name.starts_with(KAFKA_PREFIX)).then_some(family), "{name}");
    }
    let undocumented: Vec<_> = exported.keys().filter(|name| !documented.contains_key(*name)).collect();
    assert!(undocumented.is_empty(), "not documented: {undocumented:?}");
}

// Covers the alert rules and the prose of docs/reference/metrics.md.
#[test]
fn reference_mentions_only_existing_metrics() {
    let documented = documented_families();
    let reference = metrics_reference();
    let words = reference.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let names: BTreeSet<_> =
        words.filter(|word| word.starts_with("tidegate_") || word.starts_with("process_")).collect();
    for name in &names {
        let histogram = ["_bucket", "_sum", "_count"].into_iter().find_map(|end| name.strip_suffix(end));
        let histogram =
            histogram.and_then(|name| documented.get(name)).is_some_and(|family| family.kind == "histogram");
        assert!(histogram || documented.contains_key(*name), "{name}");
    }
    assert!(names.contains("tidegate_commit_seconds_bucket"), "the rules were read");
}

#[tokio::test]
async fn metrics_reflect_activity() {
    let (gateway, device) = start_with_traffic(Gateway::builder().config("[limits]\nframe_bytes = 4096")).await;
    assert_eq!(gateway.metric("tidegate_messages_appended_total").await, 3.0);
    assert_eq!(gateway.metric("tidegate_objects_stored_total").await, 3.0);
    assert_eq!(gateway.metric("tidegate_messages_acknowledged_total").await, 1.0);
    assert_eq!(gateway.metric("tidegate_plugin_messages_total").await, 3.0);
    assert!(gateway.metric("tidegate_commit_seconds_sum").await > 0.0);
    assert_eq!(gateway.metric("tidegate_topic_messages").await, 2.0, "two messages are unacknowledged");
    assert_eq!(gateway.metric("tidegate_consumer_lag_messages").await, 2.0);
    assert_eq!(gateway.metric("tidegate_consumer_acknowledged_total").await, 1.0);
    assert_eq!(gateway.metric("tidegate_topic_bytes").await, gateway.metric("tidegate_backlog_bytes").await);
    assert_eq!(gateway.metric("tidegate_topic_quota_bytes").await, 26_214_400.0);
    let left = gateway.metric("tidegate_consumer_expires_in_seconds").await;
    assert!((129_000.0..=129_600.0).contains(&left), "{left}");
    assert!(gateway.metric("tidegate_database_bytes").await > 4096.0);
    assert!(gateway.metric("tidegate_wal_bytes").await > 4096.0);
    let resident = gateway.metric("process_resident_memory_bytes").await;
    assert!(resident > 1e6 && gateway.metric("tidegate_memory_limit_bytes").await > resident);
    assert_eq!(gateway.metric("tidegate_ready").await, 1.0);
    let sum_with_label = async |name: &str, label: &str, value: &str| {
        let text = gateway.get("/metrics").await.expect(200).text();
        let samples = text.lines().filter(|line| !line.starts_with('#') && !line.is_empty()).map(parse_sample);
        let matching = samples.filter(|(matching, labels, _)| {
            *matching == name && labels.get(label).is_some_and(|actual| actual == value)
        });
        matching.map(|(_, _, value)| value).sum::<f64>()
    };

    gateway.get("/inventory/managedObjects").anonymous().await.expect(401);
    gateway.get("/inventory/managedObjects").user("edge/admin", "wrong password").await.expect(401);
    assert_eq!(gateway.consumer_with_token("garbage").await.err(), Some(401));
    for reason in ["missing", "credentials", "token"] {
        assert_eq!(sum_with_label("tidegate_logins_refused_total", "reason", reason).await, 1.0, "{reason}");
    }
    assert!(sum_with_label("tidegate_http_responses_total", "class", "4xx").await >= 3.0);
    assert_eq!(sum_with_label("tidegate_http_responses_total", "class", "1xx").await, 1.0, "one upgrade");
    assert_eq!(sum_with_label("tidegate_connections", "kind", "websocket").await, 0.0);
    let mut consumer = gateway.reconnect("Sub1", "subA").await;
    eventually("the WebSocket connection is counted", async || {
        (sum_with_label("tidegate_connections", "kind", "websocket").await == 1.0).then_some(())
    })
    .await;
    assert_eq!(gateway.metric("tidegate_consumer_clients").await, 1.0);
    consumer.take(2).await;
    assert_eq!(gateway.metric("tidegate_messages_redelivered_total").await, 2.0);
    consumer.close().await;
    eventually("the WebSocket connection is no longer counted", async || {
        (sum_with_label("tidegate_connections", "kind", "websocket").await == 0.0).then_some(())
    })
    .await;
    assert!(
        sum_with_label("tidegate_connections", "kind", "http").await >= 1.0,
        "the scrape's own connection is counted"
    );
    assert_eq!(gateway.metric("tidegate_consumer_clients").await, 0.0);
    let mut large = measurement(&device, "t", 4);
    large["c8y_Text"] = json!("x".repeat(5_000));
    gateway.post_measurement(&large).await.expect(413);
    assert_eq!(sum_with_label("tidegate_requests_refused_total", "reason", "frame").await, 1.0);
}

// `metrics.topics` and `metrics.consumers` limit the number of series, and the totals still include those left out.
// Unsubscribing removes the series.
#[tokio::test]
async fn topic_and_consumer_series_are_limited_and_removed() {
    let (gateway, device) = start_with_traffic(Gateway::builder().config("[metrics]\ntopics = 1\nconsumers = 2")).await;
    gateway.subscribe(&measurement_subscription("Sub2", &device)).await;
    for subscriber in ["subA", "subB"] {
        gateway.consumer("Sub2", subscriber).await.close().await;
    }
    for value in 1..=20 {
        gateway.measure(&device, "t", value).await;
    }
    let text = gateway.get("/metrics").await.expect(200).text();
    let series_of = |name: &str| text.lines().filter(|line| line.starts_with(&format!("{name}{{"))).collect::<Vec<_>>();
    assert_eq!(
        (series_of("tidegate_topic_messages").len(), series_of("tidegate_consumer_clients").len()),
        (1, 2),
        "{text}"
    );
    assert!(
        series_of("tidegate_topic_messages")[0].contains("topic=\"Sub1\""),
        "the largest topic is exported: {text}"
    );
    assert_eq!(gateway.metric("tidegate_backlog_messages").await, 42.0);
    assert_eq!(gateway.metric("tidegate_topics_left_out").await, 1.0);
    assert_eq!(gateway.metric("tidegate_consumers_left_out").await, 1.0);
    for (topic, subscriber) in [("Sub1", "subA"), ("Sub2", "subA"), ("Sub2", "subB")] {
        gateway.unsubscribe(&gateway.token(topic, subscriber).await).await.expect(200);
    }
    let text = gateway.get("/metrics").await.expect(200).text();
    assert!(!text.contains("topic=") && text.contains("\ntidegate_topics 0\n"), "{text}");
}

#[tokio::test]
async fn metrics_require_a_role_unless_public() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "reader", "ROLE_INVENTORY_READ").await;
    gateway.add_user("edge", "watcher", "ROLE_TIDEGATE_OPERATOR").await;
    gateway.get("/metrics").anonymous().await.expect(401);
    gateway.get("/metrics").user("edge/reader", PASSWORD).await.expect(403);
    let response = gateway.get("/metrics").user("edge/watcher", PASSWORD).await.expect(200);
    assert_eq!(response.header("content-type"), Some("text/plain; version=0.0.4; charset=utf-8"));
    let gateway = Gateway::with_config("[metrics]\npublic = true").await;
    gateway.get("/metrics").anonymous().await.expect(200);
    gateway.get("/metrics").user("edge/admin", "wrong password").await.expect(200);
}

#[tokio::test]
async fn full_store_fails_readiness_until_space_is_freed() {
    let gateway = Gateway::with_config("[store]\nmax_bytes = 1048576").await;
    gateway.get("/health/live").anonymous().await.expect(200);
    assert_eq!(gateway.get("/health/ready").anonymous().await.expect(200).text(), "ok\n");
    let device = gateway.device("pump").await;
    let mut large = measurement(&device, "t", 1);
    large["c8y_Text"] = json!("x".repeat(100_000));
    let mut refused = Value::Null;
    while refused.is_null() {
        let response = gateway.post_measurement(&large).await;
        match response.status {
            201 => {}
            507 => refused = response.json(),
            _ => drop(response.expect(507)),
        }
    }
    assert_eq!(gateway.get("/health/ready").anonymous().await.expect(503).text(), "the store is full\n");
    assert_eq!(gateway.metric("tidegate_ready").await, 0.0);
    assert!(gateway.metric("tidegate_commit_failures_total").await >= 1.0);
    gateway.get("/health/live").anonymous().await.expect(200);
    gateway.delete(&format!("/measurement/measurements?source={device}")).await.expect(204);
    gateway.measure(&device, "t", 2).await;
    gateway.get("/health/ready").anonymous().await.expect(200);
}

/// Parses the lines of a log in JSON format.
fn json_log(gateway: &Gateway) -> Vec<Value> {
    gateway.stderr().lines().map(|line| serde_json::from_str(line).unwrap_or_else(|_| panic!("{line}"))).collect()
}

#[tokio::test]
async fn log_has_fields_for_consumer_connects_and_disconnects() {
    let assert_connect_and_disconnect_logged = async |gateway: &Gateway, consumer: &str, reason: &str| {
        let logged = |event: &str| {
            let lines = json_log(gateway).into_iter().map(|line| line["fields"].clone());
            lines.filter(|fields| fields["message"] == event && fields["consumer"] == consumer).collect::<Vec<_>>()
        };
        let has_connected = async || Some(logged("consumer connected")).filter(|lines| !lines.is_empty());
        let connected = eventually("the connect is logged", has_connected).await;
        assert_eq!(
            (connected.len(), &connected[0]["tenant"], &connected[0]["topic"]),
            (1, &json!("edge"), &json!("Sub1"))
        );
        let disconnected = eventually("the disconnect is logged", async || logged("consumer disconnected").pop()).await;
        assert!(disconnected["reason"].as_str().unwrap().contains(reason), "{disconnected}");
    };
    let (mut gateway, _) = start_with_traffic(Gateway::builder().config("[log]\nformat = 'json'")).await;
    assert_connect_and_disconnect_logged(&gateway, "subA", "closed by the client").await;
    drop(gateway.consumer("Sub1", "subC").await);
    assert_connect_and_disconnect_logged(&gateway, "subC", "WebSocket").await;
    let mut unsubscribing = gateway.consumer("Sub1", "subD").await;
    unsubscribing.send("unsubscribe_subscriber").await;
    unsubscribing.wait_for_close().await;
    assert_connect_and_disconnect_logged(&gateway, "subD", "unsubscribed").await;
    gateway.set_env("TIDEGATE_CONSUMER__IDLE_SECONDS", "1");
    gateway.restart().await;
    // This client does not read, so it answers no pings.
    let _idle = gateway.consumer("Sub1", "subB").await;
    assert_connect_and_disconnect_logged(&gateway, "subB", "idle").await;
    let all: Vec<_> = json_log(&gateway).iter().map(|line| line["fields"]["message"].clone()).collect();
    for event in ["serving", "stopping", "stopped"] {
        assert!(all.contains(&json!(event)), "{event} is not in {all:?}");
    }
}

// The span must also be there if the filter hides everything below warnings.
#[tokio::test]
async fn log_lines_of_an_mqtt_connection_name_the_client_in_a_span() {
    let gateway = Gateway::with_config("[log]\nformat = 'json'\nfilter = 'warn'").await;
    let mut client = MqttClient::connect(gateway.listener_addr("mqtt"), "d:pump7", USER, PASSWORD).await.unwrap();
    client.subscribe("s/no/such/topic", 0).await;
    let is_refusal = |line: &Value| line["fields"]["message"] == "an MQTT subscription was refused";
    let line = eventually("the refusal is logged", async || json_log(&gateway).into_iter().find(is_refusal)).await;
    assert_eq!(line["span"], json!({"name": "mqtt", "client": "d:pump7"}));
}

#[tokio::test]
async fn log_filter_selects_modules_by_prefix() {
    for (filter, expected) in [
        ("tidegate_server::http::consumer_websocket=info", [false, true, false]),
        ("tidegate::cli=info,tidegate_server::http::refused_logins=info", [true, false, true]),
        ("tidegate=info,tidegate_server::http::consumer_websocket=error", [true, false, true]),
        ("tidegate_server::http=info", [false, true, true]),
    ] {
        let config = format!("[log]\nfilter = '{filter}'");
        let (gateway, _) = start_with_traffic(Gateway::builder().config(&config)).await;
        gateway.get("/platform").user("edge/admin", "wrong-password").await.expect(401);
        let log = gateway.stderr();
        let logged = ["serving", "consumer connected", "a login was refused"].map(|event| log.contains(event));
        assert_eq!(logged, expected, "{filter}:\n{log}");
    }
}

#[tokio::test]
async fn log_warns_about_reduced_durability() {
    for (durability, warnings) in [("commit", 0), ("second", 1)] {
        let gateway = Gateway::with_config(&format!("[store]\ndurability = '{durability}'")).await;
        let log = gateway.stderr();
        assert_eq!(log.matches("store.durability is second").count(), warnings, "{log}");
    }
}

// Passwords, tokens and bodies stay out of the log, even at the gateway's most verbose level.
#[tokio::test]
async fn log_has_no_secrets_and_no_line_per_message() {
    const SECRETS: [&str; 3] = ["S3cret-In-A-Body", "S3cret-Wrong-Password", "S3cret-New-Password"];
    let (gateway, device) =
        start_with_traffic(Gateway::builder().config("[log]\nfilter = 'info,tidegate=trace'")).await;
    let token = gateway.token("Sub1", "subA").await;
    let mut consumer = gateway.reconnect("Sub1", "subA").await;
    consumer.send("S3cret-In-A-Body").await;
    let mut body = measurement(&device, "t", 7);
    body["c8y_Text"] = json!(SECRETS[0]);
    for _ in 0..100 {
        gateway.post_measurement(&body).await.expect(201);
        gateway.get("/platform").anonymous().await.expect(401);
    }
    // Few enough failures to avoid login throttling.
    for _ in 0..5 {
        gateway.get("/platform").user("edge/admin", SECRETS[1]).await.expect(401);
        assert_eq!(gateway.consumer_with_token(&format!("{token}x")).await.err(), Some(401));
    }
    body["source"] = json!({"id": "S3cret-In-A-Body"});
    gateway.post_measurement(&body).await.expect(422);
    gateway.subscribe(&measurement_subscription("Sub2", &device)).await;
    let user = json!({"userName": "ann", "password": SECRETS[2], "roles": []});
    gateway.post("/user/edge/users", &user).await.expect(201);
    consumer.close().await;
    let log = gateway.stderr();
    for secret in [&SECRETS[..], &[PASSWORD, &token, "Basic "]].concat() {
        assert!(!log.contains(secret), "{secret} is in the log:\n{log}");
    }
    assert!(log.contains("a login was refused"), "{log}");
    assert!(log.lines().count() < 60, "200 requests were made:\n{log}");
}

#[tokio::test]
async fn status_reports_problems_and_sets_the_exit_code() {
    let gateway = Gateway::with_config("[push]\nallowed_networks = '127.0.0.1'\n").await;
    let (is_healthy, stdout, error) = gateway.run(&["status"], "");
    assert!(is_healthy && stdout.contains("accepting requests") && stdout.lines().count() == 8, "{stdout}{error}");
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Sub1", &device)).await;
    let closed_port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let push = json!({"subscription": "Sub1", "subscriber": "hook", "push": {"uri": format!("http://{closed_port}/")}});
    gateway.post("/tidegate/v1/consumers", &push).await.expect(201);
    gateway.measure(&device, "t", 1).await;
    eventually("the push consumer is shown as failing", async || {
        let (is_healthy, stdout, error) = gateway.run(&["status"], "");
        (!is_healthy && stdout.contains("hook of Sub1") && error.contains("1 item needs attention")).then_some(())
    })
    .await;
}

#[test]
fn bash_completions_load() {
    let program = crate::harness::binary();
    let script = format!("source <('{program}' completions bash) && complete -p tidegate");
    let output = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
