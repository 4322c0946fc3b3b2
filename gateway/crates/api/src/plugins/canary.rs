//! `/tidegate/v1/subscriptions/{id}/canary`: rolls out a new version of a subscription's plugin to a share of the
//! sources first.
//!
//! Versions switch atomically between messages: each message looks up its route once and keeps it to the end.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use futures_util::future::BoxFuture;
use hyper::StatusCode;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_base::process::fault_points;
use tidegate_core::data_guard::DataOwner;
use tidegate_core::error::ApiError;
use tidegate_core::output_powers::check_subscription_change;
use tidegate_core::subscriptions::errors::not_found;
use tidegate_core::subscriptions::subscription::ROLE;
use tidegate_core::subscriptions::subscription_changes::{SubscriptionError, active_view, update_statement};
use tidegate_core::subscriptions::{filter_units, lookup};
use tidegate_engine::audit::Actor;
use tidegate_engine::canary::{CanaryLimits, StartCanaryRequest, check_shared_state};
use tidegate_engine::metrics::CANARIES_ROLLED_BACK;
use tidegate_engine::pipeline::{OrphanedState, RouteChange};
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_engine::subscription_extension::{CanaryRollback, CanarySpec, PluginRef, PreviousPlugin};
use tidegate_engine::subscription_plugin_loader::{LoadMode, SubscriptionPluginLoader};
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_plugin::World;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::request::{PathParams, json_limits, read_request_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;
use tidegate_store::Statement;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::canary_json::{Canary, CanaryView, NewCanary, PluginRollback};
use super::data_access::find_accessible_route;
use super::rollback::RolloutState;
use super::{TAG, input_canary};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new("/tidegate/v1/subscriptions/{id}/canary")
            .parameter(lookup::id_parameter)
            .get(Access::Role(ROLE), get, describe_get)
            .put(Access::Role(ROLE), update, describe_update)
            .delete(Access::Role(ROLE), delete, describe_delete),
        HttpRoute::new("/tidegate/v1/subscriptions/{id}/canary/promote").parameter(lookup::id_parameter).post(
            Access::Role(ROLE),
            promote,
            describe_promote,
        ),
        HttpRoute::new("/tidegate/v1/subscriptions/{id}/rollback").parameter(lookup::id_parameter).post(
            Access::Role(ROLE),
            undo_promotion,
            describe_undo_promotion,
        ),
    ]
}

