//! The examples of `docs/reference/encoders.md`, with a client that plays the devices and the network servers.

use serde_json::{Value, json};

use super::expect_result;
use crate::cumulocity::uplink::text;
use crate::devices::inputs::{connect, create_input, input, publish, put_input, upload_script, wait_for_status};
use crate::harness::{Gateway, Mqtt5Client, eventually};

const DEVICES: &str = "/tidegate/v1/devices";

fn examples(language: &str) -> impl Iterator<Item = &'static str> {
    let blocks = include_str!(concat!(repository_root!(), "/docs/reference/encoders.md")).split("```");
    blocks.filter_map(move |block| block.strip_prefix(language))
}

/// The inputs on the page that use a plugin, with their names.
fn example_inputs(plugin: &str) -> Vec<(String, Value)> {
    let inputs_of = |block| toml::from_str::<Value>(block).unwrap()["inputs"].as_object().unwrap().clone();
    examples("toml").flat_map(inputs_of).filter(|(_, input)| input["decoder"]["plugin"] == plugin).collect()
}

struct Site {
    gateway: Gateway,
    devices: Mqtt5Client,
}

/// A command, as the device has received it.
struct Sent {
    id: String,
    path: String,
    payload: String,
}

impl Sent {
    fn json(&self) -> Value {
        serde_json::from_str(&self.payload).unwrap()
    }
}

impl Site {
    async fn start() -> Self {
        let gateway = Gateway::start().await;
        let devices = connect(&gateway, "devices").await;
        Self { gateway, devices }
    }

    async fn report(&mut self, topic: &str, payload: impl ToString) {
        publish(&mut self.devices, topic, payload.to_string()).await;
    }

    /// Returns all settable values of a device, once it has this one.
    async fn wait_for_settable(&self, device: &str, name: &str) -> Value {
        eventually(&format!("{device} can set {name}"), async || {
            let settable = self.gateway.get(&format!("{DEVICES}/{device}")).await.json()["settable"].take();
            settable.get(name).is_some().then_some(settable)
        })
        .await
    }

    /// Returns the path of the new command.
    async fn set(&self, device: &str, name: &str, value: &Value) -> String {
        self.wait_for_settable(device, name).await;
        let body = json!({"value": value, "timeout": "10m"});
        let response = self.gateway.put(&format!("{DEVICES}/{device}/values/{name}"), &body).await.expect(202);
        format!("{DEVICES}/{device}/commands/{}", text(&response.json()["id"]))
    }

    /// Each command gets a new receiver, which cannot have repetitions of earlier commands.
    async fn send(&self, device: &str, name: &str, value: &Value, topic: &str) -> Sent {
        let mut receiver = connect(&self.gateway, "receiver").await;
        receiver.subscribe(topic, 0).await;
        let path = self.set(device, name, value).await;
        let payload = String::from_utf8(receiver.receive().await.payload.to_vec()).unwrap();
        Sent { id: path.rsplit('/').next().unwrap().to_owned(), path, payload }
    }

    async fn expect_failure(&self, path: &str, reason: &str) {
        let command = expect_result(&self.gateway, path, "failed").await;
        assert!(text(&command["reason"]).contains(reason), "{command}");
    }
}

#[tokio::test]
async fn the_recipes_set_and_confirm_the_values_of_common_devices() {
    let mut site = Site::start().await;
    for (name, input) in example_inputs("json") {
        create_input(&site.gateway, &name, &input).await;
    }
    for case in
        serde_json::from_str::<Vec<Value>>(include_str!(concat!(repository_root!(), "/tests/vectors/commands.json")))
            .unwrap()
    {
        let field = |pointer| case.pointer(pointer).unwrap().as_str().unwrap();
        site.report(field("/report/0"), field("/report/1")).await;
        let sent = site.send(field("/device"), field("/name"), &case["value"], field("/sent/0")).await;
        assert_eq!(sent.payload, field("/sent/1").replace("{id}", &sent.id));
        assert_eq!(site.gateway.get(&sent.path).await.json()["state"], "pending", "{case}");
        site.report(field("/answer/0"), field("/answer/1").replace("{id}", &sent.id)).await;
        expect_result(&site.gateway, &sent.path, "confirmed").await;
    }

    site.report("tele/thermometer/SENSOR", json!({"DS18B20": {"Temperature": 21.5}})).await;
    let settable = site.wait_for_settable("thermometer", "restart").await;
    assert_eq!(settable.as_object().unwrap().len(), 1, "{settable}");
    let sent = site.send("thermometer", "restart", &json!(true), "cmnd/thermometer/Restart").await;
    expect_result(&site.gateway, &sent.path, "sent").await;

    let sent = site.send("plus1", "switch:0.output", &json!(false), "plus1/rpc").await;
    site.report("plus1/events/rpc", json!({"id": sent.json()["id"], "error": {"code": -109, "message": "hot"}})).await;
    site.expect_failure(&sent.path, "the device replied: hot").await;

    site.report("zigbee2mqtt/plug/left", json!({"state": "ON"})).await;
    let path = site.set("plug%2Fleft", "state", &json!(false)).await;
    site.expect_failure(&path, "is not one level of a topic").await;
}

