//! Handlers for `/tidegate/v1/api-clients`, where operators manage API clients.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::header::CACHE_CONTROL;
use hyper::{StatusCode, Uri};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::time::timestamps;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{created_at, ok};
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::{PathParams, json_limits, parameter, query, read_request_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use super::api_clients::{ApiClient, ApiClientCredentials, ApiClientError, CredentialsBody};
use super::permissions::{AclEntry, Permissions};
use crate::error::Error;
use crate::settings::DshConfig;
use crate::{DshState, DshStateExtractor};

/// The path of the list of API clients.
pub const API_CLIENTS_PATH: &str = "/tidegate/v1/api-clients";
const TAG: &str = "Messaging API";
const ROLE: Role = Role::TidegateStreamAdmin;

/// A request to create an API client or to replace its permissions.
#[derive(Serialize, JsonSchema)]
pub struct ApiClientSettings {
    /// The permissions that the client's tokens can grant. `[]` grants none.
    acl: Vec<AclEntry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    credentials: Option<CredentialsBody>,
}

impl ApiClientSettings {
    /// A request that keeps the credentials.
    pub fn with_acl(acl: Vec<AclEntry>) -> Self {
        Self { acl, credentials: None }
    }
}

/// An account that may request tokens for the Messaging API.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "ApiClient")]
pub struct ApiClientBody {
    /// The name of the API client.
    pub id: String,
    #[serde(rename = "self")]
    #[schemars(url)]
    self_url: String,
    #[schemars(extend("format" = "date-time"))]
    creation_time: String,
    /// Whether the API client has an API key.
    pub has_key: bool,
    /// The permissions that the client's tokens can grant. `[]` grants none.
    pub acl: Vec<AclEntry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    credentials: Option<CredentialsBody>,
}

/// All API clients.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "ApiClients")]
pub struct ApiClientList {
    #[serde(rename = "self")]
    #[schemars(url)]
    self_url: String,
    /// Sorted by ID.
    pub api_clients: Vec<ApiClientBody>,
}

/// A new API key.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ApiKey {
    /// The secret with which the API client requests tokens.
    pub apikey: String,
}

pub(crate) fn routes() -> Vec<HttpRoute<Arc<DshState>>> {
    vec![
        HttpRoute::new(API_CLIENTS_PATH).get(Access::Role(ROLE), list, describe_list).stateless(),
        HttpRoute::new(format!("{API_CLIENTS_PATH}/{{id}}"))
            .parameter(client_id)
            .get(Access::Role(ROLE), get, describe_get)
            .put(Access::Role(ROLE), put, describe_put)
            .delete(Access::Role(ROLE), delete, describe_delete),
        HttpRoute::new(format!("{API_CLIENTS_PATH}/{{id}}/key")).parameter(client_id).post(
            Access::Role(ROLE),
            rotate_key,
            describe_rotate_key,
        ),
    ]
}

fn client_id() -> Parameter {
    Parameter::path("id", "The name of the API client.")
        .schema(json!({"type": "string", "pattern": "^[a-z0-9][a-z0-9._-]{0,63}$"}))
}

fn credentials_flag() -> Parameter {
    Parameter::flag("credentials", "Whether to include the field `credentials`.")
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List all API clients, sorted by ID")
        .parameter(credentials_flag())
        .response(200, "The API clients.", schema::<ApiClientList>())
        .errors(&[422])
}

async fn list(State(app): DshStateExtractor, caller: Caller, uri: Uri) -> Result<Response, Error> {
    let with_credentials = requests_credentials(&uri)?;
    let clients = app.access.clients.list();
    let api_clients = clients.iter().map(|client| render(&caller, client, with_credentials)).collect();
    Ok(uncacheable(&ApiClientList { self_url: format!("{}{API_CLIENTS_PATH}", caller.base_url), api_clients }))
}

