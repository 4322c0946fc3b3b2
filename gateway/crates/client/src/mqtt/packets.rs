//! What the client sends and receives, independent of the protocol version.

use std::time::Duration;

use bytes::Bytes;
use rumqttc::{PublishProperties, RetainForwardRule};
use tidegate_base::random::random;

use super::refusals::BrokerRefusal;
use crate::failure::ClientFailure;

/// Limit on the unacknowledged messages in each direction.
pub(super) const MAX_IN_FLIGHT: u16 = 1000;
/// What a packet may have in addition to its payload.
pub(super) const MAX_OVERHEAD_BYTES: usize = 128 << 10;

/// The options of a connection that do not come from its login.
pub struct ClientOptions {
    /// The broker closes any older connection with the same id.
    pub client_id: String,
    /// How long the broker keeps the session while the client is away, if at all. MQTT 3.1.1 cannot limit the time.
    pub session_seconds: Option<u32>,
    /// Asks the broker to keep the retain flag of messages, and not to send the client's own ones back.
    pub is_bridge: bool,
    /// Larger messages from the broker are skipped.
    pub max_payload_bytes: usize,
    /// How long to wait for the broker's response.
    pub timeout: Duration,
}

impl ClientOptions {
    /// Finite, so that the session of a deleted input or bridge does not collect messages forever.
    pub const LONG_SESSION_SECONDS: u32 = 30 * 24 * 3600;
}

/// MQTT 3.1.1 brokers are only required to accept client ids of up to 23 letters and digits.
pub fn random_client_id() -> String {
    format!("tidegate{:014x}", u64::from_be_bytes(random()) >> 8)
}

/// The limits that a broker imposes.
#[derive(Clone, Copy, Debug)]
pub struct BrokerLimits {
    pub(crate) max_packet_bytes: usize,
    /// The highest quality of service that it accepts in a PUBLISH.
    pub max_qos: u8,
    /// How many unacknowledged publications it accepts at a time.
    pub max_in_flight: usize,
    /// Whether it supports the retain flag.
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
    /// The name at the other broker.
    pub topic: String,
    /// The application data, which may be empty.
    pub payload: Bytes,
    /// The quality of service: 0 to 2.
    pub qos: u8,
    /// The RETAIN flag of the fixed header.
    pub retain: bool,
    /// Ignored with QoS 0.
    pub packet_id: u16,
    /// The DUP flag: the packet may have been sent before.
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
    /// PUBACK, which ends a QoS 1 delivery.
    Acknowledged = 0x40,
    /// PUBREC, the answer to a QoS 2 PUBLISH.
    Received = 0x50,
    /// PUBREL, the answer to a PUBREC.
    Released = 0x62,
    /// PUBCOMP, which ends a QoS 2 delivery.
    Completed = 0x70,
}

/// One step in the handshake of a QoS 1 or QoS 2 publication, in either direction.
#[derive(Clone, Copy)]
pub struct RemoteAck {
    /// The packet type.
    pub kind: AckKind,
    /// Identifies the PUBLISH that it belongs to.
    pub packet_id: u16,
}

/// The content of a SUBSCRIBE packet.
pub struct RemoteFilter<'a> {
    /// The topics to receive, with MQTT wildcards.
    pub filter: &'a str,
    /// The highest quality of service at which to receive them.
    pub qos: u8,
    /// With MQTT 3.1.1, the broker always sends the retained messages.
    pub retained: RetainForwardRule,
}

/// A packet from the broker.
pub enum RemotePacket {
    /// A CONNACK that accepts the login.
    Connected {
        /// Whether the broker has resumed an earlier session.
        has_session: bool,
        /// What the client must respect on this connection.
        limits: BrokerLimits,
    },
    /// A DISCONNECT, or a CONNACK that refuses the login.
    Closed(BrokerRefusal),
    /// A SUBACK with its packet id.
    Subscribed(u16, Result<(), ClientFailure>),
    /// A PUBLISH.
    Message(RemoteMessage),
    /// A message without its payload, and why that cannot be used. It must still be acknowledged.
    Unusable(RemoteMessage, String),
    /// A PUBACK, PUBREC, PUBREL or PUBCOMP, with the refusal if its reason code is an error.
    Ack(RemoteAck, Result<(), BrokerRefusal>),
    /// Needs no action.
    Other,
}
