//! Keeps the series of outputs to InfluxDB in the stored site files of version 0.5. See
//! `engine/output/formats/influx/series_fields.rs`.
//!
//! An output that exists inherits its fields. These functions cover an output that such a file creates again.

use serde_json::Value;
use tidegate_engine::output::formats::influx::series_fields::{LOOKUP_TAGS, SERIES_FIELDS, SHOWN_UNITS};
use tidegate_feature::site_file::field_errors::Fields;

use super::document::tables_mut;

/// Gives the outputs of a site file the fields that the upgrade gives to stored outputs.
pub fn mark_legacy_outputs(document: &mut Value) {
    let subscriptions = document["subscriptions"].clone();
    for output in influx_outputs(document) {
        let subscription = output.get("subscription").and_then(Value::as_str).map(|name| &subscriptions[name]);
        let has_rows = match subscription {
            Some(Value::Array(tables)) => tables.iter().any(|table| has_lookup(&table["transforms"])),
            Some(table) => has_lookup(&table["transforms"]),
            None => output.get("transforms").is_some_and(has_lookup),
        };
        output.entry(SHOWN_UNITS).or_insert(false.into());
        if has_rows {
            output.entry(LOOKUP_TAGS).or_insert(false.into());
        }
    }
}

/// Makes a site file restore its outputs exactly, without fields that they have got since.
pub(super) fn prevent_inheritance(document: &mut Value) {
    for output in influx_outputs(document) {
        for name in SERIES_FIELDS {
            output.entry(name).or_insert(true.into());
        }
    }
}

fn has_lookup(transforms: &Value) -> bool {
    transforms.as_array().into_iter().flatten().any(|transform| transform["plugin"] == "lookup")
}

fn influx_outputs(document: &mut Value) -> impl Iterator<Item = &mut Fields> {
    tables_mut(document, "outputs").filter(|table| table.get("format").is_some_and(|format| format == "influx"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_stored_site_file_keeps_the_series_of_its_outputs() {
        let transforms = json!([{"plugin": "lookup", "settings": {"table": "places"}}]);
        let original = json!({
            "subscriptions": {"rows": {"transforms": transforms}, "plain": {}},
            "outputs": {
                "own": {"format": "influx", "transforms": transforms},
                "shared": [{"format": "influx", "subscription": "rows"}, {"format": "influx", "subscription": "plain"}],
                "other": {"format": "values", "transforms": transforms},
            },
        });
        let mut document = original.clone();
        mark_legacy_outputs(&mut document);
        let fields = |output: &Value| json!([output[SHOWN_UNITS], output[LOOKUP_TAGS]]);
        let outputs = &document["outputs"];
        assert_eq!(fields(&outputs["own"]), json!([false, false]));
        assert_eq!(fields(&outputs["shared"][0]), json!([false, false]));
        assert_eq!(fields(&outputs["shared"][1]), json!([false, null]));
        assert_eq!(outputs["other"], original["outputs"]["other"]);

        prevent_inheritance(&mut document);
        assert_eq!(fields(&document["outputs"]["shared"][1]), json!([false, true]));
    }
}
