//! `/tidegate/v1/subscriptions/{id}/held`: the messages on which the plugins of a subscription or an output have
//! failed, and those that wait behind them.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use axum::routing;
use hyper::Uri;
use serde_json::{Value, json};
use tidegate_base::json::InvalidInput;
use tidegate_core::error::ApiError;
use tidegate_core::fields::parse_id;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_core::subscriptions::errors::not_found;
use tidegate_core::subscriptions::subscription::ROLE;
use tidegate_engine::delivery::decode_held;
use tidegate_engine::held_retries::drop_held;
use tidegate_engine::pipeline::{DISCARDED_REASON, ReleaseSummary};
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_plugin::SourceDirectory as _;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::{PathParams, parameter, query};
use tidegate_server::http::routes::route;

use super::outputs::dead_letters::render_stored_message;
use super::support::pagination::parse_limit;
use crate::routes::AdminRoute;
use crate::{AdminState, AdminStateExtractor};

/// The list is truncated once its messages reach this total size.
const MAX_LISTED_BYTES: usize = 4 << 20;

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        route("/tidegate/v1/subscriptions/{id}/held", "GET, DELETE", routing::get(list).delete(discard)),
        route("/tidegate/v1/subscriptions/{id}/release", "POST", routing::post(release)),
    ]
}

/// GET: lists the oldest held messages.
pub(crate) async fn list(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let route = find_route(&app, &caller, &id)?;
    let tenant = &route.topic.tenant;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["limit"])?;
    let limit = parse_limit(parameter(&query, "limit"))?;
    let mut messages = Vec::new();
    if let Some(topic) = app.topics.get(&route.topic) {
        let ids = topic.oldest_held_by_subscription(route.id, limit as usize, MAX_LISTED_BYTES);
        for (id, stored, metadata) in app.bodies.read_held(&ids).await? {
            // The next retry drops and counts a corrupt message.
            let Some((message, _)) = metadata.and_then(|held| decode_held(tenant, &stored, &held)) else { continue };
            let source = message.source.as_str();
            let mut rendered = render_stored_message(id, &message.time, &stored);
            rendered["source"] = app.inventory.external_id(tenant, source).as_deref().unwrap_or(source).into();
            if let Some(error) = topic.held_error(id) {
                rendered["error"] = error.into();
            }
            messages.push(rendered);
        }
    }
    let total = app.topics.held_statistics(&route.topic, route.id).messages;
    // `json!` would copy the bodies.
    Ok(ok(&Value::from_iter([("total", Value::from(total)), ("messages", messages.into())])))
}

/// POST `/release`: runs the plugins on the held messages again.
pub(crate) async fn release(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, ApiError> {
    let route = find_route(&app, &caller, &id)?;
    let ReleaseSummary { passed, dropped, held, .. } = app.pipeline.release(&route.topic.tenant, [route.id]).await;
    Ok(ok(&json!({"passed": passed, "dropped": dropped, "held": held})))
}

/// DELETE: deletes the held messages that still fail, or with `all=true` every held message.
pub(crate) async fn discard(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let route = find_route(&app, &caller, &id)?;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["all"])?;
    let discarded = match parameter(&query, "all").map(str::to_ascii_lowercase).as_deref() {
        None | Some("false") => app.pipeline.discard_failing(&route.topic.tenant, route.id).await.discarded,
        Some("true") => match app.topics.get(&route.topic) {
            Some(topic) => drop_held(&app.writer, &topic, &[route.id], DISCARDED_REASON).await?,
            None => 0,
        },
        Some(_) => return Err(InvalidInput::new("all", "must be true or false").into()),
    };
    let held = app.topics.held_statistics(&route.topic, route.id).messages;
    Ok(ok(&json!({"discarded": discarded, "held": held})))
}

/// Leaves out the routes of NGSI-LD, whose messages have other access rules.
fn find_route(app: &AdminState, caller: &Caller, id: &str) -> Result<Arc<SubscriptionRoute>, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let route = parse_id(id).and_then(|id| app.routes.get(tenant, id));
    route.filter(|route| !route.topic.is_subscription_owned()).ok_or_else(not_found)
}
