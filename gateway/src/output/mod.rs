//! Push consumers, which send their messages to an HTTP endpoint, an MQTT broker, a stream or a Kafka topic. The
//! commands and the site file call them outputs.
//!
//! They are loaded from the `push` table at startup, or created through the API. Each has a task that attaches to its
//! consumer like a WebSocket connection does. The task ends when the consumer is unsubscribed, by whatever means.
//! Quotas, conflicts and unsubscribing are therefore implemented once. An SQL trigger deletes the push settings
//! together with the consumer, so a crash cannot bring a push consumer back.

mod attempt_size;
mod backoff;
mod blame;
pub(crate) mod connection_options;
pub(crate) mod connector;
mod consumer;
pub(crate) mod dead_letters;
mod delivery_attempts;
pub(crate) mod endpoint;
pub(crate) mod http_client;
mod http_status;
mod http_transport;
mod influx_points;
mod influx_precision;
pub(crate) mod kafka_transport;
mod line_protocol;
pub(crate) mod loop_detection;
mod manager;
pub(crate) mod mqtt;
mod pacer;
mod placeholders;
mod rendering;
pub(crate) mod secret_filter;
mod status;
pub(crate) mod stream_transport;
mod target_format;
pub(crate) mod target_options;
mod target_secrets;
pub(crate) mod transport;
pub(crate) mod uplink;

pub use self::consumer::{PushConsumer, PushSettings};
pub use self::manager::{CreatePushError, PushManager};
