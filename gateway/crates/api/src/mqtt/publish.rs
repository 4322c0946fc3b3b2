//! `/tidegate/v1/mqtt/messages`: publishes to the broker. The caller's topic permissions apply, so it needs no role.

use axum::extract::{Request, State};
use axum::response::Response;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_broker::check_ordinary_topic;
use tidegate_core::error::ApiError;
use tidegate_engine::audit;
use tidegate_feature::GatewayExtractor;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, schema};
use tidegate_server::http::request::{json_limits, read_request_body};
use tidegate_server::mqtt::message::ApplicationMessage;

use super::TAG;
use crate::inputs::raw_json::parse_payload;

/// A message to publish.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewMqttMessage {
    /// The topic.
    #[schemars(length(min = 1))]
    pub topic: String,
    /// Text, or any other JSON value, which is sent as written. Either this or `payloadBase64` is required.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<Value>,
    /// A binary payload, in Base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
    /// The quality of service.
    #[schemars(extend("enum" = [0, 1, 2, null], "default" = 1))]
    pub qos: Option<u32>,
    /// Whether the broker keeps the message for later subscribers.
    #[schemars(extend("default" = false))]
    pub retain: Option<bool>,
}

/// The result of publishing a message.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct PublishReceipt {
    /// The number of sessions and inputs that receive it.
    pub receivers: usize,
}

pub(crate) fn describe_publish() -> Operation {
    Operation::new(TAG, "Publish a message")
        .description("The caller's topic permissions apply, with the client id `(api)`.")
        .body(schema::<NewMqttMessage>())
        .response(200, "The message is as safe as after its acknowledgement over MQTT.", schema::<PublishReceipt>())
        .errors(&[507])
}

pub(crate) async fn publish(
    State(app): GatewayExtractor,
    caller: Caller,
    request: Request,
) -> Result<Response, ApiError> {
    let body = read_request_body(&app, request, app.body_limit()).await?;
    let message = parse_message(&JsonFields::parse(&body, &json_limits(&app.config))?)?;
    audit::action("command", "topic", &message.topic, || json!({"retain": message.retain}));
    let receivers = app.broker.publish_as(&caller.principal, message).await?;
    Ok(ok(&PublishReceipt { receivers }))
}

fn parse_message(fields: &JsonFields<'_>) -> Result<ApplicationMessage, InvalidInput> {
    fields.reject_unknown(&["topic", "payload", "payloadBase64", "qos", "retain"])?;
    let topic = fields.get("topic").ok_or_else(|| InvalidInput::new("topic", "is required, such as 'hall/lamp'"))?;
    let topic = json::string(topic, "topic")?.into_owned();
    check_ordinary_topic(&topic).map_err(|reason| InvalidInput::new("topic", reason))?;
    let qos = fields.get("qos").map_or(Some(1), |raw| raw.parse::<u32>().ok());
    Ok(ApplicationMessage {
        topic,
        payload: parse_payload(fields)?,
        qos: qos.filter(|qos| *qos <= 2).ok_or_else(|| InvalidInput::new("qos", "must be 0, 1 or 2"))?,
        retain: fields.get("retain").map_or(Ok(false), |raw| json::boolean(raw, "retain"))?,
        ..ApplicationMessage::default()
    })
}
