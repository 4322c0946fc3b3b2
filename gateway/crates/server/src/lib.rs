//! The server side that all protocol families share: it accepts connections, authenticates clients and limits what they
//! may use. The crates above it supply the HTTP routes and the MQTT sessions.
//!
//! # Exports
//!
//! - [`access`]: tenants, users, roles, tokens, and the limits on connections.
//! - [`http`]: listeners, helpers for handlers, the consumer WebSocket, and
//!   [`SharedState`](http::shared_state::SharedState).
//! - [`mqtt`]: listeners, the packet codec, topic matching, and the [`Session`](mqtt::session::Session) trait.

pub mod access;
pub mod http;
pub mod metrics;
pub mod mqtt;

pub use self::metrics::METRICS;
