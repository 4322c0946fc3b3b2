//! `/tidegate/v1/subscriptions/{id}/explain`: a dry run that shows how the engine would process one message.
//!
//! The console composes a trace from the `explain` routes, so roles apply to each step, and there is no second dry run
//! that could diverge from the engine.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use hyper::http::request::Parts;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use tidegate_base::json::{JsonFields, JsonLimits};
use tidegate_base::message::Message;
use tidegate_base::notification_frame::{MAX_DELIVERY_HEADER_BYTES, encode_typed_message};
use tidegate_core::error::ApiError;
use tidegate_core::subscriptions::errors::not_found;
use tidegate_core::subscriptions::lookup;
use tidegate_core::subscriptions::subscription_index::source_ancestors;
use tidegate_engine::consumer::slot_of;
use tidegate_engine::protocol_subscription::MatchedSample;
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_engine::subscription_extension::OnFault;
use tidegate_engine::subscription_state::{StateScope, SubscriptionState};
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_plugin::{NewBody, PluginFault, Verdict, World};
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::open_enum::OpenEnum;
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::request::{PathParams, json_limits, read_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::data_access::find_accessible_route;
use super::explain_formats::{FormatLoss, format_losses};
use super::fresh_instance::{ExplainedStep, FreshInstance, starts_with_state, with_state};
use super::sample_validation::ValidationFailure;
use super::samples::{MessageSample, SampleMeta};
use super::trial::{acquire_permit, reached_limit};
use super::trial_outcome::{EmittedMessage, RenderedBody};
use super::{TAG, sample_validation, samples};
use crate::topics;
use crate::topics::TopicWithConsumers;

/// The trace of a message through a subscription.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Explanation {
    /// The message that was traced.
    pub message: SampleMeta,
    /// Whether the message was validated in the same way as a POST to its API.
    #[serde(default)]
    pub validated: bool,
    /// The error that the API would return. Present if the outcome is `refused`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<ValidationFailure>,
    /// Whether the subscription selects the message.
    pub index: SubscriptionMatch,
    /// The result of each plugin that the message reached, in order. After a processor, each plugin has a step for
    /// every emitted message.
    pub steps: Vec<ExplainedStep>,
    /// The plugins ran in fresh instances that had processed no other messages.
    #[serde(skip_deserializing)]
    #[schemars(extend("const" = "fresh"))]
    instances: &'static str,
    #[serde(skip_deserializing)]
    on_fault: OnFault,
    /// What would happen to the message.
    pub outcome: OpenEnum<MessageOutcome>,
    /// The forwarded body, if there is exactly one and it is JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Value>")]
    pub body: Option<Box<RawValue>>,
    /// The forwarded body, if it is text other than JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The forwarded body in Base64, if it is binary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base64: Option<String>,
    /// All forwarded messages. Present if the subscription has processors.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forwarded: Option<Vec<EmittedMessage>>,
    /// One frame for each forwarded message and entry in `index.types`.
    pub frames: Vec<FramePreview>,
    /// The outputs of the queue whose format would skip a frame, or drop a field that a plugin has added. The check
    /// ends when it has rendered 16 MiB.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub format_losses: Vec<FormatLoss>,
    /// Whether the queue has a consumer for which messages are kept.
    pub wanted: bool,
    /// Whether the message would wait, unprocessed, behind a held message from the same source.
    pub waits: bool,
    /// Whether the frames fit within the queue's quota.
    pub fits: bool,
    /// The subscription's queue.
    pub topic: TopicWithConsumers,
}

/// What would happen to a message.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(inline)]
pub enum MessageOutcome {
    /// The subscription does not select it.
    NotSelected,
    /// A filter drops it, or a plugin fails on it and `onFault` is `drop`.
    Dropped,
    /// A processor emits nothing for now.
    Consumed,
    /// A plugin fails on it, and it is kept for a retry.
    Held,
    /// It reaches the queue.
    Forwarded,
    /// The request is rejected with 413, because the original message is too large.
    TooLarge,
    /// Its API refuses it.
    Refused,
}

