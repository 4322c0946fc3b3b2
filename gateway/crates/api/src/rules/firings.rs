//! `GET /tidegate/v1/firings`: when the rules that read or set some values have fired.

use axum::extract::State;
use axum::response::Response;
use hyper::Uri;
use schemars::JsonSchema;
use serde::Serialize;
use tidegate_base::json::InvalidInput;
use tidegate_base::time::timestamps::{format_ms, parse_parameter};
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_feature::{GatewayExtractor, GatewayRoute};
use tidegate_rules::spec::Branch;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{parameter, query};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::{ROLE, TAG};

const MAX_VALUES: usize = 40;

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct FiringList {
    firings: Vec<Firing>,
    /// Firings up to this time may be missing.
    incomplete_until: Option<String>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
struct Firing {
    time: String,
    rule: String,
    /// What people call the rule.
    #[serde(skip_serializing_if = "Option::is_none")]
    label: Option<String>,
    branch: Branch,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![HttpRoute::new("/tidegate/v1/firings").get(Access::ConfigReader(ROLE), list, describe_list)]
}

fn describe_list() -> Operation {
    let value = Parameter::query("value", &format!("`DEVICE/VALUE`, as the rules write it. Up to {MAX_VALUES}."));
    Operation::new(TAG, "List when the rules that read or set some values have fired")
        .parameter(value.schema(schema::<Vec<String>>()).required())
        .parameter(Parameter::query("from", "The start, in ISO 8601."))
        .parameter(Parameter::query("to", "The end, which is not included."))
        .response(200, "Up to 2,000 firings, newest first.", schema::<FiringList>())
        .errors(&[422])
}

async fn list(State(app): GatewayExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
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
        let label = app.rules.get(tenant, &firing.rule).and_then(|spec| spec.label.clone());
        let rule = firing.rule.to_string();
        firings.push(Firing { time: format_ms(firing.time_ms), rule, label, branch: firing.branch });
    }
    Ok(ok(&FiringList { firings, incomplete_until: times.incomplete_until_ms.map(format_ms) }))
}
