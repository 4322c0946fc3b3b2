//! The query parameters that select events.

use tidegate_base::json::InvalidInput;
use tidegate_core::device_data::filter::ObjectFilter;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::QueryParameters;

use crate::device_data::list_parameters::{non_empty_parameter, parse_object_filter_with_children};

/// The query parameters that filter events.
pub const PARAMETERS: &[&str] = &[
    "source",
    "withSourceAssets",
    "withSourceDevices",
    "withSourceAdditions",
    "withSourceChildren",
    "type",
    "dateFrom",
    "dateTo",
    "createdFrom",
    "createdTo",
    "lastUpdatedFrom",
    "lastUpdatedTo",
    "fragmentType",
    "fragmentValue",
    "revert",
];

/// Parses the filter parameters. The first of a repeated parameter wins, and unknown parameters are ignored.
///
/// # Errors
/// Names the parameter with an invalid value.
pub(crate) fn parse_filter(query: &QueryParameters<'_>) -> Result<ObjectFilter, ApiError> {
    let text = |name| non_empty_parameter(query, name).map(Box::<str>::from);
    let filter = ObjectFilter {
        kinds: text("type").into_iter().collect(),
        fragment: text("fragmentType"),
        fragment_value: text("fragmentValue"),
        ..parse_object_filter_with_children(query)?
    };
    if filter.fragment_value.is_some() && filter.fragment.is_none() {
        return Err(InvalidInput::new("fragmentValue", "requires the parameter fragmentType").into());
    }
    Ok(filter)
}
