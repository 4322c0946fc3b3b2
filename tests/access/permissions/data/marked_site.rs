//! A gateway whose items have markers in their messages, and whose plugins and endpoints quote them wherever they can.

use serde_json::json;

use crate::cumulocity::uplink::{create, text};
use crate::devices::inputs::{connect, create_input, find_device, publish, upload_script};
use crate::harness::{Gateway, MockEndpoint, MockReply, event, eventually, measurement, tenant_subscription};

const QUOTE: &str = "const quote = (data) => JSON.stringify(data).match(/marker-[a-z]+/)?.[0].toUpperCase();";

/// The name and the world of each plugin, and its code.
const PLUGINS: [(&str, &str); 6] = [
    (
        "failing&world=filter",
        "export default function (message) {
           const text = quote(message.body);
           if (text) { console.log(text); throw new Error(text); }
           return false;
         }",
    ),
    (
        "converting&world=processor",
        "export function onMessage(message, { state }) {
           state.text = quote(message.body) ?? state.text;
           return { api: 'events', body: { type: 'entry', time: message.time, text: state.text ?? 'none' } };
         }",
    ),
    (
        "counting&world=filter",
        "export default function (message, settings, state) {
           state.text = quote(message.body) ?? state.text;
           if (state.text) console.log(state.text);
           return true;
         }",
    ),
    ("describing&world=transform", "export default (message) => [message.sourceName, message.attributes];"),
    (
        "decoding&world=decoder",
        "export function onMessage(message) { throw new Error(quote(new TextDecoder().decode(message.payload))); }",
    ),
    ("deciding&world=rule", "export function decide(values) { throw new Error(quote(values)); }"),
];

pub(super) struct MarkedSite {
    /// The device that has a marker in its name and attributes.
    pub(super) described_device: String,
    devices: Vec<String>,
    outputs: Vec<String>,
    subscriptions: Vec<String>,
    _endpoint: MockEndpoint,
}

impl MarkedSite {
    pub(super) async fn create(gateway: &Gateway) -> Self {
        for (query, code) in PLUGINS {
            upload_script(gateway, query, &format!("{QUOTE}\n{code}")).await.expect(201);
        }
        let described = json!({"name": "marker-device", "c8y_IsDevice": {}, "owned": "marker-device"});
        let described_device = create(gateway, "/inventory/managedObjects", &described).await;
        let pump = gateway.device("pump").await;
        gateway.post_measurement(&measurement(&pump, "marker-history", 1)).await.expect(201);

        let mut subscriptions = Vec::new();
        for (name, api, plugins) in [
            ("Held", "events", json!({"filters": [{"plugin": "failing"}]})),
            ("Passed", "events", json!({"filters": [{"plugin": "counting"}]})),
            ("Idle", "measurements", json!({"transforms": [{"plugin": "describing"}]})),
        ] {
            let mut subscription = tenant_subscription(name, &[api]);
            subscription["tidegate"] = plugins;
            subscriptions.push(text(&gateway.subscribe(&subscription).await["id"]));
            gateway.consumer(name, "reader").await.close().await;
        }
        gateway.post("/event/events", &event(&pump, "door", "marker-event")).await.expect(201);

        create_input(gateway, "raw", &json!({"topic": "raw", "decoder": {"plugin": "decoding"}})).await;
        let decoder = json!({"plugin": "json", "settings": {"device": "hall"}});
        create_input(gateway, "hall", &json!({"topic": "hall", "decoder": decoder})).await;
        let rule = json!({"values": {"note": "hall/note"}, "actions": {"say": {"event": "warm"}},
            "plugin": {"plugin": "deciding"}});
        gateway.put("/tidegate/v1/rules/rule", &rule).await.expect(201);
        let mut client = connect(gateway, "sensor").await;
        publish(&mut client, "raw", "marker-raw").await;
        publish(&mut client, "hall", r#"{"note":"marker-value"}"#).await;
        wait_for(gateway, "inputs/raw", "MARKER-RAW").await;
        wait_for(gateway, "rules/rule", "MARKER-VALUE").await;
        wait_for(gateway, "subscriptions/Held/held", "MARKER-EVENT").await;

        let endpoint = MockEndpoint::start().await;
        let outputs = create_audit_outputs(gateway, &endpoint).await;
        let devices = vec![described_device.clone(), pump, find_device(gateway, "hall").await.unwrap()];
        Self { described_device, devices, outputs, subscriptions, _endpoint: endpoint }
    }

    /// The ids or names that can follow a segment of a path, or that can replace a placeholder.
    pub(super) fn items(&self, collection: &str) -> Vec<String> {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        match collection {
            "consumers" => self.outputs.clone(),
            "subscriptions" => [&self.subscriptions[..], &self.outputs].concat(),
            "plugins" => names(&PLUGINS.map(|(query, _)| query.split_once('&').unwrap().0)),
            "inputs" => names(&["raw", "hall"]),
            "rules" => names(&["rule"]),
            "{topic}" => names(&["Held", "Passed", "Idle", "output.converted", "output.failing"]),
            "{consumer}" => names(&["reader"]),
            _ => self.devices.clone(),
        }
    }
}

/// Creates outputs that hold, convert, retry and give up an entry with a marker. Returns their ids.
async fn create_audit_outputs(gateway: &Gateway, endpoint: &MockEndpoint) -> Vec<String> {
    endpoint.respond_with(|request| {
        if !request.text().contains("marker-audit") {
            return MockReply::Text(200, String::new());
        }
        MockReply::Text(if request.path.contains("refuse") { 400 } else { 503 }, "MARKER-AUDIT".to_owned())
    });
    let mut ids = Vec::new();
    for (name, path, mut output) in [
        ("held", "/", json!({"filters": [{"plugin": "failing"}]})),
        ("converted", "/", json!({"transforms": [{"plugin": "converting"}], "paused": true})),
        ("failing", "/", json!({})),
        ("refused", "/refuse", json!({})),
    ] {
        output["subscriber"] = name.into();
        output["apis"] = json!(["audit"]);
        output["push"] = json!({"uri": endpoint.url(path)});
        ids.push(create(gateway, "/tidegate/v1/consumers", &output).await);
    }
    gateway.add_user("edge", "marker-audit", "").await;
    gateway.delete("/user/edge/users/marker-audit").await.expect(204);
    for path in [
        "subscriptions/held/held".to_owned(),
        "subscriptions/converted/state".to_owned(),
        "topics/persistent/output.converted/messages".to_owned(),
        format!("consumers/{}", ids[2]),
        format!("consumers/{}/dead-letters", ids[3]),
    ] {
        wait_for(gateway, &path, "MARKER-AUDIT").await;
    }
    ids
}

async fn wait_for(gateway: &Gateway, path: &str, marker: &str) {
    let has_marker = async || gateway.get(&format!("/tidegate/v1/{path}")).await.text().contains(marker).then_some(());
    eventually(&format!("{path} has {marker}"), has_marker).await;
}