const DISPLAY_DECODER: &str = r#"export const commandTopics = ["hubs/+/show"];
export function onMessage(msg, context) {
  const { id, failure } = JSON.parse(new TextDecoder().decode(msg.payload));
  if (id) return context.acknowledge("display", id, { failure });
  const commands = { line: { type: "text", confirmation: "acknowledgement" } };
  context.declareCommands("display", { commands, address: msg.wildcards[0] });
  context.reportValues("display", { online: true });
}
export function encode({ id, value, address }) {
  if (value.length > 8) throw new Error("too long");
  return { topic: `hubs/${address}/show`, payload: { id, value } };
}"#;

#[tokio::test]
async fn scripts_encode_and_acknowledge_commands() {
    let mut site = Site::start().await;
    upload_script(&site.gateway, "pump&world=decoder", examples("js").next().unwrap()).await.expect(201);
    create_input(&site.gateway, "pumps", &input("pumps/+/state", "pump")).await;
    site.report("pumps/p1/state", "\0").await;
    let sent = site.send("p1", "running", &json!(true), "pumps/p1/set").await;
    assert_eq!(sent.payload, "\x01");
    site.report("pumps/p1/state", "\x01").await;
    expect_result(&site.gateway, &sent.path, "confirmed").await;

    upload_script(&site.gateway, "display&world=decoder", DISPLAY_DECODER).await.expect(201);
    create_input(&site.gateway, "hubs", &input("hubs/+/up", "display")).await;
    site.report("hubs/north/up", "{}").await;
    let sent = site.send("display", "line", &json!("Grüße"), "hubs/north/show").await;
    assert_eq!(sent.json()["value"], "Grüße");
    site.report("hubs/north/up", json!({"id": sent.json()["id"], "failure": "no font"})).await;
    site.expect_failure(&sent.path, "no font").await;
    let path = site.set("display", "line", &json!("far too long")).await;
    site.expect_failure(&path, "too long (line 10").await;
}

const VALVE_CODEC: &str = r#"function decodeUplink({ bytes }) { return { data: { battery: bytes[0] } }; }
function encodeDownlink({ data }) {
  if (data.valve) return { fPort: 2, bytes: [["close", "open"].indexOf(data.valve)] };
  if (data.config.minutes < 5) return { errors: ["too often"] };
  return { fPort: 3, bytes: [data.config.minutes + 100] };
}"#;

#[tokio::test]
async fn codecs_send_downlinks_and_read_their_results() {
    let mut site = Site::start().await;
    upload_script(&site.gateway, "valve&world=decoder", VALVE_CODEC).await.expect(201);
    let (_, mut input) = example_inputs("valve").remove(0);
    create_input(&site.gateway, "chirpstack", &input).await;
    input["topic"] = json!("v3/farm@ttn/devices/+/#");
    create_input(&site.gateway, "ttn", &input).await;
    play_chirpstack(&mut site).await;
    play_chirpstack_3(&mut site).await;
    play_ttn(&mut site).await;

    upload_script(&site.gateway, "sensor&world=decoder", VALVE_CODEC.lines().next().unwrap()).await.expect(201);
    for (pointer, wrong, error) in [
        ("/plugin", "sensor", "no function encodeDownlink"),
        ("/settings/commands/valve/type", "switch", "valve: type: must be one of"),
        ("/settings/commands/interval/data", "5", "interval: data: needs"),
    ] {
        let mut input = input.clone();
        *input["decoder"].pointer_mut(pointer).unwrap() = json!(wrong);
        put_input(&site.gateway, "wrong", &input).await.expect_error(422, error);
    }
}

