//! The MQTT 3.1 and 3.1.1 server: listeners, packet codec and connection loop. Each protocol family supplies a session
//! that implements publishing and subscribing for its clients.

pub mod client_ids;
mod connect_packet;
mod connection;
pub mod listener;
mod packet_ids;
mod packets;
pub mod refusal;
mod server;
pub mod session;
mod socket_buffers;
pub mod websocket;

pub use packets::publish_packet;
pub use server::MqttServer;
