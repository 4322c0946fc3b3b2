//! How commands are written. The gateway stores writers as JSON, so that form must stay readable.

use readings::document::Kind;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::template::{Datum, Template};
use crate::wit::{
    AnnouncedCommand, AnnouncedEntity, AnnouncedValue, Confirmation, DeviceValue, NumberRange, Settable, SettableKind,
    TopicBinding,
};

/// The payload of a command.
#[derive(Serialize, Deserialize)]
pub(crate) enum CommandWriter {
    /// The payload of a button.
    Fixed(String),
    /// The payloads for on and for off.
    OnOff(String, String),
    /// A template for a number or a text.
    Template(String),
    /// A JSON-RPC request to a Shelly, which replies on `SOURCE/rpc`.
    Rpc { source: String, method: String, channel: u16, parameter: String },
}

impl AnnouncedEntity {
    pub(crate) fn new(value: AnnouncedValue, reads: Vec<TopicBinding>) -> Self {
        Self { value, reads, command: None }
    }

    pub(crate) fn with_command(self, topic: String, kind: SettableKind, writer: &CommandWriter) -> Self {
        let is_toggle = matches!(writer, CommandWriter::OnOff(on, off) if on == off);
        let settable = Settable {
            name: self.value.name.clone(),
            kind,
            at_most_once: is_toggle,
            confirmation: if self.reads.is_empty() { Confirmation::Sending } else { Confirmation::Report },
            timeout_seconds: None,
            requires: None,
        };
        let data = serde_json::to_string(&(&topic, writer)).expect("invariant: texts can be serialized");
        Self { command: Some(AnnouncedCommand { settable, topic, data }), ..self }
    }
}

impl SettableKind {
    pub(crate) fn whole_numbers(min: f64, max: f64, unit: Option<&str>) -> Self {
        Self::Number(NumberRange { min: Some(min), max: Some(max), step: Some(1.0), unit: unit.map(str::to_owned) })
    }
}

/// Returns the topic and the payload of a command. `data` is that of the announced command.
///
/// # Errors
/// If the value does not fit the announcement.
pub fn encode(data: &str, id: u64, value: Option<&DeviceValue>) -> Result<(String, String), String> {
    let (topic, writer) = serde_json::from_str(data).map_err(|_| "the device has not announced this command")?;
    let payload = match (writer, value) {
        (CommandWriter::Fixed(payload), None)
        | (CommandWriter::OnOff(payload, _), Some(DeviceValue::OnOff(true)))
        | (CommandWriter::OnOff(_, payload), Some(DeviceValue::OnOff(false))) => payload,
        (CommandWriter::Template(source), Some(DeviceValue::Number(number))) => {
            Template::parse(&source)?.write(&Datum::number(*number))?
        }
        (CommandWriter::Template(source), Some(DeviceValue::Text(text))) => {
            Template::parse(&source)?.write(&Datum::new(Kind::String, text))?
        }
        (CommandWriter::Rpc { source, method, channel, parameter }, Some(value)) => {
            let params = json!({"id": channel, parameter: to_parameter(value)});
            json!({"id": id, "src": source, "method": method, "params": params}).to_string()
        }
        _ => return Err("the device has announced another kind of value".to_owned()),
    };
    Ok((topic, payload))
}

fn to_parameter(value: &DeviceValue) -> serde_json::Value {
    match value {
        DeviceValue::OnOff(is_on) => json!(is_on),
        DeviceValue::Number(percent) => json!(percent.round() as i64),
        DeviceValue::Text(text) => json!(text),
    }
}
