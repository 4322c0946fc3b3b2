//! `/tidegate/v1/webhooks`: receives the raw messages of inputs over HTTP.

use std::sync::Arc;

use axum::extract::{Request, State};
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::http::request::Parts;
use serde::Deserialize;
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_base::raw_message::{RawMessage, RawProperty};
use tidegate_core::error::ApiError;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_input::sources::webhook::verify_secret;
use tidegate_input::{AppendError, Input};
use tidegate_server::access::{AuthError, LoginTokens};
use tidegate_server::http::caller::client_connection;
use tidegate_server::http::openapi::{Operation, Parameter};
use tidegate_server::http::problem::{Problem, ProblemKind};
use tidegate_server::http::request::{BodyLimit, PathParams, parameter, query, read_bytes};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;
use tidegate_server::mqtt::topics::{check_name, filters_overlap};

use crate::inputs::TAG;

const SECRET_PARAMETER: &str = "secret";
const DESCRIPTION: &str = "The body is the payload, in any format. The content type and the query parameters other \
                           than `secret` become the message's properties.";

#[derive(Deserialize)]
struct WebhookPath {
    tenant: String,
    name: String,
    topic: Option<String>,
}

const SENDERS: Access = Access::Credentials(&["webhookSecret", "webhookSecretParameter"]);

pub(crate) fn routes() -> Vec<GatewayRoute> {
    let tenant = || Parameter::path("tenant", "The input's tenant.");
    let name = || Parameter::path("name", "The input's name.");
    let topic = || {
        Parameter::path("topic", "The message's topic, which may contain slashes. It must match the input's filter.")
    };
    vec![
        HttpRoute::new("/tidegate/v1/webhooks/{tenant}/{name}").parameter(tenant).parameter(name).post(
            SENDERS,
            receive,
            describe_receive,
        ),
        HttpRoute::new("/tidegate/v1/webhooks/{tenant}/{name}/{*topic}")
            .parameter(tenant)
            .parameter(name)
            .parameter(topic)
            .post(SENDERS, receive, describe_receive_with_topic),
    ]
}

fn describe_receive() -> Operation {
    webhook_operation("Send a message to a webhook")
        .description(&format!("{DESCRIPTION} The topic is the input's name."))
}

fn describe_receive_with_topic() -> Operation {
    webhook_operation("Send a message with a topic to a webhook").description(DESCRIPTION)
}

fn webhook_operation(summary: &str) -> Operation {
    Operation::new(TAG, summary)
        .body_as("*/*", json!({}))
        .body_is_optional()
        .empty_response(202, "The message is on disk, either decoded or raw.")
        .errors(&[507])
        .without_errors(&[403])
}

/// Stores the body as a message, and responds after the commit.
async fn receive(
    State(app): GatewayExtractor,
    PathParams(path): PathParams<WebhookPath>,
    request: Request,
) -> Result<StatusCode, ApiError> {
    let (parts, body) = request.into_parts();
    let input = authenticate(&app, &path, &parts).await?;
    input.check_enabled().map_err(Problem::unavailable)?;
    let (active, topic) = (input.active(), path.topic.unwrap_or_else(|| path.name.clone()));
    check_topic(&topic, &active.filter)?;
    let limit = BodyLimit { bytes: app.config.mqtt.payload_bytes, setting: Some("mqtt.payload_bytes") };
    // Holds its share of the body budget until the commit.
    let payload = read_bytes(&app, &parts.headers, body, limit).await?;
    let message = RawMessage {
        topic,
        client_id: path.name,
        payload: payload.to_vec(),
        time_ms: app.clock.now_ms(),
        properties: properties(&parts),
        transport: active.spec.source.kind().transport.to_owned(),
        user: None,
        is_replay: false,
        is_resent: false,
        max_delay_ms: 0,
    };
    match input.queue.append(vec![message], Vec::new()).await {
        Ok(()) => Ok(StatusCode::ACCEPTED),
        Err(AppendError::Full(reason)) => Err(Problem::unavailable(reason).into()),
        Err(AppendError::Write(error)) => Err(error.into()),
    }
}

/// Finds the input. The error does not reveal whether it exists.
async fn authenticate(app: &Gateway, path: &WebhookPath, parts: &Parts) -> Result<Arc<Input>, Problem> {
    let (peer, query) = (client_connection(&parts.extensions)?, query(&parts.uri));
    let bearer = parts.headers.get(AUTHORIZATION).and_then(|header| LoginTokens::parse_bearer(header.as_bytes()));
    // The parameter comes first, because some senders add a token of their own to each request.
    if let Some(secret) = parameter(&query, SECRET_PARAMETER).map(str::as_bytes).or(bearer) {
        let input = app.inputs.get(&Tenant::from(path.tenant.as_str()), &path.name);
        let active = input.as_deref().map(Input::active);
        let source = active.as_ref().map(|active| &*active.spec.source);
        if let (true, Some(input)) = (verify_secret(source, secret), input) {
            app.refused_logins.record_login(peer, None, "");
            return Ok(input);
        }
        app.refused_logins.count_and_delay(peer, AuthError::BadCredentials.reason()).await;
    } else {
        app.refused_logins.count(peer, AuthError::Missing.reason());
    }
    let message = "There is no webhook with this address and secret. Send the secret as \
                   'Authorization: Bearer SECRET', or as the parameter 'secret'.";
    Err(Problem::new(ProblemKind::Unauthorized, message).with_challenge("Bearer realm=\"Tidegate\""))
}

fn check_topic(topic: &str, filter: &str) -> Result<(), InvalidInput> {
    let reason = match check_name(topic) {
        Err(reason) => format!("is not a valid MQTT topic: {reason}"),
        Ok(()) if topic.contains(['+', '#']) => "must not contain the wildcards + and #".to_owned(),
        Ok(()) if !filters_overlap(filter, topic) => {
            format!("does not match the input's filter '{filter}'; append a matching topic to the webhook's URL")
        }
        Ok(()) => return Ok(()),
    };
    Err(InvalidInput::new("topic", reason))
}

/// The content type, and the query parameters without the secret.
fn properties(parts: &Parts) -> Vec<RawProperty> {
    let content_type = parts.headers.get(CONTENT_TYPE).map(|value| String::from_utf8_lossy(value.as_bytes()));
    let parameters = query(&parts.uri).into_iter().filter(|(name, _)| name != SECRET_PARAMETER);
    let all = content_type.map(|value| ("contentType".into(), value)).into_iter().chain(parameters);
    all.map(|(name, value)| RawProperty { name: name.into_owned(), value: value.into_owned() }).collect()
}
