//! The MQTT client of outputs, inputs and bridges, for MQTT 3.1.1 and 5.
//!
//! It owns the socket, the login and keep-alive. Packet ids and acknowledgements are left to its user, because a bridge
//! keeps them on disk, and an input acknowledges only what it has committed.
//!
//! It uses the packet types of rumqttc, but not its event loop. That loop cannot ping without reading, skip an
//! oversized packet, set Mosquitto's bridge flag, or continue the handshakes of an earlier process.

mod backlog;
pub mod broker_uri;
mod connection;
mod decoder;
mod encoder;
pub mod login_options;
mod packets;
mod reconnection;
mod refusals;
pub(crate) mod sas_token;
mod socket;
pub mod strings;

pub use rumqttc::{PublishProperties, RetainForwardRule};

pub use self::backlog::BacklogDetector;
pub use self::connection::MqttClient;
pub use self::packets::{
    AckKind, BrokerLimits, ClientOptions, RemoteAck, RemoteFilter, RemoteMessage, RemotePacket, random_client_id,
};
pub use self::reconnection::Reconnection;
pub use self::refusals::{BrokerRefusal, RefusalAdvice};
