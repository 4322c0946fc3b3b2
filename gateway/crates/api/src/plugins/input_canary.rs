//! `/tidegate/v1/inputs/{name}/canary`: rolls out a new version of an input's decoder to a share of the sources first.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::{StatusCode, Uri};
use tidegate_base::json::InvalidInput;
use tidegate_core::error::ApiError;
use tidegate_engine::audit::Actor;
use tidegate_engine::canary::{StartCanaryRequest, check_shared_state};
use tidegate_engine::metrics::CANARIES_ROLLED_BACK;
use tidegate_engine::subscription_extension::{CanaryRollback, CanarySpec, PluginRef};
use tidegate_engine::subscription_plugin_loader::{LoadMode, SubscriptionPluginLoader};
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_input::{ActiveInput, Input};
use tidegate_plugin::{UseItem, World};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::request::{PathParams, json_limits, read_request_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::canary_json::{Canary, CanaryView, NewCanary, PluginRollback};
use super::rollback::RolloutState;
use crate::inputs::{INPUTS_PATH, TAG, find_input, input_name};
use crate::support::rule_targets::{check_rules_parameter, commit_inputs, ignore_unconfirmed_parameter};

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new("/tidegate/v1/inputs/{name}/canary")
            .parameter(input_name)
            .get(Access::Role(Role::TidegateInputAdmin), get, describe_get)
            .put(Access::Role(Role::TidegateInputAdmin), update, describe_update)
            .delete(Access::Role(Role::TidegateInputAdmin), delete, describe_delete),
        HttpRoute::new("/tidegate/v1/inputs/{name}/canary/promote").parameter(input_name).post(
            Access::Role(Role::TidegateInputAdmin),
            promote,
            describe_promote,
        ),
        HttpRoute::new("/tidegate/v1/inputs/{name}/rollback").parameter(input_name).post(
            Access::Role(Role::TidegateInputAdmin),
            undo_promotion,
            describe_undo_promotion,
        ),
    ]
}

fn describe_get() -> Operation {
    Operation::new(TAG, "Get an input's canary and its comparison with the active version")
        .description(
            "Returns 404 if the input has no canary, unless the gateway rolled the last one back automatically.",
        )
        .response(200, "The canary and its comparison, or the outcome of the last canary.", schema::<Canary>())
        .errors(&[404])
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let active = find_input(&app, &caller, &name)?.active();
    if active.canary.is_none() && active.spec.rolled_back.is_none() {
        return Err(no_canary());
    }
    Ok(canary_response(&app, &caller, &name, &active, None))
}

fn describe_update() -> Operation {
    Operation::new(TAG, "Start a canary: use another version of the decoder for a share of the sources")
        .description(
            "Replaces any existing canary of the input. The active version also processes the canary's \
             messages, so that the results can be compared.",
        )
        .body(schema::<NewCanary>())
        .response(200, "The new canary. `replaced` describes the previous canary.", schema::<Canary>())
        .errors(&[404, 409, 507])
}

async fn update(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let body = read_request_body(&app, request, app.body_limit()).await?;
    let input = find_loaded_input(&app, &caller, &name).await?;
    let before = input.active();
    if before.decoder.plugin().world() == World::Driver {
        let text = "An input with a driver cannot have a canary, because two versions cannot share its connection. \
                    Change the version of its driver instead.";
        return Err(ApiError::unprocessable(text));
    }
    let request = StartCanaryRequest::parse(&body, &json_limits(&app.config))?;
    let mut canary = request.into_decoder_canary(&before.spec.decoder, app.clock.now_ms())?;
    tidegate_input::inherit_naming(&mut canary.named, Some(&before.spec.decoder));
    let loader = SubscriptionPluginLoader { registry: &app.registry, tenant, mode: LoadMode::Strict };
    let instance = loader.load_canary(UseItem::Input(input.queue.id), &mut canary).await?;
    check_shared_state(&before.decoder, &instance)?;
    before.spec.check_command_topics(instance.command_topics())?;
    if before.spec.decoder == canary.named {
        return Err(InvalidInput::new("version", "is already the input's version, with the same settings").into());
    }
    let after = before.with_canary(canary, instance);
    app.inputs.prepare_canary(Some(&caller.principal), &input, &before, after.clone()).await?.commit().await?;
    Ok(canary_response(&app, &caller, &name, &after, before.spec.canary.as_ref()))
}

fn describe_delete() -> Operation {
    Operation::new(TAG, "Roll back an input's canary")
        .empty_response(204, "All sources use the active version again.")
        .errors(&[404, 409, 507])
}

