//! Converts a requested value to the kind that a device takes.

use tidegate_base::text::join_with_or;
use tidegate_plugin::{DeviceValue, SettableKind};

/// A device cannot report a longer text, so it could not confirm one.
const MAX_TEXT_CHARS: usize = 255;
/// The fraction of a step that counts as a rounding error.
const STEP_TOLERANCE: f64 = 1e-6;

/// Returns the value to encode, which is `None` for a button. The error says what the device takes.
pub(super) fn convert(kind: &SettableKind, value: &DeviceValue) -> Result<Option<DeviceValue>, String> {
    let converted = match kind {
        SettableKind::Button if value.as_on_off() == Some(true) => return Ok(None),
        SettableKind::Button => return Err("is a button, which takes only true".to_owned()),
        SettableKind::OnOff => DeviceValue::OnOff(value.as_on_off().ok_or("takes on or off (true or false)")?),
        SettableKind::Number { min, max, step, .. } => {
            let number = value.as_number().ok_or("takes a number, such as 21.5")?;
            check_range(number, *min, *max, *step)?;
            DeviceValue::Number(number)
        }
        SettableKind::Choice { choices } => {
            let text = value.to_string();
            if !choices.contains(&text) {
                return Err(format!("takes {}", join_with_or(choices.iter().map(String::as_str))));
            }
            DeviceValue::Text(text.into())
        }
        SettableKind::Text => {
            let text = value.to_string();
            if text.chars().count() > MAX_TEXT_CHARS {
                return Err(format!("takes a text of at most {MAX_TEXT_CHARS} characters"));
            }
            DeviceValue::Text(text.into())
        }
    };
    Ok(Some(converted))
}

fn check_range(number: f64, min: Option<f64>, max: Option<f64>, step: Option<f64>) -> Result<(), String> {
    if let Some(min) = min.filter(|min| number < *min) {
        return Err(format!("takes a number of at least {min}"));
    }
    if let Some(max) = max.filter(|max| number > *max) {
        return Err(format!("takes a number of at most {max}"));
    }
    let Some(step) = step else { return Ok(()) };
    let start = min.unwrap_or(0.0);
    let steps = (number - start) / step;
    if (steps - steps.round()).abs() > STEP_TOLERANCE {
        return Err(format!("takes a number in steps of {step} from {start}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn value(json: &str) -> DeviceValue {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn values_are_converted_or_refused_with_what_the_device_takes() {
        let number = SettableKind::Number { min: Some(5.0), max: Some(30.0), step: Some(0.1), unit: None };
        let choice = SettableKind::Choice { choices: vec!["heat".into(), "off".into(), "2".into()] };
        let long_text = format!("\"{}\"", "é".repeat(256));
        for (kind, given, expected) in [
            (&SettableKind::OnOff, r#""ON""#, Ok(Some("true"))),
            (&SettableKind::OnOff, "0", Ok(Some("false"))),
            (&SettableKind::OnOff, "2", Err("takes on or off (true or false)")),
            (&number, r#""21.3""#, Ok(Some("21.3"))),
            (&number, "30", Ok(Some("30"))),
            (&number, "4.9", Err("takes a number of at least 5")),
            (&number, "30.1", Err("takes a number of at most 30")),
            (&number, "21.35", Err("takes a number in steps of 0.1 from 5")),
            (&number, r#""NaN""#, Err("takes a number, such as 21.5")),
            (&choice, "2", Ok(Some(r#""2""#))),
            (&choice, r#""cool""#, Err("takes heat, off or 2")),
            (&SettableKind::Text, long_text.as_str(), Err("takes a text of at most 255 characters")),
            (&SettableKind::Button, "true", Ok(None)),
            (&SettableKind::Button, "false", Err("is a button, which takes only true")),
        ] {
            let expected = expected.map(|json| json.map(value)).map_err(str::to_owned);
            assert_eq!(convert(kind, &value(given)), expected, "{given}");
        }
    }

    #[test]
    fn report_may_have_another_kind() {
        for (requested, same, different) in [
            ("true", "1", "2"),
            ("false", r#""OFF""#, r#""unknown""#),
            (r#""off""#, "0", r#""false""#),
            (r#""heat""#, r#""heat""#, "5"),
            (r#""2""#, "2", "true"),
            ("21.3", "21.299999237", "21.29"),
            ("16777215", "16777215", "16777214"),
        ] {
            assert!(value(requested).matches(&value(same)), "{requested} and {same}");
            assert!(!value(requested).matches(&value(different)), "{requested} and {different}");
        }
    }
}
