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
const OTHER_BYTES: usize = 64 << 10;

/// The protocol version of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Version {
    V3_1,
    #[default]
    V3_1_1,
}

/// A violation of the MQTT protocol by the client. The connection must be closed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Violation(pub(super) String);

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the client violates MQTT: {}", self.0)
    }
}

impl From<ParseError> for Violation {
    fn from(error: ParseError) -> Self {
        Self(error.to_string())
    }
}

/// A packet received from a client.
#[derive(Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "only one value exists at a time")]
pub(super) enum Received {
    Packet(MqttPacket),
    /// The packet id of a PUBACK.
    Acknowledged(u16),
    /// A PUBLISH whose payload exceeded the limit and was skipped.
    TooLong {
        topic: String,
        qos: u8,
        packet_id: Option<u16>,
    },
}

/// Splits a client's byte stream into packets.
#[derive(Default)]
pub(super) struct Cutter {
    /// The remaining bytes of an oversized payload to discard.
    skip: usize,
    version: Version,
}

impl Cutter {
    pub(super) fn new(version: Version) -> Self {
        Self { skip: 0, version }
    }

    /// Decodes the next complete packet in `buffer`. A payload over `max_payload_bytes` is skipped instead of closing
    /// the connection, because the client would resend it after every reconnect.
    pub(super) fn next(&mut self, read: &mut BytesMut, payload_bytes: usize) -> Result<Option<Received>, Violation> {
        let skipped = self.skip.min(read.len());
        read.advance(skipped);
        self.skip -= skipped;
        if self.skip > 0 || read.len() < 2 {
            return Ok(None);
        }
        if self.version == Version::V3_1 {
            read[0] = without_unused_flags(read[0]);
        }
        // Fast path for PUBACK, which is most of what consumers send.
        if let Some(&[0x40, 2, high, low]) = read.first_chunk()
            && (high, low) != (0, 0)
        {
            read.advance(4);
            return Ok(Some(Received::Acknowledged(u16::from_be_bytes([high, low]))));
        }
        let Some((head, length)) = fixed_header(read)? else { return Ok(None) };
        if read[0] & 0xF0 == PUBLISH {
            // `length` covers the topic, the packet id and the payload.
            if length > payload_bytes {
                let Some(topic) = read.get(head..head + 2) else { return Ok(None) };
                let qos = (read[0] >> 1) & 3;
                let before = 2 + usize::from(u16::from_be_bytes([topic[0], topic[1]])) + if qos > 0 { 2 } else { 0 };
                if length > before + payload_bytes {
                    return self.too_long(read, head, before, length);
                }
            }
        } else if length > OTHER_BYTES {
            return Err(Violation(format!("a packet of {length} bytes is too long")));
        }
        if read.len() < head + length {
            return Ok(None);
        }
        let packet = read.split_to(head + length);
        match MqttPacket::from_bytes_v3(&packet)? {
            ParseOk::Packet(packet, bytes) if bytes == head + length => Ok(Some(Received::Packet(packet))),
            _ => Err(Violation("a packet's contents do not match its declared length".to_owned())),
        }
    }

    /// Decodes an oversized PUBLISH and skips its payload. `variable_header_len` covers the topic and the packet id.
    fn too_long(
        &mut self,
        read: &mut BytesMut,
        head: usize,
        before: usize,
        length: usize,
    ) -> Result<Option<Received>, Violation> {
        if read.len() < head + before {
            return Ok(None);
        }
        // Rebuild the packet without a payload, so that the codec validates it.
        let mut short = vec![read[0]];
        put_length(&mut short, before);
        short.extend_from_slice(&read[head..head + before]);
        let ParseOk::Packet(MqttPacket::Publish3(publish), _) = MqttPacket::from_bytes_v3(&short)? else {
            return Err(Violation("a PUBLISH cannot be read".to_owned()));
        };
        read.advance(head + before);
        self.skip = length - before;
        Ok(Some(Received::TooLong { topic: publish.topic_name, qos: publish.qos, packet_id: publish.message_id }))
    }
}

/// Returns the length of the fixed header at the start of `buffer` and the packet's remaining length, or `None` if the
/// header is incomplete.
pub(super) fn fixed_header(read: &[u8]) -> Result<Option<(usize, usize)>, Violation> {
    let Some(length) = read.get(1..).filter(|length| !length.is_empty()) else { return Ok(None) };
    match parse_remaining_length(length) {
        Ok((length, length_bytes)) => Ok(Some((1 + length_bytes, length))),
        Err(ParseError::More(..) | ParseError::BufferTooShort | ParseError::BufferEmpty) if read.len() < 5 => Ok(None),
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
        let more = length >= 0x80;
        out.push((length & 0x7F) as u8 | if more { 0x80 } else { 0 });
        length >>= 7;
        if !more {
            return;
        }
    }
}

