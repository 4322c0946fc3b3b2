//! Splits a client's byte stream after the CONNECT into packets, validates them, and enforces size limits.

use bytes::{Buf as _, BytesMut};

use super::fields::{FieldReader, fixed_header};
use super::packets::{
    AckType, IncomingPublication, PacketAck, ProtocolVersion, RetainHandling, SubscribeRequest, SubscriptionOptions,
};
use super::properties::{
    IN_ACK, IN_DISCONNECT, IN_PUBLISH, IN_SUBSCRIBE, IN_UNSUBSCRIBE, MAX_PROPERTY_BYTES, Properties,
};
use super::reason::{Reason, ReasonCode};

/// The first byte of a PUBLISH, and its flags.
pub(super) const PUBLISH: u8 = 0x30;
pub(super) const RETAIN: u8 = 0x01;
const QOS: u8 = 0x06;
pub(super) const DUP: u8 = 0x08;
const SUBSCRIBE: u8 = 0x82;
const UNSUBSCRIBE: u8 = 0xA2;
const PINGREQ: u8 = 0xC0;
pub(super) const DISCONNECT: u8 = 0xE0;

/// The packet names, by the upper half of the first byte.
const PACKET_NAMES: [&str; 16] = [
    "packet of type 0",
    "CONNECT",
    "CONNACK",
    "PUBLISH",
    "PUBACK",
    "PUBREC",
    "PUBREL",
    "PUBCOMP",
    "SUBSCRIBE",
    "SUBACK",
    "UNSUBSCRIBE",
    "UNSUBACK",
    "PINGREQ",
    "PINGRESP",
    "DISCONNECT",
    "AUTH",
];

/// The most bytes that can precede a payload: the fixed header, the topic, the packet id and the properties.
pub(crate) const MAX_PUBLISH_HEADER_BYTES: usize = 5 + (2 + u16::MAX as usize) + 2 + (4 + MAX_PROPERTY_BYTES);
pub(crate) const PLAIN_PUBACK_BYTES: usize = 4;
/// Size limit for packets other than PUBLISH. It allows for several hundred topic filters.
const MAX_CONTROL_PACKET_BYTES: usize = 64 << 10;
/// The number of topic aliases in each direction.
pub(super) const MAX_TOPIC_ALIASES: u16 = 64;

/// A packet received from a client.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ClientPacket {
    Publish(IncomingPublication),
    Ack(PacketAck),
    Subscribe { packet_id: u16, requests: Vec<SubscribeRequest> },
    Unsubscribe { packet_id: u16, filters: Vec<String> },
    Ping,
    Disconnect { publishes_will: bool, session_expiry_seconds: Option<u32> },
}

/// The length of the packet at the start of `buffer`, or 0 if that is not known.
pub(crate) fn packet_len(buffer: &[u8]) -> usize {
    fixed_header(buffer).ok().flatten().map_or(0, |(header_len, length)| header_len + length)
}

/// Decodes the packets of one connection.
pub(crate) struct PacketDecoder {
    version: ProtocolVersion,
    max_payload_bytes: usize,
    /// The remaining bytes of an oversized payload to discard.
    bytes_to_skip: usize,
    /// The client's topic aliases, starting with 1. An empty topic marks an alias that is not set.
    topic_aliases: Vec<String>,
    alias_bytes: usize,
}

impl PacketDecoder {
    pub(crate) fn new(version: ProtocolVersion, max_payload_bytes: usize) -> Self {
        Self { version, max_payload_bytes, bytes_to_skip: 0, topic_aliases: Vec::new(), alias_bytes: 0 }
    }

    /// The total length of the aliased topics.
    pub(crate) fn alias_bytes(&self) -> usize {
        self.alias_bytes
    }

    /// How many bytes `buffer` must hold before its first packet can be decoded, or 0 if that is not known.
    pub(crate) fn needed_bytes(&self, buffer: &[u8]) -> usize {
        if self.bytes_to_skip > 0 { 0 } else { packet_len(buffer).min(self.max_packet_bytes()) }
    }

