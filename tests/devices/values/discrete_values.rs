//! On/off and text values, their history, and the availability that devices report.

use sqlx::Executor as _;

use super::*;
use crate::devices::inputs::{
    assert_notice, find_device, input, input_status, upload_script, wait_for_status, with_fields,
};
use crate::harness::{Mqtt5Client, event, publication, tenant_subscription};
use crate::storage::crash::switches::FaultSwitches;
use crate::storage::recover::recover;

/// A gateway with the input `test`, and a publisher.
struct Site {
    gateway: Gateway,
    client: Mqtt5Client,
}

impl Site {
    async fn new(gateway: Gateway, input: &Value) -> Self {
        create_input(&gateway, "test", input).await;
        Self { client: connect(&gateway, "bridge").await, gateway }
    }

    async fn with_settings(filter: &str, settings: &Value) -> Self {
        let input = json!({"topic": filter, "decoder": {"plugin": "json", "settings": settings}});
        Self::new(Gateway::start().await, &input).await
    }

    /// Publishes, and waits until the results are committed.
    async fn send(&mut self, topic: &str, payloads: impl IntoIterator<Item = Value>) {
        let mut decoded = input_status(&self.gateway, "test").await["decoded"].as_u64().unwrap();
        for payload in payloads {
            publish(&mut self.client, topic, payload.to_string()).await;
            decoded += 1;
        }
        wait_for_status(&self.gateway, "test", &json!({"decoded": decoded})).await;
    }

    async fn crash(&mut self) {
        self.gateway.kill9();
        self.gateway.start_process().await;
        self.client = connect(&self.gateway, "bridge").await;
    }

    async fn values(&self, device: &str) -> Value {
        numbers(&self.gateway, device).await
    }

    /// `query` starts with the name of the value.
    async fn changes(&self, device: &str, query: &str) -> Vec<Value> {
        let page = self.gateway.get(&format!("{}/changes?value={query}", path(device))).await.expect(200).json();
        page["changes"].as_array().unwrap().iter().map(|change| change["value"].clone()).collect()
    }

    async fn query_number(&self, sql: &'static str) -> i64 {
        sqlx::query_scalar(sql).fetch_one(&mut self.gateway.database().await).await.unwrap()
    }
}

#[tokio::test]
async fn only_changes_are_written_and_they_survive_a_crash_unseen_by_consumers() {
    let mut site = Site::with_settings("z/+", &json!({"device": "{1}"})).await;
    site.gateway.subscribe(&tenant_subscription("All", &["measurements", "events"])).await;
    let mut consumer = site.gateway.consumer("All", "reader").await;
    let press = |action| json!({"action": action, "contact": false, "last_seen": time(0)});
    site.send("z/knob", ["single", "single", "double", "single"].map(press)).await;
    site.send("z/knob", [json!({"battery": 90, "action": ""})]).await;
    assert_eq!(consumer.receive().await.json()["battery"]["battery"]["value"], 90);
    let written = site.query_number("SELECT sum(time) FROM discrete_value").await;

    site.crash().await;
    let before = get_device(&site.gateway, "knob").await;
    assert_eq!(site.values("knob").await, json!({"action": "single", "contact": false, "battery": 90}));
    site.send("z/knob", ["single"; 3].map(press)).await;
    assert!(get_device(&site.gateway, "knob").await["lastSeen"].as_str() > before["lastSeen"].as_str());
    assert_eq!(site.query_number("SELECT sum(time) FROM discrete_value").await, written);
    assert_eq!(site.changes("knob", "action").await, ["single", "double", "single"]);
    assert_eq!(site.changes("knob", "action&pageSize=1&currentPage=2").await, ["double"]);
    assert_eq!(site.changes("knob", "contact").await, [false]);

    let changes = format!("{}/changes", path("knob"));
    let counted = site.gateway.get(&format!("{changes}?value=action&pageSize=1&withTotalElements=true")).await;
    assert_eq!(counted.expect(200).json()["statistics"]["totalElements"], 3);
    site.gateway.get(&changes).await.expect_error(422, "value: is required");
    site.gateway.get(&format!("{changes}?value=a&dateTo=x")).await.expect_error(422, "dateTo: must be a date");
    let stranger = site.gateway.tenant("other").await;
    site.gateway.get(&changes).user(&stranger, PASSWORD).await.expect_error(404, "no such device");
}

