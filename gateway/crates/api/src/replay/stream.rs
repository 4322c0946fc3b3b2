//! `/tidegate/v1/topics/{persistence}/{topic}/replay`: history as a topic's consumers would get it, in one response.
//!
//! The replay runs at most one step ahead of the connection.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hyper::Uri;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_base::process::background::give_way;
use tidegate_core::data_guard::DataOwner;
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_core::replay::{
    Progress, Replay, ReplayPhase, ReplayStatus, RunningStep, StepLimits, run_at_low_priority,
};
use tidegate_core::subscriptions::errors::no_history;
use tidegate_engine::delivery::ClaimedMessage;
use tidegate_engine::output::plain_message::PlainMessage;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::write_json;
use tidegate_server::http::keep_alive::EndlessResponse;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{PathParams, parameter, query};
use tidegate_server::http::routes::HttpRoute;
use tidegate_server::http::stream_limits::{StreamLimits, StreamPermit};

use super::period::plan;
use crate::live::topic_messages::{READERS, readable_topic};
use crate::state::ApiState;
use crate::topics::TOPICS_PATH;

const MEDIA_TYPE: &str = "application/x-ndjson";
const STREAM_LIMITS: StreamLimits = StreamLimits {
    per_user: 2,
    per_tenant: 3,
    total: 4,
    name: "replays into a response at once",
    advice: "Try again when one has finished.",
};
const PART_LIMITS: StepLimits = StepLimits { messages: 4096, bytes: 512 << 10 };

/// A line of the response that is no message.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct StatusLine {
    /// The state after the messages before this line.
    pub replay: ReplayStatus,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(format!("{TOPICS_PATH}/{{persistence}}/{{topic}}/replay"))
            .parameter(|| Parameter::shared("persistence"))
            .parameter(|| Parameter::shared("topic"))
            .get(READERS, get, describe_get)
            .stateless(),
    ]
}

fn describe_get() -> Operation {
    let from = "The start: a date, a time, Unix time, or a duration before now such as `7d`.";
    Operation::new("Queues", "Replay history through the subscriptions of a queue")
        .description(
            "Each line of the response is a message in the JSON form for consumers, or an object whose only field is \
             `replay`, with a `ReplayStatus`. The first and the last line are of that kind, and the response is \
             complete only if the last one has the state `finished`. The user also needs `ROLE_MEASUREMENT_READ` or \
             `ROLE_EVENT_READ` for what the subscriptions select.",
        )
        .parameter(Parameter::query("from", from).required())
        .parameter(Parameter::query("to", "The end, which is not included. The default is `now`."))
        .empty_response(200, "The messages, oldest first.")
        .content(MEDIA_TYPE, schema::<String>())
        .errors(&[404, 422, 429])
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((persistence, name)): PathParams<(String, String)>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let topic = readable_topic(&app, &caller.principal, &persistence, &name)?;
    if let Some(owner) = app.routes.topic_owner(&topic) {
        return Err(no_history(&*owner, "There is nothing to replay."));
    }
    let query = query(&uri);
    reject_unknown_parameters(&query, &["from", "to"])?;
    let from = parameter(&query, "from").ok_or_else(|| InvalidInput::new("from", "is required, as in from=7d"))?;
    let permit = app.state::<ApiState>().replay_streams.acquire(&caller.principal, &STREAM_LIMITS)?;
    let spec = plan(&app, &caller, &topic, from, parameter(&query, "to")).await?;
    let sees_errors =
        spec.subscriptions.iter().all(|id| DataOwner::Subscription(*id).may_read(&app, &caller.principal));
    let progress = Progress::new(&spec);
    let mut replay = Replay::open(&app.core, &topic.tenant, Arc::new(spec), progress).await?;
    if !sees_errors {
        replay.hide_plugin_errors();
    }
    let mut first = Vec::new();
    let status = replay.status();
    write_status(status.clone(), &mut first);
    let step = replay.step(PART_LIMITS);
    let parts = ResponseParts { app, tenant: topic.tenant.clone(), status, step, _permit: permit };
    let rest = stream::unfold(Some(parts), |parts| async { Some(parts?.next().await) });
    let body = stream::iter([first]).chain(rest).map(|part| Ok::<_, !>(Bytes::from(part)));
    let mut response = EndlessResponse::with_body(Body::from_stream(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

struct ResponseParts {
    app: Arc<Gateway>,
    tenant: Tenant,
    /// The status after the parts so far.
    status: ReplayStatus,
    step: RunningStep,
    _permit: StreamPermit,
}

impl ResponseParts {
    /// Returns the messages of one step and the status after them, and itself if there are more.
    async fn next(mut self) -> (Vec<u8>, Option<Self>) {
        let mut lines = self.next_messages().await.unwrap_or_else(|error| {
            self.status.state = ReplayPhase::Failed;
            self.status.error = Some(format!("The replay has ended at {}: {error}", self.status.reached));
            Vec::new()
        });
        write_status(self.status.clone(), &mut lines);
        (lines, (self.status.state == ReplayPhase::Running).then_some(self))
    }

    async fn next_messages(&mut self) -> Result<Vec<u8>, ApiError> {
        let (replay, frames) = (&mut self.step).await?;
        let frames = frames?;
        let status = replay.status();
        if status.state == ReplayPhase::Running {
            self.step = replay.step(PART_LIMITS);
        }
        let inventory = self.app.inventory.clone();
        let tenant = self.tenant.clone();
        let first_id = self.status.sent + 1;
        let render = async move || {
            let mut lines = Vec::new();
            for (id, stored) in (first_id..).zip(frames.into_iter().map(|message| message.frame)) {
                give_way();
                let message = ClaimedMessage { id, stored, delivery_count: 1 };
                let json = PlainMessage::new(&message, &tenant, &*inventory).to_json();
                // In valid JSON, a line break can only be white space.
                if json.contains('\n') || json.contains('\r') {
                    lines.extend_from_slice(json.replace(['\n', '\r'], " ").as_bytes());
                } else {
                    lines.extend_from_slice(json.as_bytes());
                }
                lines.push(b'\n');
            }
            lines
        };
        let lines = run_at_low_priority(&self.app, render).await?;
        self.status = status;
        Ok(lines)
    }
}

fn write_status(replay: ReplayStatus, out: &mut Vec<u8>) {
    write_json(&StatusLine { replay }, out);
    out.push(b'\n');
}