    /// Whether the next packet is a PUBACK, or has not begun to arrive.
    pub(crate) fn next_may_be_puback(&self, buffer: &[u8]) -> bool {
        self.bytes_to_skip == 0 && buffer.first().is_none_or(|first| *first == AckType::PubAck as u8)
    }

    /// The maximum packet size in the CONNACK of an MQTT 5 client.
    pub(crate) fn max_packet_bytes(&self) -> usize {
        self.max_payload_bytes + MAX_PUBLISH_HEADER_BYTES
    }

    /// A shortcut for the most frequent packet: the valid PUBACKs without a reason code at the start of `buffer`. The
    /// caller removes [`PLAIN_PUBACK_BYTES`] for each. Anything else is left to [`PacketDecoder::decode`].
    #[inline]
    pub(crate) fn plain_pubacks<'a>(&self, buffer: &'a [u8]) -> impl ExactSizeIterator<Item = PacketAck> + use<'a> {
        let (packets, _) = buffer.as_chunks::<PLAIN_PUBACK_BYTES>();
        let is_plain =
            |packet: &&[u8; PLAIN_PUBACK_BYTES]| packet[..2] == [AckType::PubAck as u8, 2] && packet[2..] != [0, 0];
        let count = if self.bytes_to_skip > 0 { 0 } else { packets.iter().take_while(is_plain).count() };
        packets[..count].iter().map(|&[_, _, high, low]| PacketAck {
            kind: AckType::PubAck,
            packet_id: u16::from_be_bytes([high, low]),
            is_error: false,
        })
    }

    /// Decodes the next complete packet in `buffer`. An oversized payload is skipped instead of closing the connection,
    /// because the client would resend it after every reconnect. An MQTT 5 client knows the maximum packet size, and
    /// must keep to it.
    pub(crate) fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<ClientPacket>, Reason> {
        let skipped = self.bytes_to_skip.min(buffer.len());
        buffer.advance(skipped);
        self.bytes_to_skip -= skipped;
        let Some((header_len, length)) = fixed_header(buffer)? else { return Ok(None) };
        let first = if self.version == ProtocolVersion::V3_1 { without_unused_flags(buffer[0]) } else { buffer[0] };
        let (name, packet_len) = (PACKET_NAMES[usize::from(first >> 4)], header_len + length);
        let is_publish = first & 0xF0 == PUBLISH;
        let limit = match is_publish {
            true if self.version == ProtocolVersion::V5 => self.max_packet_bytes(),
            true => usize::MAX,
            false => header_len + MAX_CONTROL_PACKET_BYTES,
        };
        if packet_len > limit {
            let text = format_args!("a {name} of {packet_len} bytes is too long, at most {limit} are allowed");
            return Err(Reason::violation(ReasonCode::PacketTooLarge, text));
        }
        // A longer packet has an oversized payload, which need not be in the buffer.
        let needed = packet_len.min(self.max_packet_bytes());
        let Some(unread) = buffer.get(header_len..needed) else { return Ok(None) };
        let mut fields = FieldReader { packet: name, unread };
        let packet = if is_publish {
            ClientPacket::Publish(self.parse_publish(first, &mut fields, packet_len - needed)?)
        } else {
            let packet = self.parse_control_packet(first, &mut fields)?;
            fields.finish()?;
            packet
        };
        buffer.advance(needed);
        self.bytes_to_skip = packet_len - needed;
        Ok(Some(packet))
    }

    fn read_properties(&self, fields: &mut FieldReader<'_>, allowed: &[u8]) -> Result<Properties, Reason> {
        if self.version == ProtocolVersion::V5 { Properties::read(fields, allowed) } else { Ok(Properties::default()) }
    }

    /// `missing_bytes` is the length of the packet's end that `fields` lacks.
    fn parse_publish(
        &mut self,
        first: u8,
        fields: &mut FieldReader<'_>,
        missing_bytes: usize,
    ) -> Result<IncomingPublication, Reason> {
        let qos = (first & QOS) >> 1;
        if qos == 3 || (qos == 0 && first & DUP != 0) {
            return Err(Reason::malformed("the PUBLISH has QoS 3, or QoS 0 with the DUP flag"));
        }
        let topic = fields.text("topic")?;
        let packet_id = if qos > 0 { Some(fields.packet_id()?) } else { None };
        let properties = self.read_properties(fields, IN_PUBLISH)?;
        if topic.bytes().any(|byte| matches!(byte, b'+' | b'#')) {
            return Err(Reason::violation(ReasonCode::TopicNameInvalid, "the topic of a PUBLISH has a wildcard"));
        }
        if properties.subscription_id.is_some() {
            return Err(Reason::protocol_error("a client's PUBLISH cannot have a subscription identifier"));
        }
        let topic = match properties.topic_alias {
            Some(alias) => self.resolve_alias(alias, topic)?,
            None if topic.is_empty() => return Err(Reason::protocol_error("the topic of a PUBLISH is empty")),
            None => topic.to_owned(),
        };
        let payload = (fields.unread.len() + missing_bytes <= self.max_payload_bytes).then(|| fields.unread.to_vec());
        let (retained, properties) = (first & RETAIN != 0, properties.message);
        Ok(IncomingPublication { topic, payload, packet_id, qos, retained, is_duplicate: first & DUP != 0, properties })
    }

    /// Returns the alias's topic, after setting it to `topic` unless that is empty.
    fn resolve_alias(&mut self, alias: u16, topic: &str) -> Result<String, Reason> {
        if !(1..=MAX_TOPIC_ALIASES).contains(&alias) {
            let text = format_args!("the topic alias {alias} is not between 1 and {MAX_TOPIC_ALIASES}");
            return Err(Reason::violation(ReasonCode::TopicAliasInvalid, text));
        }
        self.topic_aliases.resize(self.topic_aliases.len().max(alias.into()), String::new());
        let aliased = &mut self.topic_aliases[usize::from(alias) - 1];
        if !topic.is_empty() {
            self.alias_bytes = self.alias_bytes - aliased.len() + topic.len();
            *aliased = topic.to_owned();
        } else if aliased.is_empty() {
            return Err(Reason::protocol_error(format_args!("the topic alias {alias} has not been set")));
        }
        Ok(aliased.clone())
    }

    fn parse_control_packet(&self, first: u8, fields: &mut FieldReader<'_>) -> Result<ClientPacket, Reason> {
        let ack_types = [AckType::PubAck, AckType::PubRec, AckType::PubRel, AckType::PubComp];
        if let Some(kind) = ack_types.into_iter().find(|kind| *kind as u8 == first) {
            let packet_id = fields.packet_id()?;
            let valid_codes: &[u8] = match kind {
                AckType::PubAck | AckType::PubRec => &[0x00, 0x10, 0x80, 0x83, 0x87, 0x90, 0x91, 0x97, 0x99],
                AckType::PubRel | AckType::PubComp => &[0x00, 0x92],
            };
            let (code, _) = self.read_reason(fields, |code| valid_codes.contains(&code), IN_ACK)?;
            return Ok(ClientPacket::Ack(PacketAck { kind, packet_id, is_error: code >= 0x80 }));
        }
        match first {
            SUBSCRIBE => {
                let packet_id = fields.packet_id()?;
                let identifier = self.read_properties(fields, IN_SUBSCRIBE)?.subscription_id;
                let requests = read_list(fields, |fields| self.parse_subscribe_request(fields, identifier))?;
                Ok(ClientPacket::Subscribe { packet_id, requests })
            }
            UNSUBSCRIBE => {
                let packet_id = fields.packet_id()?;
                self.read_properties(fields, IN_UNSUBSCRIBE)?;
                Ok(ClientPacket::Unsubscribe { packet_id, filters: read_list(fields, read_filter)? })
            }
            PINGREQ => Ok(ClientPacket::Ping),
            DISCONNECT => {
                let (code, properties) =
                    self.read_reason(fields, |code| matches!(code, 0 | 4 | 0x80..), IN_DISCONNECT)?;
                let session_expiry_seconds = properties.session_expiry_seconds;
                Ok(ClientPacket::Disconnect { publishes_will: code != 0, session_expiry_seconds })
            }
            0x10 | 0x20 | 0x90 | 0xB0 | 0xD0 | 0xF0 => {
                Err(Reason::protocol_error(format_args!("unexpected {} packet", fields.packet)))
            }
            _ => Err(Reason::malformed(format_args!("the {} has the invalid first byte {first:#04x}", fields.packet))),
        }
    }

    /// Reads a reason code and properties, which MQTT 5 allows a packet to omit.
    fn read_reason(
        &self,
        fields: &mut FieldReader<'_>,
        is_valid: impl Fn(u8) -> bool,
        allowed: &[u8],
    ) -> Result<(u8, Properties), Reason> {
        if self.version != ProtocolVersion::V5 || fields.unread.is_empty() {
            return Ok((0, Properties::default()));
        }
        let code = fields.u8("reason code")?;
        if !is_valid(code) {
            return Err(Reason::protocol_error(format_args!("a {} cannot have the code {code:#04x}", fields.packet)));
        }
        Ok((code, if fields.unread.is_empty() { Properties::default() } else { Properties::read(fields, allowed)? }))
    }

    fn parse_subscribe_request(
        &self,
        fields: &mut FieldReader<'_>,
        identifier: Option<u32>,
    ) -> Result<SubscribeRequest, Reason> {
        let (filter, flags) = (read_filter(fields)?, fields.u8("subscription options")?);
        let reserved = if self.version == ProtocolVersion::V5 { 0xC0 } else { 0xFC };
        if flags & reserved != 0 {
            return Err(Reason::malformed("a subscription has a reserved flag set"));
        }
        let qos = flags & 0x03;
        let no_local = flags & 0x04 != 0;
        let retain_as_published = flags & 0x08 != 0;
        let retain_handling = match flags >> 4 {
            0 => RetainHandling::Always,
            1 => RetainHandling::IfNew,
            2 => RetainHandling::Never,
            _ => return Err(Reason::protocol_error("a subscription has the retain handling 3")),
        };
        if qos == 3 {
            return Err(Reason::protocol_error("a subscription has QoS 3"));
        }
        if no_local && filter.starts_with("$share/") {
            return Err(Reason::protocol_error("a shared subscription cannot have the option No Local"));
        }
        let options = SubscriptionOptions { qos, no_local, retain_as_published, identifier };
        Ok(SubscribeRequest { filter, options, retain_handling })
    }
}

