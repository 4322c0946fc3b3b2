//! Collects the results of one message.

use std::collections::BTreeMap;

use readings::Object;
use readings::measurement::{Budget, Measurement};
use readings::no_value::is_momentary;

use crate::names::AVAILABILITY;
use crate::state::Reading;
use crate::wit::{
    AnnouncedValue, Announcement, AnnouncementDetails, DiscreteValue, EntityAvailability, NamedValue, ValueClass,
    ValueFacts,
};

/// The gateway's limit for one message.
const MAX_NOTICES: usize = 16;
const MAX_DESCRIBED_VALUES: usize = 512;
/// The default of the decoder `json`.
const MEASUREMENT_TYPE: &str = "telemetry";

/// The results of one message.
#[derive(Debug, Default)]
pub struct Outcome {
    /// What it announces.
    pub announcements: Vec<Announcement>,
    /// The classes and expiries of the announced values.
    pub facts: Vec<ValueFacts>,
    /// What else is known about the announced device and its values.
    pub details: AnnouncementDetails,
    /// The availability topics of the announced entities.
    pub availability: Vec<EntityAvailability>,
    /// The index of each binding of an availability topic, with whether the message says "available".
    pub availability_reports: Vec<(u32, bool)>,
    /// Its values, by the external id of their device.
    pub devices: BTreeMap<String, DeviceValues>,
    /// The subject and the text of each notice.
    pub notices: Vec<(String, String)>,
    /// Set if the message answers a command.
    pub reply: Option<Reply>,
    budget: Budget,
}

/// The values of one device in a message.
#[derive(Debug, Default)]
pub struct DeviceValues {
    numbers: Measurement,
    /// The on/off and text values.
    pub discrete: Vec<NamedValue>,
    /// The names for which the device has no value.
    pub unavailable: Vec<String>,
    /// Describes the values that no announcement has described.
    pub descriptions: Vec<AnnouncedValue>,
    /// The classes of those values.
    pub facts: Vec<ValueFacts>,
}

/// A device's answer to a command.
#[derive(Debug)]
pub struct Reply {
    /// The external id of the device.
    pub device: String,
    /// The id of the command.
    pub id: u64,
    /// Why the device refused the command.
    pub failure: Option<String>,
}

impl Outcome {
    /// An on/off value also becomes the number 1 or 0, because outputs get only measurements. The availability does
    /// not, because a measurement is a sign of life.
    pub(crate) fn add(&mut self, device: &str, name: &str, reading: Reading, unit: Option<&str>) -> Result<(), String> {
        let (discrete, number) = match reading {
            Reading::OnOff(is_on) => {
                let number = (name != AVAILABILITY).then(|| u8::from(is_on).to_string());
                (Some(DiscreteValue::OnOff(is_on)), number)
            }
            Reading::Text(text) => (Some(DiscreteValue::Text(text)), None),
            Reading::Number(json) => (None, Some(json)),
            Reading::Unavailable => {
                self.add_unavailable(device, name);
                return Ok(());
            }
            Reading::Fault(reason) => {
                self.leave_out(&format!("{device}/{name}"), &reason);
                self.add_unavailable(device, name);
                return Ok(());
            }
        };
        let values = self.devices.entry(device.to_owned()).or_default();
        values.discrete.extend(discrete.map(|value| NamedValue { name: name.to_owned(), value }));
        let Some(number) = number else { return Ok(()) };
        if values.numbers.is_empty() {
            self.budget.count_object(device.len())?;
        }
        let names = name.split_once('.').unwrap_or((name, name));
        values.numbers.add(names, &number, unit, &mut self.budget)
    }

    fn add_unavailable(&mut self, device: &str, name: &str) {
        if name != AVAILABILITY && !is_momentary(name) {
            self.devices.entry(device.to_owned()).or_default().unavailable.push(name.to_owned());
        }
    }

    pub(crate) fn add_described(
        &mut self,
        device: &str,
        value: AnnouncedValue,
        class: Option<ValueClass>,
        reading: Reading,
    ) -> Result<(), String> {
        let DeviceValues { descriptions, facts, .. } = self.devices.entry(device.to_owned()).or_default();
        if descriptions.len() == MAX_DESCRIBED_VALUES {
            return Err(format!("only its first {MAX_DESCRIBED_VALUES} values are read"));
        }
        let name = value.name.clone();
        let unit = value.unit.clone();
        descriptions.push(value);
        if class.is_some() {
            facts.push(ValueFacts { name: name.clone(), class, max_age_seconds: None });
        }
        self.add(device, &name, reading, unit.as_deref())
    }

    /// Reports that a value or a topic cannot be read.
    pub(crate) fn leave_out(&mut self, subject: &str, reason: &str) {
        let text = format!("`{subject}` is left out: {reason}");
        let notice = (format!("state:{subject}"), text);
        if self.notices.len() < MAX_NOTICES && !self.notices.contains(&notice) {
            self.notices.push(notice);
        }
    }
}

impl DeviceValues {
    /// Returns the numbers as a measurement, if there are any.
    #[must_use]
    pub fn measurement(&self, device: String) -> Option<Object> {
        (!self.numbers.is_empty()).then(|| self.numbers.finish(device, MEASUREMENT_TYPE, None))
    }
}
