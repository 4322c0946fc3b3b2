//! A codec for devices that announce themselves. `docs/reference/discovery.md#formats` describes the formats.
//!
//! The plugin keeps only compiled templates between calls. An announcement becomes a `StateReader` for each state topic and a
//! `CommandWriter` for each command, which the gateway stores and passes back. No message is a fault: an announcement
//! that cannot be used is listed with the reason, and a state that cannot be read gives a notice.

mod announcement;
mod color;
mod command;
#[cfg(target_arch = "wasm32")]
mod component;
mod homeassistant;
mod names;
mod outcome;
mod quantities;
mod scale;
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
use crate::state::{Reading, StateReader};
use crate::wit::{Announcement, Binding, StateRequest};

/// Each entity of a topic searches the payload, so this bounds the time of a call.
const MAX_STATE_BYTES: usize = 64 << 10;

/// The configured plugin: a format, with the topic levels that its announcements begin with.
#[derive(Debug)]
pub enum Discovery {
    /// Home Assistant's MQTT discovery.
    HomeAssistant {
        /// Ends in a slash.
        prefix: String,
        /// Whether a door's `contact` is on when it is open, as announced, and not when it is closed.
        is_contact_on_when_open: bool,
    },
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
        let settings = Settings::parse(settings, &["format", "prefix", "contactOnWhenOpen"])?;
        let prefix = settings.text("prefix", parse_prefix)?;
        let format = settings.text("format", |format| Ok(format.to_owned()))?;
        match format.as_deref() {
            Some("homeassistant") => Ok(Self::HomeAssistant {
                prefix: prefix.unwrap_or_else(|| "homeassistant/".to_owned()),
                is_contact_on_when_open: settings.flag("contactOnWhenOpen")?.unwrap_or(false),
            }),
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
            Self::HomeAssistant { prefix, .. } => vec![format!("{prefix}+/+/config"), format!("{prefix}+/+/+/config")],
            Self::Tasmota(prefix) => vec![format!("{prefix}+/config")],
            Self::Shelly => shelly::FILTERS.map(str::to_owned).into(),
        }
    }

    /// Returns the message on which hubs repeat the announcements that they do not retain. There is no matching
    /// "offline", which would tell them that a Home Assistant at the same broker has stopped.
    #[must_use]
    pub fn birth_message(&self) -> Option<StateRequest> {
        let Self::HomeAssistant { prefix, .. } = self else { return None };
        Some(StateRequest { topic: format!("{prefix}status"), payload: "online".to_owned() })
    }

    /// Decodes an announcement or a state.
    #[must_use]
    pub fn decode(&self, topic: &str, payload: &[u8], bindings: &[Binding]) -> Outcome {
        template::start_message();
        let mut outcome = Outcome::default();
        if let Some(announcement) = self.read_announcement(topic, payload, &mut outcome) {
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
        let bindings = homeassistant::availability::decode(topic, (&text, document.root()), bindings, &mut outcome);
        // Devices that read a topic in the same way share one evaluation.
        let groups: Vec<_> = bindings.chunk_by(|left, right| left.data == right.data).collect();
        let results =
            template::evaluate_fairly(&groups, |alike| read_state(alike, &text, document.root(), &mut outcome));
        for (alike, result) in groups.iter().zip(results) {
            if let Err(reason) = result {
                let Binding { device, name, .. } = &alike[0];
                let subject = if name.is_empty() { topic } else { &format!("{device}/{name}") };
                outcome.leave_out(subject, &reason);
            }
        }
        outcome
    }

    fn read_announcement(&self, topic: &str, payload: &[u8], outcome: &mut Outcome) -> Option<Announcement> {
        let path = topic.strip_suffix("/config")?;
        match self {
            Self::HomeAssistant { prefix, is_contact_on_when_open } => {
                let address = homeassistant::Address::parse(path.strip_prefix(prefix)?)?;
                let convert =
                    |root: Value<'_>| homeassistant::announce(address, root, *is_contact_on_when_open, outcome);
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
    let (reading, unit) = match &reader {
        StateReader::Template(source, kind) => (kind.read(source, text, root)?, kind.unit()),
        StateReader::Field(keys, kind) => (kind.read_field(keys, root)?, kind.unit()),
        StateReader::FirstOf(readers) => (state::read_first(readers, text, root)?, None),
        StateReader::Secondary(source, kind) => {
            (kind.read(source, text, root)?.filter(|reading| !matches!(reading, Reading::Unavailable)), kind.unit())
        }
        StateReader::TasmotaSensors => {
            return bindings.iter().try_for_each(|binding| tasmota::read_sensors(&binding.device, root, outcome));
        }
    };
    let Some(reading) = reading else { return Ok(()) };
    for binding in bindings {
        let name = if binding.name.is_empty() { names::AVAILABILITY } else { &binding.name };
        let reading = reading.clone().checked(name, unit, None, false);
        outcome.add(&binding.device, name, reading, unit)?;
    }
    Ok(())
}
