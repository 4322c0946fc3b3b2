//! `/tidegate/v1/mqtt`: the broker's clients, sessions and retained messages in the caller's tenant.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use hyper::{StatusCode, Uri};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json::InvalidInput;
use tidegate_base::time::timestamps::format_ms;
use tidegate_broker::{RetainedSummary, SessionId, SessionSummary};
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{PathParams, parameter, query};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;
use tidegate_server::mqtt::codec::ProtocolVersion;
use tidegate_server::mqtt::topics::TopicFilter;

use super::{MQTT_PATH, ROLE, TAG, after_parameter, filter_parameter};
use crate::inputs::raw_json::render_payload;
use crate::support::pagination::{ListRequest, limit_parameter, paginate, parse_limit};

/// A connected client.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MqttClient {
    /// The client id.
    pub client_id: String,
    /// The user that the client logged in as.
    pub user: String,
    /// The number of subscriptions.
    pub subscriptions: usize,
    /// The number of messages that have not been sent yet.
    pub queued: usize,
    /// The number of messages that were sent but not acknowledged.
    pub in_flight: usize,
    /// The client's network address.
    pub address: String,
    /// The version of MQTT.
    #[schemars(extend("enum" = ["3.1", "3.1.1", "5"]))]
    pub protocol: String,
    /// When the connection was opened.
    #[schemars(extend("format" = "date-time"))]
    pub connected_since: String,
    /// Whether the client has a persistent session.
    pub persistent: bool,
}

/// A persistent session.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MqttSession {
    /// The client id.
    pub client_id: String,
    /// The user that the session belongs to.
    pub user: String,
    /// The number of subscriptions.
    pub subscriptions: usize,
    /// The number of messages that have not been sent yet.
    pub queued: usize,
    /// The number of messages that were sent but not acknowledged.
    in_flight: usize,
    /// Whether the client is connected.
    pub connected: bool,
    /// When the session is deleted. Null while the client is connected.
    #[schemars(extend("format" = "date-time"))]
    pub expires_at: Option<String>,
    /// The filters of the first 20 subscriptions.
    pub filters: Vec<String>,
    /// The size of the queue. `mqtt.queue_bytes` applies to this value.
    pub queued_bytes: usize,
    /// The number of messages dropped from this MQTT session since the gateway started.
    pub dropped: u64,
}

/// The retained message of a topic.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MqttRetainedMessage {
    /// The topic.
    pub topic: String,
    /// The quality of service.
    #[schemars(extend("enum" = [0, 1, 2]))]
    pub qos: u32,
    /// When the message was published.
    #[schemars(extend("format" = "date-time"))]
    pub time: String,
    /// The size of the payload.
    pub bytes: usize,
    /// The payload, if it is UTF-8 without control characters other than tabs and line breaks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// Any other payload, in Base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
}

/// A page of retained messages.
#[derive(Serialize, JsonSchema)]
struct MqttRetainedPage {
    messages: Vec<MqttRetainedMessage>,
    /// The value of `after` for the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(format!("{MQTT_PATH}/clients")).get(Access::Role(ROLE), list_clients, describe_list_clients),
        HttpRoute::new(format!("{MQTT_PATH}/clients/{{clientId}}")).parameter(client_id_parameter).delete(
            Access::Role(ROLE),
            disconnect,
            describe_disconnect,
        ),
        HttpRoute::new(format!("{MQTT_PATH}/sessions")).get(Access::Role(ROLE), list_sessions, describe_list_sessions),
        HttpRoute::new(format!("{MQTT_PATH}/sessions/{{clientId}}")).parameter(client_id_parameter).delete(
            Access::Role(ROLE),
            delete_session,
            describe_delete_session,
        ),
        HttpRoute::new(format!("{MQTT_PATH}/retained")).get(Access::Role(ROLE), list_retained, describe_list_retained),
    ]
}

fn client_id_parameter() -> Parameter {
    Parameter::path("clientId", "The client id.")
}

fn user_parameter() -> Parameter {
    Parameter::query("user", "The client's user. Without it, a client id that several users have gets 409.")
}

fn describe_list_clients() -> Operation {
    Operation::new(TAG, "List the connected MQTT clients, sorted by client id and user")
        .description("Clients that log in with a token are not listed.")
        .page("One page of results.", "MqttClientPage", "clients", schema::<MqttClient>())
}

async fn list_clients(State(app): GatewayExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let sessions = app.broker.sessions(&caller.principal.tenant);
    let clients: Vec<_> = sessions.into_iter().filter_map(render_client).collect();
    let list = ListRequest::parse(&caller, &uri)?;
    Ok(list.respond("clients", clients.len(), paginate(clients, list.page)))
}

fn describe_disconnect() -> Operation {
    Operation::new(TAG, "Disconnect an MQTT client")
        .description("The client's will is published, and it can connect again.")
        .parameter(user_parameter())
        .empty_response(204, "The connection is being closed.")
        .errors(&[404, 409, 422])
}

