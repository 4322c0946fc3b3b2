//! The payloads of widespread devices, from their publication to a WebSocket consumer and an NGSI-LD subscriber.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flowsdk::mqtt_serde::mqttv3;

use super::*;
use crate::compatibility::ngsi;
use crate::harness::{Consumer, MockEndpoint, MqttClient, PASSWORD, USER, tenant_subscription};

/// A LoRaWAN codec as vendors write them: a global function that assigns to an undeclared variable.
const SOIL_CODEC: &str = "
function decodeUplink(input) {
  if (input.fPort !== 2) return { errors: ['unknown port'] };
  tenths = (input.bytes[0] << 8) | input.bytes[1];
  return { data: { moisture: tenths / 10, battery: input.bytes[2] } };
}";

/// Reads the marker FF FE, a 16-bit meter number and a 32-bit volume in litres.
const METER_DECODER: &str = "
export function onMessage(msg) {
  const frame = new DataView(msg.payload.buffer, msg.payload.byteOffset, msg.payload.byteLength);
  if (frame.getUint16(0) !== 0xfffe) throw new Error('no marker');
  return [{
    cumulocityType: 'measurement',
    externalSource: [{ externalId: 'meter' + frame.getUint16(2), type: 'c8y_Serial' }],
    payload: { type: 'water', time: msg.time, water: { volume: { value: frame.getUint32(4) / 1000, unit: 'm3' } } },
  }];
}";

/// A gateway with the mirror on, a consumer of all measurements, and a subscriber to all mirrored devices.
struct Site {
    gateway: Gateway,
    consumer: Consumer,
    endpoint: MockEndpoint,
}

impl Site {
    async fn start() -> Self {
        let gateway = Gateway::with_config(&format!("{}[ngsi]\nmirror = true", ngsi::PUSH_CONFIG)).await;
        let endpoint = MockEndpoint::start().await;
        let devices = json!({"entities": [{"type": "ManagedObject"}], "notification": {"format": "simplified"}});
        ngsi::subscribe(&gateway, &endpoint.url("/"), &devices).await;
        gateway.subscribe(&tenant_subscription("All", &["measurements"])).await;
        let consumer = gateway.consumer("All", "reader").await;
        Self { gateway, consumer, endpoint }
    }

    async fn add_json_input(&self, name: &str, filter: &str, settings: Value) {
        let input = json!({"topic": filter, "decoder": {"plugin": "json", "settings": settings}});
        create_input(&self.gateway, name, &input).await;
    }

    /// Connects with MQTT 3.1.1, as the devices' firmware does.
    async fn mqtt3_device(&self, client_id: &str, clean_session: bool) -> MqttClient {
        let mut connect = mqttv3::connect::MqttConnect::new(client_id.to_owned(), 0, clean_session);
        (connect.username, connect.password) = (Some(USER.to_owned()), Some(PASSWORD.into()));
        MqttClient::connect_as(self.gateway.listener_addr("mqtt"), &connect).await.unwrap()
    }

    /// Asserts that the consumer's next measurement has this device and value, and that the subscriber also gets the
    /// value. Returns the measurement.
    async fn expect(&mut self, external_id: &str, (fragment, series): (&str, &str), value: f64) -> Value {
        let measurement = self.consumer.receive().await.json();
        assert_eq!(measurement[fragment][series]["value"].as_f64(), Some(value), "{external_id}: {measurement}");
        let device = find_device(&self.gateway, external_id).await.unwrap_or_else(|| panic!("no {external_id}"));
        assert_eq!(measurement["source"]["id"], device, "{external_id}: {measurement}");
        let id = format!("urn:ngsi-ld:ManagedObject:{device}");
        let attribute = format!("{fragment}_{series}").replace(':', "_");
        // The creation of the device causes an earlier notification.
        loop {
            let notification = self.endpoint.next().await.json();
            let mut entities = notification["data"].as_array().unwrap().iter();
            if entities.any(|entity| entity["id"] == id && entity[&attribute].as_f64() == Some(value)) {
                return measurement;
            }
        }
    }
}

fn time_of(measurement: &Value) -> jiff::Timestamp {
    measurement["time"].as_str().unwrap().parse().unwrap()
}

