//! `/tidegate/v1/login`: exchanges a password for a short-lived token, so that a browser need not keep the password.

use std::sync::Arc;

use axum::extract::{FromRequestParts, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use hyper::header::CACHE_CONTROL;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use serde_json::json;
use tidegate_core::error::ApiError;
use tidegate_server::access::{AuthError, IssuedToken, PasswordLogin, Principal, Role, SessionLogin};
use tidegate_server::http::caller::{Caller, bearer_token};
use tidegate_server::http::json_response::ok;
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::routes::route;

use crate::routes::AdminRoute;
use crate::{AdminState, AdminStateExtractor};

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![route("/tidegate/v1/login", "POST, PUT, DELETE", post(log_in).put(renew).delete(log_out))]
}

/// POST: starts a login.
async fn log_in(State(app): AdminStateExtractor, caller: Caller, headers: HeaderMap) -> Result<Response, ApiError> {
    // Otherwise a token could outlast its logout and the limit on renewals.
    if bearer_token(&headers).is_some() {
        let message = "Access is denied. Logging in needs a user name and a password; renew a token with PUT.";
        return Err(Problem::new(ProblemKind::Forbidden, message).into());
    }
    let login = SessionLogin::new(&app.auth, caller.principal.clone()).ok_or(AuthError::BadCredentials)?;
    Ok(token_response(&caller.principal, &app.login_tokens.log_in(&login, app.clock.now_ms())))
}

/// PUT: issues another token for the caller's login. Earlier tokens stay valid until they expire, because requests with
/// them may be in flight.
async fn renew(State(app): AdminStateExtractor, caller: LoggedInCaller) -> Result<Response, ApiError> {
    Ok(token_response(&caller.principal, &app.login_tokens.renew(caller.login, app.clock.now_ms())?))
}

/// DELETE: revokes all tokens of the caller's login.
async fn log_out(State(app): AdminStateExtractor, caller: LoggedInCaller) -> StatusCode {
    app.login_tokens.log_out(&caller.login);
    StatusCode::NO_CONTENT
}

fn token_response(principal: &Principal, issued: &IssuedToken) -> Response {
    let body = json!({
        "token": issued.token,
        "expiresInSeconds": issued.lifetime_seconds,
        "tenant": principal.tenant.as_str(),
        "user": &*principal.user,
        "roles": principal.roles.iter().map(Role::as_str).collect::<Vec<_>>(),
    });
    ([(CACHE_CONTROL, "no-store")], ok(&body)).into_response()
}

/// A caller with a valid token from [`log_in`] or [`renew`].
struct LoggedInCaller {
    principal: Principal,
    login: PasswordLogin,
}

impl FromRequestParts<Arc<AdminState>> for LoggedInCaller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<AdminState>) -> Result<Self, ApiError> {
        let Some(token) = bearer_token(&parts.headers) else {
            let message = "A token from POST /tidegate/v1/login is required. Send it as Authorization: Bearer.";
            let problem = Problem::new(ProblemKind::Unauthorized, message);
            return Err(problem.with_challenge("Bearer realm=\"Tidegate\"").into());
        };
        let login = app.login_tokens.password_login(token);
        let Caller { principal, .. } = Caller::from_request_parts(parts, app).await?;
        let message = "Access is denied. A device's token cannot be renewed or revoked here. Devices get a new one \
                       over MQTT, from the topic s/uat.";
        Ok(Self { principal, login: login.ok_or_else(|| Problem::new(ProblemKind::Forbidden, message))? })
    }
}
