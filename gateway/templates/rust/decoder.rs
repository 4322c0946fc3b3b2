//! Decodes a temperature such as `{"temperature": 21.5}` into a measurement. Settings: `{"unit": "C"}`.
//!
//! With the setting `{"sendCommands": true}`, it also encodes commands that set the device's reporting interval. That
//! needs an input that reads MQTT.

use std::panic;
use std::sync::OnceLock;

use exports::tidegate::plugin::decoding::{Decoded, DecodedObject, Guest, Interest, RawMessage};
use exports::tidegate::plugin::encoding::{self, Command, DeviceValue, Encoded};
use serde::Deserialize;
use serde_json::json;
use tidegate::plugin::commands::{self, Confirmation, NumberRange, Settable, SettableKind};
use tidegate::plugin::log::{self, Level};

wit_bindgen::generate!({ path: "wit", world: "codec" });

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Settings {
    unit: Option<String>,
    #[serde(default)]
    send_commands: bool,
}

#[derive(Deserialize)]
struct Payload {
    temperature: f64,
}

static SETTINGS: OnceLock<Settings> = OnceLock::new();

struct Plugin;

impl Guest for Plugin {
    fn configure(settings: String) -> Result<Interest, String> {
        // Log panic messages, so that they appear in the gateway's log and when you try the plugin.
        panic::set_hook(Box::new(|panic| log::write(Level::Error, &panic.to_string())));
        let settings: Settings = serde_json::from_str(&settings).map_err(|error| error.to_string())?;
        if settings.send_commands {
            declare_commands();
        }
        SETTINGS.set(settings).map_err(|_| "configured twice".to_owned())?;
        // By default, each topic is a source with its own state.
        Ok(Interest { source_key: None })
    }

    fn decode(message: RawMessage, state: Vec<u8>) -> Result<Decoded, String> {
        let settings = SETTINGS.get().expect("configured first");
        // The payload is bytes, so a binary frame works too. Return an error for a bad payload: it affects only this
        // message, whereas panics lead to quarantine.
        let Payload { temperature } = serde_json::from_slice(&message.payload).map_err(|error| error.to_string())?;
        // The gateway adds `source`, and the time of arrival unless the body has a `time`.
        let body = json!({
            "type": "telemetry",
            "temperature": {"temperature": {"value": temperature, "unit": settings.unit.as_deref().unwrap_or("C")}},
        });
        let measurement = DecodedObject {
            api: "measurements".to_owned(),
            // The device is what the first wildcard of the input's topic filter matched, or else the client.
            external_id: message.wildcards.into_iter().next().unwrap_or(message.client_id),
            external_id_type: None,
            body: body.to_string(),
        };
        // The gateway stores the returned state, and passes it with the source's next message.
        Ok(Decoded { objects: vec![measurement], state })
    }
}

fn declare_commands() {
    // The gateway refuses commands to any other topic.
    commands::declare_topic("sensors/+/set");
    let range = NumberRange { min: Some(10.0), max: Some(3600.0), step: None, unit: Some("s".to_owned()) };
    commands::declare_defaults(&[Settable {
        name: "interval".to_owned(),
        kind: SettableKind::Number(range),
        at_most_once: false,
        // With `Report`, a command succeeds only when the device reports the value.
        confirmation: Confirmation::Sending,
        timeout_seconds: None,
        requires: None,
    }]);
}

impl encoding::Guest for Plugin {
    fn encode(command: Command) -> Result<Encoded, String> {
        let Some(DeviceValue::Number(seconds)) = command.value else { return Err("expected a number".to_owned()) };
        let payload = json!({"interval": seconds.round() as u32}).to_string();
        Ok(Encoded { topic: format!("sensors/{}/set", command.external_id), payload: payload.into_bytes() })
    }
}

export!(Plugin);
