//! Handlers for `/tidegate/v1/api-clients`, where operators manage API clients.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing;
use hyper::header::CACHE_CONTROL;
use hyper::http::request::Parts;
use hyper::{StatusCode, Uri};
use serde_json::{Value, json};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::time::timestamps;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{created, ok};
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::{PathParams, json_limits, parameter, query, read_body};
use tidegate_server::http::routes::{HttpRoute, route};

use super::api_clients::{ApiClient, ApiClientCredentials, ApiClientError};
use super::permissions::Permissions;
use crate::error::Error;
use crate::{DshState, DshStateExtractor};

const PATH: &str = "/tidegate/v1/api-clients";
const ROLE: Role = Role::TidegateStreamAdmin;

pub(crate) fn routes() -> Vec<HttpRoute<Arc<DshState>>> {
    vec![
        route("/tidegate/v1/api-clients", "GET", routing::get(list)).stateless(),
        route("/tidegate/v1/api-clients/{id}", "GET, PUT, DELETE", routing::get(get).put(put).delete(delete)),
        route("/tidegate/v1/api-clients/{id}/key", "POST", routing::post(rotate_key)),
    ]
}

/// GET: lists all API clients.
pub(crate) async fn list(State(app): DshStateExtractor, caller: Caller, uri: Uri) -> Result<Response, Error> {
    caller.require(ROLE)?;
    let with_credentials = requests_credentials(&uri)?;
    let clients = app.access.clients.list();
    let clients: Vec<_> = clients.iter().map(|client| render(&caller, client, with_credentials)).collect();
    Ok(uncacheable(&json!({"self": format!("{}{PATH}", caller.base_url), "apiClients": clients})))
}

/// GET: returns one API client.
pub(crate) async fn get(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    uri: Uri,
) -> Result<Response, Error> {
    caller.require(ROLE)?;
    let client = app.access.clients.get(&id).ok_or(ApiClientError::NotFound)?;
    Ok(uncacheable(&render(&caller, &client, requests_credentials(&uri)?)))
}

/// PUT: creates an API client or replaces its ACL, and its credentials if the body has any.
pub(crate) async fn put(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    caller.require(ROLE)?;
    let (Parts { headers, .. }, body) = request.into_parts();
    let body = read_body(&app, &headers, body, app.body_limit()).await?;
    let limits = json_limits(&app.config);
    // Ignore read-only fields, so that a GET response can be sent back.
    let fields = JsonFields::parse(&body, &limits)?.without(&["id", "self", "creationTime", "hasKey"]);
    fields.reject_unknown(&["acl", "credentials"])?;
    let missing = || InvalidInput::new("acl", "is required; [] allows nothing");
    let acl = Permissions::parse_entries(fields.get("acl").ok_or_else(missing)?, "acl")?;
    let credentials = fields.get("credentials").map(|raw| ApiClientCredentials::parse(raw, &limits));
    let credentials = credentials.transpose().map_err(|error| error.within("credentials"))?;
    let (limit, now_ms) = (app.config.dsh.api_clients, app.clock.now_ms());
    let (client, is_new) = app.access.clients.put(&app.writer, &id, acl, credentials, limit, now_ms).await?;
    let body = render(&caller, &client, false);
    if !is_new {
        return Ok(ok(&body));
    }
    Ok(created(&body))
}

/// DELETE: removes the API client and revokes all of its tokens.
pub(crate) async fn delete(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, Error> {
    caller.require(ROLE)?;
    app.access.clients.remove(&app.writer, &id).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// POST `…/key`: replaces the API key.
pub(crate) async fn rotate_key(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, Error> {
    caller.require(ROLE)?;
    let key = app.access.clients.rotate_key(&app.writer, &id).await?;
    Ok(uncacheable(&json!({"apikey": key})))
}

fn requests_credentials(uri: &Uri) -> Result<bool, InvalidInput> {
    parameter(&query(uri), "credentials").map_or(Ok(false), |value| json::boolean(value, "credentials"))
}

/// A 200 response that may contain secrets.
fn uncacheable(body: &Value) -> Response {
    ([(CACHE_CONTROL, "no-store")], ok(body)).into_response()
}

fn render(caller: &Caller, client: &ApiClient, with_credentials: bool) -> Value {
    let mut body = json!({
        "id": &*client.id,
        "self": format!("{}{PATH}/{}", caller.base_url, client.id),
        "creationTime": timestamps::format_ms(client.created_ms),
        "hasKey": client.key_hash.is_some(),
        "acl": client.acl.to_entries(),
    });
    if with_credentials {
        body["credentials"] = client.credentials_json();
    }
    body
}

impl From<ApiClientError> for Error {
    fn from(error: ApiClientError) -> Self {
        match error {
            ApiClientError::NotFound => Self::not_found(error.to_string()),
            ApiClientError::TooMany(_) => Problem::new(ProblemKind::Invalid, error.to_string()).into(),
            ApiClientError::Invalid(invalid) => invalid.into(),
            ApiClientError::Refused(error) => error.into(),
        }
    }
}
