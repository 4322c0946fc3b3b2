//! Turns lines of plain values into the measurement that the `json` decoder would produce.
//!
//! ```json
//! {"temperature": 38.5}
//! {"device": "boiler", "values": {"temperature": 38.5}, "units": {"temperature": "C"}, "time": "…"}
//! ```
//!
//! Samples with a `body`, and bodies in the form of the API, keep their meaning.

use std::sync::Arc;

use serde_json::Value;
use serde_json::value::RawValue;
use tidegate_api::plugins::samples::{is_bare_body, parse_message_or_body};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonField, JsonFields, JsonLimits, write_field, write_string_field};
use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps;
use tidegate_server::access::DEFAULT_TENANT;

use super::sample_devices::{DEVICE_FIELDS, SampleDevice, SampleDevices};

/// The field of a test line that has the expected result.
pub(super) const EXPECT_FIELD: &str = "expect";

/// The fields of a line of plain values that are neither values nor about the device.
const MEASUREMENT_FIELDS: [&str; 3] = ["units", "time", "type"];
/// Only a body in the form of the API, or a sample, has one of these.
const API_FIELDS: [&str; 6] = ["id", "source", "deviceId", "api", "action", "body"];
/// The `json` decoder appends `_` to these names.
const RESERVED_FRAGMENTS: [&str; 7] = ["id", "self", "source", "type", "time", "creationTime", "lastUpdated"];

/// 2026-01-01T00:00:00Z. The default times are fixed, so that a test gives the same result in every run.
const FIRST_TIME_MS: i64 = 1_767_225_600_000;
const TIME_STEP_MS: i64 = 1000;

/// Whether the line is `{"timers": true}`, which runs a processor's timers in a test.
pub(super) fn is_timers_line(line: &JsonFields<'_>) -> bool {
    line.get("timers") == Some("true") && line.iter().all(|field| field.name == "timers" || field.name == EXPECT_FIELD)
}

/// Converts the lines of one input, in order.
pub(super) struct SampleConverter {
    devices: Arc<SampleDevices>,
    limits: JsonLimits,
    /// The time of the next line of plain values, unless it has its own.
    next_time_ms: i64,
}

impl SampleConverter {
    pub(super) fn new(devices: Arc<SampleDevices>, limits: JsonLimits) -> Self {
        Self { devices, limits, next_time_ms: FIRST_TIME_MS }
    }

    /// Returns the line as a sample or a bare body, and records what it says about its device.
    pub(super) fn convert(&mut self, line: &JsonFields<'_>) -> Result<String, InvalidInput> {
        let message = line.without(&[EXPECT_FIELD]);
        if !is_bare_body(&message) {
            return self.convert_sample(&message);
        }
        if has_plain_values(&message) {
            return self.convert_values(&message);
        }
        // A bare body can have a fragment named like the field.
        Ok(to_text(line))
    }

    fn convert_sample(&self, line: &JsonFields<'_>) -> Result<String, InvalidInput> {
        let device = SampleDevice::parse(line)?;
        let sample = line.without(&DEVICE_FIELDS);
        let text = to_text(&sample);
        if device.is_empty() {
            return Ok(text);
        }
        let message = parse_message_or_body(&Tenant::from(DEFAULT_TENANT), text.as_bytes(), &self.limits)?;
        let own_source = Some(message.source.as_str()).filter(|source| !source.is_empty());
        let source = Value::from(self.devices.register(device, own_source)?).to_string();
        if own_source.is_some() {
            return Ok(text);
        }
        let mut fields = Vec::new();
        for field in &sample.without(&["source"]) {
            write_field(&field.name, field.raw, &mut fields);
        }
        write_field("source", &source, &mut fields);
        Ok(to_object(&fields))
    }

