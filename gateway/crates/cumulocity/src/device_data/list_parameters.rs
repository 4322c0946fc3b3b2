//! The query parameters that select objects to list or delete.

use tidegate_base::json::InvalidInput;
use tidegate_base::time::timestamps;
use tidegate_core::device_data::filter::{NO_OBJECT, ObjectFilter, TimeRange};
use tidegate_core::devices::relation::LinkKind;
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id;
use tidegate_core::parameters::{QueryParameters, flag, parameter};

/// The parameters that include descendants of `source`, each with the kinds of links that it follows.
const DESCENDANT_PARAMETERS: [(&str, &[LinkKind]); 4] = [
    ("withSourceAssets", &[LinkKind::Assets]),
    ("withSourceDevices", &[LinkKind::Devices]),
    ("withSourceAdditions", &[LinkKind::Additions]),
    ("withSourceChildren", &LinkKind::ALL),
];

/// Parses the parameters named `from` and `to`. Each is a date with an optional time.
pub(crate) fn parse_time_range(query: &QueryParameters<'_>, from: &str, to: &str) -> Result<TimeRange, ApiError> {
    let time = |name: &str| {
        let parse = |text| timestamps::parse_parameter(text).map_err(|error| ApiError::invalid_date(name, text, error));
        parameter(query, name).map(parse).transpose()
    };
    Ok(TimeRange { from_ms: time(from)?, to_ms: time(to)? })
}

/// Parses the parameters common to all APIs: device, time range and order. `source` is the name of the device
/// parameter.
pub(crate) fn parse_object_filter(query: &QueryParameters<'_>, source: &str) -> Result<ObjectFilter, ApiError> {
    Ok(ObjectFilter {
        source: id_parameter(query, source),
        time: parse_time_range(query, "dateFrom", "dateTo")?,
        revert: flag(query, "revert"),
        ..ObjectFilter::default()
    })
}

/// Also parses the parameters specific to events and alarms: creation and update ranges, and descendants of the
/// device.
pub(crate) fn parse_object_filter_with_children(query: &QueryParameters<'_>) -> Result<ObjectFilter, ApiError> {
    let mut filter = ObjectFilter {
        created: parse_time_range(query, "createdFrom", "createdTo")?,
        updated: parse_time_range(query, "lastUpdatedFrom", "lastUpdatedTo")?,
        ..parse_object_filter(query, "source")?
    };
    // `revert` only applies to queries with a time range. Otherwise the newest come first.
    filter.revert &= filter.has_range();
    for (name, kinds) in DESCENDANT_PARAMETERS.iter().filter(|(name, _)| flag(query, name)) {
        if filter.source.is_none() {
            return Err(InvalidInput::new(name, "requires the parameter source").into());
        }
        filter.child_kinds.extend_from_slice(kinds);
    }
    Ok(filter)
}

/// Returns the value of a parameter. Like Cumulocity, treats an empty value as absent, because clients send one when a
/// user leaves a field blank.
pub(crate) fn non_empty_parameter<'q>(query: &'q QueryParameters<'_>, name: &str) -> Option<&'q str> {
    parameter(query, name).filter(|value| !value.is_empty())
}

/// Parses an id parameter.
pub(crate) fn id_parameter(query: &QueryParameters<'_>, name: &str) -> Option<u64> {
    non_empty_parameter(query, name).map(|text| parse_id(text).unwrap_or(NO_OBJECT))
}

/// Parses a string parameter, which must not be empty.
pub(crate) fn text_parameter(query: &QueryParameters<'_>, name: &str) -> Result<Option<Box<str>>, InvalidInput> {
    match parameter(query, name) {
        Some("") => Err(InvalidInput::new(name, "must not be empty")),
        value => Ok(value.map(Box::from)),
    }
}

/// Parses a comma-separated list parameter.
pub(crate) fn list_parameter(query: &QueryParameters<'_>, name: &str) -> Vec<Box<str>> {
    let values = non_empty_parameter(query, name).unwrap_or_default().split(',').map(str::trim);
    values.filter(|text| !text.is_empty()).map(Box::from).collect()
}

/// Rejects empty values, so that an unset variable in a script cannot turn a bulk change into an unfiltered one.
pub(crate) fn reject_empty_parameters(query: &QueryParameters<'_>) -> Result<(), InvalidInput> {
    match query.iter().find(|(_, value)| value.trim_matches([',', ' ']).is_empty()) {
        Some((name, _)) => Err(InvalidInput::new(name, "must not be empty")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::borrow::Cow;

    use super::*;

    fn query<'a>(pairs: &[(&'a str, &'a str)]) -> Vec<(Cow<'a, str>, Cow<'a, str>)> {
        pairs.iter().map(|(name, value)| (Cow::Borrowed(*name), Cow::Borrowed(*value))).collect()
    }

    #[test]
    fn lists_are_split_at_commas() {
        for (text, texts) in [("a", "a"), ("b, a ", "b|a"), ("", ""), ("a,,", "a")] {
            assert_eq!(list_parameter(&query(&[("type", text)]), "type").join("|"), texts, "{text:?}");
        }
    }

    #[test]
    fn malformed_id_matches_nothing() {
        for (text, id) in [("7", Some(7)), ("x", Some(NO_OBJECT)), ("", None)] {
            assert_eq!(id_parameter(&query(&[("source", text)]), "source"), id, "{text:?}");
        }
    }

    #[test]
    fn empty_parameters_are_rejected() {
        assert!(reject_empty_parameters(&query(&[("source", "7"), ("type", "a,b")])).is_ok());
        for empty in ["", ",", " , "] {
            let error = reject_empty_parameters(&query(&[("source", "7"), ("type", empty)])).unwrap_err();
            assert_eq!(error.to_string(), "type: must not be empty", "{empty:?}");
        }
    }
}
