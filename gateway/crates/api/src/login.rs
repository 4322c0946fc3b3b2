//! `/tidegate/v1/login`: exchanges a password, or the secret of a lasting session, for a short-lived token, so that a
//! browser need not keep the password.

use std::sync::Arc;

use axum::extract::{FromRequestParts, Request, State};
use axum::response::{IntoResponse as _, Response};
use hyper::StatusCode;
use hyper::header::CACHE_CONTROL;
use hyper::http::request::Parts;
use schemars::JsonSchema;
use serde::Serialize;
use tidegate_core::error::ApiError;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::access::{AuthError, IssuedToken, PasswordLogin, Principal, Role, SessionLogin};
use tidegate_server::http::caller::{Caller, bearer_token, client_connection};
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use crate::login_sessions;

const TAG: &str = "Users";
const BEARER_CHALLENGE: &str = "Bearer realm=\"Tidegate\"";

/// A token of a login, and its user.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct LoginToken<'a> {
    /// The value for `Authorization: Bearer`.
    token: &'a str,
    /// How long the token is valid. Less than 900 only near the end of the 12 hours.
    #[schemars(range(min = 0, max = 900))]
    expires_in_seconds: i64,
    tenant: &'a str,
    user: &'a str,
    /// The user's current roles.
    roles: Vec<&'static str>,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new("/tidegate/v1/login")
            .post(Access::UserOrCredentials(&["sessionSecret"]), log_in, describe_log_in)
            .put(Access::Credentials(&["loginToken"]), renew, describe_renew)
            .delete(Access::Credentials(&["loginToken", "sessionSecret"]), log_out, describe_log_out),
    ]
}

/// An operation that responds with a token.
fn token_operation(summary: &str) -> Operation {
    Operation::new(TAG, summary)
        .response(200, "A token of the login.", schema::<LoginToken<'static>>())
        .header("Cache-Control", "Always `no-store`.")
}

fn describe_log_in() -> Operation {
    token_operation("Log in").description(
        "Exchanges a user name and password, or the secret of a session, for a token that is valid for 15 \
             minutes. Send it as `Authorization: Bearer` with any request that takes a password. A request with a \
             token gets 403 here. A user can have 32 logins; a further one ends the login that was renewed longest \
             ago. A restart of the gateway ends all logins.",
    )
}

async fn log_in(State(app): GatewayExtractor, request: Request) -> Result<Response, ApiError> {
    let (mut parts, _) = request.into_parts();
    if let Some(id) = session_id(&app, &parts) {
        let Some((principal, token)) = login_sessions::log_in(&app, &id).await? else {
            let error = AuthError::EndedSession;
            app.refused_logins.count(client_connection(&parts.extensions)?, error.reason());
            return Err(Problem::from(error).with_challenge(BEARER_CHALLENGE).into());
        };
        return Ok(token_response(&principal, &token));
    }
    let caller = Caller::from_request_parts(&mut parts, &app).await?;
    // Otherwise a token could outlast its logout and the limit on renewals.
    if caller.principal.uses_token {
        let message = "Access is denied. Logging in needs a user name and a password; renew a token with PUT.";
        return Err(Problem::new(ProblemKind::Forbidden, message).into());
    }
    let login = SessionLogin::new(&app.auth, caller.principal.clone()).ok_or(AuthError::BadCredentials)?;
    Ok(token_response(&caller.principal, &app.login_tokens.log_in(&login, None, app.clock.now_ms())))
}

/// The id of the session whose secret the request has.
fn session_id(app: &Gateway, parts: &Parts) -> Option<String> {
    app.login_tokens.session_id(bearer_token(&parts.headers)?)
}

fn describe_renew() -> Operation {
    token_operation("Renew a login")
        .description(
            "Issues another token for the same login. Earlier tokens stay valid until they expire. A login lasts at \
             most 12 hours. A device's token gets 403.",
        )
        .without_errors(&[500, 503])
}

/// Earlier tokens stay valid, because requests with them may be in flight.
async fn renew(State(app): GatewayExtractor, caller: LoggedInCaller) -> Result<Response, ApiError> {
    Ok(token_response(&caller.principal, &app.login_tokens.renew(caller.login, app.clock.now_ms())?))
}

fn describe_log_out() -> Operation {
    Operation::new(TAG, "Log out")
        .description("Revokes all tokens of the login, and ends its session if it has one. A device's token gets 403.")
        .empty_response(204, "The login has ended.")
        .errors(&[507])
}

async fn log_out(State(app): GatewayExtractor, request: Request) -> Result<StatusCode, ApiError> {
    let (mut parts, _) = request.into_parts();
    let id = match session_id(&app, &parts) {
        Some(id) => Some(id),
        None => app.login_tokens.log_out(&LoggedInCaller::from_request_parts(&mut parts, &app).await?.login),
    };
    if let Some(id) = id
        && let Some(session) = login_sessions::find(&app, &id).await?
    {
        login_sessions::end(&app, &session).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

fn token_response(principal: &Principal, issued: &IssuedToken) -> Response {
    let body = LoginToken {
        token: &issued.token,
        expires_in_seconds: issued.lifetime_seconds,
        tenant: principal.tenant.as_str(),
        user: &principal.user,
        roles: principal.roles.iter().map(Role::as_str).collect(),
    };
    ([(CACHE_CONTROL, "no-store")], ok(&body)).into_response()
}

/// A caller with a valid token from [`log_in`] or [`renew`].
struct LoggedInCaller {
    principal: Principal,
    login: PasswordLogin,
}

impl FromRequestParts<Arc<Gateway>> for LoggedInCaller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<Gateway>) -> Result<Self, ApiError> {
        let Some(token) = bearer_token(&parts.headers) else {
            let message = "A token from POST /tidegate/v1/login is required. Send it as Authorization: Bearer.";
            let problem = Problem::new(ProblemKind::Unauthorized, message);
            return Err(problem.with_challenge(BEARER_CHALLENGE).into());
        };
        let login = app.login_tokens.password_login(token);
        let Caller { principal, .. } = Caller::from_request_parts(parts, app).await?;
        let message = "Access is denied. A device's token cannot be renewed or revoked here. Devices get a new one \
                       over MQTT, from the topic s/uat.";
        Ok(Self { principal, login: login.ok_or_else(|| Problem::new(ProblemKind::Forbidden, message))? })
    }
}
