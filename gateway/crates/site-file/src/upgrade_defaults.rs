//! The fields that keep the meaning which an item had before an upgrade.
//!
//! An export writes them, so that a new gateway behaves alike. A hash omits them, because an upgrade must not look like a
//! local edit.

use serde_json::Value;
use tidegate_base::message::Tenant;
use tidegate_core::subscriptions::filter_units::with_reported_unit;
use tidegate_engine::output::formats::influx::series_fields::SERIES_FIELDS;
use tidegate_engine::subscription_extension::{PluginRef, PluginSettings};
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::Fields;
use tidegate_input::NAMING_SETTINGS;

use super::document::tables_mut;
use super::input_naming::mark_legacy_inputs;
use super::output_series::mark_legacy_outputs;
use super::planned_plugin::render_as_stored;
use super::subscription_source::SOURCE_CREATED;

/// Gives a site file that version 0.5 has stored the fields that keep its meaning. Migrations 0080 and 0085 have marked
/// such files.
pub fn upgrade_stored(document: &mut Value) {
    let take_mark = |document: &mut Value, mark: &str| {
        document.as_object_mut().is_some_and(|sections| sections.remove(mark).is_some())
    };
    if take_mark(document, "legacyInputs") {
        mark_legacy_inputs(document);
    }
    if take_mark(document, "legacyOutputs") {
        mark_legacy_outputs(document);
    }
    remove_former_fields(document);
}

/// Removes the field `deadLetters` of outputs, which a stored site file or revision may have.
pub fn remove_former_fields(document: &mut Value) {
    for output in tables_mut(document, "outputs") {
        output.remove("deadLetters");
    }
}

/// Removes the fields from a description of the tenant's setup.
pub(super) fn remove_for_hash(app: &Gateway, tenant: &Tenant, document: &mut Value) {
    for output in tables_mut(document, "outputs") {
        output.retain(|name, _| !SERIES_FIELDS.contains(&name.as_str()));
    }
    for subscription in tables_mut(document, "subscriptions") {
        subscription.remove(SOURCE_CREATED);
    }
    for input in app.inputs.list(Some(tenant)) {
        let described = document.get_mut("inputs").and_then(|inputs| inputs.get_mut(&*input.queue.name));
        if let Some(fields) = described.and_then(Value::as_object_mut) {
            let active = input.active();
            remove_naming_settings(fields, active.spec.world().name(), active.spec.default_decoder());
        }
    }
}

/// Also removes the plugin from its `field`, if the settings were all that it had beyond the default.
fn remove_naming_settings(input: &mut Fields, field: &str, default: Option<PluginRef>) {
    let Some(plugin) = input.get_mut(field).and_then(Value::as_object_mut) else { return };
    let Some(settings) = plugin.get_mut("settings").and_then(Value::as_object_mut) else { return };
    settings.retain(|name, value| !NAMING_SETTINGS.iter().any(|(known, kept)| known == name && value == kept));
    if settings.is_empty() {
        plugin.remove("settings");
    }
    if default.is_some_and(|default| render_as_stored(&default.plugin, &default) == input[field]) {
        input.remove(field);
    }
}

/// Writes the default unit of filters, which no item stores, so that a new gateway accepts the export.
pub(super) fn add_filter_units(document: &mut Value) {
    for section in ["outputs", "subscriptions"] {
        let lists = tables_mut(document, section).filter_map(|table| table.get_mut("filters")?.as_array_mut());
        for filter in lists.flatten().filter_map(Value::as_object_mut) {
            if let Some(Value::Object(rendered)) = render_with_unit(filter) {
                filter.retain(|name, _| !["settings", "settingsJson"].contains(&name.as_str()));
                filter.extend(rendered);
            }
        }
    }
}

/// `None` if the filter needs no unit.
fn render_with_unit(filter: &Fields) -> Option<Value> {
    let label = filter.get("plugin")?.as_str()?;
    let text = match filter.get("settingsJson") {
        Some(text) => text.as_str()?.to_owned(),
        None => filter.get("settings")?.to_string(),
    };
    let name = label.split_once('@').map_or(label, |(name, _)| name);
    let named =
        PluginRef { plugin: name.to_owned(), settings: PluginSettings::new(&text).ok()?, ..PluginRef::default() };
    Some(render_as_stored(label, &with_reported_unit(&named)?))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tidegate_feature::site_file::field_errors::into_fields;

    use super::*;

    #[test]
    fn only_a_marked_site_file_is_upgraded() {
        let original = json!({
            "inputs": {"one": {"topic": "b", "decoder": {"plugin": "json"}}},
            "outputs": {"own": {"format": "influx"}},
        });
        for (mark, changed, unchanged) in
            [("legacyInputs", "inputs", "outputs"), ("legacyOutputs", "outputs", "inputs")]
        {
            let mut document = original.clone();
            document[mark] = true.into();
            upgrade_stored(&mut document);
            assert!(document.get(mark).is_none());
            assert_ne!(document[changed], original[changed]);
            assert_eq!(document[unchanged], original[unchanged]);
        }
    }

    #[test]
    fn a_stored_site_file_loses_the_former_field_for_dead_letters() {
        let output = json!({"uri": "http://a", "deadLetters": false});
        let mut document = json!({"outputs": {"own": output, "shared": [output]}});
        upgrade_stored(&mut document);
        assert_eq!(document, json!({"outputs": {"own": {"uri": "http://a"}, "shared": [{"uri": "http://a"}]}}));
    }

    #[test]
    fn an_input_is_hashed_as_it_was_before_the_upgrade() {
        let json = PluginRef { plugin: "json".to_owned(), ..PluginRef::default() };
        for (default, expected) in [(None, json!({"decoder": {"plugin": "json"}})), (Some(json), json!({}))] {
            let settings = json!({"deviceFromTopic": false, "valueObjects": false});
            let mut input = into_fields(json!({"decoder": {"plugin": "json", "settings": settings}}));
            remove_naming_settings(&mut input, "decoder", default);
            assert_eq!(Value::from(input), expected);
        }
    }

    #[test]
    fn an_export_names_the_default_unit_of_a_filter() {
        let document = |filter: Value| json!({"subscriptions": {"a": [{"filters": [filter]}]}, "outputs": {"b": {"filters": [filter]}}});
        let expected = json!({"plugin": "threshold", "settings": {"value": "t", "above": 1, "unit": "reported"}});
        for filter in [
            json!({"plugin": "threshold", "settings": {"value": "t", "above": 1}}),
            json!({"plugin": "threshold", "settingsJson": r#"{"value":"t","unit":null,"above":1}"#}),
        ] {
            let mut exported = document(filter);
            add_filter_units(&mut exported);
            assert_eq!(exported, document(expected.clone()));
        }
    }
}
