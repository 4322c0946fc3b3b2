//! `/tidegate/v1/subscriptions/{id}/explain`: a dry run that shows how the engine would process one message.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use serde::Serialize;
use serde_json::Value;

use super::sample_validation::{self, ValidationFailure};
use super::samples;
use super::samples::{MessageMeta, RenderedBody, TrialOutcome};
use super::trial::acquire_permit;
use crate::access::Role;
use crate::admin::{AdminState, AdminStateExtractor, topics};
use crate::base::json::JsonFields;
use crate::base::message::Message;
use crate::base::notification_frame::{MAX_DELIVERY_HEADER_BYTES, encode_message};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::fields::parse_id;
use crate::cumulocity::notifications::subscription_handlers::not_found;
use crate::cumulocity::notifications::subscription_index::source_ancestors;
use crate::engine::consumer::slot_of;
use crate::engine::routing_table::SubscriptionRoute;
use crate::engine::subscription_extension::OnFault;
use crate::http::caller::Caller;
use crate::http::request::{PathParams, json_limits, read_body};
use crate::plugin::{PluginError, PluginFault, PluginInstance, TrialResult, Verdict, World};

/// The response body.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Explanation<'a> {
    message: MessageMeta<'a>,
    /// Whether the message was validated like a POST to its API.
    validated: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    refusal: Option<ValidationFailure>,
    index: SubscriptionMatch,
    /// The result of each plugin that the message reached, in execution order.
    steps: Vec<PluginStep>,
    /// Always `fresh`: the plugins ran on new instances that have seen no other message.
    instances: &'static str,
    on_fault: OnFault,
    outcome: &'static str,
    /// The body that is forwarded.
    #[serde(flatten)]
    content: RenderedBody,
    /// The forwarded frames, one for each entry of `index.types`.
    frames: Vec<FramePreview>,
    /// Whether the topic has a consumer, and so would store the message.
    wanted: bool,
    /// Whether the message would queue behind a held message from the same source.
    waits: bool,
    /// Whether the frames fit into the topic's quota.
    fits: bool,
    topic: Value,
}

/// The result of matching the message against the subscription index.
#[derive(Serialize)]
struct SubscriptionMatch {
    /// The notification types under which the message matches. Empty if it does not match.
    types: Vec<&'static str>,
    /// The reason why it does not match.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

#[derive(Serialize)]
struct PluginStep {
    plugin: String,
    /// Absent for built-in plugins.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u32>,
    world: &'static str,
    /// The plugin's settings, included only if it dropped the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    settings: Option<String>,
    /// Whether this step ran the canary instead of the active version.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    canary: bool,
    #[serde(flatten)]
    outcome: TrialOutcome,
}

/// A frame's headers, without the acknowledgement id and message id.
#[derive(Serialize)]
struct FramePreview {
    headers: Vec<String>,
    /// The size of the whole frame.
    bytes: usize,
}

/// POST: explains one message, given in the format of plugin samples.
pub(crate) async fn explain(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::Notification2Admin)?.tenant;
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let route = parse_id(&id).and_then(|id| app.routes.get(tenant, id)).ok_or_else(not_found)?;
    let _permit = acquire_permit(&app, tenant)?;
    let limits = json_limits(&app.config);
    let sample = JsonFields::parse(&body, &limits)?;
    let message = Arc::new(samples::parse_message(tenant, &sample, &limits)?);
    let request_body = sample_validation::request_body(&sample, &message);
    let refusal = match request_body {
        Some(body) => sample_validation::validate_sample(&app.cumulocity, &caller, &message, body).await?,
        None => None,
    };
    let index = match_index(&app, &route, &message)?;
    let mut dry_run = DryRun { message: message.clone(), steps: Vec::new(), outcome: "not-selected" };
    if refusal.is_some() {
        dry_run.outcome = "refused";
    } else if !index.types.is_empty() {
        dry_run.run_plugins(&app, &route).await?;
    }
    let is_forwarded = dry_run.outcome == FORWARDED;
    let transformed = &dry_run.message;
    let encoded_frames: Vec<_> = index
        .types
        .iter()
        .filter(|_| is_forwarded)
        .map(|kind| encode_message(transformed, kind, &transformed.body))
        .collect();
    let frames: Vec<_> = encoded_frames.iter().map(|frame| FramePreview::from_stored(frame)).collect();
    if frames.iter().any(|frame| frame.bytes > app.config.limits.frame_bytes) {
        dry_run.outcome = "too-large";
    }
    let policy = app.topics.policy(&route.topic);
    let used_bytes = app.topics.topic_statistics(&route.topic).map_or(0, |stats| stats.bytes);
    let added_bytes: usize = encoded_frames.iter().map(Bytes::len).sum();
    let explanation = Explanation {
        message: MessageMeta::from_message(&message),
        validated: request_body.is_some(),
        refusal,
        index,
        steps: dry_run.steps,
        instances: "fresh",
        on_fault: route.extension.on_fault.unwrap_or_default(),
        outcome: dry_run.outcome,
        content: if is_forwarded { RenderedBody::from_bytes(&transformed.body) } else { RenderedBody::default() },
        frames,
        wanted: app.topics.contains(&route.topic),
        waits: app.topics.get(&route.topic).is_some_and(|topic| topic.has_held_messages(slot_of(&message.source))),
        fits: route.topic.non_persistent || used_bytes + added_bytes as u64 <= policy.quota_bytes,
        topic: topics::render_with_consumers(&app, &caller, &route.topic),
    };
    let explanation = serde_json::to_vec(&explanation).expect("invariant: an explanation serializes");
    Ok(([(CONTENT_TYPE, "application/json")], explanation).into_response())
}

