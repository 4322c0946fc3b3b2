//! `/tidegate/v1/sessions`: starts, lists and ends the sessions of "Keep me logged in".

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use hyper::StatusCode;
use hyper::header::CACHE_CONTROL;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::clock::Clock;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::time::timestamps;
use tidegate_core::error::ApiError;
use tidegate_engine::audit;
use tidegate_feature::{GatewayExtractor, GatewayRoute};
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::{created_at, ok};
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{PathParams, json_limits, read_request_body};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use crate::login_sessions;
use crate::login_sessions::LoginSession;

/// The path of the list of sessions.
pub const SESSIONS_PATH: &str = "/tidegate/v1/sessions";
const TAG: &str = "Users";
const MAX_NAME_CHARS: usize = 100;

/// A session to start.
#[derive(JsonSchema)]
#[schemars(rename = "NewLoginSession", deny_unknown_fields)]
struct NewSession {
    /// Tells the user's sessions apart, such as `Firefox on Android`.
    #[schemars(length(min = 1, max = MAX_NAME_CHARS))]
    name: String,
}

impl NewSession {
    fn parse(body: &[u8], limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let fields = JsonFields::parse(body, limits)?;
        if let Some(unknown) = fields.iter().find(|field| &*field.name != "name") {
            return Err(InvalidInput::new(&unknown.name, "is not a known field of a session"));
        }
        let raw = fields.get("name").ok_or_else(|| InvalidInput::new("name", "is required"))?;
        let name = json::string(raw, "name")?.into_owned();
        if !(1..=MAX_NAME_CHARS).contains(&name.chars().count()) {
            return Err(InvalidInput::new("name", format!("must have 1 to {MAX_NAME_CHARS} characters")));
        }
        Ok(Self { name })
    }
}

/// A lasting session.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "LoginSession")]
pub struct SessionResponse {
    /// Identifies the session. It gives no access.
    pub id: String,
    /// The user that the session logs in.
    pub user: String,
    /// The name that the client has chosen.
    pub name: String,
    /// When the user gave the password.
    #[schemars(extend("format" = "date-time"))]
    pub created: String,
    /// When the session last started a login. It is updated at most once a day.
    #[schemars(extend("format" = "date-time"))]
    pub last_used: String,
    /// When the session ends unless it is used.
    #[schemars(extend("format" = "date-time"))]
    pub expires: String,
}

impl SessionResponse {
    fn new(session: LoginSession, clock: &Clock) -> Self {
        Self {
            created: timestamps::format_ms(session.created_ms),
            last_used: timestamps::format_ms(session.used_ms),
            expires: timestamps::format_ms(clock.now_ms() + session.remaining_ms(clock)),
            id: session.id,
            user: session.user,
            name: session.name,
        }
    }
}

/// A new session, with its secret.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "CreatedLoginSession")]
struct CreatedSession {
    #[serde(flatten)]
    session: SessionResponse,
    /// The value for `Authorization: Bearer` in `POST /tidegate/v1/login`. It appears in this response only.
    secret: String,
}

/// The sessions that the caller may see.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "LoginSessionList")]
pub struct SessionList {
    /// Sorted by user, newest first.
    pub sessions: Vec<SessionResponse>,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(SESSIONS_PATH).get(Access::AnyUser, list, describe_list).post(
            Access::AnyUser,
            create,
            describe_create,
        ),
        HttpRoute::new(format!("{SESSIONS_PATH}/{{id}}"))
            .parameter(|| Parameter::path("id", "The session's id."))
            .delete(Access::AnyUser, end, describe_end),
    ]
}

fn describe_create() -> Operation {
    Operation::new(TAG, "Start a lasting session")
        .description(
            "Exchanges a user name and password for a secret that starts logins. A request with a token gets 403. The \
             session ends after 30 days without use, after a year, with a new password, and with a restore. A user \
             can have 16 sessions, and a tenant 256; a further one ends the session that was used longest ago, of the \
             user who has the most.",
        )
        .body(schema::<NewSession>())
        .response(201, "The session has started.", schema::<CreatedSession>())
        .location_header()
        .header("Cache-Control", "Always `no-store`.")
        .errors(&[507])
}

async fn create(State(app): GatewayExtractor, caller: Caller, request: Request) -> Result<Response, ApiError> {
    caller.principal.require_password_login()?;
    let body = read_request_body(&app, request, app.body_limit()).await?;
    let NewSession { name } = NewSession::parse(&body, &json_limits(&app.config))?;
    audit::action("create", "session", &name, || json!({}));
    let (session, secret) = login_sessions::create(&app, &caller.principal, name).await?;
    let location = format!("{}{SESSIONS_PATH}/{}", caller.base_url, session.id);
    let body = CreatedSession { session: SessionResponse::new(session, &app.clock), secret };
    Ok(([(CACHE_CONTROL, "no-store")], created_at(&location, &body)).into_response())
}

fn describe_list() -> Operation {
    Operation::new(TAG, "List lasting sessions")
        .description("Lists the caller's sessions. With `ROLE_USER_MANAGEMENT_ADMIN`, it lists all of the tenant.")
        .response(200, "The sessions.", schema::<SessionList>())
}

async fn list(State(app): GatewayExtractor, caller: Caller) -> Result<Response, ApiError> {
    let mut sessions = login_sessions::load_tenant(&app, &caller.principal.tenant).await?;
    sessions.retain(|session| may_manage(&caller.principal, session) && session.remaining_ms(&app.clock) > 0);
    let sessions = sessions.into_iter().map(|session| SessionResponse::new(session, &app.clock)).collect();
    Ok(ok(&SessionList { sessions }))
}

fn describe_end() -> Operation {
    Operation::new(TAG, "End a lasting session")
        .description("Also revokes its tokens. Another user's session needs `ROLE_USER_MANAGEMENT_ADMIN`, or gets 404.")
        .empty_response(204, "The session has ended.")
        .errors(&[404, 507])
}

async fn end(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams(id): PathParams<String>,
) -> Result<StatusCode, ApiError> {
    let session = login_sessions::find(&app, &id).await?.filter(|session| may_manage(&caller.principal, session));
    let session = session.ok_or_else(|| ApiError::not_found("session", "There is no such session."))?;
    audit::action("delete", "session", &session.name, || json!({"user": session.user}));
    login_sessions::end(&app, &session).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn may_manage(caller: &Principal, session: &LoginSession) -> bool {
    caller.tenant == session.tenant && (*caller.user == *session.user || caller.allows(Role::UserManagementAdmin))
}
