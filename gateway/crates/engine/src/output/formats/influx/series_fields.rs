//! The fields that, if `false`, keep the scale and the tags of the series that version 0.5 wrote.
//!
//! Migration 0085 has written them into the outputs of that version. Site files and scripts from before the upgrade lack
//! them, so a target that omits one keeps it.

use serde_json::Value;

/// The field that makes a new series start in the unit that its page shows.
pub const SHOWN_UNITS: &str = "shownUnits";
/// The field that turns the rows of the transform `lookup` into tags.
pub const LOOKUP_TAGS: &str = "lookupTags";
/// Both default to `true`.
pub const SERIES_FIELDS: [&str; 2] = [SHOWN_UNITS, LOOKUP_TAGS];

/// Adds the fields of the `stored` target to an `update` that omits them.
pub(in crate::output) fn inherit(update: &mut Value, stored: &Value) {
    let keeps_format = update["format"] == stored["format"];
    let Some(update) = update.as_object_mut() else { return };
    for name in SERIES_FIELDS.into_iter().filter(|name| stored[*name] == false) {
        if keeps_format {
            update.entry(name).or_insert(false.into());
        } else {
            // A client that changes the format sends back the fields that it does not know.
            update.remove(name);
        }
    }
}

/// Removes the fields that have their default, which a target only names to end the inheritance.
pub(in crate::output) fn remove_defaults(target: &mut Value) {
    if let Some(fields) = target.as_object_mut() {
        fields.retain(|name, value| *value == false || !SERIES_FIELDS.contains(&name.as_str()));
    }
}
