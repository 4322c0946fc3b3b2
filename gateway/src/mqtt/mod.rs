//! The MQTT 3.1 and 3.1.1 server: listeners, packet codec and connection loop. Each protocol family supplies a session
//! that implements publishing and subscribing for its clients.

pub mod client_ids;
mod connect;
mod connection;
pub mod listener;
mod packet_ids;
mod packets;
pub mod refusal;
mod server;
pub mod session;
pub mod websocket;
mod wire;

pub use packets::publish_packet;
pub use server::Server;
