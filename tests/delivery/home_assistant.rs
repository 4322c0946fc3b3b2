//! The output to Home Assistant, as its MQTT client sees it, and the retained publications of rules.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use sqlx::Connection as _;

use crate::devices::drivers::{ModbusMock, wait_for_device};
use crate::devices::inputs::{connect, create_input, find_device, has_fields, json_input, publish};
use crate::harness::{Gateway, Mqtt5Client, Mqtt5Login, PASSWORD, eventually};
use crate::rules::put_rule;

const OUTPUTS: &str = "/tidegate/v1/consumers";
const DEVICES: &str = "/tidegate/v1/devices";

/// A subscriber that knows the last message of each topic.
struct HomeAssistant {
    client: Mqtt5Client,
    messages: BTreeMap<String, String>,
}

impl HomeAssistant {
    async fn connect(broker: &Gateway) -> Self {
        let mut client = connect(broker, "home-assistant").await;
        client.subscribe("homeassistant/+/+/+/config", 0).await;
        client.subscribe("tidegate/#", 0).await;
        Self { client, messages: BTreeMap::new() }
    }

    async fn wait_until<T>(&mut self, check: impl Fn(&BTreeMap<String, String>) -> Option<T>) -> T {
        loop {
            if let Some(result) = check(&self.messages) {
                return result;
            }
            let message = self.client.receive().await;
            self.messages.insert(message.topic_name, String::from_utf8(message.payload).unwrap());
        }
    }

    async fn expect(&mut self, topic: &str, payload: &str) {
        self.wait_until(|messages| messages.get(topic).filter(|last| *last == payload).map(drop)).await;
    }

    /// Waits for the announcement of `DEVICE/VALUE`, and returns it with its topic.
    async fn entity(&mut self, target: &str, expected: &Value) -> (String, Value) {
        let find = |(topic, payload): (&String, &String)| {
            let entity: Value = serde_json::from_str(payload).ok()?;
            let is_wanted = entity["state_topic"].as_str()?.ends_with(&format!("/{target}"));
            (is_wanted && has_fields(&entity, expected)).then(|| (topic.clone(), entity))
        };
        self.wait_until(|messages| messages.iter().find_map(find)).await
    }
}

async fn create_output(gateway: &Gateway, name: &str, push: &Value) -> String {
    let output = gateway.post(OUTPUTS, &json!({"subscriber": name, "push": push})).await.expect(201).json();
    format!("{OUTPUTS}/{}", output["id"].as_str().unwrap())
}

/// Connects a new user that may publish to `filter`.
async fn connect_user(gateway: &Gateway, user: &str, filter: &str) -> Mqtt5Client {
    gateway.add_user("edge", user, "").await;
    gateway.put(&format!("/tidegate/v1/mqtt/permissions/{user}"), &json!({"publish": [filter]})).await.expect(200);
    Mqtt5Login::new(user).user(user, PASSWORD).connect(gateway.listener_addr("mqtt")).await
}

async fn wait_for_error(gateway: &Gateway, output: &str, part: &str) {
    eventually(&format!("the error {part:?}"), async || {
        gateway.get(output).await.json()["lastError"].as_str()?.contains(part).then_some(())
    })
    .await;
}

async fn wait_for_ignored(gateway: &Gateway, count: f64) {
    let metric = "tidegate_publications_refused_total";
    eventually("the commands are ignored", async || (gateway.metric(metric).await >= count).then_some(())).await;
}

async fn count_rows(gateway: &Gateway, sql: &'static str) -> i64 {
    let mut database = gateway.database().await;
    let count = sqlx::query_scalar(sql).fetch_one(&mut database).await.unwrap();
    database.close().await.unwrap();
    count
}

async fn device_ids(gateway: &Gateway) -> Vec<String> {
    let list = gateway.get(&format!("{DEVICES}?pageSize=100")).await.expect(200).json();
    let ids = list["devices"].as_array().unwrap().iter().map(|device| device["id"].as_str().unwrap().to_owned());
    let mut ids: Vec<_> = ids.collect();
    ids.sort();
    ids
}

