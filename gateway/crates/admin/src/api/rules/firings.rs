//! `GET /tidegate/v1/firings`: when the rules that read or set some values have fired.

use axum::extract::State;
use axum::response::Response;
use axum::routing;
use hyper::Uri;
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::time::timestamps::{format_ms, parse_parameter};
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::{parameter, query};
use tidegate_server::http::routes::route;

use super::ROLE;
use crate::AdminStateExtractor;
use crate::routes::AdminRoute;

const MAX_VALUES: usize = 40;

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![route("/tidegate/v1/firings", "GET", routing::get(list))]
}

pub(crate) async fn list(State(app): AdminStateExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let tenant = &caller.require_read(ROLE)?.tenant;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["value", "from", "to"])?;
    let values: Vec<&str> = query.iter().filter(|(name, _)| name == "value").map(|(_, value)| &**value).collect();
    if !(1..=MAX_VALUES).contains(&values.len()) || values.iter().any(|value| !value.contains('/')) {
        return Err(
            InvalidInput::new("value", format!("must be given 1 to {MAX_VALUES} times, as DEVICE/VALUE")).into()
        );
    }
    let time = |name: &str| {
        parameter(&query, name)
            .map(parse_parameter)
            .transpose()
            .map_err(|error| InvalidInput::new(name, error.to_string()))
    };
    let range = time("from")?.unwrap_or(i64::MIN)..time("to")?.unwrap_or(i64::MAX);
    let times = app.rules.firing_times(tenant, &values, range).await?;
    let mut firings = Vec::new();
    for firing in times.firings {
        firings.push(json!({"time": format_ms(firing.time_ms), "rule": &*firing.rule, "branch": firing.branch}));
    }
    Ok(ok(&json!({"firings": firings, "incompleteUntil": times.incomplete_until_ms.map(format_ms)})))
}