#[tokio::test]
async fn common_devices_reach_a_consumer_and_an_ngsi_ld_subscriber() {
    let mut site = Site::start().await;

    // The README's first message.
    site.add_json_input("hall", "+/temp", json!({"device": "{1}"})).await;
    let before = jiff::Timestamp::now() - jiff::SignedDuration::from_secs(1);
    let mut shell = site.mqtt3_device("shell", true).await;
    shell.publish("hall/temp", 0, "21.5").await;
    let measurement = site.expect("hall", ("temp", "temp"), 21.5).await;
    assert_eq!(measurement["type"], "telemetry");
    assert!((before..=jiff::Timestamp::now()).contains(&time_of(&measurement)), "{measurement}");

    // Tasmota sends its local time without a zone.
    let settings = json!({"device": "{1}", "time": "/Time", "timeZone": "+01:00"});
    site.add_json_input("tasmota", "tele/+/SENSOR", settings).await;
    let mut plug = site.mqtt3_device("DVES_4C11AE", true).await;
    plug.publish("tele/plug1/LWT", 0, "Online").await;
    let sensor = json!({"Time": "2026-12-20T08:00:00", "DS18B20": {"Id": "0316A2", "Temperature": 19.25}});
    plug.publish("tele/plug1/SENSOR", 0, sensor.to_string()).await;
    let measurement = site.expect("plug1", ("DS18B20", "Temperature"), 19.25).await;
    assert_eq!(time_of(&measurement), "2026-12-20T07:00:00Z".parse().unwrap());

    // Shelly names the device in the payload, and sends Unix seconds.
    let settings = json!({"device": "{/src}", "root": "/params", "time": "/params/ts"});
    site.add_json_input("shelly", "+/events/rpc", settings).await;
    let params = json!({"ts": 1_797_750_000.5, "temperature:0": {"id": 0, "tC": 23.75}});
    let status = json!({"src": "shellyplusht-08b61f", "method": "NotifyStatus", "params": params});
    let mut shelly = site.mqtt3_device("shellyplusht-08b61f", true).await;
    shelly.publish("attic/events/rpc", 1, status.to_string()).await;
    let measurement = site.expect("shellyplusht-08b61f", ("temperature:0", "tC"), 23.75).await;
    assert_eq!(time_of(&measurement).as_millisecond(), 1_797_750_000_500);

    // Zigbee2MQTT is one client with many devices.
    site.add_json_input("zigbee", "zigbee2mqtt/+", json!({"device": "{1}"})).await;
    let mut bridge = site.mqtt3_device("mqttjs_5e1f", true).await;
    bridge.publish("zigbee2mqtt/bridge/state", 0, r#"{"state":"online"}"#).await;
    for (room, temperature) in [("cellar", 11.5), ("kitchen", 22.5)] {
        let state = json!({"temperature": temperature, "battery": 90, "update": {"state": "idle"}, "contact": null});
        bridge.publish(&format!("zigbee2mqtt/{room}"), 0, state.to_string()).await;
        let measurement = site.expect(room, ("temperature", "temperature"), temperature).await;
        assert_eq!(measurement["battery"]["battery"]["value"], 90, "{measurement}");
    }

    // ESPHome has a persistent session, and retains bare numbers. The default device is the client id.
    site.add_json_input("esphome", "+/sensor/+/state", json!({})).await;
    let mut node = site.mqtt3_device("node1", false).await;
    let topic = "node1/sensor/humidity/state".to_owned();
    node.send(&mqttv3::publish::MqttPublish::new(topic, 0, "48.5".into(), None, true, false)).await;
    site.expect("node1", ("humidity", "humidity"), 48.5).await;

    // A device that announces itself to Home Assistant, over MQTT 5.
    site.add_json_input("announced", "+/state", json!({"device": "{1}"})).await;
    let mut porch = connect(&site.gateway, "porch-sensor").await;
    let discovery = json!({"unique_id": "t1", "state_topic": "porch/state", "value_template": "{{ value_json.t }}"});
    assert!(porch.retain("homeassistant/sensor/t1/config", discovery.to_string()).await < 0x80);
    publish(&mut porch, "porch/state", r#"{"t":-3.5}"#).await;
    site.expect("porch", ("t", "t"), -3.5).await;

    create_input(&site.gateway, "senml", &input("senml/+", "senml")).await;
    let pack = json!([{"bn": "pump1:", "bt": 1_797_750_000, "n": "temp", "u": "Cel", "v": 61.5, "t": 5}]);
    publish(&mut connect(&site.gateway, "pump1").await, "senml/pump1", pack.to_string()).await;
    let measurement = site.expect("pump1", ("temp", "temp"), 61.5).await;
    assert_eq!(time_of(&measurement).as_second(), 1_797_750_005);

    // ChirpStack's HTTP integration.
    upload_script(&site.gateway, "soil", SOIL_CODEC).await.expect(201);
    let created = create_input(&site.gateway, "lora", &json!({"webhook": {}, "decoder": {"plugin": "soil"}})).await;
    let uplink = json!({
        "time": "2026-12-20T09:30:00.250+00:00",
        "deviceInfo": {"deviceName": "bed 4", "devEui": "00aa11bb22cc33dd"},
        "fCnt": 7, "fPort": 2, "data": STANDARD.encode([0x01, 0xc7, 88]),
    });
    let request = site.gateway.post("/tidegate/v1/webhooks/edge/lora?event=up", &uplink);
    request.bearer(created["webhook"]["secret"].as_str().unwrap()).await.expect(202);
    let measurement = site.expect("00aa11bb22cc33dd", ("moisture", "moisture"), 45.5).await;
    assert_eq!(measurement["battery"]["battery"]["value"], 88, "{measurement}");

    // A frame that is not valid UTF-8, and starts like a UTF-16 byte order mark.
    upload_script(&site.gateway, "meter", METER_DECODER).await.expect(201);
    create_input(&site.gateway, "meters", &input("meters/raw", "meter")).await;
    publish(&mut porch, "meters/raw", [0xff, 0xfe, 0, 17, 0, 0, 0xc4, 0x4a]).await;
    site.expect("meter17", ("water", "volume"), 50.25).await;

    for input in list(&site.gateway, &format!("{INPUTS}?"), "inputs").await {
        let name = input["name"].as_str().unwrap();
        let status = wait_for_status(&site.gateway, name, &json!({"waitingMessages": 0})).await;
        assert_eq!(status["faults"], 0, "{name}: {status}");
    }
    assert_eq!(site.consumer.drain().await, []);
}
