//! `/tidegate/v1/inputs/{name}/explain`: a dry run that shows what an input would make of one raw message.

use std::collections::HashSet;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing;
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use serde::Serialize;
use serde_json::Value;
use tidegate_base::json::JsonFields;
use tidegate_base::message::SourceId;
use tidegate_base::raw_message::RawMessage;
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::ParsedObject;
use tidegate_engine::consumer::slot_of;
use tidegate_engine::plugin_state::StateTable;
use tidegate_input::{ActiveInput, CreatedDevices, DevicePlan, Input, InputOnFault, PlannedDevice, parse_objects};
use tidegate_plugin::{PluginFault, Verdict};
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::request::{PathParams, json_limits, read_body};
use tidegate_server::http::routes::route;

use super::fresh_instance::{FreshInstance, PluginStep, initial_states};
use super::trial::acquire_permit;
use crate::api::inputs::find_input;
use crate::api::inputs::raw_json::{parse_raw, render_raw};
use crate::routes::AdminRoute;
use crate::{AdminState, AdminStateExtractor};

type ValidObjects = Vec<(ExternalId, ParsedObject)>;

/// The response body.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct InputExplanation<'a> {
    message: Value,
    /// The input's `topic`.
    filter: &'a str,
    /// The source key. Absent if the filter does not match.
    #[serde(skip_serializing_if = "Option::is_none")]
    source: Option<String>,
    /// The call of the canary if it covers the source, and of the current version unless the canary succeeded.
    steps: Vec<PluginStep>,
    /// Always `fresh`: the decoder ran on a new instance.
    instances: &'static str,
    devices: Vec<ExplainedDevice>,
    on_fault: InputOnFault,
    outcome: &'static str,
    /// Why the message would be held or dropped.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// Whether the message would wait behind a held message of its source.
    waits: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ExplainedDevice {
    external_id: Box<str>,
    external_id_type: Box<str>,
    /// Otherwise the input would create it.
    exists: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
}

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![route("/tidegate/v1/inputs/{name}/explain", "POST", routing::post(explain)).stateless()]
}

/// POST: explains a raw message, or the input's newest sample if the body is `{}`.
pub(crate) async fn explain(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::TidegateInputAdmin)?.tenant;
    let (Parts { headers, uri, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let input = find_input(&app, &caller, &name)?;
    let _permit = acquire_permit(&app, tenant)?;
    let sample = JsonFields::parse(&body, &json_limits(&app.config))?;
    let message = Arc::new(match sample.iter().as_slice() {
        [] => input.queue.samples().await?.pop().ok_or_else(no_sample)?,
        _ => parse_raw(&sample, app.clock.now_ms())?,
    });
    let active = input.active();
    let mut explanation = InputExplanation {
        message: render_raw(&message),
        filter: &active.filter,
        source: None,
        steps: Vec::new(),
        instances: "fresh",
        devices: Vec::new(),
        on_fault: active.spec.on_fault,
        outcome: "not-selected",
        reason: None,
        waits: false,
    };
    if input.reads(&message.topic) {
        let source = active.source_of(&message);
        explanation.source = Some(source.to_string());
        explanation.waits = input.queue.is_blocked(&source);
        let states = initial_states(&app, &uri, input.queue.id).await?;
        let objects = decode(&app, &input, &active, &states, &message, &source, &mut explanation.steps).await?;
        let objects = objects.map_err(|fault| fault.to_string());
        match objects.and_then(|objects| plan_devices(&app, &input, &active, &message, objects)) {
            Ok(devices) => (explanation.outcome, explanation.devices) = ("decoded", devices),
            Err(reason) => {
                explanation.outcome = if active.spec.on_fault == InputOnFault::Drop { "dropped" } else { "held" };
                explanation.reason = Some(reason);
            }
        }
    }
    let explanation = serde_json::to_vec(&explanation).expect("invariant: an explanation serializes");
    Ok(([(CONTENT_TYPE, "application/json")], explanation).into_response())
}

fn no_sample() -> ApiError {
    ApiError::unprocessable("The input has not received a message yet. Pass a topic and a payload to explain.")
}

/// Runs the canary if it covers the source, and the current version unless the canary succeeds.
async fn decode(
    app: &AdminState,
    input: &Input,
    active: &ActiveInput,
    states: &StateTable,
    message: &Arc<RawMessage>,
    source: &SourceId,
    steps: &mut Vec<PluginStep>,
) -> Result<Result<ValidObjects, PluginFault>, ApiError> {
    let canary = active.canary.as_ref().filter(|canary| canary.covers(slot_of(source)));
    let mut decoders: Vec<_> =
        canary.iter().map(|canary| FreshInstance::new(app, &canary.instance, true, states, 0)).collect();
    decoders.push(FreshInstance::new(app, &active.decoder, false, states, 0));
    let mut objects = Ok(Vec::new());
    for mut decoder in decoders {
        let (mut step, result) =
            decoder.run_stateful(source, input.event_for(message.clone()), message.time_ms).await?;
        objects = result.and_then(|verdict| match verdict {
            Verdict::Results(results) => parse_objects(&results, message.time_ms, &app.config),
            _ => Ok(Vec::new()),
        });
        if let Err(fault) = &objects {
            step.outcome.set_fault(fault);
        }
        steps.push(step);
        if objects.is_ok() {
            break;
        }
    }
    Ok(objects)
}

/// Returns each device of the objects once, or why the input may not create one.
fn plan_devices(
    app: &AdminState,
    input: &Input,
    active: &ActiveInput,
    message: &RawMessage,
    objects: ValidObjects,
) -> Result<Vec<ExplainedDevice>, String> {
    let ids: Vec<_> = objects.iter().map(|(id, _)| id.clone()).collect();
    let created = CreatedDevices::new(input.queue.statistics().created_devices);
    let mut plan = DevicePlan::new(app, &input.queue.tenant, &active.spec, &created);
    let mut seen = HashSet::new();
    let devices = ids.into_iter().zip(plan.add(objects, message)?).filter(|(id, _)| seen.insert(id.clone()));
    let explained = devices.map(|(ExternalId { kind, value }, (device, _))| {
        let id = if let PlannedDevice::Existing(id) = device { Some(id.to_string()) } else { None };
        ExplainedDevice { external_id: value, external_id_type: kind, exists: id.is_some(), id }
    });
    Ok(explained.collect())
}
