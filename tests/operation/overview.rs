//! `/tidegate/v1/overview` and its history.

use serde_json::{Value, json};

use crate::devices::inputs::{connect, create_input, json_input, publish, reading, wait_for_status, with_fields};
use crate::harness::{
    Gateway, MockEndpoint, MockReply, Mqtt5Login, PASSWORD, alarm, eventually, measurement_subscription,
    tenant_subscription,
};

const OVERVIEW: &str = "/tidegate/v1/overview";
const HISTORY: &str = "/tidegate/v1/overview/history";
const LOCAL_PUSH: &str = "[push]\nallowed_networks = '127.0.0.1'\n";

async fn overview_of(gateway: &Gateway, user: &str) -> Value {
    gateway.get(OVERVIEW).user(user, PASSWORD).await.expect(200).json()
}

/// Waits until the administrator's overview has these values at these JSON pointers.
async fn wait_for_overview(gateway: &Gateway, expected: &[(&str, Value)]) -> Value {
    eventually(&format!("an overview with {expected:?}"), async || {
        let overview = gateway.get(OVERVIEW).await.expect(200).json();
        expected.iter().all(|(pointer, value)| overview.pointer(pointer) == Some(value)).then_some(overview)
    })
    .await
}

async fn add_output(gateway: &Gateway, topic: &str, name: &str, push: Value) -> Value {
    let output = json!({"subscription": topic, "subscriber": name, "push": push});
    gateway.post("/tidegate/v1/consumers", &output).await.expect(201).json()["id"].take()
}

async fn add_device(gateway: &Gateway) -> String {
    let created = gateway.post("/inventory/managedObjects", &json!({"name": "pump", "c8y_IsDevice": {}})).await;
    created.expect(201).json()["id"].as_str().unwrap().to_owned()
}

/// One field of each item of a list.
fn column<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    list["items"].as_array().unwrap().iter().map(|item| item[field].as_str().unwrap()).collect()
}

fn field_names(object: &Value) -> String {
    let mut names: Vec<_> = object.as_object().unwrap().keys().map(String::as_str).collect();
    names.sort_unstable();
    names.join(" ")
}

fn sum(history: &Value, series: &str) -> u64 {
    history["series"][series].as_array().unwrap().iter().map(|value| value.as_u64().unwrap()).sum()
}

#[tokio::test]
async fn overview_follows_messages_from_the_broker_to_an_output() {
    let (gateway, endpoint) = (Gateway::with_config(LOCAL_PUSH).await, MockEndpoint::start().await);
    let empty = gateway.get(OVERVIEW).await.expect(200).json();
    assert_eq!([&empty["devices"], &empty["inputs"]["total"], &empty["mqtt"]["published"]], [0, 0, 0]);
    assert_eq!(empty["disk"]["hasForecast"], false);
    let port = gateway.listener_addr("mqtt").port();
    assert_eq!(empty["mqtt"]["listener"], json!({"port": port, "tls": false, "loopback": true}));

    create_input(&gateway, "plugs", &json_input("tele/+")).await;
    let subscription = gateway.subscribe(&tenant_subscription("Power", &["measurements"])).await;
    let output = add_output(&gateway, "Power", "cloud", json!({"uri": endpoint.url("/hunter2")})).await;
    gateway.consumer("Power", "logger").await.close().await;
    let mut client = connect(&gateway, "plug").await;
    for value in 0..3 {
        publish(&mut client, "tele/a", reading(value)).await;
    }
    let overview = wait_for_overview(&gateway, &[("/traffic/acknowledged/count", json!(3))]).await;
    for series in ["published", "received", "stored", "appended", "acknowledged"] {
        assert_eq!(overview["traffic"][series]["count"], 3, "{series}");
    }
    assert_eq!([&overview["backlog"], &overview["mqtt"]["clients"]], [3, 1]);
    let (input, topic) = (&overview["inputs"]["items"][0], &overview["topics"]["items"][0]);
    assert_eq!(
        [&input["source"], &input["topic"], &input["decoder"], &input["state"]],
        ["mqtt", "tele/+", "json", "ok"]
    );
    assert_eq!(topic["firstSubscription"], json!({"id": subscription["id"], "apis": ["measurements"], "plugins": []}));
    assert_eq!(column(&topic["consumers"], "name"), ["cloud", "logger"]);
    let (cloud, logger) = (&topic["consumers"]["items"][0], &topic["consumers"]["items"][1]);
    assert_eq!(cloud["output"], json!({"id": output, "endpoint": endpoint.url("")}));
    assert!([input, topic, cloud].iter().all(|node| node["rate"].as_f64().unwrap() > 0.0), "{overview}");
    assert_eq!((&logger["messages"], &logger["rate"], &logger["push"]), (&json!(3), &json!(0.0), &json!(false)));
    assert!(!overview.to_string().contains("hunter2"));
    assert!(overview["disk"]["usedBytes"].as_u64() < overview["disk"]["capacityBytes"].as_u64());

    let history = gateway.get(HISTORY).await.expect(200).json();
    assert_eq!(["published", "appended", "acknowledged", "dropped"].map(|series| sum(&history, series)), [3, 3, 3, 0]);
    assert_eq!(history["series"]["backlog"].as_array().unwrap().last().unwrap(), 3);
}

