//! The MQTT 3.1 and 3.1.1 server: sockets, packets, and one loop for all connections. What a client may do is up to the session that a
//! protocol family opens for it.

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
