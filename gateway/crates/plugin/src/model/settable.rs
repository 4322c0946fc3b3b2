//! What a decoder declares about commands. See `commands` in `wit/plugin.wit`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::text::shorten;

use super::device_value::DeviceValue;

const MAX_VALUES: usize = 64;
const MAX_CHOICES: usize = 64;
pub(crate) const MAX_TEXT_BYTES: usize = 255;
/// The limit on the memory of one device's list.
const MAX_LIST_BYTES: usize = 32 << 10;
const MAX_SHOWN_CHARS: usize = 64;

/// A value that can be set.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Settable {
    /// The name under which the device reports the value.
    pub name: String,
    /// What it can be set to.
    #[serde(flatten)]
    pub kind: SettableKind,
    /// Whether a command must not be sent again. Always true for a button.
    pub at_most_once: bool,
    /// What makes a command successful.
    pub confirmation: Confirmation,
    /// The default time until a command fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_seconds: Option<u32>,
    /// Only devices that have a value of this name offer it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requires: Option<String>,
    /// Whether the device can switch this on/off value back by itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_timer: bool,
    /// Whether the device does not report this on/off value, so that "on" may start an action.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_optimistic: bool,
    /// Whether "on" must not be sent again or late, as for unlocking a door.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_on_at_most_once: bool,
    /// Whether numbers between the steps are accepted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_step_advisory: bool,
    /// The on/off value that must be on for this value to have an effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled_by: Option<String>,
}

/// What a value can be set to.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
pub enum SettableKind {
    /// On or off.
    OnOff,
    /// A number.
    Number {
        /// The lowest number.
        #[serde(skip_serializing_if = "Option::is_none")]
        min: Option<f64>,
        /// The highest number.
        #[serde(skip_serializing_if = "Option::is_none")]
        max: Option<f64>,
        /// The device's resolution.
        #[serde(skip_serializing_if = "Option::is_none")]
        step: Option<f64>,
        /// The unit to show.
        #[serde(skip_serializing_if = "Option::is_none")]
        unit: Option<String>,
    },
    /// One of several texts.
    Choice {
        /// Never empty.
        choices: Vec<String>,
    },
    /// Any text.
    Text,
    /// An action without a value.
    Button,
}

/// Validation refuses NaN.
impl Eq for SettableKind {}

/// What makes a command successful.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Confirmation {
    /// The device reports the value, or the decoder acknowledges the command.
    Report,
    /// The decoder acknowledges the command.
    Acknowledgement,
    /// The command has been sent.
    Sending,
}

/// What a decoder declares while it is configured.
#[derive(Clone, Default, Debug)]
pub(crate) struct CommandSupport {
    pub(crate) topics: Vec<String>,
    pub(crate) defaults: Vec<Settable>,
    pub(crate) announcement_filters: Vec<String>,
    pub(crate) secret_settings: Vec<String>,
    /// Its topic and payload.
    pub(crate) birth_message: Option<(String, String)>,
}

/// What one device can set.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct SettableDeclaration {
    /// The external id of the device. Only its length has been validated.
    pub external_id: String,
    /// The type of that id, unless it is the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external_id_type: Option<String>,
    /// The values that can be set. Absent for the decoder's defaults.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Vec<serde_json::Map<String, serde_json::Value>>>")]
    pub values: Option<Vec<Settable>>,
    /// What the decoder needs in order to address the device.
    pub context: String,
}

/// The result of a command, as a decoder has found it in a message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct CommandAcknowledgement {
    /// The external id of the device. Only its length has been validated.
    pub external_id: String,
    /// The type of that id, unless it is the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external_id_type: Option<String>,
    /// The id of the command.
    pub id: u64,
    /// The reason, if the command has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

impl Settable {
    /// A value that is confirmed by a report, and has no other traits.
    #[must_use]
    pub fn new(name: String, kind: SettableKind) -> Self {
        Self {
            name,
            at_most_once: kind == SettableKind::Button,
            kind,
            confirmation: Confirmation::Report,
            timeout_seconds: None,
            requires: None,
            has_timer: false,
            is_optimistic: false,
            is_on_at_most_once: false,
            is_step_advisory: false,
            enabled_by: None,
        }
    }

    /// Whether a command for `value` must not be sent again. A button's command has no value.
    #[must_use]
    pub fn is_at_most_once_for(&self, value: Option<&DeviceValue>) -> bool {
        let is_on = matches!(value, Some(DeviceValue::OnOff(true)));
        self.at_most_once || (is_on && (self.is_optimistic || self.is_on_at_most_once))
    }

    pub(crate) fn has_step(&self) -> bool {
        matches!(self.kind, SettableKind::Number { step: Some(_), .. })
    }

    pub(crate) fn with_advisory_step(self) -> Self {
        Self { is_step_advisory: self.has_step(), ..self }
    }