/// Matches the message against the subscription, and explains a mismatch.
fn match_index(app: &AdminState, route: &SubscriptionRoute, message: &Message) -> Result<SubscriptionMatch, ApiError> {
    let tenant = &route.topic.tenant;
    let subscription = app.subscription_index.get(tenant, route.id).ok_or_else(not_found)?;
    let ancestors = source_ancestors(&app.inventory, message, app.config.limits.ancestors)?;
    let Ok(matching) =
        app.subscription_index.matching(message, |_, _| false, || Ok::<_, Infallible>(ancestors.clone()));
    let types = matching.into_iter().filter(|(id, _)| *id == route.id).map(|(_, kind)| kind).collect();
    Ok(SubscriptionMatch { types, reason: subscription.mismatch_reason(message, &ancestors) })
}

const FORWARDED: &str = "forwarded";

/// The state of a message during the dry run.
struct DryRun {
    /// The message after the transforms that have run so far.
    message: Arc<Message>,
    steps: Vec<PluginStep>,
    outcome: &'static str,
}

impl DryRun {
    /// Runs the plugins in order, until the message is dropped or held.
    async fn run_plugins(&mut self, app: &AdminState, route: &SubscriptionRoute) -> Result<(), ApiError> {
        let steps_for =
            |world| route.instances(world).iter().enumerate().map(move |(step, instance)| (world, step, instance));
        for (world, step, instance) in steps_for(World::Filter).chain(steps_for(World::Transform)) {
            let canary_result = match route.canary_for(world, step, &self.message.source) {
                Some(canary) => Some(self.run_plugin(app, &canary.instance, true).await?),
                None => None,
            };
            let result = match canary_result {
                Some(Ok(verdict)) => Ok(verdict),
                Some(Err(_)) | None => self.run_plugin(app, instance, false).await?,
            };
            self.outcome = match result {
                Ok(Verdict::Pass) => FORWARDED,
                Ok(Verdict::Body(body)) => {
                    self.message = Arc::new(Message { body, ..(*self.message).clone() });
                    FORWARDED
                }
                Ok(Verdict::Drop) => "dropped",
                Err(fault) => match route.on_fault(&fault) {
                    OnFault::Pass => FORWARDED,
                    OnFault::Hold => "held",
                    OnFault::Drop => "dropped",
                },
            };
            if self.outcome != FORWARDED {
                return Ok(());
            }
        }
        self.outcome = FORWARDED;
        Ok(())
    }

    async fn run_plugin(
        &mut self,
        app: &AdminState,
        instance: &PluginInstance,
        canary: bool,
    ) -> Result<Result<Verdict, PluginFault>, ApiError> {
        let trial = run_trial(app, instance, &self.message).await?;
        let id = instance.plugin().id();
        self.steps.push(PluginStep {
            plugin: id.name.to_string(),
            version: id.tenant.as_ref().map(|_| id.version),
            world: instance.plugin().world().name(),
            settings: matches!(trial.outcome, Ok(Verdict::Drop)).then(|| instance.settings().to_owned()),
            canary,
            outcome: TrialOutcome::from_trial(&trial),
        });
        Ok(trial.outcome)
    }
}

/// Runs the message through a fresh copy of `instance`. A plugin that is quarantined or cannot be instantiated yields a
/// fault.
async fn run_trial(
    app: &AdminState,
    instance: &PluginInstance,
    message: &Arc<Message>,
) -> Result<TrialResult, ApiError> {
    let failed_trial =
        |fault| TrialResult { outcome: Err(fault), cpu_time: Duration::ZERO, memory_bytes: 0, log: Vec::new() };
    if let Some(quarantined) = app.plugins.quarantine().get(instance.tenant(), instance.plugin().id()) {
        return Ok(failed_trial(PluginFault::Quarantined(quarantined.reason)));
    }
    let result = app.plugins.start_trials(instance.tenant(), instance.plugin(), instance.settings()).await;
    let result = match result {
        Ok(mut trials) => trials.run(message.clone()).await,
        Err(error) => Err(error),
    };
    match result {
        Ok(trial) => Ok(trial),
        Err(PluginError::Fault { fault, .. }) if fault != PluginFault::Stopped => Ok(failed_trial(fault)),
        Err(PluginError::Settings(text)) => Ok(failed_trial(PluginFault::Refused(text))),
        Err(error) => Err(error.into()),
    }
}

impl FramePreview {
    fn from_stored(stored: &[u8]) -> Self {
        let text = String::from_utf8_lossy(stored);
        let header_text = text.split("\n\n").next().unwrap_or_default();
        Self {
            headers: header_text.lines().map(str::to_owned).collect(),
            bytes: stored.len() + MAX_DELIVERY_HEADER_BYTES,
        }
    }
}
