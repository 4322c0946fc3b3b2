//! `/tidegate/v1/mqtt/topics` and `/tidegate/v1/mqtt/messages`: the tree of ordinary topics, and their last messages.

use axum::extract::State;
use axum::response::Response;
use hyper::Uri;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::time::timestamps::format_ms;
use tidegate_broker::{LastMessage, MAX_PREVIEW_BYTES, TopicNode};
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_feature::{GatewayExtractor, GatewayRoute};
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{parameter, query};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;
use tidegate_server::mqtt::topics::check_name;

use crate::inputs::raw_json::render_payload;
use crate::mqtt::publish::{describe_publish, publish};
use crate::mqtt::{MQTT_PATH, ROLE, TAG, after_parameter, filter_parameter};
use crate::support::pagination::{limit_parameter, parse_limit};

const MAX_SEARCH_BYTES: usize = 256;
/// A list ends once its topics and payloads reach this size.
const MAX_PAGE_BYTES: usize = 2 << 20;

/// The last message of a topic.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct MqttLastMessage {
    topic: String,
    /// When the message was published.
    #[schemars(extend("format" = "date-time"))]
    time: String,
    /// The publisher. Absent for a retained message whose topic was not used recently.
    #[serde(skip_serializing_if = "Option::is_none")]
    client_id: Option<String>,
    #[schemars(extend("enum" = [0, 1, 2]))]
    qos: u32,
    /// Whether it was published with the retain flag.
    retained: bool,
    /// The size of the whole payload.
    bytes: usize,
    /// Whether only the first 4 KiB of the payload are included.
    truncated: bool,
    /// The payload, if it is UTF-8 without control characters other than tabs and line breaks.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<String>,
    /// Any other payload, in Base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
}

/// The last message of each matching topic.
#[derive(Serialize, JsonSchema)]
struct MqttLastMessages {
    messages: Vec<MqttLastMessage>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
struct MqttTopic {
    /// The whole topic, including the prefix.
    topic: String,
    /// Whether there are topics below this one. Always false in the results of a search.
    has_children: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<MqttLastMessage>,
}

/// A page of the topic tree.
#[derive(Serialize, JsonSchema)]
struct MqttTopicPage {
    topics: Vec<MqttTopic>,
    /// The value of `after` for the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new(format!("{MQTT_PATH}/topics")).get(Access::Role(ROLE), list_topics, describe_list_topics),
        HttpRoute::new(format!("{MQTT_PATH}/messages"))
            .get(Access::Role(ROLE), list_messages, describe_list_messages)
            .post(Access::AnyUser, publish, describe_publish),
    ]
}

fn describe_list_topics() -> Operation {
    let prefix = "The parent topic followed by a slash, such as `hall/`. Without it, the first level is listed.";
    let search = "Lists all topics below `prefix` that contain this text, ignoring case, instead of one level. At most \
                  256 bytes.";
    Operation::new(TAG, "List one level of the tree of ordinary topics, or search the tree")
        .description(
            "The tree has the topics that have a retained message or were used recently. A page ends once it holds 2 \
             MiB. Continue until `next` is absent.",
        )
        .parameter(Parameter::query("prefix", prefix))
        .parameter(Parameter::query("search", search).schema(json!({"type": "string", "maxLength": MAX_SEARCH_BYTES})))
        .parameter(after_parameter())
        .parameter(limit_parameter("The maximum number of topics."))
        .response(200, "One page of results.", schema::<MqttTopicPage>())
        .errors(&[422])
}

