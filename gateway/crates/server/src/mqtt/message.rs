//! A message on an ordinary topic, which all its subscribers share.

use std::sync::Arc;

use super::transmission::Ticket;

/// The fixed header, the packet id, two lengths, the expiry interval and a subscription identifier.
const MAX_PUBLISH_OVERHEAD_BYTES: usize = 5 + 2 + 2 + 4 + 5 + 5;

/// A published message. The broker stores it in its protobuf encoding, so the tags must never change.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ApplicationMessage {
    /// The topic.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// The payload.
    #[prost(bytes = "vec", tag = "2")]
    pub payload: Vec<u8>,
    /// The quality of service with which it was published.
    #[prost(uint32, tag = "3")]
    pub qos: u32,
    /// Whether it was published with the retain flag.
    #[prost(bool, tag = "4")]
    pub retain: bool,
    /// When it was published, in backlog time.
    #[prost(int64, tag = "5")]
    pub time_ms: i64,
    /// The message expiry interval.
    #[prost(uint32, optional, tag = "6")]
    pub expiry_seconds: Option<u32>,
    /// The other MQTT 5 properties that subscribers receive, encoded as in a PUBLISH.
    #[prost(bytes = "vec", tag = "7")]
    pub properties: Vec<u8>,
}

impl ApplicationMessage {
    /// The size of its topic, payload and properties.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.topic.len() + self.payload.len() + self.properties.len()
    }

    /// An upper bound on the size of its PUBLISH, for a subscription with one identifier.
    #[inline]
    #[must_use]
    pub fn max_packet_bytes(&self) -> usize {
        self.bytes() + MAX_PUBLISH_OVERHEAD_BYTES
    }

    /// The expiry interval minus the whole seconds that the message has waited.
    #[inline]
    #[must_use]
    pub fn remaining_seconds(&self, now_ms: i64) -> Option<u32> {
        let waited = u32::try_from((now_ms - self.time_ms).max(0) / 1_000).unwrap_or(u32::MAX);
        self.expiry_seconds.map(|seconds| seconds.saturating_sub(waited))
    }

    /// Whether its expiry interval has passed. A message with the interval 0 lasts a second, so that it reaches the
    /// subscribers that are connected.
    #[inline]
    #[must_use]
    pub fn is_expired(&self, now_ms: i64) -> bool {
        self.expiry_seconds.is_some_and(|seconds| now_ms - self.time_ms >= i64::from(seconds.max(1)) * 1_000)
    }
}

/// How one subscriber receives a message.
#[derive(Clone, Debug, Default)]
pub struct DeliveryOptions {
    /// The quality of service.
    pub qos: u8,
    /// The retain flag.
    pub retain: bool,
    /// The identifiers of the matching subscriptions.
    pub subscription_ids: Box<[u32]>,
    /// Present if the gateway itself has published the message.
    pub ticket: Option<Arc<Ticket>>,
    /// Whether the holder of `ticket` counts this subscriber's delivery.
    pub needs_receipt: bool,
}

/// A message to send to a client, whose session tracks the acknowledgement.
#[derive(Debug)]
pub struct MessageDelivery {
    /// The message.
    pub message: Arc<ApplicationMessage>,
    /// How the client receives it.
    pub options: DeliveryOptions,
    /// At most [`MAX_SESSION_PACKET_ID`]. Ignored with QoS 0.
    pub packet_id: u16,
    /// Whether it may have been sent on an earlier connection.
    pub is_duplicate: bool,
    /// The remaining expiry interval.
    pub expiry_seconds: Option<u32>,
}

/// A session assigns the packet ids up to this one, and keeps them across connections. The connection assigns the
/// higher ones.
pub const MAX_SESSION_PACKET_ID: u16 = 4_096;
/// A queued message counts towards `mqtt.queue_bytes` as its size plus this, which bounds the number of small ones.
pub const QUEUE_ENTRY_BYTES: usize = 128;