#[tokio::test]
async fn problems_and_losses_are_listed_with_their_reasons() {
    let (gateway, endpoint) = (Gateway::with_config(LOCAL_PUSH).await, MockEndpoint::start().await);
    endpoint.set_default(MockReply::Status(503));
    let device = gateway.device("pump").await;
    gateway.subscribe(&measurement_subscription("Pumps", &device)).await;
    add_output(&gateway, "Pumps", "cloud", json!({"uri": endpoint.url("/")})).await;
    gateway.put("/tidegate/v1/topics/persistent/Pumps", &json!({"ttlSeconds": 1})).await.expect(200);
    gateway.measure(&device, "t", 1).await;
    create_input(&gateway, "holds", &json_input("a/+")).await;
    create_input(&gateway, "drops", &with_fields(json_input("b/+"), &json!({"onFault": "drop"}))).await;
    let mut client = connect(&gateway, "sensor").await;
    for topic in ["a/1", "b/1", "b/1"] {
        publish(&mut client, topic, [0xff, 0]).await;
    }
    let overview =
        wait_for_overview(&gateway, &[("/traffic/dropped/count", json!(3)), ("/losses/total", json!(3))]).await;
    let describe = |loss: &Value| ["origin", "name", "kind", "reason", "count"].map(|field| loss[field].clone());
    let losses: Vec<_> = overview["losses"]["items"].as_array().unwrap().iter().map(describe).collect();
    let expected = json!([
        ["input", "holds", "held", "fault", 1],
        ["input", "drops", "dropped", "fault", 2],
        ["consumers", null, "dropped", "expired", 1],
    ]);
    assert_eq!(json!(losses), expected);
    assert_eq!(column(&overview["inputs"], "state"), ["dropped", "held"]);
    assert_eq!(overview["topics"]["items"][0]["consumers"]["items"][0]["state"], "failing");
    let states = |health: &Value| {
        health["parts"].as_array().unwrap().iter().map(|line| json!([line["part"], line["state"]])).collect::<Value>()
    };
    assert_eq!(overview["health"]["isWell"], false);
    assert_eq!(states(&overview["health"]), states(&gateway.get("/tidegate/v1/status").await.expect(200).json()));
    assert_eq!(sum(&gateway.get(HISTORY).await.expect(200).json(), "dropped"), 3);
    assert_eq!(gateway.metric("tidegate_messages_dropped_total").await, 1.0);

    // Counts of the whole gateway are not for the users of one tenant.
    let keeper = gateway.tenant("plant1").await;
    assert_eq!(overview_of(&gateway, &keeper).await["losses"]["total"], 0);
    assert_eq!(sum(&gateway.get(HISTORY).user(&keeper, PASSWORD).await.expect(200).json(), "dropped"), 0);
}

