//! Splits the bytes from a broker into packets.

use bytes::{Buf as _, BytesMut};
use rumqttc as v5;
use rumqttc_v4 as v3;

use super::broker_uri::BrokerProtocolVersion;
use super::packets::{
    AckKind, BrokerLimits, MAX_IN_FLIGHT, MAX_OVERHEAD_BYTES, RemoteAck, RemoteMessage, RemotePacket,
};
use super::refusals::{disconnect_refusal, invalid_packet, login_refusal, message_refusal, refusal_failure};
use crate::failure::ClientFailure;

const PUBLISH_TYPE: u8 = 3;
const PINGRESP: u8 = 0xd0;
const RETAIN: u8 = 0x01;
const DUP: u8 = 0x08;
const FIRST_ERROR_CODE: u8 = 0x80;
const ACK_KINDS: [AckKind; 4] = [AckKind::Acknowledged, AckKind::Received, AckKind::Released, AckKind::Completed];

/// Splits the broker's bytes into packets, and skips oversized payloads.
pub struct RemotePacketDecoder {
    pub(super) buffer: BytesMut,
    version: BrokerProtocolVersion,
    max_payload_bytes: usize,
    /// What remains of an oversized packet.
    skip_bytes: usize,
    pub(super) answered_pings: u64,
}

impl RemotePacketDecoder {
    pub(super) fn new(version: BrokerProtocolVersion, max_payload_bytes: usize) -> Self {
        Self { buffer: BytesMut::new(), version, max_payload_bytes, skip_bytes: 0, answered_pings: 0 }
    }

    /// Returns `None` if more bytes are needed.
    ///
    /// A PUBLISH that is too large or malformed is no error, because the broker would repeat it after each reconnect.
    pub fn next_packet(&mut self) -> Result<Option<RemotePacket>, ClientFailure> {
        let skipped = self.skip_bytes.min(self.buffer.len());
        self.buffer.advance(skipped);
        self.skip_bytes -= skipped;
        let Some((header_bytes, packet_bytes)) = packet_size(&self.buffer)? else { return Ok(None) };
        let is_publish = self.buffer[0] >> 4 == PUBLISH_TYPE;
        if packet_bytes > self.max_payload_bytes.saturating_add(MAX_OVERHEAD_BYTES) {
            if !is_publish {
                return Err(invalid_packet());
            }
            let Some(header) = parse_publish_header(&self.buffer, header_bytes) else { return Ok(None) };
            self.skip_bytes = packet_bytes;
            return Ok(Some(self.too_large(header)));
        }
        if self.buffer.len() < packet_bytes {
            return Ok(None);
        }
        let mut packet = self.buffer.split_to(packet_bytes);
        self.answered_pings += u64::from(packet[0] == PINGRESP);
        let parsed = if is_publish {
            parse_publish_header(&packet, header_bytes).map(|header| self.parse_content(header, &mut packet))
        } else if let Some(kind) = ACK_KINDS.into_iter().find(|kind| *kind as u8 == packet[0]) {
            parse_ack(kind, &packet[header_bytes..])
        } else if self.version == BrokerProtocolVersion::V3 {
            parse_v3(&mut packet)
        } else {
            parse_v5(&mut packet)
        };
        parsed.map(Some).ok_or_else(invalid_packet)
    }

    fn parse_content(&self, header: RemoteMessage, packet: &mut BytesMut) -> RemotePacket {
        let parsed = match self.version {
            BrokerProtocolVersion::V3 => match v3::Packet::read(packet, usize::MAX) {
                Ok(v3::Packet::Publish(publish)) => Some((publish.payload, None)),
                _ => None,
            },
            BrokerProtocolVersion::V5 => match v5::Packet::read(packet, None) {
                Ok(v5::Packet::Publish(publish)) => Some((publish.payload, publish.properties.map(Box::new))),
                _ => None,
            },
        };
        match parsed {
            None => RemotePacket::Unusable(header, "the broker sent a malformed PUBLISH packet".to_owned()),
            Some((payload, _)) if payload.len() > self.max_payload_bytes => self.too_large(header),
            Some((payload, properties)) => RemotePacket::Message(RemoteMessage { payload, properties, ..header }),
        }
    }

    fn too_large(&self, header: RemoteMessage) -> RemotePacket {
        let reason = format!("the message has more than {} bytes (mqtt.payload_bytes)", self.max_payload_bytes);
        RemotePacket::Unusable(header, reason)
    }
}

/// The sizes of the fixed header and of the whole packet, once the fixed header is complete.
fn packet_size(bytes: &[u8]) -> Result<Option<(usize, usize)>, ClientFailure> {
    let mut length = 0;
    for index in 0..4 {
        let Some(byte) = bytes.get(1 + index) else { return Ok(None) };
        length |= usize::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            return Ok(Some((2 + index, 2 + index + length)));
        }
    }
    Err(invalid_packet())
}

