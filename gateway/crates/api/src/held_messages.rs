//! `/tidegate/v1/subscriptions/{id}/held`: the messages on which the plugins of a subscription or an output have
//! failed, and those that wait behind them.

use axum::extract::State;
use axum::response::Response;
use hyper::Uri;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_core::data_guard::{DataOwner, may_read_message};
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_core::subscriptions::lookup;
use tidegate_core::subscriptions::subscription::ROLE;
use tidegate_engine::delivery::decode_held;
use tidegate_engine::held_retries::drop_held;
use tidegate_engine::pipeline::{DISCARDED_REASON, ReleaseSummary};
use tidegate_feature::{GatewayExtractor, GatewayRoute};
use tidegate_plugin::SourceDirectory as _;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::request::{PathParams, parameter, query};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::dead_letters::StoredMessage;
use super::plugins::TAG;
use super::plugins::data_access::find_accessible_route;
use super::support::discard::{all_parameter, parse_all};
use super::support::pagination::{limit_parameter, parse_limit};

/// The list is truncated once its messages reach this total size.
const MAX_LISTED_BYTES: usize = 4 << 20;

/// The oldest held messages.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct HeldMessages {
    /// The number of all held messages.
    pub total: u64,
    /// The messages, oldest first.
    pub messages: Vec<HeldMessage>,
}

/// A message on which a plugin has failed, or that waits behind such a message.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HeldMessage {
    /// The message.
    #[serde(flatten)]
    pub message: StoredMessage,
    /// The message's own time.
    pub time: String,
    /// The device's external id, or else its number.
    pub source: String,
    /// Why a plugin last failed on the message. Absent if the message only waits behind another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Whether later messages of the device continue without this one.
    #[serde(default)]
    pub set_aside: bool,
    /// Whether a later message of the device has been processed, so that the result of a retry is marked as late.
    #[serde(default)]
    pub late: bool,
}

/// The outcome of retrying held messages.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct HeldRelease {
    /// The number of messages that were forwarded.
    pub passed: u64,
    /// The number of messages that were filtered out.
    pub dropped: u64,
    /// The number of messages that are still held.
    pub held: u64,
}

/// The outcome of discarding held messages.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct HeldDiscard {
    /// The number of messages that were deleted.
    pub discarded: u64,
    /// The number of messages that are still held.
    pub held: u64,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new("/tidegate/v1/subscriptions/{id}/held")
            .parameter(lookup::id_parameter)
            .get(Access::Role(ROLE), list, describe_list)
            .delete(Access::Role(ROLE), discard, describe_discard),
        HttpRoute::new("/tidegate/v1/subscriptions/{id}/release").parameter(lookup::id_parameter).post(
            Access::Role(ROLE),
            release,
            describe_release,
        ),
    ]
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List the oldest held messages of a subscription or an output")
        .description(
            "The list ends once it holds 4 MiB, so it can have fewer messages than `limit`. `id` is that of a \
             subscription, or of an output with its own queue.",
        )
        .parameter(limit_parameter("The maximum number of messages."))
        .response(200, "The messages, oldest first.", schema::<HeldMessages>())
        .errors(&[404, 409, 422])
}

async fn list(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let route = find_accessible_route(&app, &caller, &id)?;
    let tenant = &route.topic.tenant;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["limit"])?;
    let limit = parse_limit(parameter(&query, "limit"))?;
    let mut messages = Vec::new();
    if let Some(topic) = app.topics.get(&route.topic) {
        let ids = topic.oldest_held_by_subscription(route.id, limit as usize, MAX_LISTED_BYTES);
        for (id, stored, metadata) in app.bodies.read_held(&ids).await? {
            // The next retry drops and counts a corrupt message.
            let Some(metadata) = metadata else { continue };
            let Some((message, _)) = decode_held(tenant, &stored, &metadata) else { continue };
            let source = message.source.as_str();
            messages.push(HeldMessage {
                message: StoredMessage::new(id, &stored),
                time: message.time.to_string(),
                source: app.inventory.device_of_message(tenant, source, Some(id)),
                error: metadata.error,
                set_aside: metadata.set_aside.is_some(),
                late: metadata.set_aside.is_some_and(|set_aside| set_aside.is_overtaken),
            });
        }
    }
    messages.retain(|held| may_read_message(&caller.principal, &held.message.notification));
    let total = app.topics.held_statistics(&route.topic, route.id).messages;
    Ok(ok(&HeldMessages { total, messages }))
}

fn describe_release() -> Operation {
    Operation::new(TAG, "Retry the held messages of a subscription or an output")
        .description(
            "Runs the plugins on the held messages again. `id` is that of a subscription, or of an output with its \
             own queue.",
        )
        .response(200, "How many messages were forwarded, filtered out, or are still held.", schema::<HeldRelease>())
        .errors(&[404, 409, 507])
}

async fn release(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, ApiError> {
    let route = find_accessible_route(&app, &caller, &id)?;
    DataOwner::Subscription(route.id).check_discard(&app, &caller.principal)?;
    let ReleaseSummary { passed, dropped, held, .. } = app.pipeline.release(&route.topic.tenant, [route.id]).await;
    Ok(ok(&HeldRelease { passed, dropped, held }))
}

fn describe_discard() -> Operation {
    Operation::new(TAG, "Discard held messages of a subscription or an output")
        .description(
            "Runs the plugins again, deletes the messages that fail, and forwards the others. Messages stay held \
             while a plugin is quarantined or unavailable. `id` is that of a subscription, or of an output with its \
             own queue.",
        )
        .parameter(all_parameter("Delete all held messages without running the plugins."))
        .response(200, "The messages were deleted.", schema::<HeldDiscard>())
        .errors(&[404, 409, 422, 507])
}

async fn discard(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let route = find_accessible_route(&app, &caller, &id)?;
    DataOwner::Subscription(route.id).check_discard(&app, &caller.principal)?;
    let discarded = if parse_all(&uri)? {
        match app.topics.get(&route.topic) {
            Some(topic) => drop_held(&app.writer, &topic, &[route.id], DISCARDED_REASON).await?,
            None => 0,
        }
    } else {
        app.pipeline.discard_failing(&route.topic.tenant, route.id).await.discarded
    };
    let held = app.topics.held_statistics(&route.topic, route.id).messages;
    Ok(ok(&HeldDiscard { discarded, held }))
}
