//! Handlers for `/auth/v0/token`, which exchanges an API key for a REST token, and `/datastreams/v0/mqtt/token`, which
//! exchanges a REST token for an MQTT token.
//!
//! Requests are JSON regardless of their Content-Type. The response body is the token as plain text.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits, for_each_field};
use tidegate_server::access::limits::ConnectionOwner;
use tidegate_server::access::{ClientConnection, LoginTokens};
use tidegate_server::http::caller::{BaseUrl, client_connection};
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::read_body;

use super::api_clients::ApiClient;
use super::token_restriction::{
    MAX_REST_TOKEN_SECONDS, MqttTokenRequest, TokenRestriction, reject_relexp, seconds_field, text_field,
};
use super::tokens::{MAX_TOKEN_BYTES, MessagingTokenError, RestClaims};
use crate::error::Error;
use crate::{DshState, DshStateExtractor};

/// Large enough for any request whose claims fit into a token.
const MAX_BODY_BYTES: usize = 2 * MAX_TOKEN_BYTES;
/// The only endpoint for which a REST token can carry a restriction.
const MQTT_TOKEN_ENDPOINT: &str = "datastreams/v0/mqtt/token";

/// POST `/auth/v0/token`.
pub(crate) async fn create_rest_token(
    State(app): DshStateExtractor,
    BaseUrl(base_url): BaseUrl,
    request: Request,
) -> Result<Response, Error> {
    let (Parts { headers, extensions, .. }, body) = request.into_parts();
    let peer = client_connection(&extensions)?;
    let Some(key) = headers.get("apikey") else {
        return Err(refuse_missing_credentials(
            &app,
            peer,
            "The header apikey is missing. Set it to the tenant's API key.",
        ));
    };
    let body = read_token_request(&app, &headers, body).await?;
    let fields = JsonFields::parse(&body, &JsonLimits::default()).map_err(invalid_request)?;
    let tenant = text_field(&fields, "tenant").map_err(invalid_request)?;
    let tenant =
        tenant.ok_or_else(|| invalid_request(InvalidInput::new("tenant", "is required: the id of the API client")))?;
    let Some(client) = app.access.clients.authenticate(&tenant, key.as_bytes()) else {
        app.refused_logins.count_and_delay(peer, "api_key").await;
        let message = "The API client in 'tenant' does not exist, or the API key is wrong.";
        return Err(Problem::new(ProblemKind::Unauthorized, message).into());
    };
    count_login(&app, peer, &client.id);
    let now = app.clock.now_ms().div_euclid(1_000);
    let claims = parse_rest_claims(&fields, client, now).map_err(invalid_request)?;
    if let Some(index) =
        claims.restriction.claims.as_ref().and_then(|requested| requested.first_exceeding(&claims.client.acl))
    {
        let message = format!("claims.{MQTT_TOKEN_ENDPOINT}.claims[{index}]: exceeds the API client's permissions");
        return Err(Problem::new(ProblemKind::Forbidden, message).into());
    }
    token_response(app.access.tokens.issue_rest(claims, &app.access.endpoint(&base_url), now))
}

/// Builds the claims of a REST token requested at `now`.
fn parse_rest_claims(fields: &JsonFields<'_>, client: Arc<ApiClient>, now: i64) -> Result<RestClaims, InvalidInput> {
    reject_relexp(fields)?;
    let exp =
        seconds_field(fields, "exp")?.map_or(now + MAX_REST_TOKEN_SECONDS, |exp| exp.min(now + MAX_REST_TOKEN_SECONDS));
    if exp <= now {
        return Err(InvalidInput::new("exp", "is in the past; it must be in seconds since 1970"));
    }
    let mut restriction = TokenRestriction::default();
    if let Some(endpoints) = fields.get("claims") {
        for_each_field(endpoints, |name, raw| {
            if name != MQTT_TOKEN_ENDPOINT {
                return Err(InvalidInput::new(
                    &name,
                    format!("is not known; the only endpoint is {MQTT_TOKEN_ENDPOINT}"),
                ));
            }
            restriction = TokenRestriction::parse(raw).map_err(|error| error.within(&name))?;
            Ok(())
        })
        .map_err(|error| error.within("claims"))?;
    }
    if restriction.tenant.as_ref().is_some_and(|tenant| **tenant != *client.id) {
        return Err(InvalidInput::new("tenant", "must match the tenant of the request")
            .within(MQTT_TOKEN_ENDPOINT)
            .within("claims"));
    }
    Ok(RestClaims { client, exp, restriction })
}

