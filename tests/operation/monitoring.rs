//! Monitoring: checks the dashboard and the alert rules against `/metrics`, and tests `tidegate status` and the
//! read-only metrics role.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use regex_lite::Regex;
use serde_json::{Value, json};
use sqlx::Connection as _;

use crate::devices::inputs::{create_input, json_input};
use crate::harness::{
    Gateway, MockEndpoint, MockReply, PASSWORD, component, eventually, measurement_subscription, typed_subscription,
};
use crate::operation::observability::documented_kafka_metrics;
use crate::plugins::registry::upload;

/// The series and labels that Prometheus adds for each target.
const UP: &str = "up";
const TARGET_LABELS: [&str; 2] = ["instance", "job"];

/// The directory of the dashboard and the alert rules.
pub(crate) fn monitoring_dir() -> PathBuf {
    Path::new(repository_root!()).join("gateway/packaging/monitoring")
}

pub(crate) fn dashboard() -> Value {
    serde_json::from_slice(&fs::read(monitoring_dir().join("grafana-dashboard.json")).unwrap()).unwrap()
}

/// A panel's queries, each with its legend format.
pub(crate) fn queries(panel: &Value) -> Vec<(String, String)> {
    let text = |target: &Value, name: &str| target[name].as_str().unwrap_or_default().to_owned();
    let targets = panel["targets"].as_array().unwrap().iter();
    targets.map(|target| (text(target, "expr"), text(target, "legendFormat"))).collect()
}

/// The name, expression and remaining text of each alert rule.
fn alerts() -> Vec<(String, String, String)> {
    let file = fs::read_to_string(monitoring_dir().join("alerts.yml")).unwrap();
    let rule = |rule: &str| {
        let (name, rest) = rule.split_once('\n').unwrap();
        let (_, condition) = rest.split_once("expr: ").unwrap();
        let (condition, rest) = condition.split_once('\n').unwrap();
        (name.to_owned(), condition.to_owned(), rest.to_owned())
    };
    file.split("- alert: ").skip(1).map(rule).collect()
}

/// Starts a gateway with a backlog, an unreachable push endpoint and a faulty plugin, so that most metrics have
/// samples.
pub(crate) async fn gateway_with_problems() -> Gateway {
    let gateway = Gateway::with_config(
        "[push]\nallowed_networks = '127.0.0.1'\nretry_seconds = 1\n[plugins]\nquarantine_faults = 3\n",
    )
    .await;
    upload(&gateway, "mine", &component("faulty/trap-third")).await.expect(201);
    let (device, other) = (gateway.device("pump").await, gateway.device("valve").await);
    gateway.subscribe(&typed_subscription("Pumps", &device, "'t'")).await;
    let mut filtered = measurement_subscription("Valves", &other);
    filtered["tidegate"] = json!({"filters": [{"plugin": "mine"}]});
    gateway.subscribe(&filtered).await;
    let mut consumer = gateway.consumer("Pumps", "logger").await;
    let push = json!({"subscription": "Pumps", "subscriber": "hook", "push": {"uri": format!("{}/secret", unreachable_uri("http"))}});
    gateway.post("/tidegate/v1/consumers", &push).await.expect(201);
    for value in 1..=3 {
        gateway.measure(&device, "t", value).await;
        gateway.measure(&other, "t", value).await;
    }
    consumer.receive().await;
    consumer.close().await;
    gateway.put("/tidegate/v1/streams/weather", &json!({})).await.expect(201);
    create_input(&gateway, "plugs", &json_input("tele/+")).await;
    gateway.get("/metrics").anonymous().await.expect(401);
    gateway
}

/// The URI of a local port on which nothing listens.
fn unreachable_uri(scheme: &str) -> String {
    let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    format!("{scheme}://{free}")
}

