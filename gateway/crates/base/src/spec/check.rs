//! Checks JSON text against a derived schema.

use serde_json::Value;

use crate::json;
use crate::json::{InvalidInput, JsonField, JsonFields, JsonLimits};
use crate::text::{join_with_or, suggestion};

/// Returns `raw` without the fields of structs that are null, so that serde applies their defaults.
pub(super) fn check(raw: &str, schema: &Value) -> Result<String, InvalidInput> {
    let invalid = |default: String| InvalidInput::new("", message(schema, "x-error", &default));
    if let Some(alternatives) = schema["anyOf"].as_array() {
        return match alternatives.iter().find(|alternative| check_value(raw, alternative).is_ok()) {
            Some(alternative) => check(raw, alternative),
            None => {
                let reasons = alternatives.iter().filter_map(|alternative| check_value(raw, alternative).err());
                Err(invalid(reasons.collect::<Vec<_>>().join(", or ")))
            }
        };
    }
    check_value(raw, schema).map_err(invalid)?;
    let describes_fields = schema["properties"].is_object() || is_restriction(&schema["additionalProperties"]);
    if raw.starts_with('{') && describes_fields {
        check_fields(raw, schema)
    } else if schema["type"] == "array" {
        check_elements(raw, schema)
    } else {
        Ok(raw.to_owned())
    }
}

fn is_restriction(schema: &Value) -> bool {
    schema.is_object() || *schema == false
}

fn message<'a>(schema: &'a Value, keyword: &str, default: &'a str) -> &'a str {
    schema[keyword].as_str().unwrap_or(default)
}

/// Checks the value itself, but not its fields or elements.
fn check_value(raw: &str, schema: &Value) -> Result<(), String> {
    let allowed = allowed_values(schema);
    if !allowed.is_empty() {
        return check_enum(raw, &allowed);
    }
    match schema["type"].as_str() {
        Some("object") if !raw.starts_with('{') => Err("must be a JSON object".to_owned()),
        Some("array") if !raw.starts_with('[') => Err("must be a JSON array".to_owned()),
        Some("boolean") => json::boolean(raw, "").map(drop).map_err(|error| error.reason),
        Some("string") => {
            let text = json::string(raw, "").map_err(|error| error.reason)?;
            check_length(text.chars().count(), &schema["minLength"], &schema["maxLength"], "characters")
        }
        Some("integer") => {
            let is_whole = raw.parse::<u64>().is_ok() || raw.parse::<i64>().is_ok_and(i64::is_negative);
            check_range(raw.parse().ok().filter(|_| is_whole), schema, "a whole number")
        }
        Some("number") => check_range(json::number(raw, "").ok(), schema, "a number"),
        _ => Ok(()),
    }
}

/// The values of an enum. schemars writes variants with doc comments as `oneOf`.
pub(super) fn allowed_values(schema: &Value) -> Vec<&Value> {
    let mut values: Vec<_> = schema["enum"].as_array().into_iter().flatten().collect();
    values.extend(schema.get("const"));
    values.extend(schema["oneOf"].as_array().into_iter().flatten().flat_map(allowed_values));
    values
}

fn check_enum(raw: &str, allowed: &[&Value]) -> Result<(), String> {
    let is_scalar = !raw.starts_with(['{', '[']);
    if is_scalar && serde_json::from_str::<Value>(raw).is_ok_and(|value| allowed.contains(&&value)) {
        return Ok(());
    }
    let names: Vec<_> = allowed.iter().map(|value| value.to_string().replace('"', "'")).collect();
    Err(format!("must be {}", join_with_or(names.iter().map(String::as_str))))
}

fn check_range(number: Option<f64>, schema: &Value, kind: &str) -> Result<(), String> {
    let (min, max) = (schema["minimum"].as_f64(), schema["maximum"].as_f64());
    let range = min.unwrap_or(f64::MIN)..=max.unwrap_or(f64::MAX);
    if number.is_some_and(|number| range.contains(&number)) {
        return Ok(());
    }
    Err(format!("must be {kind}{}", describe_range(schema)))
}

/// The words that follow "a number", such as ` from 1 to 256`.
pub(super) fn describe_range(schema: &Value) -> String {
    match (schema.get("minimum"), schema.get("maximum")) {
        (Some(min), Some(max)) => format!(" from {min} to {max}"),
        (Some(min), None) => format!(", at least {min}"),
        (None, Some(max)) => format!(", at most {max}"),
        (None, None) => String::new(),
    }
}

fn check_length(length: usize, min: &Value, max: &Value, unit: &str) -> Result<(), String> {
    let length = length as u64;
    match (min.as_u64(), max.as_u64()) {
        (Some(1), _) if length == 0 => Err("must not be empty".to_owned()),
        (Some(min), _) if length < min => Err(format!("must have at least {min} {unit}")),
        (_, Some(max)) if length > max => Err(format!("must have at most {max} {unit}")),
        _ => Ok(()),
    }
}

fn check_fields(object: &str, schema: &Value) -> Result<String, InvalidInput> {
    let fields = JsonFields::from_validated(object, &JsonLimits::default())?;
    let properties = &schema["properties"];
    let other_fields = &schema["additionalProperties"];
    // An unknown field is reported first, because it is often the misspelled name of a missing one.
    if *other_fields == false
        && let Some(unknown) = fields.iter().find(|field| properties.get(&*field.name).is_none())
    {
        let mut reason = message(schema, "x-unknown", "is not a known field").to_owned();
        if schema["x-suggest"] == true {
            let known = properties.as_object().into_iter().flatten().map(|(name, _)| name.as_str());
            reason += &suggestion(&unknown.name, known);
        }
        return Err(InvalidInput::new(&unknown.name, reason));
    }
    let mut checked = Vec::new();
    for field in &fields {
        let field_schema = match properties.get(&*field.name) {
            Some(_) if json::is_null(field.raw) => continue,
            Some(field_schema) => field_schema,
            None => other_fields,
        };
        let value = check(field.raw, field_schema).map_err(|error| within_field(error, field))?;
        checked.push(format!("{}:{value}", Value::from(&*field.name)));
    }
    let mut required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
    if let Some(name) = required.find(|name| fields.get(name).is_none()) {
        return Err(InvalidInput::new(name, message(&properties[name], "x-missing", "is missing")));
    }
    Ok(format!("{{{}}}", checked.join(",")))
}

/// Prefixes the error's path with the field's name. An index follows the name without a dot, as in `filters[0]`.
fn within_field(mut error: InvalidInput, field: &JsonField<'_>) -> InvalidInput {
    if !field.raw.starts_with('[') {
        return error.within(&field.name);
    }
    error.field.insert_str(0, &json::truncate_name(&field.name));
    error
}

fn check_elements(array: &str, schema: &Value) -> Result<String, InvalidInput> {
    let mut checked = String::new();
    let mut count = 0;
    json::for_each_element(array, |raw| {
        if count > 0 {
            checked.push(',');
        }
        checked += &check(raw, &schema["items"]).map_err(|error| error.within(&format!("[{count}]")))?;
        count += 1;
        Ok(())
    })?;
    check_length(count, &schema["minItems"], &schema["maxItems"], "entries")
        .map_err(|reason| InvalidInput::new("", message(schema, "x-error", &reason)))?;
    Ok(format!("[{checked}]"))
}