/// Parses the start of a PUBLISH, which is the same in both versions. The content is left empty.
fn parse_publish_header(packet: &[u8], header_bytes: usize) -> Option<RemoteMessage> {
    let (length, rest) = packet.get(header_bytes..)?.split_first_chunk()?;
    let (topic, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
    let qos = (packet[0] >> 1) & 3;
    Some(RemoteMessage {
        packet_id: if qos == 0 { 0 } else { u16::from_be_bytes(*rest.first_chunk()?) },
        topic: String::from_utf8_lossy(topic).into_owned(),
        qos,
        retain: packet[0] & RETAIN != 0,
        is_duplicate: packet[0] & DUP != 0,
        ..RemoteMessage::default()
    })
}

/// Unlike the library, this accepts any reason code.
fn parse_ack(kind: AckKind, body: &[u8]) -> Option<RemotePacket> {
    let (packet_id, rest) = body.split_first_chunk()?;
    let result = match rest.first() {
        Some(&code) if code >= FIRST_ERROR_CODE => Err(message_refusal(code)),
        _ => Ok(()),
    };
    Some(RemotePacket::Ack(RemoteAck { kind, packet_id: u16::from_be_bytes(*packet_id) }, result))
}

fn parse_v3(packet: &mut BytesMut) -> Option<RemotePacket> {
    use v3::ConnectReturnCode as V3Code;
    use v5::ConnectReturnCode as Code;
    let refused = |code| RemotePacket::Closed(login_refusal(code));
    Some(match v3::Packet::read(packet, usize::MAX).ok()? {
        v3::Packet::ConnAck(v3::ConnAck { code, session_present }) => match code {
            V3Code::Success => RemotePacket::Connected { has_session: session_present, limits: BrokerLimits::V3 },
            V3Code::RefusedProtocolVersion => refused(Code::RefusedProtocolVersion),
            V3Code::BadClientId => refused(Code::BadClientId),
            V3Code::ServiceUnavailable => refused(Code::ServiceUnavailable),
            V3Code::BadUserNamePassword => refused(Code::BadUserNamePassword),
            V3Code::NotAuthorized => refused(Code::NotAuthorized),
        },
        v3::Packet::SubAck(suback) => match suback.return_codes.first()? {
            v3::SubscribeReasonCode::Success(_) => RemotePacket::Subscribed(suback.pkid, Ok(())),
            code => RemotePacket::Subscribed(suback.pkid, Err(refusal_failure("subscription", code, true))),
        },
        _ => RemotePacket::Other,
    })
}

fn parse_v5(packet: &mut BytesMut) -> Option<RemotePacket> {
    Some(match v5::Packet::read(packet, None).ok()? {
        v5::Packet::ConnAck(v5::ConnAck { code: v5::ConnectReturnCode::Success, session_present, properties }) => {
            RemotePacket::Connected { has_session: session_present, limits: to_limits(properties.as_ref()) }
        }
        v5::Packet::ConnAck(connack) => RemotePacket::Closed(login_refusal(connack.code)),
        v5::Packet::SubAck(suback) => match suback.return_codes.first()? {
            v5::SubscribeReasonCode::Success(_) => RemotePacket::Subscribed(suback.pkid, Ok(())),
            code => RemotePacket::Subscribed(suback.pkid, Err(refusal_failure("subscription", code, true))),
        },
        v5::Packet::Disconnect(disconnect) => RemotePacket::Closed(disconnect_refusal(disconnect.reason_code)),
        _ => RemotePacket::Other,
    })
}

fn to_limits(properties: Option<&v5::ConnAckProperties>) -> BrokerLimits {
    let default = BrokerLimits { max_in_flight: MAX_IN_FLIGHT.into(), ..BrokerLimits::V3 };
    properties.map_or(default, |properties| BrokerLimits {
        max_packet_bytes: properties.max_packet_size.map_or(default.max_packet_bytes, |bytes| bytes as usize),
        max_qos: properties.max_qos.unwrap_or(default.max_qos),
        max_in_flight: properties.receive_max.unwrap_or(MAX_IN_FLIGHT).clamp(1, MAX_IN_FLIGHT).into(),
        can_retain: properties.retain_available != Some(0),
        keep_alive_seconds: properties.server_keep_alive,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn unusable_messages_are_acknowledged_and_skipped_without_buffering() {
        let mut bytes = BytesMut::new();
        for (pkid, size) in [(1, 10), (2, 11), (3, 4 * MAX_OVERHEAD_BYTES), (4, 0)] {
            let publish = v3::Publish { pkid, ..v3::Publish::new("t", v3::QoS::AtLeastOnce, vec![0x30; size]) };
            publish.write(&mut bytes).unwrap();
        }
        // The topic is not UTF-8.
        bytes.extend_from_slice(&[0x32, 5, 0, 1, 0xff, 0, 5]);
        for chunk_bytes in [1, 7, 1000] {
            let (mut decoder, mut found) = (RemotePacketDecoder::new(BrokerProtocolVersion::V3, 10), Vec::new());
            for chunk in bytes.chunks(chunk_bytes) {
                decoder.buffer.extend_from_slice(chunk);
                while let Some(packet) = decoder.next_packet().unwrap() {
                    found.push(match packet {
                        RemotePacket::Message(message) => (message.ack().unwrap().packet_id, true),
                        RemotePacket::Unusable(message, _) => (message.ack().unwrap().packet_id, false),
                        _ => panic!("not a PUBLISH"),
                    });
                }
                assert!(decoder.buffer.len() < 20);
            }
            assert_eq!(found, [(1, true), (2, false), (3, false), (4, true), (5, false)]);
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_cause_no_panic(first_byte: u8, body in prop::collection::vec(any::<u8>(), 0..12)) {
            for (_, version) in BrokerProtocolVersion::ALL {
                let mut decoder = RemotePacketDecoder::new(version, 4);
                decoder.buffer.extend([first_byte, body.len() as u8].iter().chain(&body).chain(&body));
                while let Ok(Some(_)) = decoder.next_packet() {}
            }
        }
    }
}
