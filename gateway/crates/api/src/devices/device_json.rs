//! A device and its values in responses.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::reading::{MAX_AHEAD_MS, Quality};
use tidegate_base::time::timestamps::format_ms;
use tidegate_core::current_values::{CurrentValue, ValueData};
use tidegate_core::devices::descriptions::ValueDescription;
use tidegate_core::devices::status::DeviceStatus;
use tidegate_core::range_counts::RangeCount;
use tidegate_input::AnnouncedDetails;
use tidegate_input::command::ShownSettable;
use tidegate_plugin::{DeviceValue, SettableKind, UnusableEntity};
use tidegate_server::http::open_enum::OpenEnum;

use super::desired_values::DesiredValue;

/// A device with its current values.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Device {
    /// The address: an external ID that means only this device, or else `id:` and the `objectId`.
    pub id: String,
    /// The ID of the managed object.
    pub object_id: String,
    /// What users call the device. It is not unique.
    pub name: Option<String>,
    /// Where the device is, from its settings or its announcement.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub area: Option<String>,
    /// Present if its settings hide it from the console's first page.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(extend("const" = true))]
    pub hidden: bool,
    /// True while a Cumulocity MQTT client that has acted as the device is connected. Otherwise its reported or
    /// monitored availability, or null if it has neither.
    pub online: Option<bool>,
    /// The time of the last message of a monitored device. Otherwise the time of the newest value or event that the
    /// caller may read.
    pub last_seen: Option<String>,
    /// The newest reading of each value, by `FRAGMENT.SERIES`, or by one word if both are equal. Absent if the caller
    /// may not read the measurements.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub values: Option<BTreeMap<String, LatestValue>>,
    /// Values that would have the same name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ambiguous_values: Vec<AmbiguousValue>,
    /// The readings that a value's `min` or `max` has left out since the gateway started, by name. Absent if there are
    /// none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub out_of_range: BTreeMap<String, OutOfRange>,
    /// The values that can be set, by name. Absent if there are none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settable: BTreeMap<String, SettableValue>,
    /// What rules and pending commands ask for, by name. Absent in a list, and if the caller may not read commands.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub desired: BTreeMap<String, DesiredValue>,
    /// Present if `desired` lacks the values of rules, because the rules are busy or still loading.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(extend("const" = true))]
    pub desired_incomplete: bool,
    /// The name of the product.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    /// The company that makes the product.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub manufacturer: Option<String>,
    /// How to show the values, by name. What the device has announced, with the user's settings laid over it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub descriptions: BTreeMap<String, ValueDescription>,
    /// Up to 20 entities that the device has announced, but that cannot be used. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unusable: Vec<UnusableEntity>,
}

/// The values that a device has reported together.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct ValueReport {
    /// The address of the device.
    pub id: String,
    object_id: String,
    /// By name.
    pub values: BTreeMap<String, LatestValue>,
    /// Values that would have the same name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ambiguous_values: Vec<AmbiguousValue>,
    /// The names for which the source has said that it has no value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unavailable: Vec<String>,
}

/// The readings of a value that were left out.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct OutOfRange {
    /// How many there were.
    pub count: u64,
    /// The last one.
    pub value: f64,
    /// When that was measured.
    pub time: String,
}

/// The newest good reading of a value.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DeviceValue")]
pub struct LatestValue {
    /// A number, on or off, or a text.
    #[schemars(with = "DeviceValue")]
    pub value: ValueData,
    /// Absent if the value has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub unit: String,
    /// When it was measured.
    pub time: String,
    /// Present if `time` is an estimate, because the reading's own time was steadily off by more than a minute. It is
    /// negative for a slow clock, and for readings that really are that old. The live stream leaves it out.
    #[serde(rename = "clockErrorSeconds", skip_serializing_if = "Option::is_none")]
    pub clock_error_seconds: Option<i64>,
    /// Present if the value comes from a retained state, and so may be much older than `time`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(extend("const" = true))]
    pub retained: bool,
    /// Absent while the reading holds. It is `stale` beyond its `maxAge`, if the device stays offline, or if a regular
    /// sensor has stopped reporting. It is `unavailable` if the source has since had no value, or one out of range.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quality: Option<OpenEnum<Quality>>,
}

/// A value that shares its name with another, because of a dot in its fragment or series.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct AmbiguousValue {
    /// The measurement's top-level field.
    pub fragment: String,
    /// The field within the fragment.
    pub series: String,
    /// The newest reading.
    #[serde(flatten)]
    pub latest: LatestValue,
}

