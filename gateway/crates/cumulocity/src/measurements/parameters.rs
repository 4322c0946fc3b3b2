//! The query parameters that select measurements.

use tidegate_base::json::InvalidInput;
use tidegate_core::device_data::filter::ObjectFilter;
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id;
use tidegate_core::parameters::{QueryParameters, flag_or, parameter};
use tidegate_store::chunk::Position;

use crate::device_data::list_parameters::{non_empty_parameter, parse_time_range};

/// The query parameters that a bulk delete accepts.
pub const PARAMETERS: &[&str] =
    &["source", "type", "dateFrom", "dateTo", "fragmentType", "valueFragmentType", "valueFragmentSeries", "revert"];

/// Parses the filter parameters. The first of a repeated parameter wins, and unknown parameters are ignored. The
/// fragment parameter is `fragmentType` in delete requests and `valueFragmentType` in list requests. Both names are
/// accepted in either.
///
/// # Errors
/// Names the parameter with an invalid value.
pub(crate) fn parse_filter(query: &QueryParameters<'_>) -> Result<ObjectFilter, ApiError> {
    let time = parse_time_range(query, "dateFrom", "dateTo")?;
    Ok(ObjectFilter {
        source: parse_source_parameter(query),
        kinds: parameter(query, "type").map(Box::from).into_iter().collect(),
        fragment: non_empty_parameter(query, "valueFragmentType")
            .or_else(|| non_empty_parameter(query, "fragmentType"))
            .map(Box::from),
        series: non_empty_parameter(query, "valueFragmentSeries").map(Box::from),
        // The newest come first, unless a query with a time range sets `revert=false`.
        revert: time.is_set() && !flag_or(query, "revert", true),
        time,
        after: parse_after(query)?,
        ..ObjectFilter::default()
    })
}

/// Parses the parameter `after`, which has the form `TIME_ID`.
fn parse_after(query: &QueryParameters<'_>) -> Result<Option<Position>, InvalidInput> {
    let Some(text) = parameter(query, "after") else { return Ok(None) };
    let parts = text.split_once('_').and_then(|(time, id)| time.parse().ok().zip(parse_id(id)));
    let (time_ms, id) = parts.ok_or_else(|| InvalidInput::new("after", "must be the value from a Link header"))?;
    Ok(Some(Position { time_ms, id }))
}

/// Parses the parameter `source`. A malformed id matches no device.
pub(super) fn parse_source_parameter(query: &QueryParameters<'_>) -> Option<u64> {
    const NO_OBJECT: u64 = 0;
    parameter(query, "source").map(|text| parse_id(text).unwrap_or(NO_OBJECT))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::borrow::Cow;

    use tidegate_core::device_data::filter::TimeRange;

    use super::*;

    const TIME_MS: i64 = 1_630_672_141_664;

    fn filter(pairs: &[(&str, &str)]) -> Result<ObjectFilter, ApiError> {
        let query: Vec<_> = pairs.iter().map(|(name, value)| (Cow::Borrowed(*name), Cow::Borrowed(*value))).collect();
        super::parse_filter(&query)
    }

    #[test]
    fn parses_filters() {
        let parsed = filter(&[
            ("source", "7"),
            ("source", "x"),
            ("type", "t"),
            ("dateFrom", "2021-09-03T12:29:01.664Z"),
            ("dateTo", "2021-09-04"),
            ("valueFragmentType", "c8y_T"),
            ("valueFragmentSeries", "T"),
            ("revert", "False"),
            ("unknown", ""),
        ]);
        let expected = ObjectFilter {
            source: Some(7),
            kinds: vec!["t".into()],
            time: TimeRange { from_ms: Some(TIME_MS), to_ms: Some(1_630_713_600_000) },
            fragment: Some("c8y_T".into()),
            series: Some("T".into()),
            revert: true,
            ..ObjectFilter::default()
        };
        assert_eq!(parsed, Ok(expected));
        assert_eq!(filter(&[]), Ok(ObjectFilter::default()));
    }

    #[test]
    fn oldest_first_requires_a_time_range() {
        let oldest_first = |pairs: &[(&str, &str)]| filter(pairs).unwrap().revert;
        let from = ("dateFrom", "2021-09-03");
        assert!(oldest_first(&[from, ("revert", "false")]));
        assert!(!oldest_first(&[("source", "7"), ("revert", "false")]));
        for revert in ["true", "0", ""] {
            assert!(!oldest_first(&[from, ("revert", revert)]), "{revert}");
        }
        assert!(!oldest_first(&[from]));
    }

    #[test]
    fn bad_filters_are_refused_by_name() {
        for name in ["dateFrom", "dateTo"] {
            let error = filter(&[(name, "")]).unwrap_err().to_string();
            assert!(error.starts_with(&format!("{name}: ")), "{error}");
        }
        assert!(filter(&[("dateTo", "yesterday")]).is_err());
    }
}
