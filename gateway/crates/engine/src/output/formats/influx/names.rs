//! The names under which the gateway's values appear in InfluxDB, without the escapes of line protocol.
//!
//! The protocol cannot express a line break in a name, and InfluxDB's parsers disagree about backslashes in names. Such
//! characters are percent-encoded.

use std::borrow::Cow;
use std::fmt::Write as _;

use tidegate_base::json::MAX_NAME_CHARS;

use crate::state_message::STATES_FRAGMENT;

/// The measurement of events.
pub const EVENTS: &str = "events";
/// The strings of an event that become fields.
pub const EVENT_FIELDS: [&str; 1] = ["text"];
/// The measurement of alarms.
pub const ALARMS: &str = "alarms";
/// The strings of an alarm that become fields.
pub const ALARM_FIELDS: [&str; 3] = ["text", "severity", "status"];
/// The measurement of on/off values, texts and availability.
pub const STATES_MEASUREMENT: &str = STATES_FRAGMENT;
/// The tag with a device's external id.
pub const DEVICE_TAG: &str = "device";
/// The tag with the type of a measurement, event or alarm.
pub const TYPE_TAG: &str = "type";
/// The tag with the name of a state.
pub const VALUE_NAME_TAG: &str = "value_name";
/// The tag that numbers further points with the same time, from 2.
pub const PART_TAG: &str = "tidegate_part";

/// A fragment with one of these names could give the fields of events or alarms another type, and block them.
const RESERVED_MEASUREMENTS: [&str; 2] = [EVENTS, ALARMS];
/// InfluxDB's own columns, and our tags.
const RESERVED_FIELDS: [&str; 6] = ["time", "_time", "_field", "_measurement", DEVICE_TAG, TYPE_TAG];

/// Whether the gateway writes a tag or field of this name, whatever the devices call their values.
pub(super) fn is_fixed_column(name: &str) -> bool {
    let others = [VALUE_NAME_TAG, PART_TAG, state_field("true").0, state_field("null").0];
    RESERVED_FIELDS.contains(&name) || ALARM_FIELDS.contains(&name) || others.contains(&name)
}

/// The measurement that has the values of a fragment.
pub fn measurement_name(fragment: &str) -> Cow<'_, str> {
    let name = avoid_reserved(tag_value(fragment), &RESERVED_MEASUREMENTS);
    // A line that begins with `#` is a comment.
    name.strip_prefix('#').map(|rest| format!("%23{rest}").into()).unwrap_or(name)
}

/// The field that has the values of a series.
pub fn field_name(series: &str) -> Cow<'_, str> {
    avoid_reserved(tag_value(series), &RESERVED_FIELDS)
}

/// The field for the JSON text of a state, and its value if that is a boolean. The field depends on the type, because
/// InfluxDB refuses a field whose type changes, and one name can have different types on different devices.
pub fn state_field(raw: &str) -> (&'static str, Option<&str>) {
    match raw {
        "true" | "false" => ("is_on", Some(raw)),
        "null" => ("unavailable", Some("true")),
        _ => ("text", None),
    }
}

/// Shortens a name, and percent-encodes what cannot be escaped.
pub fn tag_value(name: &str) -> Cow<'_, str> {
    let is_special = |byte: u8| matches!(byte, b'%' | b'\\') || byte.is_ascii_control();
    if name.len() <= MAX_NAME_CHARS && !name.bytes().any(is_special) {
        return name.into();
    }
    let mut encoded = String::with_capacity(name.len());
    for (offset, char) in name.char_indices().take(MAX_NAME_CHARS) {
        // Otherwise the devices `a\` and `a%5C` would share a series.
        let looks_encoded = char == '%'
            && name.as_bytes().get(offset + 1..offset + 3).is_some_and(|next| next.iter().all(u8::is_ascii_hexdigit));
        if char == '\\' || char.is_ascii_control() || looks_encoded {
            let _ = write!(encoded, "%{:02X}", u32::from(char));
        } else {
            encoded.push(char);
        }
    }
    encoded.into()
}

fn avoid_reserved<'a>(mut name: Cow<'a, str>, reserved: &[&str]) -> Cow<'a, str> {
    if name.is_empty() || reserved.contains(&&*name) {
        name.to_mut().push('_');
    }
    name
}
