//! The field `expect` of a test line, and how a plugin's result is compared with it.
//!
//! An expected object lists only the fields that matter, and `null` stands for an absent one. Lists must have the same
//! length.

use serde_json::{Map, Value, json};
use tidegate_base::json::InvalidInput;
use tidegate_plugin::World;

use super::plain_values::EXPECT_FIELD;

/// What a test line requires.
#[derive(Debug, PartialEq)]
pub(super) enum Expectation {
    /// The line has no `expect`, and only builds up state.
    NoFault,
    /// A fault whose reason contains this text.
    Fault(String),
    /// A filter's verdict, a transform's body, or the list of results of a processor or decoder.
    Result(Value),
}

impl Expectation {
    /// Parses the raw value of `expect` for a plugin of this world.
    pub(super) fn parse(raw: &str, world: World) -> Result<Self, InvalidInput> {
        let invalid = |reason: &str| InvalidInput::new(EXPECT_FIELD, reason);
        let expected: Value = serde_json::from_str(raw).map_err(|error| invalid(&error.to_string()))?;
        let has_one_field = expected.as_object().is_some_and(|fields| fields.len() == 1);
        if has_one_field && let Some(text) = expected["fault"].as_str() {
            return Ok(Self::Fault(text.to_owned()));
        }
        match world {
            World::Filter if expected == "pass" || expected == "drop" => Ok(Self::Result(expected)),
            World::Filter => Err(invalid(r#"must be "pass", "drop" or {"fault": "part of the text"} for a filter"#)),
            World::Transform | World::Metadata => Ok(Self::Result(expected)),
            _ if expected == "drop" => Ok(Self::Result(json!([]))),
            _ if expected.is_array() => Ok(Self::Result(expected)),
            _ if expected.is_object() => Ok(Self::Result(Value::Array(vec![expected]))),
            _ => Err(invalid(r#"must be a list of results, one result, "drop" or {"fault": "part of the text"}"#)),
        }
    }

    /// Describes each difference. The error in `actual` is the reason for a fault.
    pub(super) fn differences(&self, actual: &Result<Value, String>) -> Vec<String> {
        match (self, actual) {
            (Self::NoFault, Ok(_)) => Vec::new(),
            (Self::Fault(text), Err(reason)) if reason.contains(text.as_str()) => Vec::new(),
            (Self::Fault(text), Err(reason)) => vec![format!("expected a fault with {text:?}, got another: {reason}")],
            (Self::Fault(text), Ok(result)) => vec![format!("expected a fault with {text:?}, got {result}")],
            (_, Err(reason)) => vec![format!("the plugin failed: {reason}")],
            (Self::Result(expected), Ok(result)) => {
                let mut differences = Vec::new();
                compare("", expected, Some(result), &mut differences);
                differences
            }
        }
    }
}

/// Converts an outcome, as `plugin try` prints it, into the form of an expectation.
///
/// # Errors
/// Returns the reason for a fault.
pub(super) fn comparable_result(outcome: &Value, world: World) -> Result<Value, String> {
    if let Some(reason) = outcome["fault"]["reason"].as_str() {
        return Err(reason.to_owned());
    }
    Ok(match world {
        World::Filter => outcome["verdict"].clone(),
        World::Transform | World::Metadata => content(outcome),
        World::Decoder => decoded_results(outcome),
        _ => elements(&outcome["messages"]).map(result_with_api).collect(),
    })
}

fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// A body as JSON, as a string if it is other text, or as `{"base64": …}`.
fn content(rendered: &Value) -> Value {
    match (rendered.get("body"), rendered.get("text")) {
        (Some(body), _) => with_plain_values(body.clone()),
        (None, Some(text)) => text.clone(),
        (None, None) => json!({"base64": rendered["base64"]}),
    }
}

fn result_with_api(rendered: &Value) -> Value {
    let mut result = content(rendered);
    if let Some(fields) = result.as_object_mut() {
        fields.entry("api").or_insert_with(|| rendered["api"].clone());
        if let Some(device) = rendered.get("externalId") {
            fields.insert("device".to_owned(), device.clone());
        }
    }
    result
}

/// A decoder's objects. On/off and text values join the device's other values, or else form a result of their own.
fn decoded_results(outcome: &Value) -> Value {
    let mut results: Vec<Value> = elements(&outcome["objects"]).map(result_with_api).collect();
    for reported in elements(&outcome["values"]) {
        let device = &reported["externalId"];
        let name = reported["name"].as_str().unwrap_or_default();
        match results.iter().position(|result| result["device"] == *device && result["values"].is_object()) {
            Some(index) => results[index]["values"][name] = reported["value"].clone(),
            None => results.push(json!({"device": device, "values": {name: reported["value"]}})),
        }
    }
    Value::Array(results)
}

/// Adds `values` and `units` to a measurement, with the names that scripts see in `message.values`.
fn with_plain_values(mut body: Value) -> Value {
    let mut values = Map::new();
    let mut units = Map::new();
    for (fragment, all_series) in body.as_object().into_iter().flatten() {
        for (series, fields) in all_series.as_object().into_iter().flatten() {
            if !fields["value"].is_number() {
                continue;
            }
            let name = if fragment == series { series.clone() } else { format!("{fragment}.{series}") };
            if let Some(unit) = fields.get("unit") {
                units.insert(name.clone(), unit.clone());
            }
            values.insert(name, fields["value"].clone());
        }
    }
    if let Some(fields) = body.as_object_mut().filter(|_| !values.is_empty()) {
        fields.entry("values").or_insert(Value::Object(values));
        fields.entry("units").or_insert(Value::Object(units));
    }
    body
}

fn compare(path: &str, expected: &Value, actual: Option<&Value>, differences: &mut Vec<String>) {
    let prefix = if path.is_empty() { String::new() } else { format!("{path}: ") };
    match (expected, actual) {
        (Value::Null, None) => {}
        (_, None) => differences.push(format!("{prefix}expected {expected}, but it is missing")),
        (Value::Object(expected), Some(Value::Object(actual))) => {
            for (name, field) in expected {
                let field_path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                compare(&field_path, field, actual.get(name), differences);
            }
        }
        (Value::Array(expected), Some(list @ Value::Array(actual))) => {
            if expected.len() != actual.len() {
                differences.push(format!(
                    "{prefix}expected a list of {}, got {}: {list}",
                    expected.len(),
                    actual.len()
                ));
                return;
            }
            for (index, element) in expected.iter().enumerate() {
                compare(&format!("{path}[{index}]"), element, actual.get(index), differences);
            }
        }
        (_, Some(actual)) if is_equal(expected, actual) => {}
        (_, Some(actual)) => differences.push(format!("{prefix}expected {expected}, got {actual}")),
    }
}

/// 21 equals 21.0. Two integers are compared exactly, because large ones can round to the same float.
fn is_equal(expected: &Value, actual: &Value) -> bool {
    if expected.is_f64() || actual.is_f64() { expected.as_f64() == actual.as_f64() } else { expected == actual }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn differences(world: World, expect: &str, outcome: &Value) -> Vec<String> {
        let actual = comparable_result(outcome, world);
        Expectation::parse(expect, world).unwrap().differences(&actual)
    }

    #[test]
    fn bodies_are_compared_by_the_expected_fields() {
        let outcome = json!({"verdict": "shaped", "body": {"site": "Lyon", "m": {"p": {"value": 21.0, "unit": "W"}}}});
        let check = |expect: &str| differences(World::Transform, expect, &outcome);
        assert!(check(r#"{"values":{"m.p":21},"units":{"m.p":"W"},"other":null}"#).is_empty());
        assert_eq!(check(r#"{"m":{"p":{"value":22}}}"#), ["m.p.value: expected 22, got 21.0"]);
        assert_eq!(check(r#"{"site":null}"#), [r#"site: expected null, got "Lyon""#]);
        assert_eq!(check(r#"{"area":"a"}"#), [r#"area: expected "a", but it is missing"#]);
        for (expect, outcome) in [
            (r#""a,b""#, json!({"verdict": "shaped", "text": "a,b"})),
            (r#"{"base64":"/w=="}"#, json!({"verdict": "shaped", "base64": "/w=="})),
        ] {
            assert!(differences(World::Transform, expect, &outcome).is_empty(), "{expect}");
        }
    }

    #[test]
    fn decoder_results_have_their_device_and_all_values() {
        let outcome = json!({
            "objects": [{"api": "measurements", "externalId": "a", "body": {"t": {"t": {"value": 1}}}}],
            "values": [{"externalId": "a", "name": "on", "value": true}, {"externalId": "b", "name": "m", "value": "x"}],
        });
        let check = |expect: &str| differences(World::Decoder, expect, &outcome);
        assert!(check(r#"[{"device":"a","values":{"t":1,"on":true}},{"device":"b","values":{"m":"x"}}]"#).is_empty());
        assert_eq!(check(r#"[{},{"device":"c"}]"#), [r#"[1].device: expected "c", got "b""#]);
        assert!(check(r#""drop""#)[0].starts_with("expected a list of 0, got 2: "));
    }

    #[test]
    fn a_fault_must_be_expected() {
        let fault = json!({"verdict": "fault", "fault": {"reason": "no limit"}});
        assert!(differences(World::Filter, r#"{"fault":"limit"}"#, &fault).is_empty());
        assert_eq!(differences(World::Filter, r#""drop""#, &fault), ["the plugin failed: no limit"]);
        assert_eq!(
            differences(World::Filter, r#"{"fault":"x"}"#, &fault),
            [r#"expected a fault with "x", got another: no limit"#]
        );
        assert_eq!(
            differences(World::Filter, r#"{"fault":"x"}"#, &json!({"verdict": "pass"})),
            [r#"expected a fault with "x", got "pass""#]
        );
        assert_eq!(Expectation::NoFault.differences(&Err("no".to_owned())), ["the plugin failed: no"]);
    }
}