fn describe_get() -> Operation {
    Operation::new(TAG, "Get an API client's permissions")
        .parameter(credentials_flag())
        .response(200, "The API client.", schema::<ApiClientBody>())
        .errors(&[404, 422])
}

async fn get(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    uri: Uri,
) -> Result<Response, Error> {
    let client = app.access.clients.get(&id).ok_or(ApiClientError::NotFound)?;
    Ok(uncacheable(&render(&caller, &client, requests_credentials(&uri)?)))
}

fn describe_put() -> Operation {
    Operation::new(TAG, "Create an API client or replace its permissions")
        .description("Existing tokens keep their permissions until they expire.")
        .body(schema::<ApiClientSettings>())
        .response(200, "The resource was updated.", schema::<ApiClientBody>())
        .response(
            201,
            "The API client was created. It has no API key yet, unless the request had `credentials`.",
            schema::<ApiClientBody>(),
        )
        .location_header()
        .errors(&[507])
}

async fn put(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    let body = read_request_body(&app, request, app.body_limit()).await?;
    let limits = json_limits(&app.config);
    // Ignore read-only fields, so that a GET response can be sent back.
    let fields = JsonFields::parse(&body, &limits)?.without(&["id", "self", "creationTime", "hasKey"]);
    fields.reject_unknown(&["acl", "credentials"])?;
    let missing = || InvalidInput::new("acl", "is required; [] allows nothing");
    let acl = Permissions::parse_entries(fields.get("acl").ok_or_else(missing)?, "acl")?;
    let credentials = fields.get("credentials").map(|raw| ApiClientCredentials::parse(raw, &limits));
    let credentials = credentials.transpose().map_err(|error| error.within("credentials"))?;
    if credentials.is_some() {
        caller.principal.require_password_login()?;
    }
    let (limit, now_ms) = (app.config.section::<DshConfig>().api_clients, app.clock.now_ms());
    let (client, is_new) = app.access.clients.put(&app.writer, &id, acl, credentials, limit, now_ms).await?;
    let body = render(&caller, &client, false);
    if !is_new {
        return Ok(ok(&body));
    }
    Ok(created_at(&body.self_url, &body))
}

fn describe_delete() -> Operation {
    Operation::new(TAG, "Delete an API client")
        .empty_response(204, "The API client was deleted, and its tokens no longer work.")
        .errors(&[404, 507])
}

async fn delete(State(app): DshStateExtractor, PathParams(id): PathParams<String>) -> Result<Response, Error> {
    app.access.clients.remove(&app.writer, &id).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn describe_rotate_key() -> Operation {
    Operation::new(TAG, "Generate a new API key for an API client")
        .response(
            200,
            "The new key, which cannot be retrieved again. The previous key no longer works.",
            schema::<ApiKey>(),
        )
        .errors(&[404, 507])
}

async fn rotate_key(
    State(app): DshStateExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<Response, Error> {
    caller.principal.require_password_login()?;
    let key = app.access.clients.rotate_key(&app.writer, &id).await?;
    Ok(uncacheable(&ApiKey { apikey: key }))
}

fn requests_credentials(uri: &Uri) -> Result<bool, InvalidInput> {
    parameter(&query(uri), "credentials").map_or(Ok(false), |value| json::boolean(value, "credentials"))
}

/// A 200 response that may contain secrets.
fn uncacheable(body: &impl Serialize) -> Response {
    ([(CACHE_CONTROL, "no-store")], ok(body)).into_response()
}

fn render(caller: &Caller, client: &ApiClient, with_credentials: bool) -> ApiClientBody {
    ApiClientBody {
        id: client.id.to_string(),
        self_url: format!("{}{API_CLIENTS_PATH}/{}", caller.base_url, client.id),
        creation_time: timestamps::format_ms(client.created_ms),
        has_key: client.key_hash.is_some(),
        acl: client.acl.to_entries(),
        credentials: with_credentials.then(|| client.credentials_body()),
    }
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
