//! Decodes and encodes MQTT 3.1 and 3.1.1 packets for the server, and enforces packet size limits.

use std::fmt;

use bytes::{Buf as _, Bytes, BytesMut};
use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::parser::{ParseError, ParseOk, parse_remaining_length};

/// Bits of the first byte of a PUBLISH.
const PUBLISH: u8 = 0x30;
const AT_LEAST_ONCE: u8 = 0x02;
const RETAIN: u8 = 0x01;
const QOS: u8 = 0x06;
const DUP: u8 = 0x08;
/// Size limit for packets other than PUBLISH. It allows for several hundred topic filters.
const MAX_CONTROL_PACKET_BYTES: usize = 64 << 10;

/// The protocol version of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ProtocolVersion {
    V3_1,
    #[default]
    V3_1_1,
}

/// A violation of the MQTT protocol by the client. The connection must be closed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ProtocolViolation(pub(super) String);

impl fmt::Display for ProtocolViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MQTT protocol violation: {}", self.0)
    }
}

impl From<ParseError> for ProtocolViolation {
    fn from(error: ParseError) -> Self {
        Self(error.to_string())
    }
}

/// A packet received from a client.
#[derive(Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "only one value exists at a time")]
pub(super) enum DecodedPacket {
    Packet(MqttPacket),
    /// The packet id of a PUBACK.
    PubAck(u16),
    /// A PUBLISH whose payload exceeded the limit and was skipped.
    OversizedPublish {
        topic: String,
        qos: u8,
        packet_id: Option<u16>,
    },
}

/// Splits a client's byte stream into packets.
#[derive(Default)]
pub(super) struct PacketDecoder {
    /// The remaining bytes of an oversized payload to discard.
    bytes_to_skip: usize,
    version: ProtocolVersion,
}

impl PacketDecoder {
    pub(super) fn new(version: ProtocolVersion) -> Self {
        Self { bytes_to_skip: 0, version }
    }

    /// Decodes the next complete packet in `buffer`. A payload over `max_payload_bytes` is skipped instead of closing
    /// the connection, because the client would resend it after every reconnect.
    pub(super) fn decode(
        &mut self,
        buffer: &mut BytesMut,
        max_payload_bytes: usize,
    ) -> Result<Option<DecodedPacket>, ProtocolViolation> {
        let skipped = self.bytes_to_skip.min(buffer.len());
        buffer.advance(skipped);
        self.bytes_to_skip -= skipped;
        if self.bytes_to_skip > 0 || buffer.len() < 2 {
            return Ok(None);
        }
        if self.version == ProtocolVersion::V3_1 {
            buffer[0] = without_unused_flags(buffer[0]);
        }
        // Fast path for PUBACK, which is most of what consumers send.
        if let Some(&[0x40, 2, high, low]) = buffer.first_chunk()
            && (high, low) != (0, 0)
        {
            buffer.advance(4);
            return Ok(Some(DecodedPacket::PubAck(u16::from_be_bytes([high, low]))));
        }
        let Some((header_len, length)) = fixed_header(buffer)? else { return Ok(None) };
        if buffer[0] & 0xF0 == PUBLISH {
            // `length` covers the topic, the packet id and the payload.
            if length > max_payload_bytes {
                let Some(topic) = buffer.get(header_len..header_len + 2) else { return Ok(None) };
                let qos = (buffer[0] >> 1) & 3;
                let variable_header_len =
                    2 + usize::from(u16::from_be_bytes([topic[0], topic[1]])) + if qos > 0 { 2 } else { 0 };
                if length > variable_header_len + max_payload_bytes {
                    return self.skip_payload(buffer, header_len, variable_header_len, length);
                }
            }
        } else if length > MAX_CONTROL_PACKET_BYTES {
            return Err(ProtocolViolation(format!("a packet of {length} bytes is too long")));
        }
        if buffer.len() < header_len + length {
            return Ok(None);
        }
        let packet = buffer.split_to(header_len + length);
        match MqttPacket::from_bytes_v3(&packet)? {
            ParseOk::Packet(packet, bytes) if bytes == header_len + length => Ok(Some(DecodedPacket::Packet(packet))),
            _ => Err(ProtocolViolation("a packet's contents do not match its declared length".to_owned())),
        }
    }