/// The most bytes that a PUBLISH adds to its topic and payload: the packet type, two lengths and the packet id.
pub(super) const PUBLISH_HEAD: usize = 1 + 4 + 2 + 2;

/// Writes a PUBLISH, with QoS 1 if it has a packet id and QoS 0 otherwise.
pub(super) fn put_publish(out: &mut Vec<u8>, topic: &str, packet_id: Option<u16>, payload: &[u8]) {
    let length = 2 + topic.len() + packet_id.map_or(0, |_| 2) + payload.len();
    out.reserve(PUBLISH_HEAD + length);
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
pub(super) enum Answer {
    PubAck = 0x40,
    PubRec = 0x50,
    PubComp = 0x70,
    UnsubAck = 0xB0,
}

pub(super) fn put_answer(out: &mut Vec<u8>, answer: Answer, packet_id: u16) {
    let [high, low] = packet_id.to_be_bytes();
    out.extend([answer as u8, 2, high, low]);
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

    /// Decodes a byte stream that arrives in chunks of `piece` bytes.
    fn cut(stream: &[u8], piece: usize, payload_bytes: usize) -> Result<Vec<Received>, Violation> {
        let (mut cutter, mut read, mut packets) = (Cutter::default(), BytesMut::new(), Vec::new());
        for piece in stream.chunks(piece) {
            read.extend_from_slice(piece);
            while let Some(packet) = cutter.next(&mut read, payload_bytes)? {
                packets.push(packet);
            }
        }
        assert!(read.is_empty(), "all input is consumed");
        Ok(packets)
    }

    #[test]
    fn what_is_written_is_what_the_codec_writes() {
        for (payload, id) in [(0, None), (1, Some(1)), (300, Some(0xFFFF)), (70_000, None)] {
            let theirs = MqttPublish::new("s/us".into(), u8::from(id.is_some()), vec![b'x'; payload], id, false, false);
            assert_eq!(publish(payload, id), theirs.to_bytes().unwrap());
        }
        let theirs = MqttPublish::new("/tt/s".into(), 0, b"x".to_vec(), None, true, false);
        assert_eq!(publish_packet("/tt/s", b"x", true), theirs.to_bytes().unwrap());
    }

    #[test]
    fn acknowledgements_name_a_packet() {
        for piece in [1, 3, 8] {
            let read = cut(b"\x40\x02\x00\x07\x40\x02\xff\xff", piece, 0);
            assert_eq!(read, Ok(vec![Received::Acknowledged(7), Received::Acknowledged(0xFFFF)]));
        }
        for wrong in [&b"\x40\x02\x00\x00"[..], b"\x40\x03\x00\x07\x00", b"\x41\x02\x00\x07"] {
            assert!(cut(wrong, wrong.len(), 0).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_payload_that_is_too_long_is_left_out_and_the_next_packet_read() {
        let stream = [publish(17_000, Some(7)), publish(16_000, Some(8)), publish(20_000, None)].concat();
        for piece in [1, 7, 5_000, stream.len()] {
            let packets = cut(&stream, piece, 16_000).unwrap();
            let topic = || "s/us".to_owned();
            assert_eq!(packets[0], Received::TooLong { topic: topic(), qos: 1, packet_id: Some(7) });
            assert!(matches!(&packets[1], Received::Packet(MqttPacket::Publish3(one)) if one.payload.len() == 16_000));
            assert_eq!(packets[2], Received::TooLong { topic: topic(), qos: 0, packet_id: None });
            assert_eq!(packets.len(), 3);
        }
    }

    #[test]
    fn long_packets_and_lengths_are_refused_before_they_arrive() {
        for start in [&b"\x82\xff\xff\xff\x7f"[..], b"\x10\xff\xff\xff\x7f", b"\x30\xff\xff\xff\xff\x01"] {
            assert!(Cutter::default().next(&mut BytesMut::from(start), 1000).is_err(), "{start:?}");
        }
    }

    proptest! {
        #[test]
        fn how_the_bytes_arrive_does_not_matter(
            payloads in prop::collection::vec((0usize..600, prop::option::of(1u16..)), 1..8),
            piece in 1usize..700,
            most in 0usize..400,
        ) {
            let stream: Vec<u8> = payloads.iter().flat_map(|(payload, id)| publish(*payload, *id)).collect();
            let whole = cut(&stream, stream.len(), most).unwrap();
            prop_assert_eq!(whole.len(), payloads.len());
            prop_assert_eq!(cut(&stream, piece, most).unwrap(), whole);
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut read = BytesMut::from(&bytes[..]);
            let mut cutter = Cutter::default();
            while let Ok(Some(_)) = cutter.next(&mut read, 50) {}
        }
    }
}
