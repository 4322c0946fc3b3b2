//! The query parameters that select operations.

use tidegate_base::json::InvalidInput;
use tidegate_core::device_data::filter::ObjectFilter;
use tidegate_core::error::ApiError;
use tidegate_core::operations::operation::STATUSES;
use tidegate_core::parameters::QueryParameters;

use crate::device_data::list_parameters::{list_parameter, non_empty_parameter, parse_object_filter};

/// The query parameters that filter operations.
pub const PARAMETERS: &[&str] = &["deviceId", "agentId", "status", "fragmentType", "dateFrom", "dateTo", "revert"];

/// Parses the filter parameters, except `agentId`. The first of a repeated parameter wins, and unknown parameters are
/// ignored.
///
/// # Errors
/// Names the parameter with an invalid value.
pub(crate) fn parse_filter(query: &QueryParameters<'_>) -> Result<ObjectFilter, ApiError> {
    if non_empty_parameter(query, "bulkOperationId").is_some() {
        return Err(InvalidInput::new("bulkOperationId", "this gateway has no bulk operations").into());
    }
    let statuses = list_parameter(query, "status");
    if statuses.iter().any(|status| !STATUSES.contains(&&**status)) {
        return Err(InvalidInput::new("status", format!("must be one of {}", STATUSES.join(", "))).into());
    }
    let fragment = non_empty_parameter(query, "fragmentType").map(Box::from);
    Ok(ObjectFilter { statuses, fragment, ..parse_object_filter(query, "deviceId")? })
}
