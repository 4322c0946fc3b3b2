//! `/tidegate/v1/mqtt`: the broker's clients, sessions, retained messages and topic permissions in the caller's tenant.

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing;
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use hyper::{StatusCode, Uri};
use serde_json::{Value, json};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps::format_ms;
use tidegate_broker::{RetainedSummary, SessionId, SessionSummary, TopicPermissions};
use tidegate_core::error::ApiError;
use tidegate_core::paging::{PageRequest, render_json_page};
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::{PathParams, json_limits, parameter, query, read_body};
use tidegate_server::http::routes::route;
use tidegate_server::mqtt::codec::ProtocolVersion;
use tidegate_server::mqtt::topics::TopicFilter;

use crate::api::inputs::raw_json::add_payload;
use crate::api::support::pagination::{paginate, parse_limit};
use crate::cumulocity_api::users::user_table;
use crate::routes::AdminRoute;
use crate::{AdminState, AdminStateExtractor};

const ROLE: Role = Role::TidegateMqttAdmin;
const PATH: &str = "/tidegate/v1/mqtt";

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        route("/tidegate/v1/mqtt/clients", "GET", routing::get(list_clients)),
        route("/tidegate/v1/mqtt/clients/{clientId}", "DELETE", routing::delete(disconnect)),
        route("/tidegate/v1/mqtt/sessions", "GET", routing::get(list_sessions)),
        route("/tidegate/v1/mqtt/sessions/{clientId}", "DELETE", routing::delete(delete_session)),
        route("/tidegate/v1/mqtt/retained", "GET", routing::get(list_retained)),
        route("/tidegate/v1/mqtt/permissions", "GET", routing::get(list_permissions)),
        route(
            "/tidegate/v1/mqtt/permissions/{user}",
            "GET, PUT, DELETE",
            routing::get(get_permissions).put(update_permissions).delete(delete_permissions),
        ),
    ]
}

/// GET `/clients`: lists a page of connected clients.
pub(crate) async fn list_clients(
    State(app): AdminStateExtractor,
    caller: Caller,
    uri: Uri,
) -> Result<Response, ApiError> {
    let mut sessions = app.broker.sessions(&caller.require(ROLE)?.tenant);
    sessions.retain(is_connected);
    page_response(&caller, &uri, "clients", &sessions, render_client)
}