async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
) -> Result<Response, ApiError> {
    let input = find_loaded_input(&app, &caller, &name).await?;
    let before = input.active();
    if before.canary.is_none() {
        return Err(no_canary());
    }
    let after = before.without_canary(None);
    app.inputs.prepare_canary(Some(&caller.principal), &input, &before, after).await?.commit().await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn describe_promote() -> Operation {
    Operation::new(TAG, "Promote the canary to the active version for all sources")
        .description("The switch happens between two messages. Held messages are decoded again.")
        .parameter(check_rules_parameter())
        .parameter(ignore_unconfirmed_parameter())
        .empty_response(204, "The input now uses the new version.")
        .errors(&[404, 409, 507])
}

async fn promote(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let input = find_loaded_input(&app, &caller, &name).await?;
    let before = input.active();
    let promoted = before.with_canary_promoted().ok_or_else(no_canary)?;
    let prepared = app.inputs.prepare_canary(Some(&caller.principal), &input, &before, promoted).await?;
    commit_inputs(&app, &caller.principal.tenant, &uri, prepared).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn describe_undo_promotion() -> Operation {
    Operation::new(TAG, "Undo the last promotion of an input's decoder, or the last change of its driver")
        .description(
            "Restores the earlier version and settings. A driver keeps its current secrets, and restoring it needs \
             the same roles as saving the input. Returns 404 if there is nothing to undo, and 409 if a canary is \
             running, the gateway has rolled back a later canary, or the earlier version has been deleted.",
        )
        .parameter(check_rules_parameter())
        .parameter(ignore_unconfirmed_parameter())
        .response(200, "The restored plugin and the one that it replaced.", schema::<PluginRollback>())
        .errors(&[404, 409, 507])
}

async fn undo_promotion(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let principal = &caller.principal;
    let input = find_loaded_input(&app, &caller, &name).await?;
    let before = input.active();
    let state = RolloutState {
        api: "input",
        noun: "input",
        has_canary: before.canary.is_some(),
        rolled_back: before.spec.rolled_back.as_ref(),
    };
    state.check_no_canary()?;
    let previous = before.spec.previous_decoder.clone().ok_or_else(|| state.nothing_to_undo())?;
    state.check_exists(&app, &principal.tenant, &previous).await?;
    let response = PluginRollback { current: (&previous).into(), replaced: (&before.spec.decoder).into() };
    let prepared = app.inputs.prepare_rollback(principal, &input, &before, previous).await?;
    commit_inputs(&app, &principal.tenant, &uri, prepared).await?;
    Ok(ok(&response))
}

/// Removes the canary of `failing`, unless the input has changed in the meantime.
pub(super) async fn roll_back(app: Arc<Gateway>, input: Arc<Input>, failing: Arc<ActiveInput>, reason: String) {
    let Some(CanarySpec { named: PluginRef { plugin, version, .. }, .. }) = &failing.spec.canary else { return };
    let rolled_back =
        CanaryRollback { plugin: plugin.clone(), version: *version, at_ms: app.clock.now_ms(), reason: reason.clone() };
    let after = failing.without_canary(Some(rolled_back));
    let rollback = async { app.inputs.prepare_canary(None, &input, &failing, after).await?.commit().await };
    match app.audited(Actor::gateway(&input.queue.tenant), rollback).await {
        Ok(()) => {
            CANARIES_ROLLED_BACK.increment(1);
            let (tenant, input) = (&input.queue.tenant, &input.queue.name);
            tracing::error!(%tenant, %input, plugin, version, reason, "canary rolled back");
        }
        Err(error) if error.is_conflict() => {}
        Err(error) => tracing::warn!(%error, "failed to store the rollback; the canary stays active"),
    }
}

/// After a start, the loaded plugins replace their placeholders. A change that began earlier would fail with 409.
async fn find_loaded_input(app: &Gateway, caller: &Caller, name: &str) -> Result<Arc<Input>, ApiError> {
    let input = find_input(app, caller, name)?;
    input.wait_until_loaded().await?;
    Ok(input)
}

fn no_canary() -> ApiError {
    ApiError::not_found("input", "The input has no canary.")
}

fn canary_response(
    app: &Gateway,
    caller: &Caller,
    name: &str,
    input: &ActiveInput,
    replaced: Option<&CanarySpec>,
) -> Response {
    let view = CanaryView {
        link: format!("{}{INPUTS_PATH}/{name}/canary", caller.base_url),
        canary: input.spec.canary.as_ref(),
        active: input.canary.as_deref(),
        current: Some(&input.spec.decoder),
        replaced,
        rolled_back: input.spec.rolled_back.as_ref(),
    };
    ok(&view.render(app.clock.now_ms()))
}
