//! `…/replay` of an output or a consumer: starts, shows and cancels the replay to it.

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use hyper::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::spec;
use tidegate_core::error::ApiError;
use tidegate_core::replay::{Progress, ReplayPhase, ReplayStatus, Replays};
use tidegate_core::site;
use tidegate_engine::audit;
use tidegate_engine::backlog::ReplayReceiver;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::request::PathParams;
use tidegate_server::http::route_access::Access;

use super::period::plan;
use crate::outputs::ROLE;
use crate::outputs::handlers::{TAG, output_route};
use crate::outputs::powers::check_access;
use crate::support::receivers::{Receiver, ReceiverPath, consumer_route};
use crate::support::request_body::read_object;

/// The period of history to send.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ReplayRequest {
    /// The start: a date, a time, Unix time, or a duration before now such as `7d`.
    pub from: String,
    /// The end, which is not included. The default is `now`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Only returns what the replay would read.
    #[serde(default)]
    pub dry_run: bool,
}

/// What has been replayed to a receiver, and what could be.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ReceiverReplay {
    /// The latest replay, unless it has been deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay: Option<ReplayStatus>,
    /// Why the receiver takes no replay, if it takes none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    /// The site's time zone, in which a request's dates and times without an offset are read.
    #[serde(default, rename = "timeZone")]
    pub time_zone: String,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    let add_methods = |route: GatewayRoute| {
        route.get(Access::Role(ROLE), get, describe_get).post(Access::Role(ROLE), start, describe_start).delete(
            Access::Role(ROLE),
            delete,
            describe_delete,
        )
    };
    vec![add_methods(output_route("/replay")), add_methods(consumer_route("/replay"))]
}

fn replay_receiver(app: &Gateway, receiver: &Receiver) -> Result<ReplayReceiver, ApiError> {
    let (topic, name) = match receiver {
        Receiver::Output(output) => (&output.topic, &output.consumer),
        Receiver::Consumer(list) => (list.topic.key(), &list.consumer),
    };
    let non_persistent = "This output reads a non-persistent queue, which cannot take a replay.";
    ReplayReceiver::find(&app.topics, topic, name).ok_or_else(|| ApiError::unprocessable(non_persistent))
}

fn audit_kind(receiver: &Receiver) -> &'static str {
    match receiver {
        Receiver::Output(_) => "output",
        Receiver::Consumer(_) => "consumer",
    }
}

fn describe_get() -> Operation {
    Operation::new(TAG, "Get the progress of the replay")
        .response(200, "The latest replay.", schema::<ReceiverReplay>())
        .errors(&[404, 422])
}

async fn get(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(path): PathParams<ReceiverPath>,
) -> Result<Response, ApiError> {
    let receiver = replay_receiver(&app, &Receiver::find(&app, &caller, &path)?)?;
    Ok(ok(&ReceiverReplay {
        replay: Replays::status(&app, &receiver),
        refusal: Replays::check_receiver(&app, &receiver).err().map(|error| error.to_string()),
        time_zone: site::time_zone(&app, &caller.principal.tenant).await?.iana_name().unwrap_or("UTC").to_owned(),
    }))
}

fn describe_start() -> Operation {
    Operation::new(TAG, "Replay history to this receiver")
        .description(
            "The replay goes on in the background, also after a restart. The user also needs `ROLE_MEASUREMENT_READ` or \
             `ROLE_EVENT_READ` for what the receiver's subscriptions select.",
        )
        .body(schema::<ReplayRequest>())
        .response(200, "The replay has started, or this was a dry run.", schema::<ReplayStatus>())
        .errors(&[404, 409, 422, 429, 507])
}

async fn start(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(path): PathParams<ReceiverPath>,
    request: Request,
) -> Result<Response, ApiError> {
    let ReplayRequest { from, to, dry_run } = spec::parse(&read_object(&app, request, &[]).await?)?;
    let found = Receiver::find_to_change(&app, &caller, &path)?;
    if let Receiver::Output(output) = &found {
        check_access(&app, &caller.principal.tenant, &output.settings().target)?;
    }
    let receiver = replay_receiver(&app, &found)?;
    Replays::check_receiver(&app, &receiver)?;
    let spec = plan(&app, &caller, receiver.topic(), &from, to.as_deref()).await?;
    let planned = ReplayStatus { state: ReplayPhase::Planned, ..Progress::new(&spec).status(&spec) };
    if dry_run {
        audit::skip();
        return Ok(ok(&planned));
    }
    audit::action("replay", audit_kind(&found), &receiver.name, || json!({"from": planned.from, "to": planned.to}));
    Ok(ok(&Replays::start(&app.core, receiver, spec).await?))
}

fn describe_delete() -> Operation {
    Operation::new(TAG, "Cancel the replay, or forget one that has ended")
        .empty_response(204, "The replay was deleted.")
        .errors(&[404, 422, 507])
}

async fn delete(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(path): PathParams<ReceiverPath>,
) -> Result<Response, ApiError> {
    let found = Receiver::find_to_change(&app, &caller, &path)?;
    let receiver = replay_receiver(&app, &found)?;
    audit::action("cancel-replay", audit_kind(&found), &receiver.name, || json!({}));
    if !Replays::delete(&app, &receiver).await? {
        return Err(ApiError::not_found("reliable-notification", format!("There is no replay to {}.", receiver.name)));
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}
