//! Describes the fields of a schema in Markdown, for the reference page.

use serde_json::Value;

use super::check::{allowed_values, describe_range};
use super::field_names;

/// One table row for each field that users can set, required ones first. Nested fields follow their parent.
pub fn rows(schema: &Value, prefix: &str) -> Vec<String> {
    let is_required = |name: &str| schema["required"].as_array().is_some_and(|names| names.contains(&name.into()));
    let mut names = field_names(schema);
    names.retain(|name| schema["properties"][name]["readOnly"] != true);
    names.sort_by_key(|name| (!is_required(name), schema["properties"][name]["properties"].is_object()));
    let mut lines = Vec::new();
    for name in names {
        let field = &schema["properties"][name];
        let path = format!("{prefix}{name}");
        assert!(field["description"].is_string(), "{path} has no doc comment");
        let required = if is_required(name) { "**Required.** " } else { "" };
        lines.push(format!("| `{path}` | {} | {required}{} |", describe_type(field), describe(field)));
        lines.extend(rows(field, &format!("{path}.")));
        lines.extend(rows(&field["items"], &format!("{path}[].")));
    }
    lines
}

/// Puts [`rows`] below their header.
pub fn table(rows: &[String]) -> String {
    format!("| Field | Value | Meaning |\n|---|---|---|\n{}\n", rows.join("\n"))
}

fn code(value: &Value) -> String {
    format!("`{}`", value.to_string().trim_matches('"'))
}

fn describe_type(field: &Value) -> String {
    if let Some(alternatives) = field["anyOf"].as_array() {
        return alternatives.iter().map(describe_type).collect::<Vec<_>>().join(", or ");
    }
    let allowed = allowed_values(field);
    if !allowed.is_empty() {
        return allowed.into_iter().map(code).collect::<Vec<_>>().join(", ");
    }
    let limit = |keyword: &str, unit: &str| field.get(keyword).map(|max| format!(" of up to {max} {unit}"));
    match field["type"].as_str() {
        Some("string") => {
            let kind = if field["writeOnly"] == true { "secret text" } else { "text" };
            format!("{kind}{}", limit("maxLength", "characters").unwrap_or_default())
        }
        Some("integer") => format!("whole number{}", describe_range(field)),
        Some("number") => format!("number{}", describe_range(field)),
        Some("boolean") => "`true`, `false`".to_owned(),
        Some("array") => {
            format!("list{}: {}", limit("maxItems", "entries").unwrap_or_default(), describe_type(&field["items"]))
        }
        _ => "table".to_owned(),
    }
}

fn describe(field: &Value) -> String {
    let mut text = field["description"].as_str().unwrap_or_default().to_owned();
    let default = field.get("default").filter(|default| !default.is_object() && !default.is_array() && *default != "");
    if let Some(default) = default.filter(|_| !text.contains("Default")) {
        text += &format!(" Default: {}.", code(default));
    }
    for variant in field["oneOf"].as_array().into_iter().flatten() {
        if let Some(description) = variant["description"].as_str() {
            text += &format!("<br>{}: {description}", code(&variant["const"]));
        }
    }
    text.replace("\n\n", "<br>").replace('|', "\\|")
}
