//! `/notification2/token` and `/notification2/unsubscribe` (Notifications 2.0).

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Parts;
use hyper::{StatusCode, Uri};
use serde_json::json;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::Tenant;
use tidegate_core::error::ApiError;
use tidegate_core::output_powers;
use tidegate_core::subscriptions::subscription::{check_extended_name, check_name};
use tidegate_core::{App, AppState};
use tidegate_engine::audit;
use tidegate_engine::backlog::TopicKey;
use tidegate_server::access::{AuthError, ClientConnection, ConsumerClaims, ConsumerTokenError};
use tidegate_server::http::caller::{Caller, client_connection};
use tidegate_server::http::request::{json_limits, parameter, query, read_request_body};

use super::consumer_login::token_topic;

/// The lifetime of a token if the request specifies none.
const DEFAULT_LIFETIME_MINUTES: u64 = 1440;

/// POST `/notification2/token`: issues a token.
pub(crate) async fn create(State(app): AppState, caller: Caller, request: Request) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let body = read_request_body(&app, request, app.body_limit()).await?;
    let fields = JsonFields::parse(&body, &json_limits(&app.config))?;
    let (claims, lifetime_minutes) = parse_request(&fields, tenant, |name| has_queue(&app, tenant, name))?;
    let claims = ConsumerClaims {
        issued_to: Some(app.auth.account_id(&caller.principal).ok_or(AuthError::BadCredentials)?),
        ..claims
    };
    // The token has the name of a consumer, which may be an output.
    output_powers::check_readers(
        &app,
        &caller.principal,
        &claims.subscription,
        claims.non_persistent,
        Some(&claims.subscriber),
    )?;
    let token = app.tokens.mint(&claims, lifetime_minutes, app.clock.now_ms()).map_err(|error| {
        tracing::error!(%error, "failed to issue a token");
        ApiError::from(error)
    })?;
    let body = serde_json::json!({"token": token}).to_string();
    Ok(([(CONTENT_TYPE, "application/json")], body).into_response())
}

fn has_queue(app: &App, tenant: &Tenant, name: &str) -> bool {
    let key = |non_persistent| TopicKey { tenant: tenant.clone(), name: name.into(), non_persistent };
    [false, true].map(key).iter().any(|key| app.routes.has_route_to(key) || app.topics.get(key).is_some())
}

/// Parses a token request. JSON null counts as absent. `signed` is accepted but ignored, because every token is signed.
/// A name that Cumulocity's API refuses is valid if its queue exists.
fn parse_request(
    fields: &JsonFields<'_>,
    tenant: &Tenant,
    has_queue: impl Fn(&str) -> bool,
) -> Result<(ConsumerClaims, u64), InvalidInput> {
    const KNOWN_FIELDS: [&str; 7] =
        ["subscriber", "subscription", "expiresInMinutes", "shared", "nonPersistent", "signed", "type"];
    if let Some(unknown) = fields.iter().find(|field| !KNOWN_FIELDS.contains(&&*field.name)) {
        return Err(InvalidInput::new(&unknown.name, "is not a known field of a token request"));
    }
    let name = |field: &str| {
        let missing = || InvalidInput::new("", format!("Following mandatory fields should be included: {field}"));
        let name = json::string(fields.get(field).ok_or_else(missing)?, field)?;
        let check = if field == "subscription" && has_queue(&name) { check_extended_name } else { check_name };
        check(field, &name).map(|()| name.into_owned())
    };
    let flag = |field: &str| fields.get(field).map_or(Ok(false), |raw| json::boolean(raw, field));
    let claims = ConsumerClaims {
        tenant: tenant.clone(),
        subscription: name("subscription")?,
        subscriber: name("subscriber")?,
        shared: flag("shared")?,
        non_persistent: flag("nonPersistent")?,
        issued_to: None,
    };
    let lifetime_minutes = match fields.get("expiresInMinutes") {
        None | Some("0") => DEFAULT_LIFETIME_MINUTES,
        Some(raw) => {
            raw.parse().map_err(|_| InvalidInput::new("expiresInMinutes", "must be a whole number of minutes"))?
        }
    };
    if fields.get("type").is_some_and(|kind| kind != "\"notification\"") {
        return Err(InvalidInput::new("type", "must be 'notification'"));
    }
    Ok((claims, lifetime_minutes))
}

/// GET `/notification2/token?token=…`: returns the claims of a valid token. The Java client uses this.
pub(crate) async fn get(State(app): AppState, uri: Uri) -> Result<Response, ApiError> {
    let query = query(&uri);
    let token = parameter(&query, "token").ok_or_else(|| ApiError::unprocessable("token: is missing"))?;
    let claims = app.tokens.describe(token, app.clock.now_ms())?;
    Ok(([(CONTENT_TYPE, "application/json")], claims).into_response())
}