/// Scrapes `/metrics`. Returns the values of each label, by series name.
async fn scrape_series(gateway: &Gateway) -> BTreeMap<String, BTreeMap<String, BTreeSet<String>>> {
    let text = gateway.get("/metrics").await.expect(200).text();
    let label = Regex::new(r#"([a-z_]+)="((?:[^"\\]|\\.)*)""#).unwrap();
    let mut series: BTreeMap<_, BTreeMap<_, BTreeSet<_>>> = BTreeMap::new();
    for line in text.lines().filter(|line| !line.starts_with('#') && !line.is_empty()) {
        let labels = series.entry(line.split(['{', ' ']).next().unwrap().to_owned()).or_default();
        for found in label.captures_iter(line) {
            labels.entry(found[1].to_owned()).or_default().insert(found[2].to_owned());
        }
    }
    series
}

/// Returns the series that a query reads, each with its matchers, and the labels that it groups by.
fn parse_query(query: &str) -> (Vec<(String, String)>, Vec<String>) {
    let selector = Regex::new(r"\b(up|(?:tidegate|process)_[a-z0-9_]+)\b(?:\{([^}]*)\})?").unwrap();
    let groups = Regex::new(r"\b(?:by|on|without|ignoring|group_left|group_right) ?\(([^)]*)\)").unwrap();
    let part = |found: &regex_lite::Captures<'_>, index| found.get(index).map_or("", |part| part.as_str()).to_owned();
    let selectors = selector.captures_iter(query).map(|found| (part(&found, 1), part(&found, 2))).collect();
    let labels = groups
        .captures_iter(query)
        .flat_map(|found| found[1].split(',').map(|label| label.trim().to_owned()).collect::<Vec<_>>());
    (selectors, labels.collect())
}

#[tokio::test]
async fn dashboard_and_alerts_use_existing_metrics() {
    let gateway = gateway_with_problems().await;
    let mut series = eventually("the plugin fault and held message metrics exist", async || {
        let series = scrape_series(&gateway).await;
        (series.contains_key("tidegate_plugin_faults_total") && series.contains_key("tidegate_messages_held"))
            .then_some(series)
    })
    .await;
    // This gateway does not use Kafka, so those rules are checked against the reference.
    for (name, labels) in documented_kafka_metrics() {
        series.insert(name, labels.into_iter().map(|label| (label, BTreeSet::new())).collect());
    }
    let legend = Regex::new(r"\{\{ ?(?:\$labels\.)?([a-z_]+) ?\}\}").unwrap();
    let matcher = Regex::new(r#"([a-z_]+)(?:=~|!~|!=|=)"([^"]*)""#).unwrap();
    let dashboard = dashboard();
    let panels = dashboard["panels"].as_array().unwrap();
    let panel_queries = panels.iter().flat_map(|panel| {
        let title = panel["title"].as_str().unwrap().to_owned();
        queries(panel).into_iter().map(move |(query, legend)| (title.clone(), query, legend))
    });
    let all: Vec<_> = alerts().into_iter().chain(panel_queries).collect();
    assert!(all.len() > 40, "{}", all.len());
    for (name, query, text) in &all {
        let (selectors, groups) = parse_query(query);
        assert!(!selectors.is_empty(), "{name}: {query}");
        let mut known: BTreeSet<&str> = TARGET_LABELS.into();
        for (metric, matchers) in &selectors {
            let Some(labels) = series.get(metric) else {
                assert_eq!(metric, UP, "{name}: there is no such metric");
                continue;
            };
            known.extend(labels.keys().map(String::as_str));
            for found in matcher.captures_iter(matchers).filter(|found| !TARGET_LABELS.contains(&&found[1])) {
                let values =
                    labels.get(&found[1]).unwrap_or_else(|| panic!("{name}: {metric} has no label {}", &found[1]));
                // Check label values too: `tidegate_plugin_faults_total{kind!="stopped"}` would match everything if the
                // value were renamed.
                let missing = found[2].split('|').find(|value| !values.contains(*value));
                assert_eq!(missing, None, "{name}: {metric} has {values:?}");
            }
        }
        let named = groups
            .iter()
            .map(String::as_str)
            .chain(legend.captures_iter(text).map(|found| found.get(1).unwrap().as_str()));
        for label in named {
            assert!(known.contains(label), "{name}: no series of {query} has the label {label}");
        }
    }
    let definition = &dashboard["templating"]["list"][1]["query"]["query"];
    let variable = Regex::new(r"label_values\((\w+), instance\)").unwrap();
    assert!(series.contains_key(&variable.captures(definition.as_str().unwrap()).unwrap()[1]), "{definition}");
}

#[test]
fn each_alert_has_severity_summary_and_description() {
    let alerts = alerts();
    assert!(alerts.len() > 15);
    for (name, _, rest) in alerts {
        for part in ["severity: ", "summary: ", "description: "] {
            assert_eq!(rest.matches(part).count(), 1, "{name}: {part}");
        }
    }
}

/// Runs `tidegate status`. Returns whether it succeeded, and its stdout followed by its stderr.
fn run_status(gateway: &Gateway) -> (bool, String) {
    let (is_healthy, output, error) = gateway.run(&["status"], "");
    (is_healthy, output + &error)
}

#[tokio::test(flavor = "multi_thread")]
async fn status_detects_a_server_that_is_not_tidegate() {
    let (gateway, other) = (Gateway::start().await, MockEndpoint::start().await);
    for reply in [MockReply::Json(json!({})), MockReply::Status(404)] {
        other.set_default(reply);
        let (is_healthy, _, output) = gateway.run(&["status", "--url", &other.url("")], "");
        assert!(!is_healthy && output.contains("the server is not Tidegate"), "{output}");
    }
}

#[tokio::test]
async fn status_shows_listeners_and_free_space() {
    let mut gateway = Gateway::start().await;
    // After a restart, the gateway is configured with its actual port instead of port 0.
    gateway.restart().await;
    let (is_healthy, output) = run_status(&gateway);
    let listeners =
        format!("accepting requests: http {}, mqtt {}; version", gateway.addr, gateway.listener_addr("mqtt"));
    assert!(is_healthy && output.contains(&listeners), "{listeners}: {output}");
    assert!(
        output.contains("0 queues, 0 consumers, 0 messages pending") && output.contains(" of 2.0 GiB, the disk has "),
        "{output}"
    );
    let (_, json, _) = gateway.run(&["status", "--json"], "");
    assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["isWell"], true);
    gateway.stop().await;
    let (is_healthy, output) = run_status(&gateway);
    assert!(!is_healthy && output.contains("the gateway cannot be reached"), "{output}");
}

#[tokio::test]
async fn connection_and_login_errors_give_a_hint() {
    let mut gateway = Gateway::start().await;
    for command in [&["status"][..], &["queue", "list"]] {
        let (succeeded, _, output) = gateway.run(&[command, &["--user", "edge/nobody"]].concat(), "");
        assert!(!succeeded && output.contains("401") && output.contains("\nCheck TIDEGATE_USER"), "{output}");
    }
    gateway.stop().await;
    for command in [&["status"][..], &["queue", "list"]] {
        let (succeeded, _, output) = gateway.run(command, "");
        assert!(!succeeded && output.contains("\nStart the gateway, or set its address"), "{output}");
    }
}

#[tokio::test]
async fn status_lists_failing_endpoints_topics_and_plugins() {
    let gateway = gateway_with_problems().await;
    let subscription = json!({
        "id": "urn:ngsi-ld:Subscription:S", "type": "Subscription", "entities": [{"type": "Room"}],
        "notification": {"endpoint": {"uri": format!("{}/rooms", unreachable_uri("mqtt"))}},
    });
    gateway.post("/ngsi-ld/v1/subscriptions", &subscription).await.expect(201);
    gateway.post("/ngsi-ld/v1/entities", &json!({"id": "urn:ngsi-ld:Room:1", "type": "Room"})).await.expect(201);
    upload(&gateway, "broken", &component("faulty/wrong-length")).await.expect(201);
    let motor = gateway.device("motor").await;
    let mut filtered = measurement_subscription("Motors", &motor);
    filtered["tidegate"] = json!({"filters": [{"plugin": "broken"}]});
    gateway.subscribe(&filtered).await;
    gateway.consumer("Motors", "logger").await.close().await;
    for value in 1..=5 {
        gateway.measure(&motor, "t", value).await;
    }
    let pumps = gateway.get("/tidegate/v1/topics/persistent/Pumps").await.expect(200).json();
    let setting = json!({"quotaBytes": pumps["figures"]["bytes"]});
    gateway.put("/tidegate/v1/topics/persistent/Pumps", &setting).await.expect(200);
    let expected = [
        "Pumps uses 100 % of its quota",
        "Motors: 5 messages pending because a plugin is failing",
        "broken version 1 in subscription ",
        "(Motors) since 20",
        "hook of Pumps: http://127.0.0.1:",
        "urn:ngsi-ld:Subscription:S: mqtt://127.0.0.1:",
    ];
    let output = eventually("status lists all problems", async || {
        let (is_healthy, output) = run_status(&gateway);
        (!is_healthy && expected.iter().all(|line| output.contains(line))).then_some(output)
    })
    .await;
    assert!(output.ends_with("items need attention\n") && !output.contains("secret"), "{output}");
    assert_eq!(gateway.metric("tidegate_endpoints_failing").await, 2.0);
    assert_eq!(gateway.metric("tidegate_consumer_endpoint_failing").await, 2.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn status_and_metrics_report_dead_letters_pauses_and_failing_operations() {
    let config =
        "[push]\nallowed_networks = '127.0.0.1'\nretry_seconds = 1\ndead_letters = 1\n[metrics]\nconsumers = 3";
    let gateway = Gateway::with_config(config).await;
    let picky = MockEndpoint::start().await;
    let cloud = MockEndpoint::start().await;
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Pumps", &device)).await;
    let create = async |topic: &str, name: &str, paused: bool, push: Value| {
        let request = json!({"subscription": topic, "subscriber": name, "paused": paused, "push": push});
        gateway.post("/tidegate/v1/consumers", &request).await.expect(201).json()["id"].as_str().unwrap().to_owned()
    };
    let wait_for_lines = async |expected: &[(&str, &str)]| {
        eventually(&format!("the status has the lines {expected:?}"), async || {
            let status = gateway.get("/tidegate/v1/status").await.expect(200).json();
            let mut lines = status["parts"].as_array().unwrap().clone();
            lines.retain(|line| line["part"] == "endpoints");
            let matches = |(line, (state, text)): (&Value, &(&str, &str))| {
                line["state"] == *state && line["about"].as_str().unwrap().contains(text)
            };
            (lines.len() == expected.len() && lines.iter().zip(expected).all(matches)).then_some(())
        })
        .await;
    };
    let idle = create("Idle", "idle", false, json!({"uri": picky.url("/")})).await;
    let hook = create("Pumps", "hook", false, json!({"uri": picky.url("/"), "format": "raw"})).await;
    let refusal = || MockReply::Text(400, "quoted reading".to_owned());
    picky.script([refusal(), MockReply::Status(204), refusal()]);
    gateway.measure(&device, "t", 1).await;
    let advice = format!("see `tidegate output dead-letters {hook}`");
    wait_for_lines(&[("rejected", &advice)]).await;
    for value in 2..=3 {
        gateway.measure(&device, "t", value).await;
    }
    crate::delivery::losses::wait_for_losses(&gateway, json!([["hook", "dead-letters-full", 1]])).await;

    let archive = create("Pumps", "archive", true, json!({"uri": picky.url("/")})).await;
    cloud.set_default(MockReply::Text(403, "quoted operation".to_owned()));
    let login = json!({"uri": cloud.url(""), "format": "cumulocity", "gatewayId": "b", "user": "u", "password": "pw9"});
    let uplink = create("Idle", "uplink", false, login).await;
    picky.set_default(MockReply::Text(500, "quoted reading".to_owned()));
    gateway.measure(&device, "t", 4).await;
    let resume =
        format!("archive of Pumps: messages wait in its queue; continue with `tidegate output enable {archive}`");
    let failing = [("failing", "quoted reading"), ("failing", "uplink of Idle: cannot exchange operations")];
    wait_for_lines(&[failing[0], failing[1], ("rejected", &advice), ("paused", &resume)]).await;
    let (is_healthy, output) = run_status(&gateway);
    assert!(!is_healthy && output.contains("hook of Pumps: 1 dead letter (") && output.contains("403"), "{output}");
    gateway.add_user("edge", "watcher", "ROLE_TIDEGATE_METRICS_READ").await;
    let limited = gateway.get("/tidegate/v1/status").user("edge/watcher", PASSWORD).await.expect(200).text();
    assert!(limited.contains("answered 500") && !limited.contains("quoted"), "{limited}");

    // The healthy output is the one without series, although it is the oldest.
    let metrics = gateway.get("/metrics").await.expect(200).text();
    for (name, topic, consumer) in [
        ("dead_letters", "Pumps", "hook"),
        ("dead_letters_dropped_total", "Pumps", "hook"),
        ("paused", "Pumps", "archive"),
        ("operations_failing", "Idle", "uplink"),
    ] {
        let labels = format!(r#"tenant="edge",topic="{topic}",persistent="true",consumer="{consumer}""#);
        assert!(metrics.contains(&format!("tidegate_output_{name}{{{labels}}} 1\n")), "{name}:\n{metrics}");
    }
    assert_eq!(gateway.metric("tidegate_outputs_left_out").await, 1.0);
    assert!(gateway.metric("tidegate_output_dead_letter_bytes").await > 100.0);

    // The commands that the status names make it healthy again.
    picky.set_default(MockReply::Status(204));
    for id in [idle, uplink] {
        gateway.delete(&format!("/tidegate/v1/consumers/{id}")).await.expect(204);
    }
    for arguments in [["output", "dead-letters", &hook], ["output", "retry", &hook], ["output", "enable", &archive]] {
        let (succeeded, _, error) = gateway.run(&arguments, "");
        assert!(succeeded, "{arguments:?}: {error}");
    }
    wait_for_lines(&[("ok", "2 outputs, 0 NGSI-LD subscriptions")]).await;
}

// Each consumer has one queued message that is 35 hours old, with a time to live of 36 hours.
#[tokio::test]
async fn status_is_fast_with_10000_lagging_consumers() {
    const CONSUMERS: u64 = 10_000;
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    let mut database = gateway.database().await;
    for sql in [
        "CREATE TEMP TABLE n AS WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 10000) SELECT \
         n FROM n",
        "INSERT INTO topic(id, tenant, name) SELECT n, 'edge', 'Topic' || n FROM n",
        "INSERT INTO consumer(id, topic, name, created) SELECT n, n, 'logger', 0 FROM n",
        "INSERT INTO cursor(consumer, hi, holes) SELECT n, 1, '[]' FROM n",
        "INSERT INTO msg(id, topic, ts, body) SELECT n, n, (unixepoch() - 35 * 3600) * 1000, x'00' FROM n",
    ] {
        sqlx::query(sql).execute(&mut database).await.unwrap();
    }
    database.close().await.unwrap();
    gateway.start_process().await;
    let cpu_before = cpu_time(&gateway);
    let (is_healthy, output) = run_status(&gateway);
    let took = cpu_time(&gateway) - cpu_before;
    assert!(!is_healthy && output.contains("logger of Topic") && output.contains("the oldest is 1 d 11 h"), "{output}");
    assert!(output.contains(&format!("and {} more", CONSUMERS - 5)) && output.lines().count() < 20, "{output}");
    assert!(took < Duration::from_secs(5), "{took:?} of CPU time");
}

#[tokio::test]
async fn metrics_role_grants_only_statistics() {
    let gateway = gateway_with_problems().await;
    let plant = gateway.tenant("plant1").await;
    gateway.add_user("edge", "watcher", "ROLE_TIDEGATE_METRICS_READ").await;
    for (arguments, expected) in [
        (&["status"][..], "hook of Pumps"),
        (&["queue", "list"], "Pumps"),
        (&["queue", "list", "--tenant", "plant1"], ""),
        (&["consumer", "list"], "logger"),
    ] {
        let run = || gateway.cli_command(arguments, "").env("TIDEGATE_USER", "edge/watcher").output().unwrap();
        eventually(&format!("{arguments:?} shows {expected:?}"), async || {
            let output = run();
            let error = String::from_utf8_lossy(&output.stderr).into_owned();
            assert!(!error.contains("403"), "{arguments:?}: {error}");
            String::from_utf8(output.stdout).unwrap().contains(expected).then_some(())
        })
        .await;
    }
    gateway.get("/metrics").user("edge/watcher", PASSWORD).await.expect(200);
    let token = json!({"subscription": "Pumps", "subscriber": "logger"});
    for call in [
        gateway.get("/measurement/measurements"),
        gateway.get("/inventory/managedObjects"),
        gateway.get("/notification2/subscriptions"),
        gateway.post("/notification2/token", &token),
        gateway.post("/tidegate/v1/backup", &json!({})),
        gateway.get("/tidegate/v1/consumers"),
        gateway.get("/tidegate/v1/plugins/mine/versions/1/wasm"),
        gateway.put("/tidegate/v1/topics/persistent/Pumps", &json!({"ttlSeconds": 1})),
        gateway.delete("/service/messaging-management/tenants/edge/namespaces/relnotif/topics/Pumps/types/persistent/subscribers/logger"),
        gateway.get("/user/edge/users"),
    ] {
        call.user("edge/watcher", PASSWORD).await.expect_error(403, "Access is denied. This needs the role ROLE_");
    }
    // In other tenants, the statistics role shows only that tenant's status.
    gateway.add_user("plant1", "watcher", "ROLE_TENANT_STATISTICS_READ").await;
    let plant_status = gateway.get("/tidegate/v1/status").user("plant1/watcher", PASSWORD).await.expect(200);
    assert!(plant_status.json()["isWell"] == true && !plant_status.text().contains("disk"), "{}", plant_status.text());
    gateway.add_user("plant1", "reader", "ROLE_INVENTORY_READ").await;
    gateway
        .get("/tidegate/v1/status")
        .user("plant1/reader", PASSWORD)
        .await
        .expect_error(403, "ROLE_TENANT_STATISTICS_READ");
    gateway.get("/tidegate/v1/status").user(&plant, PASSWORD).await.expect(200);
}

/// The CPU time that the gateway has used. Unlike wall time, it does not grow while other tests occupy the machine.
pub(crate) fn cpu_time(gateway: &Gateway) -> Duration {
    const TICK: Duration = Duration::from_millis(10);
    /// The position of `utime` after the program's name. `stime` follows it.
    const USER_TIME_FIELD: usize = 11;
    let statistics = std::fs::read_to_string(format!("/proc/{}/stat", gateway.pid())).unwrap();
    let (_, fields) = statistics.rsplit_once(") ").unwrap();
    fields.split(' ').skip(USER_TIME_FIELD).take(2).map(|ticks| TICK * ticks.parse::<u32>().unwrap()).sum()
}
