//! `/tidegate/v1/devices/{id}/changes`: the history of an on/off or text value.

use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use axum::routing;
use hyper::Uri;
use hyper::header::CONTENT_TYPE;
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::reading::DiscreteValue;
use tidegate_base::time::timestamps::{format_ms, parse_parameter};
use tidegate_core::device_data::list::ListResult;
use tidegate_core::devices::listing;
use tidegate_core::discrete::rows::list_changes;
use tidegate_core::error::ApiError;
use tidegate_core::paging::{PageEnvelope, PageRequest};
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::{PathParams, parameter, query};
use tidegate_server::http::routes::route;

use crate::AdminStateExtractor;
use crate::routes::AdminRoute;

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![route("/tidegate/v1/devices/{id}/changes", "GET", routing::get(list))]
}

/// GET: lists a page of changes, newest first.
pub(super) async fn list(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(address): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let device = listing::resolve(&app, &caller, Role::MeasurementRead, &address).await?;
    let query = query(&uri);
    reject_unknown_parameters(
        &query,
        &["value", "dateFrom", "dateTo", "pageSize", "currentPage", "withTotalElements", "withTotalPages"],
    )?;
    let name = parameter(&query, "value")
        .ok_or_else(|| InvalidInput::new("value", "is required; name an on/off or text value, as in value=action"))?;
    let time = |name: &str, default: i64| match parameter(&query, name) {
        Some(text) => parse_parameter(text).map_err(|error| InvalidInput::new(name, error.to_string())),
        None => Ok(default),
    };
    let times = time("dateFrom", 0)?..time("dateTo", i64::MAX)?;
    let page = PageRequest::parse(&query)?;
    let ListResult { objects: changes, has_more, total } = list_changes(&app, device, name, times, page).await?;
    let url = format!("{}{}", caller.base_url, uri.path());
    let envelope = PageEnvelope { url: &url, query: &query, name: "changes", page, has_more, total };
    let push = |(time_ms, value): (i64, DiscreteValue), out: &mut Vec<u8>| {
        out.extend_from_slice(json!({"time": format_ms(time_ms), "value": value}).to_string().as_bytes());
    };
    let mut body = Vec::new();
    envelope.render(changes, push, &mut body);
    Ok(([(CONTENT_TYPE, "application/json")], body).into_response())
}