#[tokio::test]
async fn crash_around_the_commit_stores_each_change_once() {
    for point in ["input-decoded", "input-committed"] {
        let faults = FaultSwitches::new();
        let gateway = faults.gateway().start().await;
        let mut site = Site::new(gateway, &json_input("z/+")).await;
        site.send("z/door", [json!({"door": "shut"})]).await;
        let payload = json!([{"door": "ajar"}, {"door": "wide", "angle": 90}]).to_string();
        faults.hold(point);
        site.client.start_publishing(publication("z/door", 1, payload)).await;
        faults.reached(point).await;
        if point == "input-decoded" {
            // The message is not durable until its raw row is written.
            wait_for_status(&site.gateway, "test", &json!({"received": 2})).await;
        }
        site.gateway.kill9();
        faults.release(point);
        site.gateway.start_process().await;
        wait_for_status(&site.gateway, "test", &json!({"waitingMessages": 0})).await;
        assert_eq!(site.values("door").await, json!({"door": "wide", "angle": 90}), "{point}");
        assert_eq!(site.changes("door", "door").await, ["wide", "ajar", "shut"], "{point}");
    }
}

#[tokio::test]
async fn text_that_is_new_in_every_message_is_stored_each_time() {
    let mut site = Site::with_settings("z/+", &json!({"device": "{1}"})).await;
    site.send("z/reader", (0..50).map(|number| json!({"rssi": -60, "badge": format!("guest {number}")}))).await;
    site.gateway.restart().await;
    assert_eq!(site.values("reader").await["badge"], "guest 49");
    assert_eq!(site.changes("reader", "badge&pageSize=100").await.len(), 50);
}

#[tokio::test]
async fn newest_report_wins_unless_its_clock_is_ahead() {
    let mut site = Site::with_settings("z/+", &json!({"device": "{1}", "time": "/ts", "trustTime": true})).await;
    site.send("z/cover", [json!({"ts": time(20), "state": "stop"}), json!({"ts": time(10), "state": "jam"})]).await;
    assert_eq!(site.values("cover").await, json!({"state": "stop"}));
    assert_eq!(site.changes("cover", &format!("state&dateFrom={}&dateTo={}", time(10), time(20))).await, ["jam"]);
    site.send("z/cover", [json!({"ts": time(30), "state": 1})]).await;
    assert_eq!(site.values("cover").await, json!({"state": 1}));
    site.send("z/cover", [json!({"ts": time(40), "state": "stop"})]).await;
    site.crash().await;
    assert_eq!(site.values("cover").await, json!({"state": "stop"}));
    site.send("z/cover", [json!({"ts": "2200-01-01T00:00:00Z", "state": "jam"}), json!({"state": "free"})]).await;
    assert_eq!(site.values("cover").await, json!({"state": "free"}));
}

#[tokio::test]
async fn limits_give_notices_and_cost_no_measurement() {
    let decoder = json!({"plugin": "json", "settings": {"device": "{1}", "time": "/ts"}});
    let limited = with_fields(json_input("z/+"), &json!({"maxDevices": 1, "decoder": decoder}));
    let mut site = Site::new(Gateway::start().await, &limited).await;
    let long = "n".repeat(200);
    site.send("z/a", [json!({"note": "ä".repeat(200), &long: {"m".repeat(200): true}})]).await;
    site.send("z/a", [json!({"ts": time(0), "t": 1, "bits": vec![true; 1001]})]).await;
    site.send("z/b", [json!({"action": "single"})]).await;
    let values = site.values("a").await;
    assert_eq!(values["note"], "ä".repeat(127));
    assert_eq!(values["t"], 1);
    assert_eq!(values.as_object().unwrap().len(), 101);
    for (subject, text) in [
        ("values:name", "1 to 255 bytes"),
        ("values:message", "more than 1000"),
        ("values:limit", "already has 100"),
        ("values:device", "maxDevices"),
    ] {
        assert_notice(&site.gateway, "test", subject, text).await;
    }

    // A value that has been absent for a week makes space.
    site.send("z/a", [json!({"ts": "2026-03-09T00:00:00Z", "mode": "eco"})]).await;
    assert_eq!(site.values("a").await["mode"], "eco");
    assert_eq!(site.query_number("SELECT count(*) FROM discrete_value").await, 100);
}

#[tokio::test]
async fn online_follows_the_availability_topic() {
    let mut site = Site::with_settings("zigbee2mqtt/#", &json!({"family": "zigbee2mqtt"})).await;
    site.send("zigbee2mqtt/sold/availability", [json!({"state": "offline"})]).await;
    assert_eq!(find_device(&site.gateway, "sold").await, None);
    site.send("zigbee2mqtt/knob/availability", [json!({"state": "online"})]).await;
    site.send("zigbee2mqtt/knob", [json!({"action": "single"})]).await;
    let before = get_device(&site.gateway, "knob").await;
    assert_eq!(before["online"], true);
    assert_eq!(before["values"]["action"]["value"], "single");

    site.send("zigbee2mqtt/knob/availability", [json!({"state": "offline"})]).await;
    site.crash().await;
    let after = get_device(&site.gateway, "knob").await;
    assert_eq!(after["online"], false);
    assert_eq!(after["lastSeen"], before["lastSeen"]);
}