    /// Validates the values of one device. The error says what the decoder has to change.
    pub(crate) fn check_list(values: &[Self]) -> Result<(), String> {
        if values.len() > MAX_VALUES {
            return Err(format!("a device can have at most {MAX_VALUES} settable values"));
        }
        for (index, value) in values.iter().enumerate() {
            let invalid = |reason| format!("the settable value {:?} {reason}", shorten(&value.name, MAX_SHOWN_CHARS));
            value.check(MAX_CHOICES).map_err(invalid)?;
            if values[..index].iter().any(|earlier| earlier.name == value.name) {
                return Err(invalid("is declared twice".to_owned()));
            }
        }
        if values.iter().map(Self::bytes).sum::<usize>() > MAX_LIST_BYTES {
            return Err(format!("the settable values of a device can take at most {MAX_LIST_BYTES} bytes"));
        }
        Ok(())
    }

    /// Validates one value. The error continues a sentence that names it.
    pub fn check(&self, max_choices: usize) -> Result<(), String> {
        if self.name.is_empty() {
            return Err("needs a name".to_owned());
        }
        if self.texts().any(|text| text.len() > MAX_TEXT_BYTES) {
            return Err(format!("has a name, unit or choice of more than {MAX_TEXT_BYTES} bytes"));
        }
        if self.timeout_seconds == Some(0) {
            return Err("needs a timeout of at least one second".to_owned());
        }
        match &self.kind {
            SettableKind::Number { min, max, step, .. } => check_range(*min, *max, *step).map_err(str::to_owned),
            SettableKind::Choice { choices } if !(1..=max_choices).contains(&choices.len()) => {
                Err(format!("needs 1 to {max_choices} choices"))
            }
            _ => Ok(()),
        }
    }

    fn texts(&self) -> impl Iterator<Item = &String> {
        let of_kind = match &self.kind {
            SettableKind::Number { unit, .. } => unit.as_slice(),
            SettableKind::Choice { choices } => choices.as_slice(),
            SettableKind::OnOff | SettableKind::Text | SettableKind::Button => &[],
        };
        of_kind.iter().chain([&self.name]).chain(&self.requires).chain(&self.enabled_by)
    }

    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + text_bytes(self.texts())
    }
}

impl SettableDeclaration {
    /// An estimate of the memory in use.
    pub(crate) fn bytes(&self) -> usize {
        let value_bytes: usize = self.values.iter().flatten().map(Settable::bytes).sum();
        value_bytes + text_bytes(self.external_id_type.iter().chain([&self.external_id, &self.context]))
    }
}

impl CommandAcknowledgement {
    /// An estimate of the memory in use.
    pub(crate) fn bytes(&self) -> usize {
        text_bytes(self.external_id_type.iter().chain([&self.external_id]).chain(&self.failure))
    }
}

pub(crate) fn text_bytes<'a>(texts: impl Iterator<Item = &'a String>) -> usize {
    texts.map(|text| size_of::<String>() + text.len()).sum()
}

fn check_range(min: Option<f64>, max: Option<f64>, step: Option<f64>) -> Result<(), &'static str> {
    if ![min, max, step].into_iter().flatten().all(f64::is_finite) {
        return Err("needs finite numbers for min, max and step");
    }
    if min.zip(max).is_some_and(|(min, max)| min > max) {
        return Err("has a min above its max");
    }
    if step.is_some_and(|step| step <= 0.0) {
        return Err("needs a step above 0");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn settable(name: &str, kind: SettableKind) -> Settable {
        Settable::new(name.into(), kind)
    }

    fn number(min: f64, max: f64, step: f64) -> Settable {
        settable("a", SettableKind::Number { min: Some(min), max: Some(max), step: Some(step), unit: None })
    }

    fn choices(values: usize, choices: usize, bytes: usize) -> Vec<Settable> {
        let kind = SettableKind::Choice { choices: vec!["x".repeat(bytes); choices] };
        (0..values).map(|index| settable(&index.to_string(), kind.clone())).collect()
    }

    #[test]
    fn lists_at_the_limits_are_valid_and_survive_storage() {
        for values in [choices(64, 8, 10), choices(1, 64, 255), vec![number(1.0, 1.0, 0.5)]] {
            assert_eq!(Settable::check_list(&values), Ok(()));
            let stored = serde_json::to_string(&values).unwrap();
            assert_eq!(serde_json::from_str::<Vec<Settable>>(&stored).unwrap(), values);
        }
    }

    #[test]
    fn invalid_lists_are_refused_with_the_reason() {
        for (values, expected) in [
            (choices(65, 1, 1), "at most 64 settable values"),
            (choices(1, 65, 1), "\"0\" needs 1 to 64 choices"),
            (choices(1, 0, 1), "needs 1 to 64 choices"),
            (choices(1, 1, 256), "more than 255 bytes"),
            (choices(2, 64, 255), "at most 32768 bytes"),
            (vec![settable("", SettableKind::Text)], "needs a name"),
            (vec![settable("a", SettableKind::Text); 2], "declared twice"),
            (vec![Settable { timeout_seconds: Some(0), ..settable("a", SettableKind::Text) }], "one second"),
            (vec![number(f64::NAN, 1.0, 1.0)], "finite"),
            (vec![number(2.0, 1.0, 1.0)], "min above its max"),
            (vec![number(0.0, 1.0, 0.0)], "step above 0"),
        ] {
            let reason = Settable::check_list(&values).unwrap_err();
            assert!(reason.contains(expected), "{reason}");
        }
    }
}
