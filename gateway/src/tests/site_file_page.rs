//! Generates `docs/reference/fields.md`.

use serde_json::Value;
use tidegate_base::generated_docs::check_section;
use tidegate_base::spec;
use tidegate_base::spec::markdown::{rows, table};
use tidegate_broker::bridge::BridgeDefinition;
use tidegate_core::devices::pinned_charts::ChartSpec;
use tidegate_core::devices::settings::DeviceSettings;
use tidegate_core::site::SiteSettings;
use tidegate_rules::spec::RuleSpec;
use tidegate_site_file::schema::output_queue_schema;

use crate::features::FEATURES;

const PAGE: &str = "docs/reference/fields.md";

fn describe(schema: &Value, rows: &[String]) -> String {
    format!("{}\n\n{}", schema["description"].as_str().unwrap_or_default(), table(rows))
}

#[test]
fn reference_of_bridges_is_up_to_date() {
    let schema = BridgeDefinition::schema();
    check_section(PAGE, "bridges", &describe(schema, &rows(schema, "")));
}

#[test]
fn reference_of_charts_is_up_to_date() {
    let schema = spec::schema::<ChartSpec>();
    check_section(PAGE, "charts", &describe(&schema, &rows(&schema, "")));
}

#[test]
fn reference_of_devices_is_up_to_date() {
    let device = spec::schema::<DeviceSettings>();
    let mut all_rows = rows(&device, "");
    all_rows.extend(rows(&device["properties"]["values"]["additionalProperties"], "values.NAME."));
    check_section(PAGE, "devices", &describe(&device, &all_rows));
}

#[test]
fn reference_of_inputs_is_up_to_date() {
    let schema = tidegate_input::schema();
    check_section(PAGE, "inputs", &describe(&schema, &rows(&schema, "")));
}

#[test]
fn reference_of_rules_is_up_to_date() {
    let rule = spec::schema::<RuleSpec>();
    let mut own_rows = rows(&rule, "");
    own_rows.retain(|row| !row.starts_with("| `then[]") && !row.starts_with("| `else[]"));
    let mut text = describe(&rule, &own_rows);
    for (title, schema) in [
        ("Values", &rule["properties"]["values"]["additionalProperties"]["anyOf"][1]),
        ("Actions", &rule["properties"]["then"]["items"]),
        ("Site", &spec::schema::<SiteSettings>()),
    ] {
        text += &format!("\n### {title}\n\n{}", describe(schema, &rows(schema, "")));
    }
    check_section(PAGE, "rules", &text);
}

#[test]
fn reference_of_outputs_is_up_to_date() {
    let queue = output_queue_schema();
    let mut text = format!("### Data and queue\n\n{}", describe(&queue, &rows(&queue, "")));

    let kinds = FEATURES.output_kinds().schemas();
    let mut shared_rows = rows(&kinds[0], "");
    shared_rows.retain(|row| kinds.iter().all(|kind| rows(kind, "").contains(row)));
    text += &format!("\n### All kinds\n\n{}", table(&shared_rows));

    for kind in &kinds {
        let mut own_rows = rows(kind, "");
        own_rows.retain(|row| !shared_rows.contains(row));
        text += &format!("\n### {}\n\n{}", kind["title"].as_str().unwrap_or_default(), describe(kind, &own_rows));
    }
    check_section(PAGE, "outputs", &text);
}