async fn disconnect(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(client_id): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let session = find_session(&app, &caller, &uri, &client_id, is_connected)?;
    app.broker.disconnect(session.ok_or_else(|| ApiError::not_found("mqtt", "No such client is connected."))?);
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn describe_list_sessions() -> Operation {
    Operation::new(TAG, "List the persistent MQTT sessions, sorted by client id and user").page(
        "One page of results.",
        "MqttSessionPage",
        "sessions",
        schema::<MqttSession>(),
    )
}

async fn list_sessions(State(app): GatewayExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let mut sessions = app.broker.sessions(&caller.principal.tenant);
    sessions.retain(|session| session.is_persistent);
    let list = ListRequest::parse(&caller, &uri)?;
    Ok(list.respond("sessions", sessions.len(), paginate(&sessions, list.page).map(render_session)))
}

fn describe_delete_session() -> Operation {
    Operation::new(TAG, "Delete a persistent MQTT session")
        .description("Deletes the session's subscriptions and queue, and closes its connection.")
        .parameter(user_parameter())
        .empty_response(204, "The session was deleted.")
        .errors(&[404, 409, 422, 507])
}

async fn delete_session(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(client_id): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let session = find_session(&app, &caller, &uri, &client_id, |session| session.is_persistent)?;
    let session = session.ok_or_else(|| ApiError::not_found("mqtt", "There is no such persistent session."))?;
    app.broker.remove_session(session).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn describe_list_retained() -> Operation {
    Operation::new(TAG, "List the retained messages of ordinary topics")
        .description(
            "A page ends once it holds 4 MiB, so it can have fewer messages than `limit`. It can even be empty without \
             being the last. Continue until `next` is absent.",
        )
        .parameter(filter_parameter())
        .parameter(after_parameter())
        .parameter(limit_parameter("The maximum number of messages."))
        .response(200, "One page of results.", schema::<MqttRetainedPage>())
        .errors(&[422])
}

async fn list_retained(State(app): GatewayExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["filter", "after", "limit"])?;
    let filter = TopicFilter::parse(parameter(&query, "filter").unwrap_or("#"))
        .map_err(|reason| InvalidInput::new("filter", format!("is not a valid topic filter: {reason}")))?;
    let limit = parse_limit(parameter(&query, "limit"))? as usize;
    let (messages, next) = app.broker.retained(tenant, &filter, parameter(&query, "after"), limit);
    Ok(ok(&MqttRetainedPage { messages: messages.iter().map(render_retained).collect(), next }))
}

fn is_connected(session: &SessionSummary) -> bool {
    session.connection.is_some()
}

/// Finds the session of a client id. Ids are unique only per user, so the parameter `user` can select among several.
fn find_session(
    app: &Gateway,
    caller: &Caller,
    uri: &Uri,
    client_id: &str,
    is_candidate: fn(&SessionSummary) -> bool,
) -> Result<Option<SessionId>, ApiError> {
    let tenant = &caller.principal.tenant;
    let query = query(uri);
    reject_unknown_parameters(&query, &["user"])?;
    let user = parameter(&query, "user");
    let mut sessions = app.broker.sessions(tenant);
    sessions.retain(|session| {
        is_candidate(session) && *session.client_id == *client_id && user.is_none_or(|user| *session.user == *user)
    });
    if let [first, second, ..] = &sessions[..] {
        let message = format!(
            "{} users have this client id, such as '{}' and '{}'. Select one with the parameter 'user'.",
            sessions.len(),
            first.user,
            second.user
        );
        return Err(ApiError::new(StatusCode::CONFLICT, "general/conflict", message));
    }
    Ok(sessions.pop().map(|session| session.id))
}

/// Returns `None` for a session without a connection.
fn render_client(session: SessionSummary) -> Option<MqttClient> {
    let connection = session.connection?;
    let protocol = match connection.version {
        ProtocolVersion::V3_1 => "3.1",
        ProtocolVersion::V3_1_1 => "3.1.1",
        ProtocolVersion::V5 => "5",
    };
    Some(MqttClient {
        client_id: session.client_id.to_string(),
        user: session.user.to_string(),
        subscriptions: session.subscriptions,
        queued: session.queued,
        in_flight: session.in_flight,
        address: connection.address,
        protocol: protocol.to_owned(),
        connected_since: format_ms(connection.since_ms),
        persistent: session.is_persistent,
    })
}

fn render_session(session: &SessionSummary) -> MqttSession {
    MqttSession {
        client_id: session.client_id.to_string(),
        user: session.user.to_string(),
        subscriptions: session.subscriptions,
        queued: session.queued,
        in_flight: session.in_flight,
        connected: is_connected(session),
        expires_at: session.expires_ms.map(format_ms),
        filters: session.filters.iter().map(ToString::to_string).collect(),
        queued_bytes: session.queued_bytes,
        dropped: session.dropped,
    }
}

fn render_retained(RetainedSummary { message, time_ms, .. }: &RetainedSummary) -> MqttRetainedMessage {
    let (payload, payload_base64) = render_payload(&message.payload);
    MqttRetainedMessage {
        topic: message.topic.clone(),
        qos: message.qos,
        time: format_ms(*time_ms),
        bytes: message.payload.len(),
        payload,
        payload_base64,
    }
}