#[tokio::test]
async fn roles_and_tenants_decide_the_parts() {
    let (gateway, endpoint) = (Gateway::with_config(LOCAL_PUSH).await, MockEndpoint::start().await);
    let device = add_device(&gateway).await;
    gateway.post("/inventory/managedObjects", &json!({"name": "not a device"})).await.expect(201);
    for (kind, severity, status) in
        [("a", "MAJOR", "ACTIVE"), ("b", "MAJOR", "ACKNOWLEDGED"), ("c", "MINOR", "CLEARED")]
    {
        let alarm = with_fields(alarm(&device, kind, severity), &json!({"status": status}));
        gateway.post("/alarm/alarms", &alarm).await.expect(201);
    }
    create_input(&gateway, "plugs", &json_input("tele/+")).await;
    gateway.subscribe(&measurement_subscription("Pumps", &device)).await;
    add_output(&gateway, "Pumps", "cloud", json!({"uri": endpoint.url("/")})).await;
    gateway.consumer("Pumps", "logger").await.close().await;
    let mut seen = Vec::new();
    for (index, (role, expected)) in [
        ("ROLE_EVENT_READ", "time"),
        ("ROLE_INVENTORY_READ", "devices time"),
        ("ROLE_ALARM_READ", "alarms time"),
        ("ROLE_NOTIFICATION_2_ADMIN", "losses time topics"),
        ("ROLE_TENANT_STATISTICS_READ", "backlog health losses mqtt time topics traffic"),
        ("ROLE_TIDEGATE_INPUT_ADMIN", "inputs losses time"),
        ("ROLE_TIDEGATE_MQTT_ADMIN", "losses mqtt time"),
        ("ROLE_TIDEGATE_METRICS_READ", "backlog disk health losses mqtt time topics traffic uptimeSeconds version"),
    ]
    .into_iter()
    .enumerate()
    {
        gateway.add_user("edge", &format!("user{index}"), role).await;
        let overview = overview_of(&gateway, &format!("edge/user{index}")).await;
        assert_eq!(field_names(&overview), expected, "{role}");
        seen.push(overview);
    }
    assert_eq!(seen[1]["devices"], 1);
    assert_eq!(seen[2]["alarms"], json!({"critical": 0, "major": 2, "minor": 0, "warning": 0}));
    let (managed, monitored) = (&seen[3]["topics"]["items"][0], &seen[4]["topics"]["items"][0]);
    assert_eq!(field_names(managed), "consumers firstSubscription name persistence state subscriptions");
    assert_eq!(column(&managed["consumers"], "name"), ["cloud"]);
    assert_eq!(field_names(&managed["consumers"]["items"][0]), "name output push state");
    assert_eq!(field_names(monitored), "bytes consumers messages name persistence rate state subscriptions");
    assert_eq!(field_names(&monitored["consumers"]["items"][0]), "clients messages name push rate state");
    assert!(seen[4]["mqtt"].get("listener").is_none() && seen[4]["traffic"].get("stored").is_none());
    gateway.get(OVERVIEW).anonymous().await.expect(401);
    gateway.get(HISTORY).user("edge/user3", PASSWORD).await.expect(403);

    let keeper = gateway.tenant("plant1").await;
    overview_of(&gateway, &keeper).await;
    let mut client = Mqtt5Login::new("sensor").user(&keeper, PASSWORD).connect(gateway.listener_addr("mqtt")).await;
    client.publish("tele/a", 1, "1").await;
    let other = overview_of(&gateway, &keeper).await;
    let totals = ["/devices", "/alarms/major", "/inputs/total", "/topics/total", "/mqtt/clients", "/mqtt/published"];
    assert_eq!(totals.map(|pointer| other.pointer(pointer).unwrap()), [0, 0, 0, 0, 1, 1]);
    assert!(other.get("disk").is_none() && !other.to_string().contains("Pumps"), "{other}");
    let own = gateway.get(OVERVIEW).await.expect(200).json();
    assert_eq!(totals.map(|pointer| own.pointer(pointer).unwrap()), [1, 2, 1, 1, 0, 0]);
}

#[tokio::test]
async fn disk_has_a_forecast_after_six_hours_of_growth() {
    let gateway = Gateway::start().await;
    let sql = "INSERT INTO meta(k, v) SELECT 'growth_' || value, 1 << 20 FROM json_each('[0,1,2,3,4,5]')";
    sqlx::query(sql).execute(&mut gateway.database().await).await.unwrap();
    let disk = gateway.get(OVERVIEW).await.expect(200).json()["disk"].take();
    let free_mib = (disk["capacityBytes"].as_u64().unwrap() - disk["usedBytes"].as_u64().unwrap()) >> 20;
    assert_eq!((&disk["hasForecast"], disk["fullInSeconds"].as_u64().unwrap() / 3_600), (&json!(true), free_mib));
}

#[tokio::test]
async fn long_lists_are_limited_and_start_with_problems_and_traffic() {
    let gateway = Gateway::start().await;
    let (quiet, busy) = (gateway.device("quiet").await, gateway.device("busy").await);
    let mut client = connect(&gateway, "sensor").await;
    for index in 0..22 {
        gateway.subscribe(&measurement_subscription(&format!("T{index:02}"), &quiet)).await;
        create_input(&gateway, &format!("i{index:02}"), &json_input(&format!("{index}/+"))).await;
    }
    gateway.subscribe(&measurement_subscription("T21", &busy)).await;
    for index in 0..6 {
        gateway.consumer("T21", &format!("c{index}")).await.close().await;
    }
    gateway.measure(&busy, "t", 1).await;
    publish(&mut client, "21/a", [0xff, 0]).await;
    for value in 0..2 {
        publish(&mut client, "20/a", reading(value)).await;
    }
    wait_for_status(&gateway, "i21", &json!({"heldMessages": 1})).await;
    let overview = gateway.get(OVERVIEW).await.expect(200).json();
    let (inputs, topics) = (&overview["inputs"], &overview["topics"]);
    assert_eq!([&inputs["total"], &topics["total"], &topics["subscriptions"], &topics["consumers"]], [22, 22, 23, 6]);
    assert_eq!((column(inputs, "name").len(), &column(inputs, "name")[..3]), (20, &["i21", "i20", "i00"][..]));
    assert_eq!((column(topics, "name").len(), &column(topics, "name")[..2]), (20, &["T21", "T00"][..]));
    assert_eq!(
        (column(&topics["items"][0]["consumers"], "name").len(), &topics["items"][0]["subscriptions"]),
        (5, &json!(2))
    );

    for index in 0..21 {
        publish(&mut client, &format!("{index}/b"), [0xff, 0]).await;
    }
    let overview = wait_for_overview(&gateway, &[("/losses/total", json!(22))]).await;
    assert_eq!(column(&overview["losses"], "name").len(), 20);
}