async fn list_topics(State(app): GatewayExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["prefix", "search", "after", "limit"])?;
    let prefix = parameter(&query, "prefix").unwrap_or_default();
    check_name(prefix.strip_suffix('/').unwrap_or(prefix))
        .map_err(|reason| InvalidInput::new("prefix", format!("is not a valid topic: {reason}")))?;
    if !(prefix.is_empty() || prefix.ends_with('/')) || prefix.contains(['+', '#']) {
        return Err(InvalidInput::new("prefix", "must end with a slash and have no wildcards, such as 'hall/'").into());
    }
    // An empty value counts here, because it is the first level of a topic such as `/hall`.
    let after = query.iter().find(|(name, _)| name == "after").map(|(_, value)| &**value);
    if after.is_some_and(|after| !after.starts_with(prefix)) {
        return Err(InvalidInput::new("after", "must start with the prefix; use 'next' of the previous page").into());
    }
    let limit = parse_limit(parameter(&query, "limit"))? as usize;
    // One more node tells whether there is another page.
    let nodes: Vec<(String, TopicNode)> = match parameter(&query, "search") {
        None => app.broker.topic_level(tenant, prefix, after, limit + 1).into_iter().collect(),
        Some(text) if text.len() > MAX_SEARCH_BYTES => {
            return Err(InvalidInput::new("search", format!("must have at most {MAX_SEARCH_BYTES} bytes")).into());
        }
        Some(text) => {
            let found = app.broker.search_topics(tenant, prefix, text, after, limit + 1).await;
            let leaf = |last| TopicNode { has_children: false, message: Some(last) };
            found.into_iter().map(|last| (last.message.topic.clone(), leaf(last))).collect()
        }
    };
    let sizes = nodes.iter().map(|(topic, node)| topic.len() + node.message.as_ref().map_or(0, preview_bytes));
    let page = &nodes[..page_length(sizes).min(limit)];
    let topics = page.iter().map(|(topic, node)| render_node(topic, node)).collect();
    let next = page.last().filter(|_| page.len() < nodes.len()).map(|(last, _)| last.clone());
    Ok(ok(&MqttTopicPage { topics, next }))
}

fn describe_list_messages() -> Operation {
    Operation::new(TAG, "List the last message of each matching ordinary topic, newest first")
        .description(
            "Covers the topics that have a retained message or were used recently. The list ends once it holds 2 MiB.",
        )
        .parameter(filter_parameter())
        .parameter(limit_parameter("The maximum number of messages."))
        .response(200, "The messages.", schema::<MqttLastMessages>())
        .errors(&[422])
}

async fn list_messages(State(app): GatewayExtractor, caller: Caller, uri: Uri) -> Result<Response, ApiError> {
    let tenant = &caller.principal.tenant;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["filter", "limit"])?;
    let (filter, limit) = (parameter(&query, "filter").unwrap_or("#"), parse_limit(parameter(&query, "limit"))?);
    let messages = app.broker.last_messages(tenant, filter, limit as usize).await;
    let messages = messages.map_err(|reason| invalid_filter("filter", reason))?;
    let page = &messages[..page_length(messages.iter().map(preview_bytes))];
    Ok(ok(&MqttLastMessages { messages: page.iter().map(render_message).collect() }))
}

pub(super) fn invalid_filter(parameter: &str, reason: &str) -> InvalidInput {
    InvalidInput::new(parameter, format!("is not a valid topic filter: {reason}"))
}

/// How many items of these sizes make a page.
fn page_length(sizes: impl Iterator<Item = usize>) -> usize {
    let starts = sizes.scan(0, |total, size| Some(std::mem::replace(total, *total + size)));
    starts.take_while(|start| *start < MAX_PAGE_BYTES).count()
}

fn preview_bytes(LastMessage { message, .. }: &LastMessage) -> usize {
    message.topic.len() + message.payload.len().min(MAX_PREVIEW_BYTES)
}

fn render_node(topic: &str, node: &TopicNode) -> MqttTopic {
    let message = node.message.as_ref().map(render_message);
    MqttTopic { topic: topic.to_owned(), has_children: node.has_children, message }
}

pub(super) fn render_message(
    LastMessage { message, payload_bytes, client_id, time_ms }: &LastMessage,
) -> MqttLastMessage {
    let mut payload = &message.payload[..message.payload.len().min(MAX_PREVIEW_BYTES)];
    let truncated = payload.len() < *payload_bytes;
    // Text that was cut within a character is still text.
    if let Some(error) = str::from_utf8(payload).err().filter(|error| truncated && error.error_len().is_none()) {
        payload = &payload[..error.valid_up_to()];
    }
    let (payload, payload_base64) = render_payload(payload);
    MqttLastMessage {
        topic: message.topic.clone(),
        time: format_ms(*time_ms),
        client_id: client_id.as_deref().map(str::to_owned),
        qos: message.qos,
        retained: message.retain,
        bytes: *payload_bytes,
        truncated,
        payload,
        payload_base64,
    }
}
