//! Bridges, which forward topics to and from another broker.
//!
//! ```text
//! publishers ─▶ the bridge's session ─▶ outgoing ─▶ ┌────────────┐
//!                                                   │ MqttClient │ ◀─▶ other broker
//! subscribers ◀─ the bridge's session ◀─ incoming ◀─└────────────┘
//! ```
//!
//! A bridge is a persistent session of the broker, and the other broker plays the part of its client. Packet ids and
//! acknowledgements pass through unchanged. So the bridge has no queue of its own, and inherits the session's
//! guarantees: QoS 2 across a crash, the shared disk budget, and the withdrawal of commands.
//!
//! # Invariants
//!
//! - The session is connected only while the other broker is. It never expires, and is never evicted.
//! - The row in `mqtt_bridge` is committed first. Startup creates, adjusts and deletes sessions to match the rows.
//! - Queued messages have their local topics, so an edit also applies to the backlog.
//! - Neither broker sends a message back over the bridge that brought it. If the other one cannot prevent it, filters
//!   that overlap there are refused. If it only pretends to, the bridge drops the copies (`echoes.rs`).
//! - A bridge with fallback addresses uses at most QoS 1. A QoS 2 handshake cannot end at another broker: the first one
//!   would keep the message undelivered, and later take a new message with the same packet id for a duplicate.

mod catch_up;
mod checkpoint;
mod connection;
mod definition;
mod denials;
mod echoes;
mod incoming;
mod link;
mod local_session;
mod notification;
mod outgoing;
mod properties;
mod registry;
mod routes;
mod status;
mod suspects;
mod task;

pub use self::definition::BridgeDefinition;
pub use self::notification::check_notification_topic;
pub use self::registry::Bridges;
pub use self::status::{BridgeState, BridgeStatus, BridgeSummary};
