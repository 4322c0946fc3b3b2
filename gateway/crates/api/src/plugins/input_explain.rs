//! `/tidegate/v1/inputs/{name}/explain`: a dry run that shows what an input would make of one raw message.

use std::collections::HashSet;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use hyper::http::request::Parts;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json::JsonFields;
use tidegate_base::message::SourceId;
use tidegate_base::raw_message::RawMessage;
use tidegate_core::devices::external_id::ExternalId;
use tidegate_core::error::ApiError;
use tidegate_core::mixed_batch::ParsedObject;
use tidegate_engine::consumer::slot_of;
use tidegate_engine::decoder_keys::DecoderKeysGuard;
use tidegate_engine::plugin_state::{StateChanges, StateTable};
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_input::{ActiveInput, CreatedDevices, DevicePlan, Input, InputOnFault, PlannedDevice, parse_objects};
use tidegate_plugin::{PluginFault, Verdict};
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::open_enum::OpenEnum;
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::request::{PathParams, json_limits, read_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::fresh_instance::{ExplainedStep, FreshInstance, starts_with_state, with_state};
use super::samples::RawSample;
use super::trial::acquire_permit;
use crate::inputs::raw_json::{InputMessage, parse_raw, render_raw};
use crate::inputs::{TAG, find_input, input_name};

type ValidObjects = Vec<(ExternalId, ParsedObject)>;

/// The body of a request to explain a raw message.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
pub enum InputExplanationRequest {
    /// The message to trace.
    Message(Box<RawSample>),
    /// Selects the input's newest sample.
    #[schemars(extend("maxProperties" = 0))]
    NewestSample {},
}

/// The trace of a raw message through an input.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct InputExplanation {
    /// The message that was traced.
    pub message: InputMessage,
    /// The input's `topic`.
    pub filter: String,
    /// The source key. Absent if the filter does not match.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The call of the canary if it covers the source, and of the active version unless the canary succeeded.
    pub steps: Vec<ExplainedStep>,
    /// The decoder ran in a fresh instance.
    #[serde(skip_deserializing)]
    #[schemars(extend("const" = "fresh"))]
    instances: &'static str,
    /// The devices of the objects. The input would create those that do not exist.
    pub devices: Vec<ExplainedDevice>,
    #[serde(skip_deserializing)]
    on_fault: InputOnFault,
    /// What would happen to the message.
    pub outcome: OpenEnum<RawMessageOutcome>,
    /// Why the message would be held or dropped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Whether the message would wait behind a held message of its source.
    pub waits: bool,
}

/// What would happen to a raw message.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
pub enum RawMessageOutcome {
    /// The input does not read its topic.
    NotSelected,
    /// Its objects are stored.
    Decoded,
    /// It fails, and is kept with its error.
    Held,
    /// It fails, and is deleted.
    Dropped,
}

/// A device of the decoded objects.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct ExplainedDevice {
    /// The device's external id.
    pub external_id: Box<str>,
    /// The type of that id.
    pub external_id_type: Box<str>,
    /// Otherwise the input would create it.
    exists: bool,
    /// The ID of the device, if it exists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new("/tidegate/v1/inputs/{name}/explain")
            .parameter(input_name)
            .post(Access::Role(Role::TidegateInputAdmin), explain, describe_explain)
            .stateless(),
    ]
}

fn describe_explain() -> Operation {
    Operation::new(TAG, "Trace a raw message through an input")
        .description(
            "Reports what the input would make of the message, without storing anything. An empty object selects the \
             input's newest sample.",
        )
        .parameter(with_state())
        .body(schema::<InputExplanationRequest>())
        .response(200, "The trace of the message.", schema::<InputExplanation>())
        .errors(&[404])
}

async fn explain(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(name): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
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
        filter: active.filter.to_string(),
        source: None,
        steps: Vec::new(),
        instances: "fresh",
        devices: Vec::new(),
        on_fault: active.spec.on_fault,
        outcome: RawMessageOutcome::NotSelected.into(),
        reason: None,
        waits: false,
    };
    if input.reads(&message.topic) {
        let source = active.source_of(&message);
        explanation.source = Some(source.to_string());
        explanation.waits = input.queue.is_blocked(&source);
        let states = if starts_with_state(&uri)? {
            StateTable::load(&app.store, input.queue.id).await?
        } else {
            StateTable::new(input.queue.id)
        };
        let objects = decode(
            &app,
            &caller.principal,
            (&input, &active),
            &Arc::new(states),
            &message,
            &source,
            &mut explanation.steps,
        )
        .await?;
        let objects = objects.map_err(|fault| fault.to_string());
        match objects.and_then(|objects| plan_devices(&app, &input, &active, &message, objects)) {
            Ok(devices) => {
                explanation.outcome = RawMessageOutcome::Decoded.into();
                explanation.devices = devices;
            }
            Err(reason) => {
                explanation.outcome = match active.spec.on_fault {
                    InputOnFault::Drop => RawMessageOutcome::Dropped.into(),
                    InputOnFault::SetAside | InputOnFault::Hold => RawMessageOutcome::Held.into(),
                };
                explanation.reason = Some(reason);
            }
        }
    }
    Ok(ok(&explanation))
}

fn no_sample() -> ApiError {
    ApiError::unprocessable("The input has not received a message yet. Pass a topic and a payload to explain.")
}

/// Runs the canary if it covers the source, and the current version unless the canary succeeds.
async fn decode(
    app: &Gateway,
    user: &Principal,
    (input, active): (&Input, &ActiveInput),
    states: &Arc<StateTable>,
    message: &Arc<RawMessage>,
    source: &SourceId,
    steps: &mut Vec<ExplainedStep>,
) -> Result<Result<ValidObjects, PluginFault>, ApiError> {
    let canary = active.canary.as_ref().filter(|canary| canary.covers(slot_of(source)));
    let mut no_changes = StateChanges::default();
    let keys = DecoderKeysGuard::new(states, &mut no_changes, app.topics.now_ms());
    let mut decoders: Vec<_> =
        canary.iter().map(|canary| FreshInstance::new(app, user, &canary.instance, true, Some(keys.store()))).collect();
    decoders.push(FreshInstance::new(app, user, &active.decoder, false, Some(keys.store())));
    let mut objects = Ok(Vec::new());
    for mut decoder in decoders {
        let (mut step, result) = decoder
            .run_stateful(source, states.get(&(0, source.clone())), input.event_for(message.clone()), message.time_ms)
            .await?;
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
    app: &Gateway,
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
