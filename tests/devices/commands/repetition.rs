//! When a command is repeated, with a client that behaves like an ESPHome node: it reports only changes, and some of
//! its switches run an action and never report "on".

use serde_json::{Value, json};

use super::expect_result;
use crate::cumulocity::uplink::text;
use crate::devices::inputs::{connect, create_input, has_fields, with_fields};
use crate::harness::{Gateway, Mqtt5Client, eventually};

const NODE: &str = "/tidegate/v1/devices/node";

struct Node<'a> {
    gateway: &'a Gateway,
    client: Mqtt5Client,
}

impl<'a> Node<'a> {
    async fn boot(gateway: &'a Gateway) -> Self {
        let mut client = connect(gateway, "node").await;
        client.subscribe("node/+/set", 0).await;
        client.retain("node/status", "online").await;
        Self { gateway, client }
    }

    /// Announces the node before the input exists, so the state of `lamp` is only known from a replay.
    async fn install(gateway: &'a Gateway) -> Self {
        let mut node = Self::boot(gateway).await;
        for (kind, name, options) in [
            ("switch", "restart", json!({})),
            ("switch", "pulse", json!({"opt": true})),
            ("switch", "relay", json!({})),
            ("switch", "lamp", json!({})),
            ("number", "limit", json!({"min": 5, "max": 25_000, "step": 10})),
            ("button", "marker", json!({})),
        ] {
            let entity = json!({
                "name": name,
                "stat_t": format!("node/{name}"),
                "cmd_t": format!("node/{name}/set"),
                "avty_t": "node/status",
                "dev": {"ids": ["node-01"], "name": "node"},
            });
            let topic = format!("homeassistant/{kind}/node/{name}/config");
            node.client.retain(&topic, with_fields(entity, &options).to_string()).await;
        }
        node.client.retain("node/lamp", "ON").await;
        create_input(gateway, "home", &json!({"discovery": "homeassistant"})).await;
        node.wait_for_value("lamp", json!(true)).await;
        node.wait_for_value("online", json!(true)).await;
        node
    }

    async fn wait_for_value(&self, name: &str, value: Value) {
        let fields = json!({"values": {name: {"value": value}}});
        let has_value = async || has_fields(&self.gateway.get(NODE).await.json(), &fields).then_some(());
        eventually(&format!("the node has {fields}"), has_value).await;
    }

    async fn report(&mut self, name: &str, payload: &str) {
        self.client.publish(&format!("node/{name}"), 1, payload).await;
    }

    /// Checks that the node receives the command next, and returns the command's path.
    async fn set(&mut self, name: &str, value: Value, timeout: &str) -> String {
        let body = json!({"value": value, "timeout": timeout});
        let command = self.gateway.put(&format!("{NODE}/values/{name}"), &body).await.expect(202).json();
        self.expect_command(name).await;
        format!("{NODE}/commands/{}", text(&command["id"]))
    }

    async fn expect_command(&mut self, name: &str) {
        assert_eq!(self.client.receive().await.topic_name, format!("node/{name}/set"));
    }
}

#[tokio::test]
async fn action_runs_once_unless_the_node_was_offline() {
    let gateway = Gateway::start().await;
    let mut node = Node::install(&gateway).await;
    for value in [true, false] {
        let pulse = node.set("pulse", json!(value), "10m").await;
        expect_result(&gateway, &pulse, "sent").await;
    }

    // The timeout leaves time for a repetition.
    let restart = node.set("restart", json!(true), "4s").await;
    node.client.retain("node/status", "offline").await;
    node = Node::boot(&gateway).await;
    node.report("restart", "OFF").await;
    expect_result(&gateway, &restart, "failed").await;
    node.set("marker", json!(true), "10m").await;

    // The client now stands for a hub, which takes the commands of a device that is away.
    node.report("status", "offline").await;
    node.wait_for_value("online", json!(false)).await;
    let relay = node.set("relay", json!(true), "10m").await;
    node.expect_command("relay").await;
    node.report("relay", "ON").await;
    expect_result(&gateway, &relay, "confirmed").await;
}

#[tokio::test]
async fn value_that_the_node_has_succeeds_and_a_change_by_hand_stands() {
    let gateway = Gateway::shared().await;
    let mut node = Node::install(&gateway).await;
    // Neither number is on a step.
    for (name, payload, value) in
        [("relay", "ON", json!(true)), ("limit", "3000", json!(3000)), ("limit", "25000", json!(25_000))]
    {
        node.report(name, payload).await;
        node.wait_for_value(name, value.clone()).await;
        let command = node.set(name, value, "10m").await;
        expect_result(&gateway, &command, "confirmed").await;
    }
    gateway.put(&format!("{NODE}/values/limit"), &json!({"value": 25_001})).await.expect_error(422, "at most 25000");

    // The node has yet to answer the "off", so its last report proves nothing.
    node.set("relay", json!(false), "10m").await;
    let on = node.set("relay", json!(true), "10m").await;
    node.report("relay", "OFF").await;
    node.wait_for_value("relay", json!(false)).await;
    assert_eq!(gateway.get(&on).await.json()["state"], "pending");
    node.report("relay", "ON").await;
    expect_result(&gateway, &on, "confirmed").await;

    let lamp = node.set("lamp", json!(true), "10m").await;
    node.report("lamp", "OFF").await;
    assert_eq!(expect_result(&gateway, &lamp, "replaced").await["reason"], "the value was changed at the device");
    node.set("marker", json!(true), "10m").await;
}
