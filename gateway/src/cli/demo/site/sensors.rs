//! Simulated Tasmota, Zigbee2MQTT and Shelly devices, which publish their own formats on ordinary MQTT topics.

use serde_json::{Value, json};
use tidegate_api::devices::DEVICES_PATH;
use tidegate_base::clock::Clock;
use tidegate_base::random::random_fraction;
use tidegate_base::time::timestamps::format_ms;
use tokio::time::interval;

use super::{SEND_INTERVAL, rounded, wave};
use crate::cli::client::GatewayClient;
use crate::cli::client::mqtt::{MqttClient, MqttEvent};
use crate::cli::client::retry::ConnectError;
use crate::cli::terminal::text;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Model {
    TasmotaPlug,
    /// Has no input, so that the user can create one.
    TasmotaThermometer,
    ZigbeeClimate,
    ShellyThermometer,
}

/// An MQTT client, and the devices that it publishes for.
pub(super) struct SensorClient {
    id: &'static str,
    model: Model,
    /// The name of each device, and its typical power or temperature.
    devices: &'static [(&'static str, f64)],
}

pub(super) const CLIENTS: &[SensorClient] = &[
    SensorClient { id: "DVES_4C11AE", model: Model::TasmotaPlug, devices: &[("compressor", 1_450.0)] },
    SensorClient { id: "DVES_7B20F3", model: Model::TasmotaPlug, devices: &[("dust-extractor", 620.0)] },
    SensorClient { id: "DVES_91D5C8", model: Model::TasmotaPlug, devices: &[("3d-printer", 135.0)] },
    SensorClient { id: "DVES_2E8A41", model: Model::TasmotaThermometer, devices: &[("greenhouse1", 26.0)] },
    SensorClient { id: "DVES_2E9B07", model: Model::TasmotaThermometer, devices: &[("greenhouse2", 23.5)] },
    SensorClient {
        id: "zigbee2mqtt",
        model: Model::ZigbeeClimate,
        devices: &[("office", 21.5), ("warehouse", 15.0), ("server-room", 24.0)],
    },
    SensorClient { id: "shellyplusht-08b61f", model: Model::ShellyThermometer, devices: &[("cold-store", 4.0)] },
];

/// The `inputs` section of the site.
pub(super) fn inputs() -> Value {
    let input = |topic: &str, settings| json!({"topic": topic, "decoder": {"plugin": "json", "settings": settings}});
    json!({
        "plugs": input("workshop/tele/+/SENSOR", json!({
            "device": "{1}", "type": "energy", "time": "/Time",
            "units": {"Power": "W", "Voltage": "V", "Current": "A"},
        })),
        "switches": input("workshop/stat/+/RESULT", json!({
            "device": "{1}",
            "commands": {"POWER": {"topic": "workshop/cmnd/{device}/POWER", "on": "ON", "off": "OFF"}},
        })),
        "zigbee": input("zigbee2mqtt/+", json!({
            "device": "{1}", "type": "climate", "time": "/last_seen",
            "units": {"temperature": "°C", "humidity": "%", "battery": "%"},
        })),
        "shelly": input("+/events/rpc", json!({
            "device": "{1}", "type": "climate", "root": "/params", "time": "/params/ts", "exclude": ["id"],
            "units": {"tC": "°C", "rh": "%"},
            "rename": {"temperature:0.tC": "temperature.temperature", "humidity:0.rh": "humidity.humidity"},
        })),
    })
}

impl SensorClient {
    /// Publishes a reading of each device for each of `times`. Returns the number of measurements that will result.
    pub(super) async fn send_history(&self, client: &GatewayClient, times: &[i64]) -> Result<usize, ConnectError> {
        if self.model == Model::TasmotaThermometer {
            return Ok(0);
        }
        let mut mqtt = MqttClient::open(client, self.id, None).await?;
        for &time_ms in times {
            self.publish(&mut mqtt, time_ms, true)?;
        }
        let count = times.len() * self.devices.len();
        for _ in 0..count {
            mqtt.wait_for_ack().await?;
        }
        mqtt.disconnect().await;
        Ok(count)
    }

