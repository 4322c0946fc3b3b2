//! The contents of packets, independent of the protocol version.

/// The protocol version of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtocolVersion {
    /// MQTT 3.1.
    V3_1,
    /// MQTT 3.1.1.
    V3_1_1,
    /// MQTT 5.
    V5,
}

/// The MQTT 5 properties of a message that are passed on to subscribers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageProperties {
    /// The message expiry interval.
    pub expiry_seconds: Option<u32>,
    /// The payload format, content type, response topic, correlation data and user properties, as they were received.
    pub encoded: Vec<u8>,
}

/// A message published by a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IncomingPublication {
    /// The topic.
    pub topic: String,
    /// The payload, or `None` if it exceeded the size limit and was discarded.
    pub payload: Option<Vec<u8>>,
    /// The packet id, unless the quality of service is 0 or the message is a will.
    pub packet_id: Option<u16>,
    /// The quality of service.
    pub qos: u8,
    /// The retain flag.
    pub retained: bool,
    /// The DUP flag: the client may have sent the packet before.
    pub is_duplicate: bool,
    /// Empty unless the client uses MQTT 5.
    pub properties: MessageProperties,
}

/// The message to publish if the client does not disconnect normally.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastWill {
    /// The message.
    pub publication: IncomingPublication,
    /// How long to wait for the client to reconnect.
    pub delay_seconds: u32,
}

/// One filter of a SUBSCRIBE.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscribeRequest {
    /// The topic filter. Its wildcards are in valid positions.
    pub filter: String,
    /// How messages are delivered.
    pub options: SubscriptionOptions,
    /// Whether the retained messages are sent.
    pub retain_handling: RetainHandling,
}

/// How the messages of a subscription are delivered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SubscriptionOptions {
    /// The maximum quality of service.
    pub qos: u8,
    /// Whether the client's own publications are withheld.
    pub no_local: bool,
    /// Whether live messages keep their retain flag.
    pub retain_as_published: bool,
    /// The subscription identifier, which is sent with each message.
    pub identifier: Option<u32>,
}

/// When a SUBSCRIBE sends the matching retained messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetainHandling {
    /// At every SUBSCRIBE.
    Always,
    /// Unless the subscription already existed.
    IfNew,
    /// Never.
    Never,
}

/// The packets that acknowledge a PUBLISH. The values are their first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckType {
    /// Completes a QoS 1 delivery.
    PubAck = 0x40,
    /// The receiver has a QoS 2 message.
    PubRec = 0x50,
    /// The sender will not repeat the QoS 2 message.
    PubRel = 0x62,
    /// Completes a QoS 2 delivery.
    PubComp = 0x70,
}

/// An acknowledgement from a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PacketAck {
    /// The packet type.
    pub kind: AckType,
    /// The packet id.
    pub packet_id: u16,
    /// Whether the client refused the message, which ends its delivery.
    pub is_error: bool,
}
