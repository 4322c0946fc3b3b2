//! The message that carries on/off values, texts and availability to the outputs that have `includeStates`.
//!
//! ```json
//! {"source":{"id":"42"},"type":"states","time":"…","text":"mode: eco","values":{"mode":"eco"}}
//! ```
//!
//! It has the fields of an event, so that placeholders and plugins work on it. An unavailable value is `null`.

use tidegate_base::json::{JsonFields, JsonLimits};

/// The API of such a message, and its `type`.
pub const STATES: &str = "states";
/// The field with the values by name.
pub const VALUES_FIELD: &str = "values";
/// Holds the values among names that devices choose: in a measurement, in InfluxDB and in Cumulocity.
pub(crate) const STATES_FRAGMENT: &str = "tidegate_States";

/// Bodies were limited when they entered the gateway, or left a plugin.
const BODY_LIMITS: JsonLimits = JsonLimits { depth: 128, fields: usize::MAX, elements: usize::MAX };

/// The fields of a message's body, unless a transform has made it something other than a JSON object.
pub(crate) fn body_fields(body: &[u8]) -> Option<JsonFields<'_>> {
    JsonFields::parse(body, &BODY_LIMITS).ok()
}

/// The name and the JSON text of each entry of the object `field`, except for nested objects and arrays.
pub(crate) fn plain_values<'a>(body: &JsonFields<'a>, field: &str) -> Vec<(String, &'a str)> {
    let object = body.get(field).and_then(|raw| JsonFields::from_validated(raw, &BODY_LIMITS).ok());
    let plain = object.iter().flatten().filter(|value| !value.raw.starts_with(['{', '[']));
    plain.map(|value| (value.name.to_string(), value.raw)).collect()
}