fn describe_get() -> Operation {
    Operation::new(TAG, "Get a subscription's canary and its comparison with the active version")
        .description(
            "Returns 404 if the subscription has no canary, unless the gateway rolled the last one back automatically.",
        )
        .response(200, "The canary and its comparison, or the outcome of the last canary.", schema::<Canary>())
        .errors(&[404, 409])
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, ApiError> {
    let route = find_accessible_route(&app, &caller, &id)?;
    if route.canary.is_none() && route.extension.rolled_back.is_none() {
        return Err(no_canary());
    }
    Ok(canary_response(&app, &caller, &route, None))
}

fn describe_update() -> Operation {
    Operation::new(TAG, "Start a canary: use another plugin version for a share of the sources")
        .description(
            "Replaces any existing canary of the subscription. The active version also processes the canary's \
             messages, so that the results can be compared.",
        )
        .body(schema::<NewCanary>())
        .response(200, "The new canary. `replaced` describes the previous canary.", schema::<Canary>())
        .errors(&[404, 409, 507])
}

async fn update(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let body = read_request_body(&app, request, app.body_limit()).await?;
    let old_route = find_route_to_change(&app, &caller, &id)?;
    let request = StartCanaryRequest::parse(&body, &json_limits(&app.config))?;
    let mut canary = request.into_canary(&old_route.extension, app.clock.now_ms())?;
    // Load the plugin before taking the lock, so that other requests do not wait for it.
    let loader = SubscriptionPluginLoader { registry: &app.registry, tenant, mode: LoadMode::Strict };
    let instance = loader.load_canary(old_route.use_item(), &mut canary).await?;
    if canary.place.world == World::Transform
        && let Some(current) = old_route.transforms.get(canary.place.at)
    {
        check_shared_state(current, &instance)?;
    }
    if canary.place.world == World::Filter
        && let Some(subscription) = app.subscription_index.get(tenant, old_route.id)
    {
        let mut filters = old_route.extension.filters.clone();
        filters[canary.place.at] = canary.named.clone();
        filter_units::check_request(&app, tenant, &subscription, &filters, "filters").await?;
    }
    if old_route.extension.plugin_at(canary.place) == Some(&canary.named) {
        let message = format!("is already the subscription's version at {}", canary.place);
        return Err(InvalidInput::new("version", message).into());
    }
    let _subscription_guard = app.subscription_lock.lock().await;
    check_unchanged(&app, &caller, &id, &old_route)?;
    loader.ensure_not_deleted([&canary.named]).await?;
    let route = old_route.with_canary(canary, instance);
    if let Some(state) = app.routes.existing_state(tenant, route.id)
        && let Err(refusal) =
            app.plugins.memory().check_new_state(state.canary_growth_bytes(&old_route, &route), tenant)
    {
        return Err(InvalidInput::new("share", format!("is too large for a copy of the state: {refusal}")).into());
    }
    let route = store_and_activate(&app, tenant, route).await?;
    Ok(canary_response(&app, &caller, &route, old_route.extension.canary.as_ref()))
}

fn describe_delete() -> Operation {
    Operation::new(TAG, "Roll back a subscription's canary")
        .empty_response(204, "All sources use the active version again.")
        .errors(&[404, 409, 507])
}

async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, ApiError> {
    let _subscription_guard = app.subscription_lock.lock().await;
    let route = find_route_to_change(&app, &caller, &id)?;
    if route.canary.is_none() {
        return Err(no_canary());
    }
    store_and_activate(&app, &caller.principal.tenant, route.without_canary(None)).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn describe_promote() -> Operation {
    Operation::new(TAG, "Promote the canary to the active version for all sources")
        .description(
            "The switch happens between two messages. Messages on which the subscription's plugins failed earlier are \
             processed again.",
        )
        .empty_response(204, "The subscription now uses the new version.")
        .errors(&[404, 409, 507])
}

async fn promote(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let _subscription_guard = app.subscription_lock.lock().await;
    let route = find_route_to_change(&app, &caller, &id)?.with_canary_promoted().ok_or_else(no_canary)?;
    let route = store_and_activate(&app, tenant, route).await?;
    release_held_messages(&app, &route);
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn describe_undo_promotion() -> Operation {
    Operation::new(TAG, "Undo the last promotion of a subscription's plugin")
        .description(
            "Restores the plugin, the version and the settings that the promotion replaced. Held messages are \
             processed again. Returns 404 if there is nothing to undo, and 409 if a canary is running, the gateway has \
             rolled back a later canary, or the earlier version has been deleted.",
        )
        .response(200, "The restored plugin and the one that it replaced.", schema::<PluginRollback>())
        .errors(&[404, 409, 507])
}

async fn undo_promotion(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let old_route = find_route_to_change(&app, &caller, &id)?;
    let extension = &old_route.extension;
    let state = RolloutState {
        api: "reliable-notification",
        noun: "subscription",
        has_canary: extension.canary.is_some(),
        rolled_back: extension.rolled_back.as_ref(),
    };
    state.check_no_canary()?;
    let PreviousPlugin { place, named } = extension.previous.clone().ok_or_else(|| state.nothing_to_undo())?;
    let replaced = extension.plugin_at(place).ok_or_else(|| state.nothing_to_undo())?;
    state.check_exists(&app, tenant, &named).await?;
    let response = PluginRollback { current: (&named).into(), replaced: replaced.into() };
    // The earlier plugin returns as a canary that is promoted at once.
    let loader = SubscriptionPluginLoader { registry: &app.registry, tenant, mode: LoadMode::for_rollback(&named) };
    let mut canary = CanarySpec { place, named, share: 1.0, since_ms: app.clock.now_ms() };
    let instance = loader.load_canary(old_route.use_item(), &mut canary).await?;
    let _subscription_guard = app.subscription_lock.lock().await;
    check_unchanged(&app, &caller, &id, &old_route)?;
    loader.ensure_not_deleted([&canary.named]).await?;
    let mut route = old_route.with_canary(canary, instance).with_canary_promoted().ok_or_else(no_canary)?;
    // A repeated rollback must not bring the faulty version back.
    route.extension.previous = None;
    let route = store_and_activate(&app, tenant, route).await?;
    release_held_messages(&app, &route);
    Ok(ok(&response))
}

fn release_held_messages(app: &Gateway, route: &SubscriptionRoute) {
    let pipeline = app.pipeline.clone();
    let tenant = route.topic.tenant.clone();
    let id = route.id;
    tokio::spawn(async move { pipeline.release(&tenant, [id]).await });
}

/// Rolls back the canaries of subscriptions and inputs that fail too often. Runs until the gateway stops.
pub fn roll_back_failing_canaries(app: Arc<Gateway>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let limits = CanaryLimits {
            min_messages: app.config.plugins.canary_messages,
            max_fault_percent: app.config.plugins.canary_fault_percent,
        };
        let stopping = app.stopping.clone();
        // An input changes only between two batches. A slow decoder must not delay other rollbacks, so each has a task.
        let mut input_rollbacks: HashMap<u64, JoinHandle<()>> = HashMap::new();
        while stopping.run_until_cancelled(sleep(CHECK_INTERVAL)).await.is_some() {
            for route in app.routes.routes_with_canaries() {
                if let Some(canary) = &route.canary
                    && let Some(reason) = canary.statistics().rollback_reason(limits)
                {
                    roll_back(&app, &route, reason).await;
                }
            }
            fault_points::point("canaries-checked");
            input_rollbacks.retain(|_, task| !task.is_finished());
            for input in app.inputs.list(None) {
                let active = input.active();
                if let Some(reason) =
                    active.canary.as_ref().and_then(|canary| canary.statistics().rollback_reason(limits))
                {
                    input_rollbacks
                        .entry(input.queue.id)
                        .or_insert_with(|| tokio::spawn(input_canary::roll_back(app.clone(), input, active, reason)));
                }
            }
        }
    })
}

async fn roll_back(app: &Gateway, failing_route: &Arc<SubscriptionRoute>, reason: String) {
    let tenant = &failing_route.topic.tenant;
    let Some(CanarySpec { named: PluginRef { plugin, version, .. }, .. }) = &failing_route.extension.canary else {
        return;
    };
    let _subscription_guard = app.subscription_lock.lock().await;
    if !app.routes.get(tenant, failing_route.id).is_some_and(|route| Arc::ptr_eq(&route, failing_route)) {
        return;
    }
    let rolled_back =
        CanaryRollback { plugin: plugin.clone(), version: *version, at_ms: app.clock.now_ms(), reason: reason.clone() };
    let rollback = store_and_activate(app, tenant, failing_route.without_canary(Some(rolled_back)));
    match app.audited(Actor::gateway(tenant), rollback).await {
        Ok(_) => {
            CANARIES_ROLLED_BACK.increment(1);
            tracing::error!(%tenant, subscription = failing_route.id, plugin, version, reason, "canary rolled back");
        }
        Err(error) => tracing::warn!(%error, "failed to store the rollback; the canary stays active"),
    }
}

/// A canary decides what the outputs of the subscription's topic send.
fn find_route_to_change(app: &Gateway, caller: &Caller, id: &str) -> Result<Arc<SubscriptionRoute>, ApiError> {
    let route = find_accessible_route(app, caller, id)?;
    check_subscription_change(app, &caller.principal, &route.topic.name, route.topic.non_persistent)?;
    if route.protocol.is_some() {
        // The guard knows the roles with which the protocol's own API changes the subscription.
        DataOwner::Subscription(route.id).check_discard(app, &caller.principal)?;
    }
    Ok(route)
}

/// The caller must hold the subscription lock.
fn check_unchanged(
    app: &Gateway,
    caller: &Caller,
    id: &str,
    expected: &Arc<SubscriptionRoute>,
) -> Result<(), ApiError> {
    if Arc::ptr_eq(&find_accessible_route(app, caller, id)?, expected) {
        return Ok(());
    }
    let message = "The subscription was changed by another request. Try again.";
    Err(ApiError::new(StatusCode::CONFLICT, "reliable-notification/Conflict", message))
}

fn no_canary() -> ApiError {
    ApiError::not_found("reliable-notification", "The subscription has no canary.")
}

/// Stores the changed subscription and activates its route. The caller must hold the subscription lock.
async fn store_and_activate(
    app: &Gateway,
    tenant: &Tenant,
    route: SubscriptionRoute,
) -> Result<Arc<SubscriptionRoute>, ApiError> {
    let statement = record_plugin_change(app, tenant, &route)?;
    let route = Arc::new(route);
    fault_points::point("canary-changing");
    let change = RouteChange {
        route: route.clone(),
        statements: vec![statement],
        // Only a plugin of the same name can replace a processor.
        orphaned_state: OrphanedState::Discard,
        update_selector: Box::new(|| fault_points::point("canary-changed")),
    };
    app.pipeline.change_route(change).await.map_err(SubscriptionError::from)?;
    Ok(route)
}

/// Adds a change of the route's plugins to the audit log, and returns the statement that stores it.
fn record_plugin_change(app: &Gateway, tenant: &Tenant, route: &SubscriptionRoute) -> Result<Statement, ApiError> {
    if let Some(subscription) = &route.protocol {
        let active = app.routes.get(tenant, route.id).ok_or_else(not_found)?;
        return Ok(subscription.record_plugin_change(&active.extension, &route.extension));
    }
    let subscription = app.subscription_index.get(tenant, route.id).ok_or_else(not_found)?;
    subscription.audit_change(active_view(app, tenant, route.id), Some(subscription.audit_view(&route.extension)));
    Ok(update_statement(tenant, &subscription, &route.extension))
}

fn canary_response(
    app: &Gateway,
    caller: &Caller,
    route: &SubscriptionRoute,
    replaced: Option<&CanarySpec>,
) -> Response {
    let canary = route.extension.canary.as_ref();
    let view = CanaryView {
        link: format!("{}/tidegate/v1/subscriptions/{}/canary", caller.base_url, route.id),
        canary,
        active: route.canary.as_ref(),
        current: canary.and_then(|canary| route.extension.plugin_at(canary.place)),
        replaced,
        rolled_back: route.extension.rolled_back.as_ref(),
    };
    ok(&view.render(app.clock.now_ms()))
}