/// What a value can be set to.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SettableValue {
    /// What the device takes.
    pub kind: OpenEnum<SettableValueKind>,
    /// The input that sends the commands.
    input: String,
    /// The lowest number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min: Option<f64>,
    /// The highest number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<f64>,
    /// The device's resolution.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<f64>,
    /// The unit of the limits and the step, and the default unit of a request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unit: Option<String>,
    /// The unit that the device takes, if it is another. Requests are converted to it.
    #[serde(rename = "deviceUnit", skip_serializing_if = "Option::is_none")]
    device_unit: Option<String>,
    /// The texts of a `choice`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub choices: Vec<String>,
}

/// The kind of a value that can be set.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum SettableValueKind {
    /// On or off.
    Boolean,
    /// A number.
    Number,
    /// One of several texts.
    Choice,
    /// Any text.
    Text,
    /// An action without a value.
    Button,
}

impl Device {
    pub(super) fn new(status: DeviceStatus, settables: &[ShownSettable], announced: AnnouncedDetails) -> Self {
        let (values, ambiguous_values) = status.values.as_deref().map(group_by_name).unzip();
        Self {
            id: status.address,
            object_id: status.id.to_string(),
            name: status.name,
            area: status.description.area.or(announced.area),
            hidden: status.description.is_hidden,
            online: status.online,
            last_seen: status.last_seen_ms.map(format_ms),
            values,
            ambiguous_values: ambiguous_values.unwrap_or_default(),
            out_of_range: status.out_of_range.into_iter().map(|(name, count)| (name, count.into())).collect(),
            settable: settables
                .iter()
                .map(|shown| (shown.route.settable.name.clone(), SettableValue::new(shown)))
                .collect(),
            desired: BTreeMap::new(),
            desired_incomplete: false,
            model: status.description.model,
            manufacturer: status.description.manufacturer,
            descriptions: status.description.values,
            unusable: announced.unusable,
        }
    }
}

impl ValueReport {
    pub(crate) fn new(address: String, device: u64, reported: &[CurrentValue], unavailable: Vec<String>) -> Self {
        let (values, ambiguous_values) = group_by_name(reported);
        Self { id: address, object_id: device.to_string(), values, ambiguous_values, unavailable }
    }
}

impl From<RangeCount> for OutOfRange {
    fn from(count: RangeCount) -> Self {
        Self { count: count.rejected, value: count.last_number, time: format_ms(count.last_time_ms) }
    }
}

impl LatestValue {
    fn new(value: &CurrentValue) -> Self {
        Self {
            value: value.data.clone(),
            unit: value.unit.clone(),
            time: format_ms(value.time_ms),
            clock_error_seconds: (value.clock_error_ms.abs() > MAX_AHEAD_MS).then_some(value.clock_error_ms / 1000),
            retained: value.is_retained,
            quality: (value.quality != Quality::Good).then(|| value.quality.into()),
        }
    }
}

impl SettableValue {
    fn new(ShownSettable { route, device_unit }: &ShownSettable) -> Self {
        let of_kind = |kind: SettableValueKind| Self {
            kind: kind.into(),
            input: route.input_name().to_string(),
            min: None,
            max: None,
            step: None,
            unit: None,
            device_unit: device_unit.clone(),
            choices: Vec::new(),
        };
        match route.settable.kind.clone() {
            SettableKind::OnOff => of_kind(SettableValueKind::Boolean),
            SettableKind::Number { min, max, step, unit } => {
                Self { min, max, step, unit, ..of_kind(SettableValueKind::Number) }
            }
            SettableKind::Choice { choices } => Self { choices, ..of_kind(SettableValueKind::Choice) },
            SettableKind::Text => of_kind(SettableValueKind::Text),
            SettableKind::Button => of_kind(SettableValueKind::Button),
        }
    }
}

/// Returns the values whose names are unique, and the others.
fn group_by_name(found: &[CurrentValue]) -> (BTreeMap<String, LatestValue>, Vec<AmbiguousValue>) {
    let mut by_name: BTreeMap<String, Vec<&CurrentValue>> = BTreeMap::new();
    for value in found {
        by_name.entry(value.name().to_string()).or_default().push(value);
    }
    let mut unique = BTreeMap::new();
    let mut ambiguous = Vec::new();
    for (name, candidates) in by_name {
        if let [value] = candidates[..] {
            unique.insert(name, LatestValue::new(value));
            continue;
        }
        for value in candidates {
            ambiguous.push(AmbiguousValue {
                fragment: value.fragment.clone(),
                series: value.series.clone(),
                latest: LatestValue::new(value),
            });
        }
    }
    (unique, ambiguous)
}
