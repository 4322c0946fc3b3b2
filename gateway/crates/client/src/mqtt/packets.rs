//! What the client sends and receives, independent of the protocol version.

use std::time::Duration;

use bytes::Bytes;
use rumqttc::{PublishProperties, RetainForwardRule};
use tidegate_base::random::random;

use super::refusals::BrokerRefusal;
use crate::failure::PushFailure;

/// Limit on the unacknowledged messages in each direction.
pub(super) const MAX_IN_FLIGHT: u16 = 1000;
/// What a packet may have in addition to its payload.
pub(super) const MAX_OVERHEAD_BYTES: usize = 128 << 10;

/// The options of a connection that do not come from its login.
pub struct ClientOptions {
    /// The broker closes any older connection with the same id.
    pub client_id: String,
    /// Whether the broker keeps the session while the client is away.
    pub is_persistent: bool,
    /// Asks the broker to keep the retain flag of messages, and not to send the client's own ones back.
    pub is_bridge: bool,
    /// Larger messages from the broker are skipped.
    pub max_payload_bytes: usize,
    /// How long to wait for the broker's response.
    pub timeout: Duration,
}

/// MQTT 3.1.1 brokers are only required to accept client ids of up to 23 letters and digits.
pub fn random_client_id() -> String {
    format!("tidegate{:014x}", u64::from_be_bytes(random()) >> 8)
}

/// The limits that a broker imposes.
#[derive(Clone, Copy, Debug)]
pub struct BrokerLimits {
    pub(crate) max_packet_bytes: usize,
    pub max_qos: u8,
    pub max_in_flight: usize,
    pub can_retain: bool,
    pub(crate) keep_alive_seconds: Option<u16>,
}

impl BrokerLimits {
    /// MQTT 3.1.1 cannot announce limits. By default Mosquitto accepts 20 open QoS 2 handshakes, and drops further
    /// messages.
    pub(super) const V3: Self = Self {
        max_packet_bytes: 268_435_455,
        max_qos: 2,
        max_in_flight: 20,
        can_retain: true,
        keep_alive_seconds: None,
    };
}

/// A PUBLISH packet.
#[derive(Default)]
pub struct RemoteMessage {
    pub topic: String,
    pub payload: Bytes,
    pub qos: u8,
    pub retain: bool,
    /// Ignored with QoS 0.
    pub packet_id: u16,
    pub is_duplicate: bool,
    /// MQTT 5 only.
    pub properties: Option<Box<PublishProperties>>,
}

impl RemoteMessage {
    /// The packet that acknowledges it. QoS 0 has none.
    pub fn ack(&self) -> Option<RemoteAck> {
        let kind = if self.qos == 1 { AckKind::Acknowledged } else { AckKind::Received };
        (self.qos > 0).then_some(RemoteAck { kind, packet_id: self.packet_id })
    }
}

/// PUBACK, PUBREC, PUBREL and PUBCOMP. The values are their first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckKind {
    Acknowledged = 0x40,
    Received = 0x50,
    Released = 0x62,
    Completed = 0x70,
}

#[derive(Clone, Copy)]
pub struct RemoteAck {
    pub kind: AckKind,
    pub packet_id: u16,
}

/// The content of a SUBSCRIBE packet.
pub struct RemoteFilter<'a> {
    pub filter: &'a str,
    pub qos: u8,
    /// With MQTT 3.1.1, the broker always sends the retained messages.
    pub retained: RetainForwardRule,
}

/// A packet from the broker.
pub enum RemotePacket {
    Connected {
        has_session: bool,
        limits: BrokerLimits,
    },
    /// A DISCONNECT, or a CONNACK that refuses the login.
    Closed(BrokerRefusal),
    /// A SUBACK with its packet id.
    Subscribed(u16, Result<(), PushFailure>),
    Message(RemoteMessage),
    /// A message without its payload, and why that cannot be used. It must still be acknowledged.
    Unusable(RemoteMessage, String),
    Ack(RemoteAck, Result<(), BrokerRefusal>),
    /// Needs no action.
    Other,
}