/// The Modbus devices `meter` and `spare`, each with `energy` and a `limit` that can be set.
async fn install_meters(gateway: &Gateway) -> ModbusMock {
    let mock = ModbusMock::start().await;
    let registers = json!([
        {"name": "energy", "table": "holding", "address": 0, "type": "u16", "unit": "kWh"},
        {"name": "limit", "table": "holding", "address": 1, "type": "u16", "writable": true, "max": 600},
    ]);
    let units = [(1, "meter"), (2, "spare")].map(|(id, device)| {
        mock.set(id, 0, &[1200, 100]);
        json!({"id": id, "device": device, "registers": registers})
    });
    let settings = json!({"seconds": 0.2, "writeSeconds": 0, "units": units});
    let input = json!({"connect": mock.url(), "driver": {"plugin": "modbus", "settings": settings}});
    create_input(gateway, "cellar", &input).await;
    wait_for_device(gateway, "spare", &json!({"online": true})).await;
    mock
}

fn written(mock: &ModbusMock) -> Vec<u16> {
    mock.writes().into_iter().flat_map(|(_, _, registers)| registers).collect()
}

#[tokio::test]
async fn meter_is_announced_set_and_withdrawn_at_the_own_broker() {
    let mut gateway = Gateway::start().await;
    let mock = install_meters(&gateway).await;
    create_input(&gateway, "sensors", &json_input("sensors/+")).await;
    let mut sensor = connect(&gateway, "sensor").await;
    publish(&mut sensor, "sensors/hall", r#"{"t":20,"open":true,"a/+#":"eco"}"#).await;
    sensor.retain("tidegate/box/meter/limit/set", "1").await;
    let site = json!({
        "outputs": {"ha": {"format": "homeassistant", "gatewayId": "box", "setValues": ["meter"]}},
        "devices": {"meter": {"name": "Main meter", "area": "Cellar"}},
    });
    gateway.put("/tidegate/v1/site", &site).await.expect(200);
    let exported = gateway.get("/tidegate/v1/site").await.expect(200).json();
    assert_eq!(exported["outputs"], site["outputs"]);

    let mut home = HomeAssistant::connect(&gateway).await;
    let counter = json!({
        "device_class": "energy", "state_class": "total_increasing", "unit_of_measurement": "kWh",
        "device": {"name": "Main meter", "suggested_area": "Cellar"}, "origin": {"name": "Tidegate"},
    });
    let (energy_topic, energy) = home.entity("meter/energy", &counter).await;
    assert_eq!(energy["availability"].as_array().unwrap().len(), 2);
    for entry in energy["availability"].as_array().unwrap() {
        home.expect(entry["topic"].as_str().unwrap(), "online").await;
    }
    home.expect("tidegate/box/meter/energy", "1200").await;
    home.expect("tidegate/box/hall/open", "ON").await;
    home.expect("tidegate/box/hall/a%2F%2B%23", "eco").await;
    assert!(home.entity("spare/limit", &json!({"command_topic": null})).await.0.contains("/sensor/"));
    let (topic, limit) = home.entity("meter/limit", &json!({"max": 600.0})).await;
    assert!(topic.starts_with("homeassistant/number/box/"), "{topic}");
    assert_eq!(limit["availability"][1]["topic"], "tidegate/box/meter/online");

    // Only the last command is allowed by name, live, within the range, and for a listed device.
    let command_topic = limit["command_topic"].as_str().unwrap();
    let mut plug = connect_user(&gateway, "devices", "#").await;
    plug.publish(command_topic, 1, "4").await;
    home.client.retain(command_topic, "2").await;
    home.client.publish(command_topic, 1, "601").await;
    home.client.publish("tidegate/box/spare/limit/set", 1, "3").await;
    connect_user(&gateway, "ha", "tidegate/+/+/+/set").await.publish(command_topic, 1, "450.0").await;
    home.expect("tidegate/box/meter/limit", "450").await;
    assert_eq!(crate::access::audit::summaries(&gateway, "action=command").await, ["ha output command device meter"]);
    wait_for_ignored(&gateway, 4.0).await;
    assert_eq!(written(&mock), [450]);
    home.client.retain(command_topic, "").await;

    publish(&mut sensor, "sensors/hall", r#"{"t":null}"#).await;
    mock.set_reachable(false);
    home.expect("tidegate/box/hall/t/availability", "offline").await;
    home.expect("tidegate/box/meter/online", "offline").await;
    mock.set_reachable(true);
    let (removed_topic, _) = home.entity("hall/t", &json!({})).await;
    gateway.delete(&format!("{DEVICES}/hall/values/t")).await;
    home.expect(&removed_topic, "").await;
    assert_eq!(count_rows(&gateway, "SELECT count(*) FROM mqtt_retained").await, 0, "states stay in memory");

    // A device is deleted while the output cannot say so, and Home Assistant connects only after the withdrawal.
    let outputs = gateway.get(OUTPUTS).await.json();
    let output = format!("{OUTPUTS}/{}", outputs["consumers"][0]["id"].as_str().unwrap());
    let (deleted_topic, _) = home.entity("hall/open", &json!({})).await;
    gateway.put(&output, &json!({"paused": true})).await.expect(200);
    home.expect("tidegate/box/status", "offline").await;
    gateway.delete(&format!("{DEVICES}/hall")).await.expect(204);
    gateway.restart().await;
    gateway.put(&output, &json!({"paused": false})).await.expect(200);
    HomeAssistant::connect(&gateway).await.expect("tidegate/box/status", "online").await;
    let mut home = HomeAssistant::connect(&gateway).await;
    home.expect("tidegate/box/meter/limit", "450").await;
    home.client.publish("homeassistant/status", 0, "online").await;
    home.expect(&deleted_topic, "").await;

    gateway.delete(&output).await.expect(204);
    home.expect(&energy_topic, "").await;
    home.wait_until(|messages| messages.values().all(String::is_empty).then_some(())).await;
}

#[tokio::test]
async fn another_broker_gets_devices_that_do_not_come_back() {
    let mut central = Gateway::start().await;
    let mut gateway = Gateway::with_config("[push]\nallowed_networks = '127.0.0.0/8'\nretry_seconds = 1").await;
    let mock = install_meters(&gateway).await;
    let uri = format!("mqtt://{}", central.listener_addr("mqtt"));
    let login = json!({"url": uri, "user": "admin", "password": PASSWORD});
    let decoder = json!({"plugin": "json", "settings": {"device": "copy-{2}"}});
    create_input(&gateway, "back", &json!({"broker": login, "topic": "tidegate/+/+/+", "decoder": decoder})).await;
    let mut other_gateway = connect(&central, "other").await;
    eventually("the input reads the topics of other gateways", async || {
        other_gateway.publish("tidegate/other/pump/t", 1, "1").await;
        find_device(&gateway, "copy-pump").await
    })
    .await;
    for tidegate in [&gateway, &central] {
        create_input(tidegate, "found", &json!({"discovery": "homeassistant"})).await;
    }
    let mut home = HomeAssistant::connect(&central).await;
    create_output(&gateway, "own", &json!({"format": "homeassistant"})).await;
    let mut push = json!({"format": "homeassistant", "uri": uri, "user": "admin", "password": "wrong"});
    (push["devices"], push["setValues"]) = (json!(["meter"]), json!(true));
    let output = create_output(&gateway, "ha", &push).await;
    wait_for_error(&gateway, &output, "").await;
    push["password"] = PASSWORD.into();
    gateway.put(&output, &json!({"push": push})).await.expect(200);
    assert_eq!(gateway.call("POST", &format!("{output}/test")).await.json(), json!({"delivered": true}));

    let (_, limit) = home.entity("meter/limit", &json!({})).await;
    let status = limit["availability"][0]["topic"].as_str().unwrap();
    home.expect(status, "online").await;
    assert!(!home.messages.keys().any(|topic| topic.contains("spare")));
    let command_topic = limit["command_topic"].as_str().unwrap();
    home.client.retain(command_topic, "1").await;
    home.client.publish(command_topic, 1, "2").await;
    home.expect(limit["state_topic"].as_str().unwrap(), "2").await;
    eventually("another Tidegate discovers the meter", async || {
        let meter = central.get(&format!("{DEVICES}/meter")).await.json();
        meter["values"].as_object()?.values().any(|current| current["value"] == 2).then_some(())
    })
    .await;

    // Neither the retained command nor one for a stopped gateway is executed later.
    gateway.kill9();
    home.expect(status, "offline").await;
    home.client.publish(command_topic, 1, "3").await;
    gateway.start_process().await;
    home.expect(status, "online").await;
    home.client.publish(command_topic, 1, "4").await;
    home.expect(limit["state_topic"].as_str().unwrap(), "4").await;
    assert_eq!(written(&mock), [2, 4]);
    home.client.retain(command_topic, "").await;

    // The gateway discovers a real device, and announces only what it computes for that.
    let lamp = json!({"state_topic": "lamp/t", "device": {"identifiers": "lamp", "name": "lamp"}});
    let mut device = connect(&gateway, "lamp").await;
    device.retain("homeassistant/sensor/lamp/t/config", lamp.to_string()).await;
    wait_for_device(&gateway, "lamp", &json!({"id": "lamp"})).await;
    let rule = json!({"values": {"t": "lamp/t"}, "on": "t", "then": [{"store": "lamp/twice", "compute": "2 * t"}]});
    put_rule(&gateway, "twice", &rule).await.expect(201);
    publish(&mut device, "lamp/t", "21").await;
    let mut local = HomeAssistant::connect(&gateway).await;
    local.entity("lamp/twice", &json!({})).await;
    assert!(!local.messages.keys().any(|topic| topic.ends_with("/lamp/t")));
    assert_eq!(device_ids(&gateway).await, ["copy-pump", "lamp", "meter", "spare"]);
    let discovery = gateway.get("/tidegate/v1/discovery").await.expect(200).json();
    assert!(has_fields(&discovery["inputs"][0], &json!({"devices": 1, "waiting": 0})), "{discovery}");

    // The withdrawal waits for the broker, even across a restart.
    central.signal("STOP");
    gateway.delete(&output).await.expect(204);
    gateway.kill9();
    central.signal("CONT");
    gateway.start_process().await;
    home.wait_until(|messages| messages.values().all(String::is_empty).then_some(())).await;
    eventually("only the other output has a row", async || {
        (count_rows(&gateway, "SELECT count(*) FROM home_assistant_topics").await == 1).then_some(())
    })
    .await;
    central.stop().await;
}

#[tokio::test]
async fn status_shows_a_withdrawal_until_the_broker_takes_it() {
    let (central, gateway) = tokio::join!(Gateway::start(), Gateway::with_config(crate::mqtt::bridges::CONFIG));
    central.add_user("edge", "box", "ROLE_TIDEGATE_MQTT_ADMIN").await;
    let uri = format!("mqtt://{}", central.listener_addr("mqtt"));
    let push = json!({"format": "homeassistant", "uri": uri, "user": "box", "password": PASSWORD});
    let output = create_output(&gateway, "ha", &push).await;
    eventually("the output has topics", async || {
        (count_rows(&gateway, "SELECT count(*) FROM home_assistant_topics").await == 1).then_some(())
    })
    .await;
    central.delete("/user/edge/users/box").await.expect(204);
    gateway.delete(&output).await.expect(204);

    let text = format!("still withdrawing devices from Home Assistant, for up to a week, at {uri}");
    let is_shown = async |user: &str| {
        gateway.get("/tidegate/v1/status").user(user, PASSWORD).await.expect(200).text().contains(&text)
    };
    eventually("the withdrawal is shown", async || is_shown("admin").await.then_some(())).await;
    assert!(gateway.run(&["status"], "").1.contains("still withdrawing"));
    assert!(!is_shown(&gateway.tenant("other").await).await);
    central.add_user("edge", "box", "ROLE_TIDEGATE_MQTT_ADMIN").await;
    eventually("the withdrawal has ended", async || (!is_shown("admin").await).then_some(())).await;
}

#[tokio::test]
async fn devices_beyond_the_limit_are_reported_and_displace_none() {
    let gateway = Gateway::start().await;
    create_input(&gateway, "sensors", &json_input("sensors/+")).await;
    let mut hub = connect(&gateway, "hub").await;
    for number in 0..=1000 {
        hub.publish(&format!("sensors/s{number}"), 0, r#"{"t":1}"#).await;
    }
    eventually("all devices exist", async || find_device(&gateway, "s1000").await).await;
    let output = create_output(&gateway, "ha", &json!({"format": "homeassistant"})).await;
    wait_for_error(&gateway, &output, "only 1000 devices are announced").await;

    // By name, the new device is the first, and `s998` the last of those that are announced.
    let mut observer = connect(&gateway, "observer").await;
    observer.subscribe("tidegate/+/s998/t", 0).await;
    assert_eq!(observer.receive().await.payload, b"1");
    publish(&mut hub, "sensors/a", r#"{"t":1}"#).await;
    eventually("the new device exists", async || find_device(&gateway, "a").await).await;
    publish(&mut hub, "sensors/s998", r#"{"t":2}"#).await;
    assert_eq!(observer.receive().await.payload, b"2", "an announced device stays");
}

#[tokio::test]
async fn influxdb_series_is_announced_only_if_listed() {
    let gateway = Gateway::start().await;
    gateway.call("POST", "/influx/query?q=CREATE+DATABASE+db").await.expect(200);
    gateway.call("POST", "/influx/write?db=db").body("text/plain", "cpu load=1".to_owned()).await.expect(204);
    let series = device_ids(&gateway).await;
    assert_eq!(series.len(), 1);
    create_input(&gateway, "sensors", &json_input("sensors/+")).await;
    publish(&mut connect(&gateway, "hub").await, "sensors/room", r#"{"t":1}"#).await;
    let mut home_assistant = HomeAssistant::connect(&gateway).await;

    create_output(&gateway, "all", &json!({"format": "homeassistant", "gatewayId": "all"})).await;
    home_assistant.expect("tidegate/all/room/t", "1").await;
    // The status is the last message of a snapshot.
    home_assistant.expect("tidegate/all/status", "online").await;
    assert!(!home_assistant.messages.keys().any(|topic| topic.contains("load")), "{:?}", home_assistant.messages);

    create_output(&gateway, "some", &json!({"format": "homeassistant", "gatewayId": "some", "devices": series})).await;
    home_assistant.wait_until(|messages| messages.keys().find(|topic| topic.ends_with("load")).map(drop)).await;
}

#[tokio::test]
async fn authors_need_rights_and_outputs_have_limits() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "bob", "ROLE_NOTIFICATION_2_ADMIN").await;
    let mut push = json!({"format": "homeassistant", "gatewayId": "box"});
    let create = |push: &Value| gateway.post(OUTPUTS, &json!({"subscriber": "ha", "push": push}));
    create(&push).user("bob", PASSWORD).await.expect_error(403, "homeassistant/+/box/+/config");
    let allow = |filter| assert!(gateway.run(&["mqtt", "allow", "bob", "--publish", filter], "").0);
    allow("homeassistant/#");
    create(&push).user("bob", PASSWORD).await.expect_error(403, "tidegate/box/#");
    allow("tidegate/#");
    let created = create(&push).user("bob", PASSWORD).await.expect(201).json();
    let output = format!("{OUTPUTS}/{}", created["id"].as_str().unwrap());
    push["setValues"] = json!(["meter"]);
    let as_bob = |change: Value| gateway.put(&output, &change).user("bob", PASSWORD);
    as_bob(json!({"push": push})).await.expect_error(403, "ROLE_TIDEGATE_VALUE_SET");
    gateway.put(&output, &json!({"push": push})).await.expect(200);
    as_bob(json!({"paused": true})).await.expect_error(403, "ROLE_TIDEGATE_VALUE_SET");
    gateway.put(&output, &json!({"paused": true})).await.expect(200);
    as_bob(json!({"paused": false})).await.expect_error(403, "ROLE_TIDEGATE_VALUE_SET");

    for (change, error) in [
        (json!({"apis": ["events"]}), "apis: is not for the format homeassistant"),
        (json!({"push": {"uri": "https://example.com"}}), "format: cannot be changed"),
        (json!({"push": {"format": "homeassistant", "gatewayId": "a/#"}}), "gatewayId: must have 1 to 64"),
        (json!({"push": {"format": "homeassistant", "qos": 1}}), "qos: is not for the format homeassistant"),
        (json!({"push": {"format": "homeassistant", "uri": "mqtts://example.com/a"}}), "only a host and a port"),
    ] {
        gateway.put(&output, &change).await.expect_error(422, error);
    }

    let twin = create_output(&gateway, "twin", &push).await;
    wait_for_error(&gateway, &twin, "its own gatewayId").await;
    gateway.delete(&twin).await.expect(204);
    let with_id = |id: &str| json!({"format": "homeassistant", "gatewayId": id});
    let mut outputs = Vec::new();
    for name in ["b", "c"] {
        outputs.push(create_output(&gateway, name, &with_id(name)).await);
    }
    let site = json!({"outputs": {"d": with_id("d"), "e": with_id("e")}});
    gateway.put("/tidegate/v1/site", &site).await.expect_error(422, "a tenant can have 4 outputs");
    create_output(&gateway, "d", &with_id("d")).await;
    let fifth = json!({"subscriber": "e", "push": with_id("e")});
    gateway.post(OUTPUTS, &fifth).await.expect_error(422, "a tenant can have 4 outputs");

    let series: BTreeMap<_, _> = (0..251).map(|number| (format!("v{number}"), json!({"value": 1}))).collect();
    let source = json!({"id": gateway.device("noisy").await});
    let measurement = json!({"source": source, "type": "t", "time": "2020-01-01T00:00:00Z", "many": series});
    gateway.post_measurement(&measurement).await.expect(201);
    wait_for_error(&gateway, &outputs[0], "250 for a device").await;
}

#[tokio::test]
async fn rule_can_retain_its_publication() {
    let mut gateway = Gateway::start().await;
    create_input(&gateway, "sensors", &json_input("sensors/+")).await;
    let mut rule = json!({
        "values": {"t": "hall/t"}, "when": "t < 18",
        "then": [{"publish": "heater", "payload": "ON", "retain": true}],
        "else": [{"publish": "heater", "payload": "OFF"}],
    });
    put_rule(&gateway, "heat", &rule).await.expect_error(422, "else.0.retain: must be true");
    rule["else"][0]["retain"] = true.into();
    put_rule(&gateway, "heat", &rule).await.expect(201);
    let mut sensor = connect(&gateway, "sensor").await;
    for (temperature, payload) in [(17, "ON"), (20, "OFF")] {
        publish(&mut sensor, "sensors/hall", json!({"t": temperature}).to_string()).await;
        eventually("the publication ends without a subscriber", async || {
            let retained = gateway.run(&["mqtt", "retained", "heater"], "").1;
            let is_done = count_rows(&gateway, "SELECT count(*) FROM command").await == 0;
            (retained.contains(&format!(" {payload}")) && is_done).then_some(())
        })
        .await;
    }
    // The safe message is on disk by the time that its command has ended.
    gateway.kill9();
    gateway.start_process().await;
    let mut heater = connect(&gateway, "heater").await;
    heater.subscribe("heater", 1).await;
    let message = heater.receive().await;
    assert_eq!((&message.payload[..], message.retain), (&b"OFF"[..], true));
}

#[tokio::test]
async fn publication_that_cannot_be_retained_is_delivered_and_leaves_no_outdated_one() {
    let gateway = Gateway::with_config("[mqtt]\nretained_bytes = 1024").await;
    let mut heater = connect(&gateway, "heater").await;
    heater.subscribe("heater", 1).await;
    for (name, payload, is_retained) in [("short", "ON", true), ("long", &"OFF".repeat(1000), false)] {
        let scene = json!({"then": [{"publish": "heater", "payload": payload, "retain": true}]});
        put_rule(&gateway, name, &scene).await.expect(201);
        gateway.post(&format!("/tidegate/v1/rules/{name}/run"), &json!({})).await.expect(202);
        assert_eq!(heater.receive().await.payload, payload.as_bytes());
        eventually("only a current message is retained", async || {
            (count_rows(&gateway, "SELECT count(*) FROM mqtt_retained").await == i64::from(is_retained)).then_some(())
        })
        .await;
    }
}
