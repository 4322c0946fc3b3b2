//! Converts a requested value to the kind that a device takes.

use tidegate_base::text::join_with_or;
use tidegate_plugin::{DeviceValue, Settable, SettableKind};

/// A device cannot report a longer text, so it could not confirm one.
const MAX_TEXT_CHARS: usize = 255;
/// The fraction of a step that counts as a rounding error.
const STEP_TOLERANCE: f64 = 1e-6;

/// Returns the value to encode, which is `None` for a button. The error says what the device takes.
pub(super) fn convert(settable: &Settable, value: &DeviceValue) -> Result<Option<DeviceValue>, String> {
    let converted = match &settable.kind {
        SettableKind::Button if value.as_on_off() == Some(true) => return Ok(None),
        SettableKind::Button => return Err("is a button, which takes only true".to_owned()),
        SettableKind::OnOff => DeviceValue::OnOff(value.as_on_off().ok_or("takes on or off (true or false)")?),
        SettableKind::Number { min, max, step, .. } => {
            let number = value.as_number().ok_or("takes a number, such as 21.5")?;
            check_range(number, *min, *max, step.filter(|_| !settable.is_step_advisory))?;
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

/// The nearest step within the range. Returns `None` if there are no steps, or the value is no number within the range.
pub(super) fn round_to_step(kind: &SettableKind, value: &DeviceValue) -> Option<DeviceValue> {
    let &SettableKind::Number { min, max, step: Some(step), .. } = kind else { return None };
    let number = value.as_number()?;
    check_range(number, min, max, None).ok()?;
    let start = min.unwrap_or(0.0);
    let mut steps = ((number - start) / step).round();
    if let Some(max) = max {
        steps = steps.min(((max - start) / step + STEP_TOLERANCE).floor());
    }
    // The device must get 0.3, and not 0.30000000000000004.
    let decimals = decimals_of(start).max(decimals_of(step));
    let rounded: f64 = format!("{:.decimals$}", start + steps * step).parse().ok()?;
    // The addition turns -0 into 0.
    Some(DeviceValue::Number(rounded.min(max.unwrap_or(f64::MAX)) + 0.0))
}

pub(super) fn decimals_of(number: f64) -> usize {
    number.to_string().split_once('.').map_or(0, |(_, fraction)| fraction.len())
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
            assert_eq!(convert(&Settable::new("x".into(), kind.clone()), &value(given)), expected, "{given}");
        }
    }

    #[test]
    fn computed_number_is_rounded_within_the_range() {
        for (min, max, step, given, expected) in [
            (-10.0, 10.0, 0.1, 0.12, Some("0.1")),
            (-0.9, 0.9, 0.3, -0.01, Some("0")),
            (5.0, 25_000.0, 10.0, 25_000.0, Some("24995")),
            (0.0, 0.3, 0.1, 0.29, Some("0.3")),
            (0.0, 100.0, 1.0, 100.2, None),
        ] {
            let kind = SettableKind::Number { min: Some(min), max: Some(max), step: Some(step), unit: None };
            let rounded = round_to_step(&kind, &DeviceValue::Number(given));
            assert_eq!(rounded.map(|value| value.to_string()).as_deref(), expected, "{given}");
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
