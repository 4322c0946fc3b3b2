//! The MQTT 3.1, 3.1.1 and 5 server: listeners, packet codec, connection loop and topic matching. The broker and the
//! protocol families supply sessions that implement publishing and subscribing.

pub mod client_ids;
pub mod codec;
mod connection;
pub mod listener;
pub mod message;
mod packet_ids;
mod refusal_log;
mod server;
pub mod session;
pub mod topics;
pub mod transmission;
pub mod websocket;

pub use server::{MqttServer, ServerLimits};
