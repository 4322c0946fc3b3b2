//! `/tidegate/v1/mqtt/topics` and `/tidegate/v1/mqtt/messages`: the tree of ordinary topics, and their last messages.

use axum::extract::State;
use axum::response::Response;
use axum::routing;
use hyper::Uri;
use serde_json::{Value, json};
use tidegate_base::json::InvalidInput;
use tidegate_base::time::timestamps::format_ms;
use tidegate_broker::{LastMessage, MAX_PREVIEW_BYTES, TopicNode};
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_server::access::Role;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::request::{parameter, query};
use tidegate_server::http::routes::route;
use tidegate_server::mqtt::topics::check_name;

use crate::AdminStateExtractor;
use crate::api::inputs::raw_json::add_payload;
use crate::api::support::pagination::parse_limit;
use crate::routes::AdminRoute;

pub(super) const ROLE: Role = Role::TidegateMqttAdmin;
const MAX_SEARCH_BYTES: usize = 256;
/// A list ends once its topics and payloads reach this size.
const MAX_PAGE_BYTES: usize = 2 << 20;

pub(crate) fn routes() -> Vec<AdminRoute> {
    vec![
        route("/tidegate/v1/mqtt/topics", "GET", routing::get(list_topics)),
        route(
            "/tidegate/v1/mqtt/messages",
            "GET, POST",
            routing::get(list_messages).post(crate::api::mqtt::publish::publish),
        ),
    ]
}

/// GET `/topics`: lists the nodes directly below `prefix`, or with `search` all matching topics below it.
pub(super) async fn list_topics(
    State(app): AdminStateExtractor,
    caller: Caller,
    uri: Uri,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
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
    let mut body = json!({});
    body["topics"] = page.iter().map(|(topic, node)| render_node(topic, node)).collect();
    if let Some((last, _)) = page.last().filter(|_| page.len() < nodes.len()) {
        body["next"] = last.as_str().into();
    }
    Ok(ok(&body))
}

/// GET `/messages`: lists the last messages of the topics that match `filter`, newest first.
pub(super) async fn list_messages(
    State(app): AdminStateExtractor,
    caller: Caller,
    uri: Uri,
) -> Result<Response, ApiError> {
    let tenant = &caller.require(ROLE)?.tenant;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["filter", "limit"])?;
    let (filter, limit) = (parameter(&query, "filter").unwrap_or("#"), parse_limit(parameter(&query, "limit"))?);
    let messages = app.broker.last_messages(tenant, filter, limit as usize).await;
    let messages = messages.map_err(|reason| invalid_filter("filter", reason))?;
    let page = &messages[..page_length(messages.iter().map(preview_bytes))];
    let mut body = json!({});
    body["messages"] = page.iter().map(render_message).collect();
    Ok(ok(&body))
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

fn render_node(topic: &str, node: &TopicNode) -> Value {
    let mut rendered = json!({"topic": topic, "hasChildren": node.has_children});
    if let Some(message) = &node.message {
        rendered["message"] = render_message(message);
    }
    rendered
}

pub(super) fn render_message(LastMessage { message, payload_bytes, client_id, time_ms }: &LastMessage) -> Value {
    let mut payload = &message.payload[..message.payload.len().min(MAX_PREVIEW_BYTES)];
    let truncated = payload.len() < *payload_bytes;
    // Text that was cut within a character is still text.
    if let Some(error) = str::from_utf8(payload).err().filter(|error| truncated && error.error_len().is_none()) {
        payload = &payload[..error.valid_up_to()];
    }
    let mut rendered = json!({
        "topic": message.topic,
        "time": format_ms(*time_ms),
        "qos": message.qos,
        "retained": message.retain,
        "bytes": payload_bytes,
        "truncated": truncated,
    });
    if let Some(client_id) = client_id {
        rendered["clientId"] = (**client_id).into();
    }
    add_payload(&mut rendered, payload);
    rendered
}