/// The result of matching the message against the subscription index.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct SubscriptionMatch {
    /// The API types under which the subscription selects the message, as they appear in line 2 of its frame.
    pub types: Vec<Cow<'static, str>>,
    /// Why the subscription does not select the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A frame that a consumer would receive.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct FramePreview {
    /// The frame's header lines, excluding the acknowledgement ID and the message ID.
    pub headers: Vec<String>,
    /// The size of the whole frame, including all header lines and the body.
    pub bytes: usize,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new("/tidegate/v1/subscriptions/{id}/explain")
            .parameter(lookup::id_parameter)
            .post(Access::Role(Role::Notification2Admin), explain, describe_explain)
            .stateless(),
    ]
}

fn describe_explain() -> Operation {
    Operation::new(TAG, "Trace a message through a subscription")
        .description(
            "Reports what would happen to the message, without sending it. Plugins run in fresh instances that have \
             processed no other messages.",
        )
        .parameter(with_state())
        .body(schema::<MessageSample>())
        .response(200, "The trace of the message.", schema::<Explanation>())
        .errors(&[404, 409])
}

async fn explain(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let (Parts { headers, uri, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let route = find_accessible_route(&app, &caller, &id)?;
    let _permit = acquire_permit(&app, tenant)?;
    let limits = json_limits(&app.config);
    let sample = JsonFields::parse(&body, &limits)?;
    let CheckedSample { message, validated, refusal, index } =
        check_sample(&app, &caller, &route, &sample, &limits).await?;
    let state = app.routes.existing_state(tenant, route.id);
    let mut dry_run = DryRun::new(&app, &caller.principal, &route, starts_with_state(&uri)?.then_some(state).flatten());
    let mut forwarded = Vec::new();
    if refusal.is_some() {
        dry_run.outcome = MessageOutcome::Refused;
    } else if !index.types.is_empty() {
        forwarded = dry_run.run_plugins(&message).await?;
    }
    let encoded_frames: Vec<_> =
        forwarded.iter().flat_map(|traced| index.types.iter().map(move |kind| traced.encode(kind))).collect();
    let frames: Vec<_> = encoded_frames.iter().map(|frame| FramePreview::from_stored(frame)).collect();
    if frames.iter().any(|frame| frame.bytes > app.config.limits.frame_bytes) {
        dry_run.outcome = MessageOutcome::TooLarge;
    }
    let policy = app.topics.policy(&route.topic);
    let statistics = app.topics.topic_statistics(&route.topic);
    let (used_bytes, max_bytes) = statistics.map_or((0, policy.max_bytes()), |stats| (stats.bytes, stats.quota_bytes));
    let added_bytes: usize = encoded_frames.iter().map(Bytes::len).sum();
    let RenderedBody { body, text, base64 } = match &forwarded[..] {
        [only] => RenderedBody::from_typed_bytes(&only.message.body, only.content_type.as_deref()),
        _ => RenderedBody::default(),
    };
    let explanation = Explanation {
        message: SampleMeta::from_message(&message),
        validated,
        refusal,
        index,
        steps: dry_run.steps,
        instances: "fresh",
        on_fault: route.on_fault(&app.topics),
        outcome: dry_run.outcome.into(),
        body,
        text,
        base64,
        forwarded: route
            .has_processors()
            .then(|| forwarded.iter().map(|traced| EmittedMessage::new(&traced.message)).collect()),
        frames,
        format_losses: format_losses(&app, &route.topic, &message.body, &encoded_frames),
        wanted: app.topics.contains(&route.topic),
        waits: app.topics.get(&route.topic).is_some_and(|topic| topic.has_held_messages(slot_of(&message.source))),
        fits: route.topic.non_persistent || used_bytes + added_bytes as u64 <= max_bytes,
        topic: topics::render_with_consumers(&app, &caller, &route.topic),
    };
    Ok(ok(&explanation))
}

/// A sample before it reaches the plugins. [`Explanation`] describes the fields.
struct CheckedSample {
    message: Arc<Message>,
    validated: bool,
    refusal: Option<ValidationFailure>,
    index: SubscriptionMatch,
}

async fn check_sample(
    app: &Gateway,
    caller: &Caller,
    route: &SubscriptionRoute,
    sample: &JsonFields<'_>,
    limits: &JsonLimits,
) -> Result<CheckedSample, ApiError> {
    if let Some(subscription) = &route.protocol {
        let MatchedSample { message, mismatch } =
            samples::parse_protocol_sample(&**subscription, sample, limits, &app.clock)?;
        let types = if mismatch.is_none() { vec![message.api.as_str().to_owned().into()] } else { Vec::new() };
        let index = SubscriptionMatch { types, reason: mismatch };
        return Ok(CheckedSample { message, validated: true, refusal: None, index });
    }
    let message = Arc::new(samples::parse_message(&route.topic.tenant, sample, limits)?);
    let request_body = sample_validation::request_body(sample, &message);
    let refusal = match request_body {
        Some(body) => sample_validation::validate_sample(&app.core, caller, &message, body).await?,
        None => None,
    };
    let index = match_index(app, route, &message)?;
    Ok(CheckedSample { message, validated: request_body.is_some(), refusal, index })
}

/// Matches the message against the subscription, and explains a mismatch.
fn match_index(app: &Gateway, route: &SubscriptionRoute, message: &Message) -> Result<SubscriptionMatch, ApiError> {
    let tenant = &route.topic.tenant;
    let subscription = app.subscription_index.get(tenant, route.id).ok_or_else(not_found)?;
    if let Some(device) = subscription.device.as_ref().filter(|device| !device.selects(&app.inventory, message)) {
        let owner = if subscription.belongs_to_output() { "output" } else { "subscription" };
        let reason = format!("the {owner} sends only the data of the device '{}'", device.address);
        return Ok(SubscriptionMatch { types: Vec::new(), reason: Some(reason) });
    }
    let ancestors = source_ancestors(&app.inventory, message, app.config.limits.ancestors)?;
    let Ok(matching) =
        app.subscription_index.matching(message, |_, _| false, |_| true, || Ok::<_, !>(ancestors.clone()));
    let types = matching.into_iter().filter(|(id, _)| *id == route.id).map(|(_, kind)| Cow::from(kind)).collect();
    Ok(SubscriptionMatch { types, reason: subscription.mismatch_reason(message, &ancestors) })
}

/// The explained message, or one that plugins have made of it.
struct TracedMessage {
    message: Arc<Message>,
    /// Whether a processor has changed the API, which then replaces the type under which the original matched.
    has_other_api: bool,
    content_type: Option<Arc<str>>,
}

impl TracedMessage {
    fn replaced_by(&self, message: Arc<Message>) -> Self {
        Self { has_other_api: self.has_other_api || message.api != self.message.api, message, content_type: None }
    }

    fn encode(&self, matched_kind: &str) -> Bytes {
        let kind = if self.has_other_api { self.message.api.as_str() } else { matched_kind };
        encode_typed_message(&self.message, kind, &self.message.body, self.content_type.as_deref())
    }
}

/// Takes a message through the plugins of a subscription.
struct DryRun<'a> {
    app: &'a Gateway,
    user: &'a Principal,
    route: &'a SubscriptionRoute,
    /// What the plugins start with, if not with empty state.
    state: Option<Arc<SubscriptionState>>,
    steps: Vec<ExplainedStep>,
    outcome: MessageOutcome,
    started: Instant,
    /// The size of `steps` in the response.
    bytes: usize,
}

impl<'a> DryRun<'a> {
    fn new(
        app: &'a Gateway,
        user: &'a Principal,
        route: &'a SubscriptionRoute,
        state: Option<Arc<SubscriptionState>>,
    ) -> Self {
        Self {
            app,
            user,
            route,
            state,
            steps: Vec::new(),
            outcome: MessageOutcome::NotSelected,
            started: Instant::now(),
            bytes: 0,
        }
    }

    /// Runs the plugins in order, until no message is left. Returns the messages that are forwarded.
    async fn run_plugins(&mut self, message: &Arc<Message>) -> Result<Vec<TracedMessage>, ApiError> {
        let mut messages = vec![TracedMessage { message: message.clone(), has_other_api: false, content_type: None }];
        for world in [World::Filter, World::Transform] {
            for (step, instance) in self.route.instances(world).iter().enumerate() {
                let canary = self.route.canary_for(world, step, &message.source);
                let store = |scope| Some(self.state.clone()?.read_only_store(scope, self.app.topics.now_ms()));
                let canary_store = StateScope::of_canary(self.route).and_then(store);
                let canary =
                    canary.map(|canary| FreshInstance::new(self.app, self.user, &canary.instance, true, canary_store));
                let current = FreshInstance::new(
                    self.app,
                    self.user,
                    instance,
                    false,
                    store(StateScope::of_step(self.route, world, step)),
                );
                messages = self.run_step(current, canary, messages).await?;
                if messages.is_empty() {
                    return Ok(messages);
                }
            }
        }
        self.outcome = MessageOutcome::Forwarded;
        Ok(messages)
    }

    /// Runs one plugin on each message. If no message results, `outcome` says why.
    async fn run_step(
        &mut self,
        mut current: FreshInstance<'a>,
        mut canary: Option<FreshInstance<'a>>,
        messages: Vec<TracedMessage>,
    ) -> Result<Vec<TracedMessage>, ApiError> {
        let mut results = Vec::new();
        for (index, traced) in messages.into_iter().enumerate() {
            // Only processors can make an explanation arbitrarily long.
            if let Some(reason) = reached_limit(self.started, self.bytes).filter(|_| index > 0) {
                let text =
                    format!("The processors emit too much to explain: {reason}. Use 'tidegate plugin try' on them.");
                return Err(ApiError::unprocessable(text));
            }
            let canary_result = match &mut canary {
                Some(canary) => Some(self.run_plugin(canary, &traced.message, results.len()).await?),
                None => None,
            };
            let result = match canary_result {
                Some(Ok(verdict)) => Ok(verdict),
                Some(Err(_)) | None => self.run_plugin(&mut current, &traced.message, results.len()).await?,
            };
            match result {
                Ok(Verdict::Pass) => results.push(traced),
                Ok(Verdict::Drop) => self.outcome = MessageOutcome::Dropped,
                Ok(Verdict::Body(NewBody { bytes: body, content_type })) => {
                    let kept_type = traced.content_type.clone().filter(|_| body == traced.message.body);
                    let transformed = traced.replaced_by(Arc::new(Message { body, ..(*traced.message).clone() }));
                    results.push(TracedMessage { content_type: content_type.or(kept_type), ..transformed });
                }
                Ok(Verdict::Results(outcome)) => {
                    self.outcome = MessageOutcome::Consumed;
                    results.extend(outcome.messages.iter().map(|message| traced.replaced_by(message.clone())));
                }
                Err(fault) => {
                    match self.route.on_fault(&self.app.topics).for_fault(&fault, self.route.topic.non_persistent) {
                        OnFault::Pass => results.push(traced),
                        OnFault::Drop => self.outcome = MessageOutcome::Dropped,
                        // The other results of a processor continue.
                        OnFault::SetAside => self.outcome = MessageOutcome::Held,
                        OnFault::Hold => {
                            // The original is held, so none of its results is forwarded.
                            self.outcome = MessageOutcome::Held;
                            return Ok(Vec::new());
                        }
                    }
                }
            }
        }
        Ok(results)
    }

    /// `earlier_results` is the number of messages that this step has already produced.
    async fn run_plugin(
        &mut self,
        instance: &mut FreshInstance<'a>,
        message: &Arc<Message>,
        earlier_results: usize,
    ) -> Result<Result<Verdict, PluginFault>, ApiError> {
        let (mut step, mut result) = instance.run_message(message).await?;
        let limit = self.app.config.plugins.results_per_message;
        if matches!(&result, Ok(Verdict::Results(outcome)) if earlier_results + outcome.messages.len() > limit) {
            let text = format!("more than {limit} results for one original message (plugins.results_per_message)");
            let fault = PluginFault::Output(text.into());
            step.outcome.set_fault(&fault);
            result = Err(fault);
        }
        self.bytes += serde_json::to_vec(&step).expect("invariant: a step serializes").len();
        self.steps.push(step);
        Ok(result)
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