/// Reads entries up to the end of the packet, which must have at least one.
fn read_list<T>(
    fields: &mut FieldReader<'_>,
    read_entry: impl Fn(&mut FieldReader<'_>) -> Result<T, Reason>,
) -> Result<Vec<T>, Reason> {
    let mut entries = Vec::new();
    while !fields.unread.is_empty() {
        entries.push(read_entry(fields)?);
    }
    if entries.is_empty() {
        return Err(Reason::protocol_error(format_args!("the {} has no topic filter", fields.packet)));
    }
    Ok(entries)
}

fn read_filter(fields: &mut FieldReader<'_>) -> Result<String, Reason> {
    let filter = fields.text("topic filter")?;
    if filter.is_empty() {
        return Err(Reason::malformed("a topic filter is empty"));
    }
    check_wildcards(filter).map_err(|error| Reason::malformed(format_args!("in a topic filter, {error}")))?;
    Ok(filter.to_owned())
}

/// Checks the positions of a filter's wildcards.
pub(crate) fn check_wildcards(filter: &str) -> Result<(), &'static str> {
    let before_hash = if filter == "#" { "" } else { filter.strip_suffix("/#").unwrap_or(filter) };
    if before_hash.split('/').any(|level| level != "+" && level.contains(['+', '#'])) {
        return Err("+ must be a whole level, and # must be the whole last level");
    }
    Ok(())
}

/// Normalizes the first byte of an MQTT 3.1 packet to what 3.1.1 requires. Version 3.1 ignores unused flags, and sets
/// DUP when it repeats a PUBREL, SUBSCRIBE or UNSUBSCRIBE.
fn without_unused_flags(first: u8) -> u8 {
    match first & 0xF0 {
        PUBLISH if first & QOS == 0 => first & !DUP,
        PUBLISH => first,
        kind @ (0x60 | 0x80 | 0xA0) => kind | 0x02,
        kind => kind,
    }
}
