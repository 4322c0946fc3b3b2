//! `/tidegate/v1/devices/{id}/changes`: the history of an on/off or text value.

use axum::extract::State;
use axum::response::Response;
use hyper::Uri;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use tidegate_base::json::InvalidInput;
use tidegate_base::reading::DiscreteValue;
use tidegate_base::time::timestamps::{format_ms, parse_parameter};
use tidegate_core::device_data::list::ListResult;
use tidegate_core::devices::listing;
use tidegate_core::discrete::rows::list_changes;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_feature::{GatewayExtractor, GatewayRoute};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok_serialized;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{PathParams, parameter, query};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use crate::devices::{DEVICES_PATH, TAG, device_address};
use crate::support::pagination::ListRequest;

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct ValueChange {
    time: String,
    #[schemars(with = "Value", extend("type" = ["boolean", "string"]))]
    value: DiscreteValue,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![HttpRoute::new(format!("{DEVICES_PATH}/{{id}}/changes")).parameter(device_address).get(
        Access::RoleOrOwner(Role::MeasurementRead),
        list,
        describe_list,
    )]
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List the changes of an on/off or text value, newest first")
        .parameter(Parameter::query("value", "The name of the value.").required())
        .parameter(Parameter::query("dateFrom", "Only changes at or after this time."))
        .parameter(Parameter::query("dateTo", "Only changes before this time."))
        .page("One page of results.", "ValueChangePage", "changes", schema::<ValueChange>())
        .errors(&[404, 409])
}

async fn list(
    State(app): GatewayExtractor,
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
    let list = ListRequest::parse(&caller, &uri)?;
    let ListResult { objects: changes, has_more, total } = list_changes(&app, device, name, times, list.page).await?;
    let changes = changes.into_iter().map(|(time_ms, value)| ValueChange { time: format_ms(time_ms), value });
    Ok(ok_serialized(list.render_page("changes", has_more, total, changes)))
}