async fn play_chirpstack(site: &mut Site) {
    const EUI: &str = "00aa11bb22cc33dd";
    let topic = |end| format!("application/farm/device/{EUI}/{end}");
    let info = json!({"devEui": EUI});
    site.report(&topic("event/up"), json!({"deviceInfo": info, "fPort": 1, "data": "ZA=="})).await;
    for (acknowledged, state) in [(true, "confirmed"), (false, "failed")] {
        let sent = site.send(EUI, "valve", &json!(true), &topic("command/down")).await;
        let id = format!("00aa11bb-22cc-33dd-0000-{:012x}", sent.id.parse::<u64>().unwrap());
        let deadline = site.gateway.get(&sent.path).await.json()["deadline"].take();
        let expected =
            json!({"id": id, "devEui": EUI, "confirmed": true, "fPort": 2, "data": "AQ==", "expiresAt": deadline});
        assert_eq!(sent.json(), expected);
        site.report(&topic("event/txack"), json!({"deviceInfo": info, "queueItemId": id, "gatewayId": "1"})).await;
        let event = json!({"deviceInfo": info, "queueItemId": id, "acknowledged": acknowledged});
        site.report(&topic("event/ack"), event).await;
        expect_result(&site.gateway, &sent.path, state).await;
    }
    let sent = site.send(EUI, "interval", &json!(5), &topic("command/down")).await;
    let context = json!({"queue_item_id": sent.json()["id"]});
    let event = json!({"deviceInfo": info, "level": "ERROR", "description": "too large", "context": context});
    site.report(&topic("event/log"), event).await;
    site.expect_failure(&sent.path, "ChirpStack reported: too large").await;
    for (minutes, reason) in [(1, "the codec reported: too often"), (200, "returned [300] as bytes")] {
        site.expect_failure(&site.set(EUI, "interval", &json!(minutes)).await, reason).await;
    }
}

async fn play_chirpstack_3(site: &mut Site) {
    const EUI: &str = "0000000000000003";
    let topic = |end| format!("application/1/device/{EUI}/{end}");
    site.report(&topic("event/up"), json!({"devEUI": "AAAAAAAAAAM=", "fPort": 1, "data": "ZA=="})).await;
    let sent = site.send(EUI, "valve", &json!(false), &topic("command/down")).await;
    expect_result(&site.gateway, &sent.path, "sent").await;
}

async fn play_ttn(site: &mut Site) {
    const EUI: &str = "70b3d57ed0000001";
    let topic = |end| format!("v3/farm@ttn/devices/north/{end}");
    let ids = json!({"device_id": "north", "dev_eui": EUI.to_uppercase()});
    let event = |name: &str, content: &Value| json!({"end_device_ids": ids, name: content});
    site.report(&topic("up"), event("uplink_message", &json!({"f_port": 1, "frm_payload": "ZA=="}))).await;

    let sent = site.send(EUI, "interval", &json!(155), &topic("down/push")).await;
    let mut downlink = sent.json()["downlinks"][0].take();
    assert_eq!(json!([downlink["f_port"], downlink["frm_payload"], downlink["confirmed"]]), json!([3, "/w==", true]));
    downlink["correlation_ids"].as_array_mut().unwrap().insert(0, json!("as:downlink:01E19"));
    site.report(&topic("down/nack"), event("downlink_nack", &downlink)).await;
    site.report(&topic("down/ack"), event("downlink_ack", &downlink)).await;
    expect_result(&site.gateway, &sent.path, "confirmed").await;

    let sent = site.send(EUI, "valve", &json!(false), &topic("down/push")).await;
    let failure = json!({"downlink": sent.json()["downlinks"][0], "error": {"message_format": "no session"}});
    site.report(&topic("down/failed"), event("downlink_failed", &failure)).await;
    site.expect_failure(&sent.path, "TTN reported: no session").await;
    wait_for_status(&site.gateway, "ttn", &json!({"decoded": 4})).await;
}
