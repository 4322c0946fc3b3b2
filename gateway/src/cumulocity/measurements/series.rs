//! The series of a measurement: objects in its fragments whose `value` is a number.

use std::borrow::Cow;

use crate::base::json;
use crate::base::json::InvalidInput;

/// One value of a series.
pub(crate) struct SeriesPoint<'a> {
    pub(crate) fragment: &'a str,
    pub(crate) series: Cow<'a, str>,
    pub(crate) value: f64,
    /// The value's original text.
    pub(crate) text: &'a str,
    /// Empty if the series has no unit.
    pub(crate) unit: Cow<'a, str>,
}

/// Calls `visit` with every series of a stored measurement, which is JSON that was validated on arrival.
///
/// # Errors
/// The first error from `visit`.
pub(crate) fn for_each_point(
    measurement: &str,
    mut visit: impl FnMut(SeriesPoint<'_>) -> Result<(), InvalidInput>,
) -> Result<(), InvalidInput> {
    json::for_each_field(measurement, |fragment, raw| {
        if !raw.starts_with('{') {
            return Ok(());
        }
        json::for_each_field(raw, |series, raw| match value_and_unit(raw) {
            Some(((value, text), unit)) => visit(SeriesPoint { fragment: &fragment, series, value, text, unit }),
            None => Ok(()),
        })
    })
}

fn value_and_unit(raw: &str) -> Option<((f64, &str), Cow<'_, str>)> {
    if !raw.starts_with('{') {
        return None;
    }
    let (mut value, mut unit) = (None, Cow::default());
    let result = json::for_each_field(raw, |name, raw| {
        match &*name {
            "value" => value = json::number(raw, "").ok().map(|value| (value, raw)),
            "unit" => unit = json::string(raw, "").unwrap_or_default(),
            _ => {}
        }
        Ok(())
    });
    Some((result.ok().and(value)?, unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_fragments_are_series() {
        let body = r#"{"type":"t","c8y_T":{"T":{"value":1.5,"unit":"C"},"note":7,"U":{"value":null},"V":{"unit":"C"}},
            "a.b":{"c d":{"unit":2,"value":-3e2}},"T":{"value":7},"list":[{"value":1}],"deep":{"a":{"b":{"value":1}}}}"#;
        let mut found = Vec::new();
        let result = for_each_point(body, |SeriesPoint { fragment, series, value, unit, .. }| {
            found.push(format!("{fragment}/{series}={value}{unit}"));
            Ok(())
        });
        assert_eq!((result, found), (Ok(()), vec!["c8y_T/T=1.5C".to_owned(), "a.b/c d=-300".to_owned()]));
    }
}