    /// Decodes an oversized PUBLISH and skips its payload. `variable_header_len` covers the topic and the packet id.
    fn skip_payload(
        &mut self,
        buffer: &mut BytesMut,
        header_len: usize,
        variable_header_len: usize,
        length: usize,
    ) -> Result<Option<DecodedPacket>, ProtocolViolation> {
        if buffer.len() < header_len + variable_header_len {
            return Ok(None);
        }
        // Rebuild the packet without a payload, so that the codec validates it.
        let mut header_only = vec![buffer[0]];
        put_length(&mut header_only, variable_header_len);
        header_only.extend_from_slice(&buffer[header_len..header_len + variable_header_len]);
        let ParseOk::Packet(MqttPacket::Publish3(publish), _) = MqttPacket::from_bytes_v3(&header_only)? else {
            return Err(ProtocolViolation("malformed PUBLISH".to_owned()));
        };
        buffer.advance(header_len + variable_header_len);
        self.bytes_to_skip = length - variable_header_len;
        Ok(Some(DecodedPacket::OversizedPublish {
            topic: publish.topic_name,
            qos: publish.qos,
            packet_id: publish.message_id,
        }))
    }
}

/// Returns the length of the fixed header at the start of `buffer` and the packet's remaining length, or `None` if the
/// header is incomplete.
pub(super) fn fixed_header(buffer: &[u8]) -> Result<Option<(usize, usize)>, ProtocolViolation> {
    let Some(length) = buffer.get(1..).filter(|length| !length.is_empty()) else { return Ok(None) };
    match parse_remaining_length(length) {
        Ok((length, length_bytes)) => Ok(Some((1 + length_bytes, length))),
        Err(ParseError::More(..) | ParseError::BufferTooShort | ParseError::BufferEmpty) if buffer.len() < 5 => {
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// Normalizes the first byte of an MQTT 3.1 packet to what 3.1.1 requires. Version 3.1 ignores unused flags, and sets
/// DUP when it repeats a PUBREL, SUBSCRIBE or UNSUBSCRIBE.
fn without_unused_flags(first: u8) -> u8 {
    match first & 0xF0 {
        PUBLISH if first & QOS == 0 => first & !DUP,
        PUBLISH => first,
        kind @ (0x60 | 0x80 | 0xA0) => kind | AT_LEAST_ONCE,
        kind => kind,
    }
}

fn put_length(out: &mut Vec<u8>, mut length: usize) {
    loop {
        let has_more = length >= 0x80;
        out.push((length & 0x7F) as u8 | if has_more { 0x80 } else { 0 });
        length >>= 7;
        if !has_more {
            return;
        }
    }
}

/// The most bytes that a PUBLISH adds to its topic and payload: the packet type, two lengths and the packet id.
pub(super) const MAX_PUBLISH_OVERHEAD: usize = 1 + 4 + 2 + 2;

/// Writes a PUBLISH, with QoS 1 if it has a packet id and QoS 0 otherwise.
pub(super) fn put_publish(out: &mut Vec<u8>, topic: &str, packet_id: Option<u16>, payload: &[u8]) {
    let length = 2 + topic.len() + packet_id.map_or(0, |_| 2) + payload.len();
    out.reserve(MAX_PUBLISH_OVERHEAD + length);
    out.push(PUBLISH | packet_id.map_or(0, |_| AT_LEAST_ONCE));
    put_length(out, length);
    out.extend_from_slice(&u16::try_from(topic.len()).unwrap_or_default().to_be_bytes());
    out.extend_from_slice(topic.as_bytes());
    out.extend(packet_id.into_iter().flat_map(u16::to_be_bytes));
    out.extend_from_slice(payload);
}

/// Encodes a QoS 0 PUBLISH that can be shared between clients. `retained` marks it as a stored value instead of a live
/// message.
pub fn publish_packet(topic: &str, payload: &[u8], retained: bool) -> Bytes {
    let mut out = Vec::new();
    put_publish(&mut out, topic, None, payload);
    out[0] |= if retained { RETAIN } else { 0 };
    out.into()
}

/// Writes a CONNACK. `code` is 0 for success, or the reason for the refusal.
pub(super) fn put_connack(out: &mut Vec<u8>, code: u8) {
    out.extend([0x20, 2, 0, code]);
}

/// The acknowledgement packets that consist of only a packet id.
#[derive(Clone, Copy)]
pub(super) enum AckType {
    PubAck = 0x40,
    PubRec = 0x50,
    PubComp = 0x70,
    UnsubAck = 0xB0,
}

pub(super) fn put_ack(out: &mut Vec<u8>, ack: AckType, packet_id: u16) {
    let [high, low] = packet_id.to_be_bytes();
    out.extend([ack as u8, 2, high, low]);
}

pub(super) fn put_suback(out: &mut Vec<u8>, packet_id: u16, granted: &[u8]) {
    out.push(0x90);
    put_length(out, 2 + granted.len());
    out.extend(packet_id.to_be_bytes());
    out.extend_from_slice(granted);
}

pub(super) fn put_pingresp(out: &mut Vec<u8>) {
    out.extend([0xD0, 0]);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use flowsdk::mqtt_serde::control_packet::MqttControlPacket as _;
    use flowsdk::mqtt_serde::mqttv3::publish::MqttPublish;
    use proptest::prelude::*;

    use super::*;

    fn publish(payload: usize, packet_id: Option<u16>) -> Vec<u8> {
        let mut out = Vec::new();
        put_publish(&mut out, "s/us", packet_id, &vec![b'x'; payload]);
        out
    }

    /// Decodes a byte stream that arrives in chunks of `chunk_size` bytes.
    fn decode_in_chunks(
        stream: &[u8],
        chunk_size: usize,
        max_payload_bytes: usize,
    ) -> Result<Vec<DecodedPacket>, ProtocolViolation> {
        let (mut decoder, mut buffer, mut packets) = (PacketDecoder::default(), BytesMut::new(), Vec::new());
        for chunk in stream.chunks(chunk_size) {
            buffer.extend_from_slice(chunk);
            while let Some(packet) = decoder.decode(&mut buffer, max_payload_bytes)? {
                packets.push(packet);
            }
        }
        assert!(buffer.is_empty(), "all input is consumed");
        Ok(packets)
    }

    #[test]
    fn encoding_matches_flowsdk() {
        for (payload, id) in [(0, None), (1, Some(1)), (300, Some(0xFFFF)), (70_000, None)] {
            let reference =
                MqttPublish::new("s/us".into(), u8::from(id.is_some()), vec![b'x'; payload], id, false, false);
            assert_eq!(publish(payload, id), reference.to_bytes().unwrap());
        }
        let reference = MqttPublish::new("/tt/s".into(), 0, b"x".to_vec(), None, true, false);
        assert_eq!(publish_packet("/tt/s", b"x", true), reference.to_bytes().unwrap());
    }

    #[test]
    fn puback_needs_a_valid_packet_id() {
        for chunk_size in [1, 3, 8] {
            let decoded = decode_in_chunks(b"\x40\x02\x00\x07\x40\x02\xff\xff", chunk_size, 0);
            assert_eq!(decoded, Ok(vec![DecodedPacket::PubAck(7), DecodedPacket::PubAck(0xFFFF)]));
        }
        for invalid in [&b"\x40\x02\x00\x00"[..], b"\x40\x03\x00\x07\x00", b"\x41\x02\x00\x07"] {
            assert!(decode_in_chunks(invalid, invalid.len(), 0).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn oversized_payload_is_skipped() {
        let stream = [publish(17_000, Some(7)), publish(16_000, Some(8)), publish(20_000, None)].concat();
        for chunk_size in [1, 7, 5_000, stream.len()] {
            let packets = decode_in_chunks(&stream, chunk_size, 16_000).unwrap();
            let topic = || "s/us".to_owned();
            assert_eq!(packets[0], DecodedPacket::OversizedPublish { topic: topic(), qos: 1, packet_id: Some(7) });
            assert!(
                matches!(&packets[1], DecodedPacket::Packet(MqttPacket::Publish3(packet)) if packet.payload.len() == 16_000)
            );
            assert_eq!(packets[2], DecodedPacket::OversizedPublish { topic: topic(), qos: 0, packet_id: None });
            assert_eq!(packets.len(), 3);
        }
    }

    #[test]
    fn oversized_packets_are_rejected_from_the_header() {
        for start in [&b"\x82\xff\xff\xff\x7f"[..], b"\x10\xff\xff\xff\x7f", b"\x30\xff\xff\xff\xff\x01"] {
            assert!(PacketDecoder::default().decode(&mut BytesMut::from(start), 1000).is_err(), "{start:?}");
        }
    }

    proptest! {
        #[test]
        fn decoding_does_not_depend_on_chunk_size(
            payloads in prop::collection::vec((0usize..600, prop::option::of(1u16..)), 1..8),
            chunk_size in 1usize..700,
            max_payload in 0usize..400,
        ) {
            let stream: Vec<u8> = payloads.iter().flat_map(|(payload, id)| publish(*payload, *id)).collect();
            let whole = decode_in_chunks(&stream, stream.len(), max_payload).unwrap();
            prop_assert_eq!(whole.len(), payloads.len());
            prop_assert_eq!(decode_in_chunks(&stream, chunk_size, max_payload).unwrap(), whole);
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut buffer = BytesMut::from(&bytes[..]);
            let mut decoder = PacketDecoder::default();
            while let Ok(Some(_)) = decoder.decode(&mut buffer, 50) {}
        }
    }
}
