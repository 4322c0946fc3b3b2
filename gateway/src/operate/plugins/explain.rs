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

use super::samples;
use super::samples::{Content, Meta, Outcome};
use super::trial::take_permit;
use super::validation::{self, ValidationFailure};
use crate::access::Role;
use crate::base::json::JsonFields;
use crate::base::message::Message;
use crate::base::notification_frame::{MAX_DELIVERY_HEADER_BYTES, encode_message};
use crate::cumulocity::error::ApiError;
use crate::cumulocity::fields::parse_id;
use crate::cumulocity::notifications::subscription_index::source_ancestors;
use crate::cumulocity::notifications::subscription_requests::not_found;
use crate::engine::consumer::slot_of;
use crate::engine::routing_table::SubscriptionRoute;
use crate::engine::subscription_extension::OnFault;
use crate::http::caller::Caller;
use crate::http::request::{PathParams, json_limits, read_body};
use crate::operate::{App, AppState, topics};
use crate::plugin::{PluginError, PluginFault, PluginInstance, TrialResult, Verdict, World};

/// The response body.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Explained<'a> {
    message: Meta<'a>,
    /// Whether the message was validated like a POST to its API.
    validated: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    refusal: Option<ValidationFailure>,
    index: Hit,
    /// The result of each plugin that the message reached, in execution order.
    steps: Vec<Step>,
    /// Always `fresh`: the plugins ran on new instances that have seen no other message.
    instances: &'static str,
    on_fault: OnFault,
    outcome: &'static str,
    /// The body that is forwarded.
    #[serde(flatten)]
    content: Content,
    /// The forwarded frames, one for each entry of `index.types`.
    frames: Vec<Frame>,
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
struct Hit {
    /// The notification types under which the message matches. Empty if it does not match.
    types: Vec<&'static str>,
    /// The reason why it does not match.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

#[derive(Serialize)]
struct Step {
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
    outcome: Outcome,
}

/// A frame's headers, without the acknowledgement id and message id.
#[derive(Serialize)]
struct Frame {
    headers: Vec<String>,
    /// The size of the whole frame.
    bytes: usize,
}

/// POST: explains one message, given in the format of plugin samples.
pub(crate) async fn explain(
    State(app): AppState,
    caller: Caller,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(Role::Notification2Admin)?.tenant;
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let route = parse_id(&id).and_then(|id| app.routes.get(tenant, id)).ok_or_else(not_found)?;
    let _permit = take_permit(&app, tenant)?;
    let limits = json_limits(&app.config);
    let sample = JsonFields::parse(&body, &limits)?;
    let message = Arc::new(samples::message(tenant, &sample, &limits)?);
    let request_body = validation::request_body(&sample, &message);
    let refusal = match request_body {
        Some(body) => validation::refusal(&app.cumulocity, &caller, &message, body).await?,
        None => None,
    };
    let index = hit(&app, &route, &message)?;
    let mut walk = Walk { message: message.clone(), steps: Vec::new(), outcome: "not-selected" };
    if refusal.is_some() {
        walk.outcome = "refused";
    } else if !index.types.is_empty() {
        walk.through(&app, &route).await?;
    }
    let forwarded = walk.outcome == FORWARDED;
    let shaped = &walk.message;
    let stored: Vec<_> =
        index.types.iter().filter(|_| forwarded).map(|kind| encode_message(shaped, kind, &shaped.body)).collect();
    let frames: Vec<_> = stored.iter().map(|form| Frame::of(form)).collect();
    if frames.iter().any(|frame| frame.bytes > app.config.limits.frame_bytes) {
        walk.outcome = "too-large";
    }
    let policy = app.topics.policy(&route.topic);
    let used = app.topics.topic_statistics(&route.topic).map_or(0, |figures| figures.bytes);
    let more: usize = stored.iter().map(Bytes::len).sum();
    let explained = Explained {
        message: Meta::of(&message),
        validated: request_body.is_some(),
        refusal,
        index,
        steps: walk.steps,
        instances: "fresh",
        on_fault: route.extension.on_fault.unwrap_or_default(),
        outcome: walk.outcome,
        content: if forwarded { Content::of(&shaped.body) } else { Content::default() },
        frames,
        wanted: app.topics.contains(&route.topic),
        waits: app.topics.get(&route.topic).is_some_and(|topic| topic.has_held_messages(slot_of(&message.source))),
        fits: route.topic.non_persistent || used + more as u64 <= policy.quota_bytes,
        topic: topics::rendered(&app, &caller, &route.topic),
    };
    let explained = serde_json::to_vec(&explained).expect("invariant: an explanation serializes");
    Ok(([(CONTENT_TYPE, "application/json")], explained).into_response())
}

/// Matches the message against the subscription, and explains a mismatch.
fn hit(app: &App, route: &SubscriptionRoute, message: &Message) -> Result<Hit, ApiError> {
    let tenant = &route.topic.tenant;
    let subscription = app.subscription_index.get(tenant, route.id).ok_or_else(not_found)?;
    let above = source_ancestors(&app.inventory, message, app.config.limits.ancestors)?;
    let Ok(matching) = app.subscription_index.matching(message, |_, _| false, || Ok::<_, Infallible>(above.clone()));
    let types = matching.into_iter().filter(|(id, _)| *id == route.id).map(|(_, kind)| kind).collect();
    Ok(Hit { types, reason: subscription.mismatch_reason(message, &above) })
}

const FORWARDED: &str = "forwarded";

/// The state of a message during the dry run.
struct Walk {
    /// The message with the transforms so far applied.
    message: Arc<Message>,
    steps: Vec<Step>,
    outcome: &'static str,
}

impl Walk {
    /// Runs the plugins in order, until the message is dropped or held.
    async fn through(&mut self, app: &App, route: &SubscriptionRoute) -> Result<(), ApiError> {
        let all =
            |world| route.instances(world).iter().enumerate().map(move |(step, instance)| (world, step, instance));
        for (world, step, instance) in all(World::Filter).chain(all(World::Transform)) {
            let of_canary = match route.canary_for(world, step, &self.message.source) {
                Some(canary) => Some(self.ask(app, &canary.instance, true).await?),
                None => None,
            };
            let answer = match of_canary {
                Some(Ok(verdict)) => Ok(verdict),
                Some(Err(_)) | None => self.ask(app, instance, false).await?,
            };
            self.outcome = match answer {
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

    async fn ask(
        &mut self,
        app: &App,
        instance: &PluginInstance,
        canary: bool,
    ) -> Result<Result<Verdict, PluginFault>, ApiError> {
        let trial = trial(app, instance, &self.message).await?;
        let id = instance.plugin().id();
        self.steps.push(Step {
            plugin: id.name.to_string(),
            version: id.tenant.as_ref().map(|_| id.version),
            world: instance.plugin().world().name(),
            settings: matches!(trial.outcome, Ok(Verdict::Drop)).then(|| instance.settings().to_owned()),
            canary,
            outcome: Outcome::of(&trial),
        });
        Ok(trial.outcome)
    }
}

/// Runs the message through a fresh copy of `instance`. A plugin that is quarantined or cannot be instantiated yields a
/// fault.
async fn trial(app: &App, instance: &PluginInstance, message: &Arc<Message>) -> Result<TrialResult, ApiError> {
    let failed =
        |fault| TrialResult { outcome: Err(fault), cpu_time: Duration::ZERO, memory_bytes: 0, log: Vec::new() };
    if let Some(quarantined) = app.plugins.quarantine().get(instance.tenant(), instance.plugin().id()) {
        return Ok(failed(PluginFault::Quarantined(quarantined.reason)));
    }
    let tried = app.plugins.start_trials(instance.tenant(), instance.plugin(), instance.settings()).await;
    let tried = match tried {
        Ok(mut trials) => trials.run(message.clone()).await,
        Err(error) => Err(error),
    };
    match tried {
        Ok(trial) => Ok(trial),
        Err(PluginError::Fault { fault, .. }) if fault != PluginFault::Stopped => Ok(failed(fault)),
        Err(PluginError::Settings(text)) => Ok(failed(PluginFault::Refused(text))),
        Err(error) => Err(error.into()),
    }
}

impl Frame {
    fn of(stored: &[u8]) -> Self {
        let text = String::from_utf8_lossy(stored);
        let head = text.split("\n\n").next().unwrap_or_default();
        Self { headers: head.lines().map(str::to_owned).collect(), bytes: stored.len() + MAX_DELIVERY_HEADER_BYTES }
    }
}
