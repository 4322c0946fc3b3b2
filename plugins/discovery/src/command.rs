//! How commands are written. The gateway stores writers as JSON, so that form must stay readable.

use readings::document::Kind;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::color::ColorSpace;
use crate::scale::Scale;
use crate::tasmota;
use crate::template::{Datum, Template};
use crate::wit::{
    AnnouncedCommand, AnnouncedEntity, AnnouncedValue, Announcement, Confirmation, DeviceValue, NumberRange, Settable,
    SettableKind, TimerRequest, TopicBinding, ValueTraits,
};

/// The method of a Shelly that takes the timer `toggle_after`.
pub(crate) const SHELLY_SWITCH_METHOD: &str = "Switch.Set";

/// The payload of a command.
#[derive(Serialize, Deserialize)]
pub(crate) enum CommandWriter {
    /// The payload of a button.
    Fixed(String),
    /// The payloads for on and for off.
    OnOff(String, String),
    /// The same for a switch whose device may not report it.
    Optimistic(String, String),
    /// A relay of a Tasmota that has the command `TimedPower`. The device's command topics start with `prefix`.
    TimedRelay { on: String, off: String, prefix: String, number: usize },
    /// A template for a number or a text.
    Template(String),
    /// A template for a number to convert.
    Scaled(String, Scale),
    /// A template for a colour. Its `value` is the coordinates with commas between them.
    Color(String, ColorSpace),
    /// A JSON-RPC request to a Shelly, which replies on `SOURCE/rpc`.
    Rpc { source: String, method: String, channel: u16, parameter: String },
}

impl CommandWriter {
    /// Returns the payloads for on and for off.
    fn switch_payloads(&self) -> Option<(&str, &str)> {
        match self {
            Self::OnOff(on, off) | Self::Optimistic(on, off) | Self::TimedRelay { on, off, .. } => Some((on, off)),
            Self::Fixed(_) | Self::Template(_) | Self::Scaled(..) | Self::Color(..) | Self::Rpc { .. } => None,
        }
    }

    /// Whether a device that obeys reports the very value that was set. A light shows the nearest colour that it has.
    fn can_be_confirmed(&self) -> bool {
        match self {
            Self::Optimistic(..) | Self::Color(..) => false,
            Self::Scaled(_, scale) => scale.is_exact(),
            _ => true,
        }
    }

    fn has_timer(&self) -> bool {
        match self {
            Self::TimedRelay { .. } => true,
            Self::Rpc { method, .. } => method == SHELLY_SWITCH_METHOD,
            _ => false,
        }
    }
}

impl AnnouncedEntity {
    pub(crate) fn new(value: AnnouncedValue, reads: Vec<TopicBinding>) -> Self {
        Self { value, reads, command: None }
    }

    pub(crate) fn with_command(self, topic: String, kind: SettableKind, writer: &CommandWriter) -> Self {
        let is_toggle = writer.switch_payloads().is_some_and(|(on, off)| on == off);
        let is_reported = !self.reads.is_empty() && writer.can_be_confirmed();
        let settable = Settable {
            name: self.value.name.clone(),
            kind,
            at_most_once: is_toggle,
            confirmation: if is_reported { Confirmation::Report } else { Confirmation::Sending },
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

/// Returns the traits of the announced values that have any.
#[must_use]
pub fn traits(announcement: &Announcement) -> Vec<ValueTraits> {
    announcement.entities.iter().filter_map(traits_of).collect()
}

fn traits_of(entity: &AnnouncedEntity) -> Option<ValueTraits> {
    let command = entity.command.as_ref().filter(|command| matches!(command.settable.kind, SettableKind::OnOff))?;
    let (_, writer) = parse_data(&command.data).ok()?;
    let optimistic = matches!(writer, CommandWriter::Optimistic(..));
    let timer = writer.has_timer();
    let timer_topics = match &writer {
        CommandWriter::TimedRelay { prefix, number, .. } => tasmota::timer_topics(prefix, *number).into(),
        _ => Vec::new(),
    };
    (optimistic || timer).then(|| ValueTraits {
        name: entity.value.name.clone(),
        absolute: false,
        optimistic,
        advisory_step: false,
        enabled_by: None,
        timer,
        timer_topics,
    })
}

fn parse_data(data: &str) -> Result<(String, CommandWriter), &'static str> {
    serde_json::from_str(data).map_err(|_| "the device has not announced this command")
}

/// Returns the topic and the payload of a command. `data` is that of the announced command.
///
/// # Errors
/// If the value or the timer does not fit the announcement.
pub fn encode(
    data: &str,
    id: u64,
    value: Option<&DeviceValue>,
    timer: Option<TimerRequest>,
) -> Result<(String, String), String> {
    crate::template::start_message();
    let (topic, writer) = parse_data(data)?;
    if matches!(timer, Some(TimerRequest::Start(_))) && !writer.has_timer() {
        return Err("the device has not announced a timer for this value".to_owned());
    }
    if let (Some((on, off)), Some(&DeviceValue::OnOff(is_on))) = (writer.switch_payloads(), value) {
        if let (CommandWriter::TimedRelay { prefix, number, .. }, Some(timer)) = (&writer, timer) {
            return Ok(tasmota::encode_timer(prefix, *number, is_on, timer));
        }
        return Ok((topic, if is_on { on } else { off }.to_owned()));
    }
    let payload = match (writer, value) {
        (CommandWriter::Fixed(payload), None) => payload,
        (CommandWriter::Template(source), Some(DeviceValue::Number(number))) => {
            Template::parse(&source)?.write(&Datum::number(*number))?
        }
        (CommandWriter::Template(source), Some(DeviceValue::Text(text))) => {
            Template::parse(&source)?.write(&Datum::new(Kind::String, text))?
        }
        (CommandWriter::Scaled(source, scale), Some(DeviceValue::Number(number))) => scale.render(&source, *number)?,
        (CommandWriter::Color(source, space), Some(DeviceValue::Text(color))) => {
            let variables = space.variables(color)?;
            let coordinates: Vec<_> = variables.iter().map(|(_, coordinate)| coordinate.text.as_str()).collect();
            Template::parse(&source)?.write_with(&Datum::new(Kind::String, &coordinates.join(",")), &variables)?
        }
        (CommandWriter::Rpc { source, method, channel, parameter }, Some(value)) => {
            let mut params = json!({"id": channel, parameter: to_parameter(value)});
            // Shelly has no method that cancels the timer, so the request without one stands for that.
            if let Some(TimerRequest::Start(duration_ms)) = timer {
                params["toggle_after"] = to_seconds(duration_ms);
            }
            json!({"id": id, "src": source, "method": method, "params": params}).to_string()
        }
        _ => return Err("the device has announced another kind of value".to_owned()),
    };
    Ok((topic, payload))
}

fn to_seconds(duration_ms: u32) -> serde_json::Value {
    if duration_ms.is_multiple_of(1000) { json!(duration_ms / 1000) } else { json!(f64::from(duration_ms) / 1000.0) }
}

fn to_parameter(value: &DeviceValue) -> serde_json::Value {
    match value {
        DeviceValue::OnOff(is_on) => json!(is_on),
        DeviceValue::Number(percent) => json!(percent.round() as i64),
        DeviceValue::Text(text) => json!(text),
    }
}