    fn convert_values(&mut self, line: &JsonFields<'_>) -> Result<String, InvalidInput> {
        let mut values = line.without(&DEVICE_FIELDS).without(&MEASUREMENT_FIELDS);
        if let Some(raw) = line.get("values").filter(|raw| raw.starts_with('{')) {
            values.reject_unknown(&["values"])?;
            values = JsonFields::from_validated(raw, &self.limits).map_err(|error| error.within("values"))?;
        }
        let units = line.get("units").unwrap_or("{}");
        let units = JsonFields::from_validated(units, &self.limits).map_err(|error| error.within("units"))?;
        let kind = line.get("type").map(|raw| json::string(raw, "type")).transpose()?;
        let source = self.devices.register(SampleDevice::parse(line)?, None)?;

        let mut body = Vec::new();
        write_field("source", &format!(r#"{{"id":{}}}"#, Value::from(source)), &mut body);
        write_string_field("type", kind.as_deref().unwrap_or("telemetry"), &mut body);
        write_string_field("time", &self.take_time(line)?, &mut body);
        let mut has_numbers = false;
        for field in &values {
            has_numbers |= self.write_fragment(field, &units, &mut body)?;
        }
        if !has_numbers {
            let reason = r#"has no number; for on/off and text values, write {"api":"states","body":{"values":{…}}}"#;
            return Err(InvalidInput::new("values", reason));
        }
        Ok(format!(r#"{{"body":{}}}"#, to_object(&body)))
    }

    fn take_time(&mut self, line: &JsonFields<'_>) -> Result<String, InvalidInput> {
        let invalid = || InvalidInput::new("time", "must be a time such as \"2026-01-01T12:00:00Z\"");
        let time_ms = match line.get("time") {
            Some(raw) => {
                timestamps::parse(&json::string(raw, "time").map_err(|_| invalid())?).map_err(|_| invalid())?
            }
            None => self.next_time_ms,
        };
        self.next_time_ms = time_ms + TIME_STEP_MS;
        Ok(timestamps::format_ms(time_ms))
    }

    /// Returns false if the field has no number. As with the `json` decoder, it is then not part of the measurement.
    fn write_fragment(
        &self,
        field: &JsonField<'_>,
        units: &JsonFields<'_>,
        body: &mut Vec<u8>,
    ) -> Result<bool, InvalidInput> {
        let fragment = adjust_key(&field.name);
        let mut numbers = Vec::new();
        self.collect_numbers("", field.raw, &mut numbers)?;
        let mut all_series = Vec::new();
        for (path, number) in &numbers {
            let name = if path.is_empty() { &fragment } else { path };
            let mut series = Vec::new();
            write_field("value", number, &mut series);
            let selectors = [&format!("{fragment}.{name}"), name, &fragment];
            if let Some(unit) = selectors.into_iter().find_map(|selector| units.get(selector)) {
                write_string_field("unit", &json::string(unit, "units")?, &mut series);
            }
            write_field(&avoid_reserved(name, &["value"]), &to_object(&series), &mut all_series);
        }
        if !numbers.is_empty() {
            write_field(&avoid_reserved(&fragment, &RESERVED_FRAGMENTS), &to_object(&all_series), body);
        }
        Ok(!numbers.is_empty())
    }

    /// Collects the text of each number in `raw`, with the keys that lead to it joined by `_`.
    fn collect_numbers(&self, path: &str, raw: &str, numbers: &mut Vec<(String, String)>) -> Result<(), InvalidInput> {
        let child_path =
            |key: &str| if path.is_empty() { adjust_key(key) } else { format!("{path}_{}", adjust_key(key)) };
        if is_number(raw) {
            numbers.push((path.to_owned(), raw.to_owned()));
        } else if raw.starts_with('{') {
            for field in &JsonFields::from_validated(raw, &self.limits)? {
                self.collect_numbers(&child_path(&field.name), field.raw, numbers)?;
            }
        } else if let Ok(elements) = serde_json::from_str::<Vec<Box<RawValue>>>(raw) {
            for (index, element) in elements.iter().enumerate() {
                self.collect_numbers(&child_path(&index.to_string()), element.get(), numbers)?;
            }
        }
        Ok(())
    }
}

/// Whether a line without a `body` holds plain values, and is not itself a body.
fn has_plain_values(line: &JsonFields<'_>) -> bool {
    let values = line.without(&DEVICE_FIELDS).without(&MEASUREMENT_FIELDS);
    let has_api_field = API_FIELDS.into_iter().any(|name| line.get(name).is_some());
    if has_api_field || values.iter().any(|field| is_measurement_fragment(field.raw)) {
        return false;
    }
    if line.get("values").is_some_and(|raw| raw.starts_with('{')) {
        return true;
    }
    line.get("type").is_none() && values.iter().any(|field| is_number(field.raw))
}

/// Whether the text is like `{"T": {"value": 20}}`.
fn is_measurement_fragment(raw: &str) -> bool {
    match serde_json::from_str(raw) {
        Ok(Value::Object(fragment)) => fragment.values().any(|series| series.get("value").is_some()),
        _ => false,
    }
}

fn is_number(raw: &str) -> bool {
    raw.starts_with(|first: char| first == '-' || first.is_ascii_digit())
}

/// Replaces the characters that the names of fragments and series cannot have.
fn adjust_key(key: &str) -> String {
    let is_forbidden = |char: char| char.is_whitespace() || char.is_control() || r#".,*[]()@$"\"#.contains(char);
    if key.is_empty() { "_".to_owned() } else { key.replace(is_forbidden, "_") }
}

fn avoid_reserved(name: &str, reserved: &[&str]) -> String {
    if reserved.contains(&name) { format!("{name}_") } else { name.to_owned() }
}

fn to_text(object: &JsonFields<'_>) -> String {
    let mut fields = Vec::new();
    for field in object {
        write_field(&field.name, field.raw, &mut fields);
    }
    to_object(&fields)
}

fn to_object(fields: &[u8]) -> String {
    format!("{{{}}}", String::from_utf8_lossy(fields))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;

    use super::*;

    fn convert(lines: &[&str]) -> Result<Vec<Value>, InvalidInput> {
        let mut converter = SampleConverter::new(Arc::default(), JsonLimits::default());
        let mut samples = Vec::new();
        for line in lines {
            let text = converter.convert(&JsonFields::parse(line.as_bytes(), &JsonLimits::default())?)?;
            samples.push(serde_json::from_str(&text).unwrap());
        }
        Ok(samples)
    }

    #[test]
    fn values_get_the_names_of_the_json_decoder() {
        let line =
            r#"{"values":{"t":1,"meter":{"L1":{"power":5}},"a b":[7],"id":2,"value":3,"on":true},"units":{"t":"C"}}"#;
        let expected = json!({
            "source": {"id": "900000001"}, "type": "telemetry", "time": timestamps::format_ms(FIRST_TIME_MS),
            "t": {"t": {"value": 1, "unit": "C"}}, "meter": {"L1_power": {"value": 5}}, "a_b": {"0": {"value": 7}},
            "id_": {"id": {"value": 2}}, "value": {"value_": {"value": 3}},
        });
        assert_eq!(convert(&[line]).unwrap()[0]["body"], expected);
    }

    #[test]
    fn each_device_has_one_source_and_time_advances() {
        let samples = convert(&[
            r#"{"device":"a","t":1,"time":"2027-01-01T00:00:00Z","expect":"pass"}"#,
            r#"{"t":2}"#,
            r#"{"externalId":"a","api":"events","body":{}}"#,
        ])
        .unwrap();
        assert_eq!(samples[0]["body"]["source"]["id"], samples[2]["source"]);
        assert_ne!(samples[0]["body"]["source"], samples[1]["body"]["source"]);
        assert!(samples[1]["body"]["time"].as_str().unwrap().starts_with("2027-01-01T00:00:01"));
    }

    #[test]
    fn bodies_and_samples_are_unchanged() {
        for line in [
            "{}",
            r#"{"type":"t","n":1}"#,
            r#"{"id":"1","name":"pump","n":1}"#,
            r#"{"c8y_T":{"T":{"value":1}},"n":1}"#,
            r#"{"values":{"T":{"value":1}}}"#,
            r#"{"source":{"id":"1"},"values":{"n":1},"expect":1}"#,
            r#"{"api":"events","source":7,"body":{"t":1}}"#,
        ] {
            assert_eq!(convert(&[line]).unwrap()[0], serde_json::from_str::<Value>(line).unwrap());
        }
    }

    #[test]
    fn errors_name_the_field() {
        for (line, expected) in [
            (r#"{"t":1,"time":5}"#, "time: must be a time such as"),
            (r#"{"values":{"t":1},"unit":{}}"#, "unit: is not a known field"),
            (r#"{"values":{"on":true}}"#, "values: has no number"),
            (r#"{"t":1,"attributes":"x"}"#, "attributes: must be a JSON object"),
            (r#"{"t":1,"device":"a","externalId":"a"}"#, "externalId: means the same as `device`"),
            (r#"{"t":1,"device":"boiler","area":"attic"}"#, "area: differs from the device's first line"),
        ] {
            let error = convert(&[r#"{"t":1,"device":"boiler","area":"cellar"}"#, line]).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{line}: {error}");
        }
    }
}
