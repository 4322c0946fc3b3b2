//! The values that a rule reads, and how rules name and compare values.

use std::fmt;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use tidegate_base::json::InvalidInput;
use tidegate_base::units::Conversion;
use tidegate_csv::Series;
use tidegate_plugin::DeviceValue;

use super::fields::{RuleSpec, ValueSpec, parse_duration, refuse_combination};

/// The name of a rule, device, value or alias.
pub type Name = Arc<str>;

/// For `#[serde(with)]`, because serde is built without support for `Arc`.
pub(crate) mod name_as_text {
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(name: &str, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(name)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<super::Name, D::Error> {
        String::deserialize(deserializer).map(Into::into)
    }
}

/// Stands for the device of a rule's instance.
pub(crate) const WILDCARD: &str = "*";
const MAX_VALUES: usize = 64;
const MAX_ALIAS_BYTES: usize = 64;
const MAX_NAME_BYTES: usize = 512;

/// A value of a device.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ValueRef {
    /// An address, or `*` for the device of the rule's instance.
    #[serde(with = "name_as_text")]
    pub device: Name,
    /// The name within that device.
    #[serde(with = "name_as_text")]
    pub value: Name,
}

impl ValueRef {
    /// Shortens a name such as `power.power` to `power`, as devices show it.
    pub fn new(device: &str, value: &str) -> Self {
        let halves = value.split_once('.').filter(|(fragment, series)| fragment == series);
        Self { device: device.into(), value: halves.map_or(value, |(fragment, _)| fragment).into() }
    }

    /// See [`Series::proposal`].
    pub fn proposed_for(series: &Series, device: Option<&str>) -> Option<Self> {
        series.proposal(device).map(|(device, value)| Self::new(&device, &value))
    }

    /// Parses `DEVICE/VALUE`, or only the value's name if the device is given separately.
    pub(super) fn parse(field: &str, text: &str, device: Option<&str>) -> Result<Self, InvalidInput> {
        let Some((device, value)) = device.map(|device| (device, text)).or_else(|| text.rsplit_once('/')) else {
            return Err(InvalidInput::new(field, "must be DEVICE/VALUE, such as \"inside/temperature\""));
        };
        check_address_part(field, device)?;
        check_address_part(field, value)?;
        if value == WILDCARD {
            return Err(InvalidInput::new(field, "must name one value; `*` stands only for a device"));
        }
        Ok(Self::new(device, value))
    }

    /// Whether the device is `*`, and so differs for each instance of the rule.
    pub fn is_wildcard(&self) -> bool {
        &*self.device == WILDCARD
    }

    /// Replaces `*` with the device of an instance.
    pub(crate) fn for_instance(&self, instance: &Name) -> Self {
        let device = if self.is_wildcard() { instance } else { &self.device };
        Self { device: device.clone(), value: self.value.clone() }
    }
}

impl fmt::Display for ValueRef {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.device, self.value)
    }
}

pub(super) fn check_address_part(field: &str, name: &str) -> Result<(), InvalidInput> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.contains(char::is_control) {
        let reason = format!("must have names of 1 to {MAX_NAME_BYTES} bytes without control characters");
        return Err(InvalidInput::new(field, reason));
    }
    if name != WILDCARD && name.contains(WILDCARD) {
        return Err(InvalidInput::new(field, "cannot have `*` in a name; use it alone, as in \"*/battery\""));
    }
    Ok(())
}

pub(crate) fn is_off(value: &DeviceValue) -> bool {
    value.as_on_off() == Some(false)
}

/// Returns a value in another unit, or `None` if it is a number that cannot be converted.
pub(crate) fn convert(value: &DeviceValue, from: Option<&str>, to: Option<&str>) -> Option<DeviceValue> {
    match (Conversion::between(from.unwrap_or_default(), to.unwrap_or_default()), value) {
        (Conversion::Impossible, DeviceValue::Number(_)) => None,
        (conversion, DeviceValue::Number(number)) => Some(DeviceValue::Number(conversion.apply(*number))),
        _ => Some(value.clone()),
    }
}

