//! The query parameters that select alarms, and the body of a PUT on the selection.

use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_core::alarms::alarm::parse_status_value;
use tidegate_core::device_data::filter::ObjectFilter;
use tidegate_core::error::ApiError;
use tidegate_core::fields::missing_fields_error;
use tidegate_core::parameters::{QueryParameters, flag_or, parameter};

use crate::device_data::list_parameters::{list_parameter, parse_object_filter_with_children, text_parameter};

/// The query parameters that filter alarms.
pub const PARAMETERS: &[&str] = &[
    "source",
    "withSourceAssets",
    "withSourceDevices",
    "withSourceAdditions",
    "withSourceChildren",
    "type",
    "exactType",
    "status",
    "severity",
    "resolved",
    "dateFrom",
    "dateTo",
    "createdFrom",
    "createdTo",
    "lastUpdatedFrom",
    "lastUpdatedTo",
    "revert",
];

/// Parses the filter parameters. The first of a repeated parameter wins, and unknown parameters are ignored. Statuses
/// and severities are case-insensitive, and unknown values match nothing.
///
/// # Errors
/// Names the parameter with an invalid value.
pub(crate) fn parse_filter(query: &QueryParameters<'_>) -> Result<ObjectFilter, ApiError> {
    let upper_case_values =
        |name| list_parameter(query, name).iter().map(|value| value.to_ascii_uppercase().into()).collect();
    // `type` is a comma-separated list, so it cannot express a type with a comma or with leading or trailing spaces.
    let kinds = match (text_parameter(query, "exactType")?, list_parameter(query, "type")) {
        (None, kinds) => kinds,
        (Some(kind), kinds) if kinds.is_empty() => vec![kind],
        (Some(_), _) => return Err(InvalidInput::new("exactType", "cannot be combined with type").into()),
    };
    Ok(ObjectFilter {
        kinds,
        statuses: upper_case_values("status"),
        severities: upper_case_values("severity"),
        resolved: parameter(query, "resolved").map(|_| flag_or(query, "resolved", true)),
        ..parse_object_filter_with_children(query)?
    })
}

/// Parses the body of a PUT on the collection. Clients send whole alarms, but only the status is used (Cumulocity
/// OpenAPI: "Currently, only the status of alarms can be modified").
///
/// # Errors
/// If the status is missing or unknown, or the body contains a time filter.
pub(crate) fn parse_bulk_status(body: &[u8], limits: &JsonLimits) -> Result<&'static str, InvalidInput> {
    // go-c8y-cli sends `createdFrom` and `createdTo` in the body. Ignoring them would change more alarms than intended.
    const TIME_FILTERS: [&str; 6] =
        ["dateFrom", "dateTo", "createdFrom", "createdTo", "lastUpdatedFrom", "lastUpdatedTo"];
    let fields = JsonFields::parse(body, limits)?;
    if let Some(name) = TIME_FILTERS.into_iter().find(|name| fields.get(name).is_some()) {
        return Err(InvalidInput::new(name, "must be a query parameter, not a field of the body"));
    }
    fields.get("status").map_or_else(|| Err(missing_fields_error(&[("status", false)])), parse_status_value)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn bulk_put_reads_only_the_status() {
        let status = |body: &str| parse_bulk_status(body.as_bytes(), &JsonLimits::default());
        assert_eq!(status(r#"{"status":"CLEARED","text":"x","source":{"id":"7"}}"#), Ok("CLEARED"));
        for body in ["{}", r#"{"status":null,"text":"x"}"#, r#"{"status":"OVER"}"#] {
            assert!(status(body).unwrap_err().to_string().contains("status"), "{body}");
        }
    }
}
