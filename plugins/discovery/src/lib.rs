//! A codec for devices that announce themselves. `docs/reference/discovery.md#formats` describes the formats.
//!
//! The plugin keeps nothing between calls. An announcement becomes a `StateReader` for each state topic and a
//! `CommandWriter` for each command, which the gateway stores and passes back. No message is a fault: an announcement
//! that cannot be used is listed with the reason, and a state that cannot be read gives a notice.

mod announcement;
mod command;
#[cfg(target_arch = "wasm32")]
mod component;
mod homeassistant;
mod names;
mod outcome;
mod quantities;
mod shelly;
mod state;
mod tasmota;
mod template;
pub mod wit;

use readings::document::{Document, Value};
use readings::settings::Settings;
use readings::text;

pub use crate::command::{encode, traits};
pub use crate::outcome::{DeviceValues, Outcome, Reply};
use crate::state::StateReader;
use crate::wit::{Announcement, Binding, ValueFacts};

/// Each entity of a topic searches the payload, so this bounds the time of a call.
const MAX_STATE_BYTES: usize = 64 << 10;

/// The configured plugin: a format, with the topic levels that its announcements begin with.
#[derive(Debug)]
pub enum Discovery {
    /// Home Assistant's MQTT discovery.
    HomeAssistant(String),
    /// Tasmota's own format.
    Tasmota(String),
    /// Shelly devices of all generations.
    Shelly,
}

impl Discovery {
    /// Parses the settings.
    ///
    /// # Errors
    /// Names the invalid field.
    pub fn parse(settings: &str) -> Result<Self, String> {
        let settings = Settings::parse(settings, &["format", "prefix"])?;
        let prefix = settings.text("prefix", parse_prefix)?;
        let format = settings.text("format", |format| Ok(format.to_owned()))?;
        match format.as_deref() {
            Some("homeassistant") => Ok(Self::HomeAssistant(prefix.unwrap_or_else(|| "homeassistant/".to_owned()))),
            Some("tasmota") => Ok(Self::Tasmota(prefix.unwrap_or_else(|| "tasmota/discovery/".to_owned()))),
            Some("shelly") if prefix.is_none() => Ok(Self::Shelly),
            Some("shelly") => Err("prefix: remove it, because each Shelly has its own".to_owned()),
            _ => Err("format: must be homeassistant, tasmota or shelly".to_owned()),
        }
    }

    /// Returns the topic filters on which announcements arrive.
    #[must_use]
    pub fn filters(&self) -> Vec<String> {
        match self {
            Self::HomeAssistant(prefix) => vec![format!("{prefix}+/+/config"), format!("{prefix}+/+/+/config")],
            Self::Tasmota(prefix) => vec![format!("{prefix}+/config")],
            Self::Shelly => shelly::FILTERS.map(str::to_owned).into(),
        }
    }

    /// Decodes an announcement or a state.
    #[must_use]
    pub fn decode(&self, topic: &str, payload: &[u8], bindings: &[Binding]) -> Outcome {
        let mut outcome = Outcome::default();
        if let Some(announcement) = self.read_announcement(topic, payload, &mut outcome.facts) {
            outcome.announcements.push(announcement);
            return outcome;
        }
        if payload.len() > MAX_STATE_BYTES {
            outcome.leave_out(topic, &format!("the payload has more than {} KiB", MAX_STATE_BYTES >> 10));
            return outcome;
        }
        let text = text::from_payload(payload);
        let document = Document::parse_tolerantly(&text).unwrap_or_else(|_| Document::unquoted(&text));
        if matches!(self, Self::Shelly) {
            shelly::decode(topic, document.root(), !bindings.is_empty(), &mut outcome);
            return outcome;
        }
        // All devices behind a hub read its availability in the same way, so it is evaluated once.
        for alike in bindings.chunk_by(|left, right| left.data == right.data) {
            if let Err(reason) = read_state(alike, &text, document.root(), &mut outcome) {
                let Binding { device, name, .. } = &alike[0];
                let subject = if name.is_empty() { topic } else { &format!("{device}/{name}") };
                outcome.leave_out(subject, &reason);
            }
        }
        outcome
    }

    fn read_announcement(&self, topic: &str, payload: &[u8], facts: &mut Vec<ValueFacts>) -> Option<Announcement> {
        let path = topic.strip_suffix("/config")?;
        match self {
            Self::HomeAssistant(prefix) => {
                let address = homeassistant::Address::parse(path.strip_prefix(prefix)?)?;
                let convert = |root: Value<'_>| homeassistant::announce(address, root, facts);
                Some(Announcement::read(topic, address.object, payload, convert))
            }
            Self::Tasmota(prefix) => {
                let mac = path.strip_prefix(prefix).filter(|mac| !mac.contains('/'))?;
                Some(Announcement::read(topic, mac, payload, |root| tasmota::announce(path, mac, root)))
            }
            Self::Shelly => None,
        }
    }
}

fn parse_prefix(text: &str) -> Result<String, String> {
    let levels = text.trim_end_matches('/');
    if levels.is_empty() || levels.contains(['+', '#']) {
        return Err("must be the first levels of a topic, without wildcards".to_owned());
    }
    Ok(format!("{levels}/"))
}

/// The bindings have the same `data`.
fn read_state(bindings: &[Binding], text: &str, root: Value<'_>, outcome: &mut Outcome) -> Result<(), String> {
    let reader = serde_json::from_str(&bindings[0].data).map_err(|_| "another plugin has read its announcement")?;
    let (kind, datum) = match reader {
        StateReader::Template(source, kind) => (kind, template::Template::parse(&source)?.read(text, root)?),
        StateReader::Field(keys, kind) => (kind, state::find_field(&keys, root)),
        StateReader::TasmotaSensors => {
            return bindings.iter().try_for_each(|binding| tasmota::read_sensors(&binding.device, root, outcome));
        }
    };
    let Some(datum) = datum else { return Ok(()) };
    let Some(reading) = kind.interpret(&datum)? else { return Ok(()) };
    for binding in bindings {
        let name = if binding.name.is_empty() { names::AVAILABILITY } else { &binding.name };
        let reading = reading.clone().checked(name, kind.unit(), None, false);
        outcome.add(&binding.device, name, reading, kind.unit())?;
    }
    Ok(())
}
