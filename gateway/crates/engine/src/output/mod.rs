//! Outputs, which send their messages to an HTTP endpoint, an MQTT broker, or a destination that a feature adds.
//!
//! They are loaded from the `push` table at startup, or created through the API. Each has a task that attaches to its
//! consumer like a WebSocket connection does. The task ends when the consumer is unsubscribed, by whatever means.
//! Quotas, conflicts and unsubscribing are therefore implemented once. An SQL trigger deletes the output's settings
//! together with the consumer, so a crash cannot bring an output back.

mod attempt_size;
mod blame;
mod consumer;
mod delivery_attempts;
pub mod formats;
pub mod kinds;
pub mod loop_detection;
mod manager;
mod pacer;
pub mod placeholders;
pub mod plain_message;
pub mod preview;
mod rendering;
mod services;
pub mod shared_fields;
pub mod skips;
mod status;
pub mod target_options;
#[cfg(test)]
mod target_tests;
pub mod transport;

pub use self::consumer::{Output, OutputSettings};
pub use self::kinds::http::transport::compress;
pub use self::manager::{CreateOutputError, OutputManager};
pub use self::services::{OutputServices, TransportContext};
pub use self::status::{FailureStreak, OutputStatus};