/// The unit of one value.
#[derive(Debug)]
pub(crate) struct ValueUnit {
    /// With `*`, it also covers the value of that name on the devices that the rule names, which are instances too.
    pub(crate) address: ValueRef,
    pub(super) unit: OnceLock<Name>,
    /// Whether the definition gives no unit.
    pub(super) is_open: bool,
    /// Whether the rule reads the value. A report of a value that it only sets fixes no unit.
    pub(super) is_read: bool,
}

/// What an alias gives of a value's readings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Derivation {
    Latest,
    Rate { window_ms: i64 },
    DailyIncrease,
    DailyIntegral,
}

/// An entry of a rule's `values`.
#[derive(Debug, PartialEq)]
pub(crate) struct ValueSource {
    pub(crate) alias: Name,
    pub(crate) address: ValueRef,
    pub(crate) max_age_ms: Option<i64>,
    pub(crate) derivation: Derivation,
}

impl ValueSource {
    pub(super) fn parse_all(spec: &RuleSpec) -> Result<Vec<Self>, InvalidInput> {
        if spec.values.len() > MAX_VALUES {
            return Err(InvalidInput::new("values", format!("must have at most {MAX_VALUES} entries")));
        }
        let max_age_ms = parse_duration("maxAge", &spec.max_age)?;
        let mut sources = Vec::with_capacity(spec.values.len());
        for (alias, value) in &spec.values {
            sources.push(Self::parse(alias, value, max_age_ms).map_err(|error| error.within(alias).within("values"))?);
        }
        Ok(sources)
    }

    fn parse(alias: &str, spec: &ValueSpec, max_age_ms: Option<i64>) -> Result<Self, InvalidInput> {
        check_alias(alias)?;
        let table = match spec {
            ValueSpec::Table(table) => table,
            ValueSpec::Address(text) => {
                let address = ValueRef::parse("", text, None)?;
                return Ok(Self { alias: alias.into(), address, max_age_ms, derivation: Derivation::Latest });
            }
        };
        let derivations = [
            ("rate", table.rate.is_some()),
            ("increase", table.increase.is_some()),
            ("integrate", table.integrate.is_some()),
        ];
        refuse_combination(&derivations, "use a second alias")?;
        let derivation = match parse_duration("rate", &table.rate)? {
            Some(window_ms) => Derivation::Rate { window_ms },
            None if table.increase.is_some() => Derivation::DailyIncrease,
            None if table.integrate.is_some() => Derivation::DailyIntegral,
            None => Derivation::Latest,
        };
        let address = ValueRef::parse("value", &table.value, table.device.as_deref())?;
        Ok(Self {
            alias: alias.into(),
            address,
            max_age_ms: parse_duration("maxAge", &table.max_age)?.or(max_age_ms),
            derivation,
        })
    }

    pub(crate) fn is_daily(&self) -> bool {
        matches!(self.derivation, Derivation::DailyIncrease | Derivation::DailyIntegral)
    }
}

pub(super) fn is_identifier_char(char: char) -> bool {
    char.is_ascii_alphanumeric() || char == '_'
}

pub(super) fn is_identifier(text: &str) -> bool {
    text.starts_with(|first: char| !first.is_ascii_digit()) && text.chars().all(is_identifier_char)
}

fn check_alias(alias: &str) -> Result<(), InvalidInput> {
    if alias == "device" {
        return Err(InvalidInput::new("", "is taken by the placeholder {device}; choose another alias"));
    }
    if !is_identifier(alias) || alias.len() > MAX_ALIAS_BYTES {
        let reason = format!("must be an alias of up to {MAX_ALIAS_BYTES} ASCII letters, digits and '_', such as t_1");
        return Err(InvalidInput::new("", reason));
    }
    Ok(())
}
