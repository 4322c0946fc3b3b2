//! Decodes the packets of MQTT 3.1, 3.1.1 and 5 clients, and encodes the server's. The codec uses no other module, so
//! that `gateway/fuzz` can include it.
//!
//! No library is used, because the codec must skip oversized payloads without buffering them, accept the harmless
//! deviations of real clients, give the exact reason for a refusal, and forward MQTT 5 properties without re-encoding
//! them.

pub(super) mod connect;
pub(super) mod decode;
pub(super) mod encode;
mod fields;
mod packets;
mod properties;
mod reason;
#[cfg(test)]
mod tests;

pub use self::encode::publish_packet;
pub(super) use self::fields::is_forbidden_char;
pub use self::packets::{
    AckType, IncomingPublication, LastWill, MessageProperties, PacketAck, ProtocolVersion, RetainHandling,
    SubscribeRequest, SubscriptionOptions,
};
pub use self::properties::{encode_properties, forwarded_properties, readable_properties};
pub use self::reason::{Reason, ReasonCode};