#[tokio::test]
async fn senml_scripts_and_codecs_give_values() {
    const SCRIPT: &str = "export function onMessage(msg, context) {
      context.reportValues('gate', { tries: msg.topic }, { idType: 'mac', time: new Date('2026-03-01T12:05:00Z') });
      context.reportValues('door', JSON.parse(new TextDecoder().decode(msg.payload)));
    }";
    const CODEC: &str = "function decodeUplink() { return { data: { leak: true, mode: 'eco' } }; }";
    let mut site = Site::new(Gateway::start().await, &input("senml", "senml")).await;
    site.send("senml", [json!([{"bn": "pump", "n": "mode", "vs": "auto"}, {"n": "on", "vb": true}])]).await;
    assert_eq!(site.values("pump").await, json!({"mode": "auto", "on": 1}));

    for (name, script) in [("door", SCRIPT), ("leak", CODEC)] {
        upload_script(&site.gateway, &format!("{name}&world=decoder"), script).await.expect(201);
        create_input(&site.gateway, name, &input(&format!("{name}/+"), name)).await;
    }
    publish(&mut site.client, "door/bad", r#"{"open":1}"#).await;
    publish(&mut site.client, "door/good", r#"{"open":true,"absent":null}"#).await;
    let status = wait_for_status(&site.gateway, "door", &json!({"decoded": 1, "faults": 1})).await;
    assert!(status["lastFault"]["reason"].as_str().unwrap().contains("open must be a boolean or a string"), "{status}");
    assert_eq!(site.values("door").await, json!({"open": true}));
    assert_eq!(site.changes("gate", "tries").await, ["door/good"]);
    assert_eq!(get_device(&site.gateway, "gate").await["lastSeen"], time(5));

    let uplink = json!({"deviceInfo": {"devEui": "0102030405060708"}, "fPort": 1, "data": "AQ=="});
    publish(&mut site.client, "leak/up", uplink.to_string()).await;
    wait_for_status(&site.gateway, "leak", &json!({"decoded": 1})).await;
    assert_eq!(site.values("0102030405060708").await, json!({"leak": true, "mode": "eco"}));
    let (_, explained, errors) = site.gateway.run(&["explain", "--input", "leak"], "");
    assert!(explained.contains("value 0102030405060708/leak: true"), "{explained}{errors}");
}

#[tokio::test]
async fn history_expires_and_values_go_with_their_device() {
    let mut site = Site::new(Gateway::builder().default_retention().start().await, &json_input("z/+")).await;
    for device in ["z/old", "z/deleted", "z/new"] {
        site.send(device, [json!({"mode": device})]).await;
    }
    site.gateway.delete(&path("deleted")).await.expect(204);
    site.gateway.stop().await;
    let age = "UPDATE gone SET since = since - 100;
               UPDATE value_change SET time = time - 800 * 86400000 WHERE json LIKE '%old%'";
    site.gateway.database().await.execute(age).await.unwrap();
    site.gateway.start_process().await;
    eventually("the deleted device's value is gone", async || {
        (site.query_number("SELECT count(*) FROM discrete_value").await == 2).then_some(())
    })
    .await;
    assert_eq!(site.query_number("SELECT count(*) FROM value_change").await, 1);
    assert_eq!(site.changes("new", "mode").await, ["z/new"]);
    assert_eq!(site.values("old").await, json!({"mode": "z/old"}));
}

#[tokio::test]
async fn recovery_keeps_values_and_a_full_store_deletes_only_their_history() {
    let gateway = Gateway::with_config("[store]\nmax_bytes = 2097152\n[retention]\nwhen_full = 'delete-oldest'").await;
    let mut site = Site::new(gateway, &json_input("z/+")).await;
    site.send("z/door", [json!({"open": true})]).await;
    let root = site.query_number("SELECT rootpage FROM sqlite_schema WHERE name = 'value_change_source'").await;
    site.gateway.stop().await;
    let file = site.gateway.data_dir().join("tidegate.db");
    let mut bytes = std::fs::read(&file).unwrap();
    bytes.chunks_mut(4096).nth(root as usize - 1).unwrap().fill(0);
    std::fs::write(file, bytes).unwrap();
    assert!(recover(&site.gateway).await.contains("changes of on/off and text values 1 0"));
    site.gateway.start_process().await;
    assert_eq!(site.changes("door", "open").await, [true]);

    let filler = event(&site.gateway.device("filler").await, "e", &"x".repeat(50_000));
    eventually("the history is evicted", async || {
        site.gateway.post("/event/events", &filler).await;
        site.changes("door", "open").await.is_empty().then_some(())
    })
    .await;
    assert_eq!(site.values("door").await, json!({"open": true}));
}
