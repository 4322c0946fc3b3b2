//! Monitoring: checks the dashboard and the alert rules against `/metrics`, and tests `tidegate status` and the
//! read-only metrics role.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use regex_lite::Regex;
use serde_json::{Value, json};
use sqlx::Connection as _;

use crate::harness::{Endpoint, Gateway, PASSWORD, Reply, component, eventually, forwarded, typed};
use crate::registry::upload;

/// The series and labels that Prometheus adds for each target.
const UP: &str = "up";
const OF_TARGETS: [&str; 2] = ["instance", "job"];

/// The directory of the dashboard and the alert rules.
pub(crate) fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("gateway/packaging/monitoring")
}

pub(crate) fn dashboard() -> Value {
    serde_json::from_slice(&fs::read(folder().join("grafana-dashboard.json")).unwrap()).unwrap()
}

/// A panel's queries, each with its legend format.
pub(crate) fn queries(panel: &Value) -> Vec<(String, String)> {
    let text = |target: &Value, name: &str| target[name].as_str().unwrap_or_default().to_owned();
    let targets = panel["targets"].as_array().unwrap().iter();
    targets.map(|target| (text(target, "expr"), text(target, "legendFormat"))).collect()
}

/// The name, expression and remaining text of each alert rule.
fn alerts() -> Vec<(String, String, String)> {
    let file = fs::read_to_string(folder().join("alerts.yml")).unwrap();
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
pub(crate) async fn troubled() -> Gateway {
    let gateway =
        Gateway::with("[push]\nallowed_networks = '127.0.0.1'\nretry_seconds = 1\n[plugins]\nquarantine_faults = 3\n")
            .await;
    upload(&gateway, "mine", &component("faulty/trap-third")).await.expect(201);
    let (device, other) = (gateway.device("pump").await, gateway.device("valve").await);
    gateway.subscribe(&typed("Pumps", &device, "'t'")).await;
    let mut filtered = forwarded("Valves", &other);
    filtered["tidegate"] = json!({"filters": [{"plugin": "mine"}]});
    gateway.subscribe(&filtered).await;
    let mut consumer = gateway.consumer("Pumps", "logger").await;
    let push =
        json!({"subscription": "Pumps", "subscriber": "hook", "push": {"uri": format!("{}/secret", nowhere("http"))}});
    gateway.post("/tidegate/v1/consumers", &push).await.expect(201);
    for value in 1..=3 {
        gateway.measure(&device, "t", value).await;
        gateway.measure(&other, "t", value).await;
    }
    consumer.receive().await;
    consumer.close().await;
    gateway.put("/tidegate/v1/streams/weather", &json!({})).await.expect(201);
    gateway.get("/metrics").anonymous().await.expect(401);
    gateway
}

/// The URI of a local port on which nothing listens.
fn nowhere(scheme: &str) -> String {
    let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    format!("{scheme}://{free}")
}

/// Scrapes `/metrics`. Returns the values of each label, by series name.
async fn series(gateway: &Gateway) -> BTreeMap<String, BTreeMap<String, BTreeSet<String>>> {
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
fn read(query: &str) -> (Vec<(String, String)>, Vec<String>) {
    let selector = Regex::new(r"\b(up|(?:tidegate|process)_[a-z0-9_]+)\b(?:\{([^}]*)\})?").unwrap();
    let groups = Regex::new(r"\b(?:by|on|without|ignoring|group_left|group_right) ?\(([^)]*)\)").unwrap();
    let part = |found: &regex_lite::Captures<'_>, at| found.get(at).map_or("", |part| part.as_str()).to_owned();
    let selectors = selector.captures_iter(query).map(|found| (part(&found, 1), part(&found, 2))).collect();
    let labels = groups
        .captures_iter(query)
        .flat_map(|found| found[1].split(',').map(|label| label.trim().to_owned()).collect::<Vec<_>>());
    (selectors, labels.collect())
}

#[tokio::test]
async fn the_dashboard_and_the_alerts_read_what_metrics_say() {
    let gateway = troubled().await;
    let series = eventually("the plugin fault and held message metrics exist", async || {
        let series = series(&gateway).await;
        (series.contains_key("tidegate_plugin_faults_total") && series.contains_key("tidegate_messages_held"))
            .then_some(series)
    })
    .await;
    let legend = Regex::new(r"\{\{ ?(?:\$labels\.)?([a-z_]+) ?\}\}").unwrap();
    let matcher = Regex::new(r#"([a-z_]+)(?:=~|!~|!=|=)"([^"]*)""#).unwrap();
    let dashboard = dashboard();
    let panels = dashboard["panels"].as_array().unwrap();
    let of_panels = panels.iter().flat_map(|panel| {
        let title = panel["title"].as_str().unwrap().to_owned();
        queries(panel).into_iter().map(move |(query, legend)| (title.clone(), query, legend))
    });
    let all: Vec<_> = alerts().into_iter().chain(of_panels).collect();
    assert!(all.len() > 40, "{}", all.len());
    for (name, query, text) in &all {
        let (selectors, groups) = read(query);
        assert!(!selectors.is_empty(), "{name}: {query}");
        let mut known: BTreeSet<&str> = OF_TARGETS.into();
        for (metric, matchers) in &selectors {
            let Some(labels) = series.get(metric) else {
                assert_eq!(metric, UP, "{name}: there is no such metric");
                continue;
            };
            known.extend(labels.keys().map(String::as_str));
            for found in matcher.captures_iter(matchers).filter(|found| !OF_TARGETS.contains(&&found[1])) {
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
fn each_alert_says_what_is_wrong_and_what_to_do() {
    let alerts = alerts();
    assert!(alerts.len() > 15);
    for (name, _, rest) in alerts {
        for part in ["severity: ", "summary: ", "description: "] {
            assert_eq!(rest.matches(part).count(), 1, "{name}: {part}");
        }
    }
}

/// Runs `tidegate status`. Returns whether it succeeded, and its stdout followed by its stderr.
fn status(gateway: &Gateway) -> (bool, String) {
    let (is_well, said, error) = gateway.run(&["status"], "");
    (is_well, said + &error)
}

#[tokio::test(flavor = "multi_thread")]
async fn another_server_is_not_taken_for_a_well_gateway() {
    let (gateway, other) = (Gateway::start().await, Endpoint::start().await);
    for reply in [Reply::Json(json!({})), Reply::Status(404)] {
        other.otherwise(reply);
        let (is_well, _, said) = gateway.run(&["status", "--url", &other.url("")], "");
        assert!(!is_well && said.contains("the server is not Tidegate"), "{said}");
    }
}

#[tokio::test]
async fn status_tells_where_a_well_gateway_listens_and_how_much_room_it_has() {
    let mut gateway = Gateway::start().await;
    // After a restart, the gateway is configured with its actual port instead of port 0.
    gateway.restart().await;
    let (is_well, said) = status(&gateway);
    let listeners = format!("takes requests: http {}, mqtt {}; version", gateway.addr, gateway.listener("mqtt"));
    assert!(is_well && said.contains(&listeners), "{listeners}: {said}");
    assert!(
        said.contains("0 topics, 0 consumers, 0 messages wait") && said.contains(" of 2.0 GiB, the disk has "),
        "{said}"
    );
    let (_, json, _) = gateway.run(&["status", "--json"], "");
    assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["isWell"], true);
    gateway.stop().await;
    let (is_well, said) = status(&gateway);
    assert!(!is_well && said.contains("the gateway cannot be reached"), "{said}");
}

#[tokio::test]
async fn commands_that_do_not_get_in_say_what_to_do() {
    let mut gateway = Gateway::start().await;
    for command in ["status", "topics"] {
        let (done, _, said) = gateway.run(&[command, "--user", "edge/nobody"], "");
        assert!(!done && said.contains("401") && said.contains("\nCheck TIDEGATE_USER"), "{said}");
    }
    gateway.stop().await;
    for command in ["status", "topics"] {
        let (done, _, said) = gateway.run(&[command], "");
        assert!(!done && said.contains("\nStart the gateway, or set its address"), "{said}");
    }
}

#[tokio::test]
async fn status_names_endpoints_brokers_topics_and_plugins_that_need_a_look() {
    let gateway = troubled().await;
    let subscription = json!({
        "id": "urn:ngsi-ld:Subscription:S", "type": "Subscription", "entities": [{"type": "Room"}],
        "notification": {"endpoint": {"uri": format!("{}/rooms", nowhere("mqtt"))}},
    });
    gateway.post("/ngsi-ld/v1/subscriptions", &subscription).await.expect(201);
    gateway.post("/ngsi-ld/v1/entities", &json!({"id": "urn:ngsi-ld:Room:1", "type": "Room"})).await.expect(201);
    upload(&gateway, "broken", &component("faulty/wrong-length")).await.expect(201);
    let motor = gateway.device("motor").await;
    let mut filtered = forwarded("Motors", &motor);
    filtered["tidegate"] = json!({"filters": [{"plugin": "broken"}]});
    gateway.subscribe(&filtered).await;
    gateway.consumer("Motors", "logger").await.close().await;
    for value in 1..=5 {
        gateway.measure(&motor, "t", value).await;
    }
    let pumps = gateway.get("/tidegate/v1/topics/persistent/Pumps").await.expect(200).json();
    let setting = json!({"quotaBytes": pumps["figures"]["bytes"]});
    gateway.put("/tidegate/v1/topics/persistent/Pumps", &setting).await.expect(200);
    let wanted = [
        "Pumps uses 100 % of its quota",
        "Motors: 5 messages wait for a plugin that fails",
        "broken version 1 since 20",
        "hook of Pumps: http://127.0.0.1:",
        "urn:ngsi-ld:Subscription:S: mqtt://127.0.0.1:",
    ];
    let said = eventually("status lists all problems", async || {
        let (is_well, said) = status(&gateway);
        (!is_well && wanted.iter().all(|line| said.contains(line))).then_some(said)
    })
    .await;
    assert!(said.ends_with("items need attention\n") && !said.contains("secret"), "{said}");
    assert_eq!(gateway.metric("tidegate_endpoints_failing").await, 2.0);
    assert_eq!(gateway.metric("tidegate_consumer_endpoint_failing").await, 2.0);
}

// Each consumer has one queued message that is 35 hours old, with a time to live of 36 hours.
#[tokio::test]
async fn status_is_quick_where_ten_thousand_consumers_lag_and_names_some() {
    const CONSUMERS: u64 = 10_000;
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    let mut database = gateway.database().await;
    for sql in [
        "CREATE TEMP TABLE n AS WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 10000) SELECT n FROM n",
        "INSERT INTO topic(id, tenant, name) SELECT n, 'edge', 'Topic' || n FROM n",
        "INSERT INTO consumer(id, topic, name, created) SELECT n, n, 'logger', 0 FROM n",
        "INSERT INTO cursor(consumer, hi, holes) SELECT n, 1, '[]' FROM n",
        "INSERT INTO msg(id, topic, ts, body) SELECT n, n, (unixepoch() - 35 * 3600) * 1000, x'00' FROM n",
    ] {
        sqlx::query(sql).execute(&mut database).await.unwrap();
    }
    database.close().await.unwrap();
    gateway.restart_process().await;
    let started = Instant::now();
    let (is_well, said) = status(&gateway);
    let took = started.elapsed();
    assert!(!is_well && said.contains("logger of Topic") && said.contains("the oldest is 1 d 11 h"), "{said}");
    assert!(said.contains(&format!("and {} more", CONSUMERS - 5)) && said.lines().count() < 20, "{said}");
    assert!(took < Duration::from_secs(5), "{took:?}");
}

#[tokio::test]
async fn who_may_read_metrics_sees_figures_and_nothing_else() {
    let gateway = troubled().await;
    let plant = gateway.tenant("plant1").await;
    gateway.add_user("edge", "watcher", "ROLE_TIDEGATE_METRICS_READ").await;
    for (arguments, wanted) in [
        (&["status"][..], "hook of Pumps"),
        (&["topics"], "Pumps"),
        (&["topics", "--tenant", "plant1"], ""),
        (&["consumers"], "logger"),
    ] {
        let run = || gateway.terminal(arguments, "").env("TIDEGATE_USER", "edge/watcher").output().unwrap();
        eventually(&format!("{arguments:?} shows {wanted:?}"), async || {
            let output = run();
            let error = String::from_utf8_lossy(&output.stderr).into_owned();
            assert!(!error.contains("403"), "{arguments:?}: {error}");
            String::from_utf8(output.stdout).unwrap().contains(wanted).then_some(())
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
        call.user("edge/watcher", PASSWORD).await.error(403, "Access is denied. This needs the role ROLE_");
    }
    // In other tenants, the statistics role shows only that tenant's status.
    gateway.add_user("plant1", "watcher", "ROLE_TENANT_STATISTICS_READ").await;
    let of_plant = gateway.get("/tidegate/v1/status").user("plant1/watcher", PASSWORD).await.expect(200);
    assert!(of_plant.json()["isWell"] == true && !of_plant.text().contains("disk"), "{}", of_plant.text());
    gateway.add_user("plant1", "reader", "ROLE_INVENTORY_READ").await;
    gateway.get("/tidegate/v1/status").user("plant1/reader", PASSWORD).await.error(403, "ROLE_TENANT_STATISTICS_READ");
    gateway.get("/tidegate/v1/status").user(&plant, PASSWORD).await.expect(200);
}
