//! `/tidegate/v1/topics/{persistence}/{topic}/messages`: the messages in a topic's backlog.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use hyper::Uri;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use tidegate_base::notification_frame::{ParsedNotification, find_blank_line};
use tidegate_core::data_guard::{DataOwner, QUEUE_READ_ROLES, may_read_message};
use tidegate_core::error::ApiError;
use tidegate_core::parameters::reject_unknown_parameters;
use tidegate_core::subscriptions::subscription::check_extended_name;
use tidegate_engine::backlog::TopicKey;
use tidegate_feature::{Gateway, GatewayExtractor, GatewayRoute};
use tidegate_server::access::Principal;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::json_response::ok;
use tidegate_server::http::openapi::{Operation, Parameter, schema};
use tidegate_server::http::request::{PathParams, parameter, query};
use tidegate_server::http::route_access::Access;
use tidegate_server::http::routes::HttpRoute;

use crate::support::pagination::{limit_parameter, parse_limit};
use crate::topics::topic_key;

/// A longer body is truncated, and becomes a string.
const MAX_BODY_BYTES: usize = 64 << 10;

/// Who may read the messages of subscriptions.
pub(crate) const READERS: Access = Access::AnyRole(&QUEUE_READ_ROLES);

pub(crate) fn routes() -> Vec<GatewayRoute> {
    vec![
        HttpRoute::new("/tidegate/v1/topics/{persistence}/{topic}/messages")
            .parameter(|| Parameter::shared("persistence"))
            .parameter(|| Parameter::shared("topic"))
            .get(READERS, list, describe_list),
    ]
}

fn describe_list() -> Operation {
    let subscriber = "Lists the oldest messages that this consumer has not acknowledged. Without it, the newest stored \
                      messages are listed.";
    Operation::new("Queues", "List messages in a queue's backlog without consuming them")
        .description(
            "The messages are in the order of the queue. Held messages and gap messages are omitted. The list ends \
             once it holds 4 MiB.",
        )
        .parameter(Parameter::query("subscriber", subscriber))
        .parameter(limit_parameter("The maximum number of messages."))
        .response(200, "The messages.", schema::<BacklogMessages>())
        .errors(&[404, 422])
}

async fn list(
    State(app): GatewayExtractor,
    caller: Caller,
    PathParams((persistence, name)): PathParams<(String, String)>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let key = readable_topic(&app, &caller.principal, &persistence, &name)?;
    let query = query(&uri);
    reject_unknown_parameters(&query, &["subscriber", "limit"])?;
    let (subscriber, limit) = (parameter(&query, "subscriber"), parse_limit(parameter(&query, "limit"))? as usize);
    app.writer.flush_acknowledgements().await;
    let stored = match app.topics.get_including_idle(&key) {
        Some(topic) => topic.peek(subscriber, limit, &app.bodies).await?,
        None => subscriber.is_none().then(Vec::new),
    };
    let stored =
        stored.ok_or_else(|| ApiError::not_found("reliable-notification", "The queue has no such consumer."))?;
    let messages = stored.iter().map(|(id, stored)| RenderedMessage::new(Some(*id), stored));
    let messages = messages.filter(|message| message.is_visible_to(&caller.principal)).collect();
    Ok(ok(&BacklogMessages { messages }))
}

/// Checking the name excludes the gateway's internal topics, which can hold the messages of all tenants.
pub(crate) fn readable_topic(
    app: &Gateway,
    user: &Principal,
    persistence: &str,
    name: &str,
) -> Result<Arc<TopicKey>, ApiError> {
    let key = topic_key(app, &user.tenant, persistence, name)?;
    if app.routes.topic_owner(&key).is_none() {
        check_extended_name("topic", key.owning_output().unwrap_or(name))?;
    }
    DataOwner::Queue(&key).check_read(app, user)?;
    Ok(key)
}

#[derive(Serialize, JsonSchema)]
struct BacklogMessages {
    messages: Vec<RenderedMessage>,
}

/// A message of a queue. Its JSON has no line breaks.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "BacklogMessage")]
pub(super) struct RenderedMessage {
    /// The description line, such as `/edge/measurements/12`.
    path: String,
    /// Such as `CREATE`.
    action: String,
    /// Absent for a watched message that was not stored, because the queue has no active consumer.
    #[serde(skip_serializing_if = "Option::is_none")]
    message_id: Option<String>,
    /// The JSON body, with its numbers as they were written. A transform's output that is not JSON becomes a string,
    /// which contains Base64 if the output is binary.
    #[schemars(with = "Value")]
    body: Box<RawValue>,
    /// Present if the body is larger than 64 KiB. Then `body` is a string with its start.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schemars(extend("const" = true))]
    truncated: bool,
}

impl RenderedMessage {
    pub(super) fn is_visible_to(&self, user: &Principal) -> bool {
        may_read_message(user, &self.path)
    }

    pub(super) fn new(id: Option<u64>, stored: &Bytes) -> Self {
        let body_start = find_blank_line(stored).end;
        let ParsedNotification { description, action, is_base64, .. } =
            ParsedNotification::parse(&stored.slice(..body_start));
        let body_end = stored.len().min(body_start + MAX_BODY_BYTES);
        let (text, truncated) = (String::from_utf8_lossy(&stored[body_start..body_end]), body_end < stored.len());
        let may_be_json = !truncated && !is_base64;
        // In valid JSON, a line break can only be white space.
        let json = serde_json::from_str::<&RawValue>(&text).ok().filter(|_| may_be_json);
        let body = match json {
            Some(json) => RawValue::from_string(json.get().replace(['\n', '\r'], " ")),
            None => to_raw_value(&text),
        };
        Self {
            path: String::from_utf8_lossy(&description).into_owned(),
            action: String::from_utf8_lossy(&action).into_owned(),
            message_id: id.map(|id| id.to_string()),
            body: body.expect("invariant: the body is valid JSON or a string"),
            truncated,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tidegate_base::message::Message;
    use tidegate_base::notification_frame::encode_message;

    use super::*;

    #[test]
    fn every_body_becomes_one_line_of_json() {
        let render =
            |body: &[u8]| RenderedMessage::new(None, &encode_message(&Message::example(Bytes::new()), "events", body));
        for (body, expected) in [
            (&b"{\"a\":\r\n1.10}"[..], r#"{"a":  1.10}"#),
            (b"\"a\nb\"", r#""\"a\nb\"""#),
            (b"", r#""""#),
            // The Base64 text of these bytes would also be a JSON number.
            (b"\xd7\x6d\xf8", r#""1234""#),
        ] {
            assert_eq!(render(body).body.get(), expected);
        }
        let long = render(&vec![b'1'; MAX_BODY_BYTES + 1]);
        assert_eq!((long.truncated, long.body.get().len()), (true, MAX_BODY_BYTES + 2));
    }
}
