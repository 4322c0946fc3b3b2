//! Push consumers, which send their messages to an HTTP endpoint, an MQTT broker, a stream or a Kafka topic.
//!
//! They are loaded from the `push` table at startup, or created through the API. Each has a task that attaches to its
//! consumer like a WebSocket connection does. The task ends when the consumer is unsubscribed, by whatever means.

mod backoff;
pub(crate) mod connector;
mod delivery_attempts;
pub(crate) mod endpoint;
mod headers_and_body;
mod http_transport;
pub(crate) mod kafka_transport;
mod manager;
pub(crate) mod mqtt;
pub(crate) mod stream_transport;
pub(crate) mod target_options;
pub(crate) mod transport;

pub use self::manager::{CreatePushError, PushConsumer, PushManager};