/// DELETE `/clients/{clientId}`: closes the client's connection.
pub(crate) async fn disconnect(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(client_id): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let session = find_session(&app, &caller, &uri, &client_id, is_connected)?;
    app.broker.disconnect(session.ok_or_else(|| ApiError::not_found("mqtt", "No such client is connected."))?);
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// GET `/sessions`: lists a page of persistent sessions.
pub(crate) async fn list_sessions(
    State(app): AdminStateExtractor,
    caller: Caller,
    uri: Uri,
) -> Result<Response, ApiError> {
    let mut sessions = app.broker.sessions(&caller.require(ROLE)?.tenant);
    sessions.retain(|session| session.is_persistent);
    page_response(&caller, &uri, "sessions", &sessions, render_session)
}

/// DELETE `/sessions/{clientId}`: deletes a persistent session with its queue, and closes its connection.
pub(crate) async fn delete_session(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(client_id): PathParams<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let session = find_session(&app, &caller, &uri, &client_id, |session| session.is_persistent)?;
    let session = session.ok_or_else(|| ApiError::not_found("mqtt", "There is no such persistent session."))?;
    app.broker.remove_session(session).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// GET `/retained`: lists the retained messages that match `filter`, continuing after the topic `after`.
pub(crate) async fn list_retained(
    State(app): AdminStateExtractor,
    caller: Caller,
    uri: Uri,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["filter", "after", "limit"])?;
    let filter = TopicFilter::parse(parameter(&query, "filter").unwrap_or("#"))
        .map_err(|reason| InvalidInput::new("filter", format!("is not a valid topic filter: {reason}")))?;
    let limit = parse_limit(parameter(&query, "limit"))? as usize;
    let (messages, next) = app.broker.retained(tenant, &filter, parameter(&query, "after"), limit);
    let mut body = json!({});
    body["messages"] = messages.iter().map(render_retained).collect();
    if let Some(next) = next {
        body["next"] = next.into();
    }
    Ok(ok(&body))
}

/// GET `/permissions`: lists the users that have topic filters.
pub(crate) async fn list_permissions(State(app): AdminStateExtractor, caller: Caller) -> Result<Response, ApiError> {
    let users = app.broker.permissions(&caller.require(ROLE)?.tenant);
    let rendered: Value = users.iter().map(|(user, permissions)| render_permissions(user, permissions)).collect();
    Ok(ok(&json!({"permissions": rendered})))
}

/// GET `/permissions/{user}`. A user without filters has two empty lists.
pub(crate) async fn get_permissions(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(user): PathParams<String>,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    user_table(&app, tenant).get(&user).await?;
    let found = app.broker.permissions(tenant).into_iter().find(|(name, _)| **name == user);
    Ok(ok(&render_permissions(&user, &found.map(|(_, permissions)| permissions).unwrap_or_default())))
}

/// PUT `/permissions/{user}` `{"publish", "subscribe", "deny", "acl"}`: replaces the user's filters.
pub(crate) async fn update_permissions(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(user): PathParams<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let permissions = parse_permissions(&body, &user, &json_limits(&app.config))?;
    let rendered = render_permissions(&user, &permissions);
    store_permissions(&app, tenant, &user, permissions).await?;
    Ok(ok(&rendered))
}

/// DELETE `/permissions/{user}`: removes the user's filters.
pub(crate) async fn delete_permissions(
    State(app): AdminStateExtractor,
    caller: Caller,
    PathParams(user): PathParams<String>,
) -> Result<Response, ApiError> {
    store_permissions(&app, &caller.require(ROLE)?.tenant, &user, TopicPermissions::default()).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Holds the account lock, so that a user who is being removed cannot leave filters to a new user of the same name.
pub(crate) async fn store_permissions(
    app: &AdminState,
    tenant: &Tenant,
    user: &str,
    permissions: TopicPermissions,
) -> Result<(), ApiError> {
    let _guard = app.account_locks.lock(tenant.clone()).await;
    user_table(app, tenant).get(user).await?;
    Ok(app.broker.set_permissions(tenant, user, permissions).await?)
}

/// An absent or null list is empty. `user` is accepted, so that a response can be edited and sent back.
pub(crate) fn parse_permissions(
    body: &[u8],
    user: &str,
    limits: &JsonLimits,
) -> Result<TopicPermissions, InvalidInput> {
    let fields = JsonFields::parse(body, limits)?;
    fields.reject_unknown(&["user", "publish", "subscribe", "deny", "acl"])?;
    if fields.get("user").map(|raw| json::string(raw, "user")).transpose()?.is_some_and(|name| name != user) {
        return Err(InvalidInput::new("user", "must be the user in the path, or be omitted"));
    }
    let filters = |name: &str| {
        let parsed = fields.get(name).map_or(Ok(Vec::new()), serde_json::from_str);
        parsed.map_err(|_| InvalidInput::new(name, "must be an array of topic filters, such as [\"hall/#\"]"))
    };
    let acl = filters("acl").map_err(|_| InvalidInput::new("acl", "must be an array of lines"))?;
    let permissions = TopicPermissions {
        publish: filters("publish")?,
        subscribe: filters("subscribe")?,
        deny: filters("deny")?,
        acl,
    };
    permissions.check()?;
    Ok(permissions)
}

fn is_connected(session: &SessionSummary) -> bool {
    session.connection.is_some()
}

/// Finds the session of a client id. Ids are unique only per user, so the parameter `user` can select among several.
fn find_session(
    app: &AdminState,
    caller: &Caller,
    uri: &Uri,
    client_id: &str,
    is_candidate: fn(&SessionSummary) -> bool,
) -> Result<Option<SessionId>, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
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

fn page_response(
    caller: &Caller,
    uri: &Uri,
    name: &str,
    sessions: &[SessionSummary],
    render: fn(&SessionSummary) -> Value,
) -> Result<Response, ApiError> {
    let query = query(uri);
    let page = PageRequest::parse(&query)?;
    let rendered = paginate(sessions, page).map(render).collect();
    let url = format!("{}{PATH}/{name}", caller.base_url);
    let body = render_json_page(&url, &query, name, page, rendered, sessions.len() as u64);
    Ok(([(CONTENT_TYPE, "application/json")], body).into_response())
}

fn render_client(session: &SessionSummary) -> Value {
    let mut client = render_common_fields(session);
    client["persistent"] = session.is_persistent.into();
    if let Some(connection) = &session.connection {
        let protocol = match connection.version {
            ProtocolVersion::V3_1 => "3.1",
            ProtocolVersion::V3_1_1 => "3.1.1",
            ProtocolVersion::V5 => "5",
        };
        client["address"] = connection.address.as_str().into();
        client["protocol"] = protocol.into();
        client["connectedSince"] = format_ms(connection.since_ms).into();
    }
    client
}

fn render_session(session: &SessionSummary) -> Value {
    let mut rendered = render_common_fields(session);
    rendered["connected"] = is_connected(session).into();
    rendered["expiresAt"] = session.expires_ms.map(format_ms).into();
    rendered["filters"] = json!(session.filters);
    rendered["queuedBytes"] = session.queued_bytes.into();
    rendered["dropped"] = session.dropped.into();
    rendered
}

/// The fields that clients and sessions share.
fn render_common_fields(session: &SessionSummary) -> Value {
    json!({
        "clientId": &*session.client_id,
        "user": &*session.user,
        "subscriptions": session.subscriptions,
        "queued": session.queued,
        "inFlight": session.in_flight,
    })
}

fn render_retained(RetainedSummary { message, time_ms, .. }: &RetainedSummary) -> Value {
    let mut rendered = json!({
        "topic": message.topic,
        "qos": message.qos,
        "time": format_ms(*time_ms),
        "bytes": message.payload.len(),
    });
    add_payload(&mut rendered, &message.payload);
    rendered
}

fn render_permissions(user: &str, permissions: &TopicPermissions) -> Value {
    let mut rendered = json!(permissions);
    rendered["user"] = user.into();
    rendered
}
