//! The requests and responses of the routes for outputs.
//!
//! The schemas include the fields of an own queue by reference. They are those of [`OutputQueueSpec`].

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tidegate_base::time::timestamps;
use tidegate_client::failure::ClientFailure;
use tidegate_core::data_guard::DataOwner;
use tidegate_engine::backlog::ReplayReceiver;
use tidegate_engine::output::Output;
use tidegate_feature::Gateway;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::openapi::component;

use super::OUTPUTS_PATH;
use super::queues::spec::OutputQueueSpec;
use super::skips::SkippedMessages;
use crate::topics::responses::CatchingUpMessages;

/// Without `subscription`, the output has its own queue, and needs `push.format` or one of the queue's fields, such as
/// `apis`.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "NewPushConsumer", extend("allOf" = [component("OutputQueue")], "unevaluatedProperties" = false))]
pub struct NewOutput {
    /// The queue name.
    #[schemars(with = "Option<Value>", extend("anyOf" = [component("Word"), {"type": "null"}]))]
    pub subscription: Option<String>,
    /// The consumer name.
    #[schemars(extend("pattern" = "^[a-zA-Z0-9][a-zA-Z0-9_-]{0,254}$"))]
    pub subscriber: String,
    /// Whether `subscription` names a non-persistent queue.
    pub non_persistent: Option<bool>,
    /// Whether the consumer only collects messages until it is resumed.
    pub paused: Option<bool>,
    /// Whether the output replaces a disconnected consumer of its name, and gets that consumer's backlog.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub take_over: Option<bool>,
    /// Where and how the output sends.
    #[schemars(extend("$ref" = "#/components/schemas/PushTarget"))]
    pub push: Value,
}

/// The other fields of an output are ignored, so that the edited response of a GET can be sent back.
#[derive(Default, Serialize, JsonSchema)]
#[schemars(rename = "PushConsumerUpdate", extend("allOf" = [component("OutputQueue")]))]
pub struct OutputUpdate {
    /// Replaces the whole target. `***` keeps the stored secret, unless the host, the proxy or the CA changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("anyOf" = [component("PushTarget"), {"type": "null"}]))]
    pub push: Option<Value>,
    /// Whether the consumer only collects messages until it is resumed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// Must be absent or unchanged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscription: Option<String>,
    /// Must be absent or unchanged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscriber: Option<String>,
}

/// An output and its delivery status.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
#[schemars(rename = "PushConsumer", extend("allOf" = [component("OutputQueue")]))]
pub struct OutputResponse {
    /// The ID of the output.
    pub id: String,
    #[serde(rename = "self")]
    pub(super) url: String,
    /// The queue name.
    pub subscription: String,
    /// The consumer name.
    pub subscriber: String,
    /// Whether the queue is non-persistent.
    pub non_persistent: bool,
    #[schemars(extend("format" = "date-time"))]
    creation_time: String,
    /// Header values and the other secrets, also those inside a URI, are shown as `***`.
    #[schemars(extend("$ref" = "#/components/schemas/PushTarget"))]
    pub push: Value,
    /// Whether the consumer only collects messages until it is resumed.
    pub paused: bool,
    /// The number of messages since startup that the format could not express.
    skipped: u64,
    /// The same messages by reason. Absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub skip_reasons: Vec<SkippedMessages>,
    /// The messages that the endpoint has refused for good.
    pub dead_letters: DeadLetterCounts,
    /// Present while an uplink cannot exchange operations.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operations_error: Option<String>,
    /// The number of failed attempts since the last successful delivery.
    attempts: u32,
    /// The time of the first failed attempt since the last successful delivery.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub failing_since: Option<String>,
    /// The error from the most recent failed attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_error: Option<String>,
    /// Present if the output has its own queue. `subscription` is then that queue's name.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub owns_queue: bool,
    /// The messages that the output's own plugins hold.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_messages: Option<u64>,
    /// Present while the output has to get messages from history, because its queue was full.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub catching_up: Option<CatchingUpMessages>,
    #[serde(flatten, skip_deserializing)]
    #[schemars(skip)]
    queue: Option<OutputQueueSpec>,
}

impl OutputResponse {
    pub(super) fn new(app: &Gateway, caller: &Caller, output: &Output) -> Self {
        let failures = output.status.failures();
        let settings = output.settings();
        let totals = output.dead_letters.totals();
        let queue = OutputQueueSpec::of(app, output).map(OutputQueueSpec::masked);
        let owner = DataOwner::Receiver(&output.topic, &output.consumer);
        let visible = |error: String| owner.visible_error(app, &caller.principal, error);
        Self {
            id: output.id.to_string(),
            url: format!("{}{OUTPUTS_PATH}/{}", caller.base_url, output.id),
            subscription: output.topic.name.to_string(),
            subscriber: output.consumer.to_string(),
            non_persistent: output.topic.non_persistent,
            creation_time: timestamps::format_ms(output.created_ms),
            push: settings.target.to_redacted_json(),
            paused: settings.paused,
            skipped: output.skipped(),
            skip_reasons: SkippedMessages::list(app, output),
            dead_letters: DeadLetterCounts { count: totals.count, bytes: totals.bytes, dropped: totals.dropped },
            operations_error: output.operations_error().map(visible),
            attempts: failures.attempts,
            failing_since: failures.since_ms.map(timestamps::format_ms),
            last_error: failures.last_error.map(visible),
            owns_queue: queue.is_some(),
            held_messages: queue.is_some().then(|| app.topics.held_statistics(&output.topic, output.id).messages),
            catching_up: ReplayReceiver::find(&app.topics, &output.topic, &output.consumer)
                .and_then(|receiver| receiver.catching_up())
                .map(Into::into),
            queue,
        }
    }
}

/// The totals of an output's dead letters.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct DeadLetterCounts {
    /// The number of dead letters.
    pub count: u64,
    /// Their total size.
    bytes: u64,
    /// The number that did not fit into the list. After a successful retry, those that history still has are sent too.
    dropped: u64,
}

/// The result of sending one message. A failure of the endpoint is a result, not an error.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PushAttempt")]
pub struct OutputAttempt {
    /// Whether the endpoint has accepted the message.
    pub delivered: bool,
    /// Why the message was not delivered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// True if the endpoint is unreachable or overloaded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub temporary: bool,
}

impl OutputAttempt {
    pub(crate) fn new(result: Result<(), ClientFailure>) -> Self {
        match result {
            Ok(()) => Self { delivered: true, error: None, temporary: false },
            Err(failure) => {
                Self { delivered: false, temporary: !failure.kind.is_permanent(), error: Some(failure.reason) }
            }
        }
    }
}