/// POST `/notification2/unsubscribe?token=…`. The token is the credential, even if it has expired.
pub(crate) async fn unsubscribe(State(app): AppState, request: Parts) -> Result<Response, ApiError> {
    let claims = match verify(&app, &request.uri) {
        Ok(claims) => claims,
        Err(VerificationError::Token(ConsumerTokenError::Expired { claims, .. })) => claims,
        Err(VerificationError::Missing) => return Err(ApiError::unprocessable("token: is missing")),
        Err(error) => return Err(error.refuse(&app, client_connection(&request.extensions)?).await),
    };
    let topic = token_topic(&claims);
    audit::identify(&topic.tenant, "(token)");
    // An output can take over a consumer, whose former client may still unsubscribe when it shuts down.
    if app.outputs.of_consumer(&topic, &claims.subscriber).is_some() {
        let message = format!("The subscriber '{}' is an output, which a token cannot remove.", claims.subscriber);
        return Err(ApiError::new(StatusCode::CONFLICT, "reliable-notification/Conflict", message));
    }
    audit::action("delete", "consumer", &claims.subscriber, || json!({"subscription": topic.name}));
    if app.writer.unsubscribe(topic, &claims.subscriber).await? {
        Ok(([(CONTENT_TYPE, "application/json")], r#"{"result":"DONE"}"#).into_response())
    } else {
        // Clients only recognise a 5xx status as "already unsubscribed".
        let message = format!("There is no subscriber '{}' on topic '{}'.", claims.subscriber, claims.subscription);
        Err(ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "reliable-notification/Not Found", message))
    }
}

/// Why a request has no valid consumer token.
pub(crate) enum VerificationError {
    /// There is no `token` parameter.
    Missing,
    /// See [`ConsumerTokenError`].
    Token(ConsumerTokenError),
}

impl VerificationError {
    /// Counts the failed login and returns the error response.
    pub(crate) async fn refuse(self, app: &App, peer: &ClientConnection) -> ApiError {
        match self {
            Self::Missing => {
                app.refused_logins.count(peer, AuthError::Missing.reason());
                AuthError::Missing.into()
            }
            Self::Token(error) => {
                count_refused_login(app, peer, &error).await;
                error.into()
            }
        }
    }
}

/// Counts a login that failed with this error, and delays the refusal of a token that is not genuine.
pub(crate) async fn count_refused_login(app: &App, peer: &ClientConnection, error: &ConsumerTokenError) {
    match error {
        ConsumerTokenError::Expired { .. } => app.refused_logins.count(peer, "token_expired"),
        _ => app.refused_logins.count_and_delay(peer, "token").await,
    }
}

/// Verifies the `token` parameter and returns its claims.
pub(crate) fn verify(app: &App, uri: &Uri) -> Result<ConsumerClaims, VerificationError> {
    let query = query(uri);
    let token = parameter(&query, "token").ok_or(VerificationError::Missing)?;
    app.tokens.verify(token, app.clock.now_ms()).map_err(VerificationError::Token)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::json;
    use tidegate_base::json::JsonLimits;

    use super::*;

    #[test]
    fn invalid_request_names_the_field() {
        let tenant: Tenant = "edge".into();
        for (request, field) in [
            (json!({}), "subscription"),
            (json!({"subscription": "Sub1"}), "subscriber"),
            (json!({"subscriber": "subA"}), "subscription"),
            (json!({"subscription": "Sub-1", "subscriber": "subA"}), "subscription"),
            (json!({"subscription": "Sub1", "subscriber": "sub A"}), "subscriber"),
            (json!({"subscription": "Sub1", "subscriber": ""}), "subscriber"),
            (json!({"subscription": "Sub1", "subscriber": "a".repeat(256)}), "subscriber"),
            (json!({"subscription": "Sub1", "subscriber": "subA", "expiresInMinutes": -5}), "expiresInMinutes"),
            (json!({"subscription": "Sub1", "subscriber": "subA", "type": "mqtt"}), "type"),
            (json!({"subscription": "Sub1", "subscriber": "subA", "shared": "true"}), "shared"),
            (json!({"subscription": "Sub1", "subscriber": "subA", "nonPersistent": 1}), "nonPersistent"),
            (json!({"subscription": "Sub1", "subscriber": "subA", "colour": 1}), "colour"),
        ] {
            let body = request.to_string();
            let fields = JsonFields::parse(body.as_bytes(), &JsonLimits::default()).unwrap();
            let error = parse_request(&fields, &tenant, |_| false).err().unwrap();
            assert!(!error.is_unreadable && error.to_string().contains(field), "{request}: {error}");
        }
    }
}