/// POST `/datastreams/v0/mqtt/token`.
pub(crate) async fn create_mqtt_token(
    State(app): DshStateExtractor,
    BaseUrl(base_url): BaseUrl,
    request: Request,
) -> Result<Response, Error> {
    let (Parts { headers, extensions, .. }, body) = request.into_parts();
    let peer = client_connection(&extensions)?;
    let now = app.clock.now_ms().div_euclid(1_000);
    let token = bearer_token(&headers).ok_or_else(|| {
        refuse_missing_credentials(&app, peer, "A REST token is required. Send it as Authorization: Bearer.")
    })?;
    let rest_claims = match app.access.tokens.verify_rest(token, now) {
        Ok(rest_claims) => rest_claims,
        Err(error) => return Err(refuse_token(&app, peer, &error).await),
    };
    count_login(&app, peer, &rest_claims.client.id);
    let token_request =
        MqttTokenRequest::parse(&read_token_request(&app, &headers, body).await?).map_err(invalid_request)?;
    let forbidden = |message: String| Error::from(Problem::new(ProblemKind::Forbidden, message));
    if token_request.tenant.as_ref().is_some_and(|tenant| **tenant != *rest_claims.client.id) {
        return Err(forbidden(format!("tenant: the REST token is for the tenant '{}'", rest_claims.client.id)));
    }
    let client_id = token_request.id.clone();
    let granted = rest_claims.restriction.grant(token_request, &rest_claims.client.acl, rest_claims.exp, now);
    let granted = granted.map_err(|error| forbidden(error.to_string()))?;
    let endpoint = app.access.endpoint(&base_url);
    token_response(app.access.tokens.issue_mqtt(&rest_claims.client, &client_id, granted, &endpoint, now))
}

/// The token in `Authorization: Bearer`.
pub(crate) fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let token = headers.get(AUTHORIZATION).map(HeaderValue::as_bytes).and_then(LoginTokens::parse_bearer)?;
    str::from_utf8(token).ok()
}

/// Counts the connection against an API client whose key or token was accepted over HTTP.
pub(crate) fn count_login(app: &DshState, peer: &ClientConnection, api_client: &str) {
    peer.log_in(|| ConnectionOwner::ApiClient(api_client.into()), false);
    app.refused_logins.record_login(peer, None, "");
}

/// 401 for a request without credentials, counted as a refused login.
pub(crate) fn refuse_missing_credentials(app: &DshState, peer: &ClientConnection, message: &'static str) -> Error {
    app.refused_logins.count(peer, "missing");
    Problem::new(ProblemKind::Unauthorized, message).into()
}

/// 401 for a token that is not valid, counted as a refused login.
pub(crate) async fn refuse_token(app: &DshState, peer: &ClientConnection, error: &MessagingTokenError) -> Error {
    count_refused_token(app, peer, error).await;
    Problem::new(ProblemKind::Unauthorized, error.to_string()).into()
}

/// Counts a refused login and delays the response, except for expired tokens, which occur in normal operation.
pub(crate) async fn count_refused_token(app: &DshState, peer: &ClientConnection, error: &MessagingTokenError) {
    match error {
        MessagingTokenError::Expired => app.refused_logins.count(peer, "token"),
        _ => app.refused_logins.count_and_delay(peer, "token").await,
    }
}

/// The Messaging API responds with 400 to every kind of invalid request.
#[allow(clippy::needless_pass_by_value, reason = "passed to map_err")]
pub(crate) fn invalid_request(invalid: InvalidInput) -> Error {
    Problem::new(ProblemKind::BadRequest, invalid.to_string()).into()
}

async fn read_token_request(app: &DshState, headers: &HeaderMap, body: Body) -> Result<bytes::Bytes, Problem> {
    read_body(app, headers, body, MAX_BODY_BYTES.into()).await
}

fn token_response(token: Option<String>) -> Result<Response, Error> {
    let Some(token) = token else {
        let message = format!(
            "The token would be longer than {MAX_TOKEN_BYTES} bytes: request fewer claims or a smaller dshclc."
        );
        return Err(Problem::new(ProblemKind::BadRequest, message).into());
    };
    Ok(([(CONTENT_TYPE, "text/plain"), (CACHE_CONTROL, "no-store")], token).into_response())
}