    /// Gives the devices that the history has created a readable name and a model.
    pub(super) async fn describe(&self, client: &GatewayClient) -> anyhow::Result<()> {
        let model = match self.model {
            Model::TasmotaPlug => "Tasmota plug",
            Model::TasmotaThermometer => return Ok(()),
            Model::ZigbeeClimate => "Zigbee climate sensor",
            Model::ShellyThermometer => "Shelly Plus H&T",
        };
        for (id, _) in self.devices {
            let device = client.get(&format!("{DEVICES_PATH}/{id}")).await?;
            let first_letter = id.find(char::is_alphabetic).unwrap_or_default();
            let mut name = id.replace('-', " ");
            name[..=first_letter].make_ascii_uppercase();
            let path = format!("/inventory/managedObjects/{}", text(&device["objectId"]));
            client.put(&path, &json!({"name": name, "c8y_Hardware": {"model": model}})).await?;
        }
        Ok(())
    }

    /// Publishes readings until the connection fails. A plug also obeys its switch.
    pub(super) async fn run(&self, client: &GatewayClient, clock: &Clock) -> Result<(), ConnectError> {
        let mut mqtt = MqttClient::open(client, self.id, None).await?;
        let (name, _) = self.devices[0];
        let mut is_on = true;
        if self.model == Model::TasmotaPlug {
            mqtt.subscribe(&format!("workshop/cmnd/{name}/POWER")).await?;
            report_switch(&mut mqtt, name, is_on)?;
        }
        let mut ticks = interval(SEND_INTERVAL);
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    self.publish(&mut mqtt, clock.now_ms(), is_on)?;
                    // The jitter keeps the devices out of step.
                    ticks.reset_after(SEND_INTERVAL.mul_f64(0.8 + 0.4 * random_fraction()));
                }
                event = mqtt.next() => {
                    let MqttEvent::Message(command) = event? else { continue };
                    mqtt.acknowledge(&command)?;
                    is_on = command.payload.eq_ignore_ascii_case(b"ON");
                    report_switch(&mut mqtt, name, is_on)?;
                    ticks.reset_immediately();
                }
            }
        }
    }

    fn publish(&self, mqtt: &mut MqttClient, time_ms: i64, is_on: bool) -> Result<(), ConnectError> {
        for &(name, typical) in self.devices {
            let (topic, payload) = self.reading(name, if is_on { typical } else { 0.0 }, time_ms);
            mqtt.publish(&topic, payload.to_string().into())?;
        }
        Ok(())
    }

    /// Returns the topic and the payload.
    fn reading(&self, name: &str, typical: f64, time_ms: i64) -> (String, Value) {
        // Each device gets a different period, so that no two charts look alike.
        let period_minutes = 25.0 + typical % 17.0;
        let variation = wave(time_ms, period_minutes);
        let temperature = rounded(typical + 1.5 * variation);
        let humidity = rounded(52.0 + 6.0 * wave(time_ms, 1.6 * period_minutes));
        let time = format_ms(time_ms);
        // Tasmota's times have neither a fraction nor a zone.
        let tasmota_time = time.split('.').next();
        match self.model {
            Model::TasmotaPlug => {
                let (power, voltage) = (typical * (1.0 + 0.4 * variation), 230.0 + 3.0 * wave(time_ms, 11.0));
                let current = (power / voltage * 1_000.0).round() / 1_000.0;
                let energy = json!({"Power": power as u32, "Voltage": voltage as u32, "Current": current});
                (format!("workshop/tele/{name}/SENSOR"), json!({"Time": tasmota_time, "ENERGY": energy}))
            }
            Model::TasmotaThermometer => {
                let sensor = json!({"Temperature": temperature, "Humidity": humidity});
                (format!("tele/{name}/SENSOR"), json!({"Time": tasmota_time, "AM2301": sensor, "TempUnit": "C"}))
            }
            Model::ZigbeeClimate => {
                let state = json!({
                    "temperature": temperature, "humidity": humidity, "battery": 87, "last_seen": time,
                    "linkquality": (120.0 + 30.0 * variation) as u32,
                });
                (format!("zigbee2mqtt/{name}"), state)
            }
            Model::ShellyThermometer => {
                let params = json!({
                    "ts": time_ms / 1_000,
                    "temperature:0": {"id": 0, "tC": temperature},
                    "humidity:0": {"id": 0, "rh": humidity},
                });
                (format!("{name}/events/rpc"), json!({"src": self.id, "method": "NotifyStatus", "params": params}))
            }
        }
    }
}

fn report_switch(mqtt: &mut MqttClient, plug: &str, is_on: bool) -> Result<(), ConnectError> {
    let state = if is_on { "ON" } else { "OFF" };
    mqtt.publish(&format!("workshop/stat/{plug}/RESULT"), json!({"POWER": state}).to_string().into())
}
