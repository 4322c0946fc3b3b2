//! The packets of an input, in MQTT 3.1.1 and 5.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf as _, BytesMut};
use {rumqttc as v5, rumqttc_v4 as v3};

use super::RemoteBrokerSpec;
use crate::base::raw_message::RawProperty;
use crate::mqtt::transmission::Outbound;
use crate::output::mqtt::broker_connection::{KEEP_ALIVE_SECONDS, refusal_failure};
use crate::output::mqtt::broker_uri::BrokerProtocolVersion;
use crate::output::mqtt::v5::is_permanent;
use crate::output::transport::{PushFailure, PushFailureKind};

pub(super) const PINGREQ: [u8; 2] = [0xc0, 0];
pub(super) const DISCONNECT: [u8; 2] = [0xe0, 0];
const SUBACK_TYPE: u8 = 9;
const PUBLISH_TYPE: u8 = 3;
const PUBACK: u8 = 0x40;
const PUBREC: u8 = 0x50;
const PUBCOMP: u8 = 0x70;

/// Finite, so that the session of a deleted input does not collect messages forever.
const SESSION_EXPIRY_SECONDS: u32 = 30 * 24 * 3600;
/// Limit on the unacknowledged messages that an MQTT 5 broker sends.
const RECEIVE_MAXIMUM: u16 = 1000;
/// What a packet may have in addition to its payload.
const MAX_OVERHEAD_BYTES: usize = 128 << 10;

/// A packet from the broker.
pub(super) enum RemotePacket {
    Connected {
        has_session: bool,
        /// The keep-alive interval that the broker demands, in seconds.
        keep_alive: Option<u16>,
    },
    /// The broker has confirmed the subscription.
    Subscribed,
    Publish(RemotePublish),
    /// A PUBREL, with the PUBCOMP that answers it.
    Released([u8; 4]),
    /// Needs no action.
    Other,
}

pub(super) struct RemotePublish {
    pub(super) topic: String,
    /// Whether it was sent because of a new subscription.
    pub(super) is_retained: bool,
    /// The packet that acknowledges it. QoS 0 has none.
    pub(super) acknowledgement: Option<[u8; 4]>,
    /// The payload and the properties, or why they cannot be used.
    pub(super) content: Result<(Vec<u8>, Vec<RawProperty>), String>,
}

/// Splits the bytes from the broker into packets.
pub(super) struct RemotePacketDecoder {
    pub(super) buffer: BytesMut,
    pub(super) version: BrokerProtocolVersion,
    max_payload_bytes: usize,
    /// What remains of an oversized packet.
    skip_bytes: usize,
    /// Whether a SUBACK has arrived, or a message, which a resumed session may send first.
    pub(super) is_subscribed: bool,
}

impl RemotePacketDecoder {
    pub(super) fn new(version: BrokerProtocolVersion, max_payload_bytes: usize) -> Self {
        Self { buffer: BytesMut::new(), version, max_payload_bytes, skip_bytes: 0, is_subscribed: false }
    }

    /// Returns `None` if more bytes are needed. A refusal by the broker is an error.
    ///
    /// A PUBLISH that is too large or malformed is not, because the broker would send it again after each reconnect.
    pub(super) fn next_packet(&mut self) -> Result<Option<RemotePacket>, PushFailure> {
        let skipped = self.skip_bytes.min(self.buffer.len());
        self.buffer.advance(skipped);
        self.skip_bytes -= skipped;
        let Some((header_bytes, packet_bytes)) = packet_size(&self.buffer)? else { return Ok(None) };
        let is_publish = self.buffer[0] >> 4 == PUBLISH_TYPE;
        self.is_subscribed |= is_publish || self.buffer[0] >> 4 == SUBACK_TYPE;
        if packet_bytes > self.max_payload_bytes.saturating_add(MAX_OVERHEAD_BYTES) {
            if !is_publish {
                return Err(invalid_packet());
            }
            let Some(publish) = parse_publish_header(&self.buffer, header_bytes) else { return Ok(None) };
            self.skip_bytes = packet_bytes;
            return Ok(Some(RemotePacket::Publish(RemotePublish { content: Err(self.too_large()), ..publish })));
        }
        if self.buffer.len() < packet_bytes {
            return Ok(None);
        }
        let mut packet = self.buffer.split_to(packet_bytes);
        if is_publish {
            let publish = parse_publish_header(&packet, header_bytes).ok_or_else(invalid_packet)?;
            let content = self.parse_content(&mut packet);
            return Ok(Some(RemotePacket::Publish(RemotePublish { content, ..publish })));
        }
        match self.version {
            BrokerProtocolVersion::V3 => parse_v3(&mut packet).map(Some),
            BrokerProtocolVersion::V5 => parse_v5(&mut packet).map(Some),
        }
    }

    fn parse_content(&self, packet: &mut BytesMut) -> Result<(Vec<u8>, Vec<RawProperty>), String> {
        let parsed = match self.version {
            BrokerProtocolVersion::V3 => match v3::Packet::read(packet, usize::MAX) {
                Ok(v3::Packet::Publish(publish)) => Some((publish.payload, None)),
                _ => None,
            },
            BrokerProtocolVersion::V5 => match v5::Packet::read(packet, None) {
                Ok(v5::Packet::Publish(publish)) => Some((publish.payload, publish.properties)),
                _ => None,
            },
        };
        let (payload, properties) = parsed.ok_or("the broker sent a malformed PUBLISH packet")?;
        if payload.len() > self.max_payload_bytes {
            return Err(self.too_large());
        }
        Ok((payload.to_vec(), properties.map(raw_properties).unwrap_or_default()))
    }

    fn too_large(&self) -> String {
        format!("the message has more than {} bytes (mqtt.payload_bytes)", self.max_payload_bytes)
    }
}

/// The sizes of the fixed header and of the whole packet, once the fixed header is complete.
fn packet_size(bytes: &[u8]) -> Result<Option<(usize, usize)>, PushFailure> {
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
fn parse_publish_header(packet: &[u8], header_bytes: usize) -> Option<RemotePublish> {
    let (length, rest) = packet.get(header_bytes..)?.split_first_chunk()?;
    let (topic, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
    let packet_id = || rest.first_chunk().copied().map(u16::from_be_bytes);
    let acknowledgement = match (packet[0] >> 1) & 3 {
        0 => None,
        1 => Some(encode_acknowledgement(PUBACK, packet_id()?)),
        // A session that another client has used may still hold messages with QoS 2.
        _ => Some(encode_acknowledgement(PUBREC, packet_id()?)),
    };
    let topic = String::from_utf8_lossy(topic).into_owned();
    Some(RemotePublish { topic, is_retained: packet[0] & 1 == 1, acknowledgement, content: Ok(Default::default()) })
}

fn encode_acknowledgement(first_byte: u8, packet_id: u16) -> [u8; 4] {
    let [high, low] = packet_id.to_be_bytes();
    [first_byte, 2, high, low]
}

/// Uses the names of [`crate::mqtt::codec::readable_properties`].
fn raw_properties(properties: v5::PublishProperties) -> Vec<RawProperty> {
    let standard = [
        ("payloadFormatIndicator", properties.payload_format_indicator.map(|format| format.to_string())),
        ("contentType", properties.content_type),
        ("responseTopic", properties.response_topic),
        ("correlationData", properties.correlation_data.map(|data| STANDARD.encode(data))),
    ];
    let standard = standard.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    standard.chain(properties.user_properties).map(|(name, value)| RawProperty { name, value }).collect()
}

fn parse_v3(packet: &mut BytesMut) -> Result<RemotePacket, PushFailure> {
    match v3::Packet::read(packet, usize::MAX).map_err(|_| invalid_packet())? {
        v3::Packet::ConnAck(v3::ConnAck { code: v3::ConnectReturnCode::Success, session_present }) => {
            Ok(RemotePacket::Connected { has_session: session_present, keep_alive: None })
        }
        v3::Packet::ConnAck(v3::ConnAck { code, .. }) => {
            Err(refusal_failure("connection", &code, code != v3::ConnectReturnCode::ServiceUnavailable))
        }
        v3::Packet::SubAck(suback) => match suback.return_codes.first().ok_or_else(invalid_packet)? {
            v3::SubscribeReasonCode::Success(_) => Ok(RemotePacket::Subscribed),
            code => Err(refusal_failure("subscription", code, true)),
        },
        v3::Packet::PubRel(pubrel) => Ok(RemotePacket::Released(encode_acknowledgement(PUBCOMP, pubrel.pkid))),
        _ => Ok(RemotePacket::Other),
    }
}

fn parse_v5(packet: &mut BytesMut) -> Result<RemotePacket, PushFailure> {
    match v5::Packet::read(packet, None).map_err(|_| invalid_packet())? {
        v5::Packet::ConnAck(v5::ConnAck { code: v5::ConnectReturnCode::Success, session_present, properties }) => {
            let keep_alive = properties.and_then(|properties| properties.server_keep_alive);
            Ok(RemotePacket::Connected { has_session: session_present, keep_alive })
        }
        v5::Packet::ConnAck(v5::ConnAck { code, .. }) => Err(refusal_failure("connection", &code, is_permanent(code))),
        v5::Packet::SubAck(suback) => match suback.return_codes.first().ok_or_else(invalid_packet)? {
            v5::SubscribeReasonCode::Success(_) => Ok(RemotePacket::Subscribed),
            code => Err(refusal_failure("subscription", code, true)),
        },
        v5::Packet::PubRel(pubrel) => Ok(RemotePacket::Released(encode_acknowledgement(PUBCOMP, pubrel.pkid))),
        v5::Packet::Disconnect(v5::Disconnect { reason_code, .. }) => {
            let reason = format!("the broker closed the connection: {reason_code:?}");
            Err(PushFailure::new(PushFailureKind::Unreachable, reason))
        }
        _ => Ok(RemotePacket::Other),
    }
}

pub(super) fn invalid_packet() -> PushFailure {
    PushFailure::new(PushFailureKind::Unreachable, "the broker sent an invalid MQTT packet")
}

/// The CONNECT for a persistent session.
pub(super) fn encode_connect(spec: &RemoteBrokerSpec) -> Result<BytesMut, PushFailure> {
    let (keep_alive, client_id) = (KEEP_ALIVE_SECONDS, spec.client_id().to_owned());
    let login = (spec.user.clone(), spec.password.clone().map(Into::into));
    if spec.version == BrokerProtocolVersion::V3 {
        let auth = match login {
            (Some(username), Some(password)) => v3::ConnectAuth::UsernamePassword { username, password },
            (Some(username), None) => v3::ConnectAuth::Username { username },
            (None, _) => v3::ConnectAuth::None,
        };
        let connect = v3::Connect { keep_alive, client_id, clean_session: false, last_will: None, auth };
        return encode(|bytes| connect.write(bytes));
    }
    let auth = match login {
        (Some(username), Some(password)) => v5::ConnectAuth::UsernamePassword { username, password },
        (Some(username), None) => v5::ConnectAuth::Username { username },
        (None, Some(password)) => v5::ConnectAuth::Password { password },
        (None, None) => v5::ConnectAuth::None,
    };
    // No maximum packet size is announced, because the broker would drop larger messages without our counting them.
    let properties = Some(v5::ConnectProperties {
        session_expiry_interval: Some(SESSION_EXPIRY_SECONDS),
        receive_maximum: Some(RECEIVE_MAXIMUM),
        ..v5::ConnectProperties::new()
    });
    encode(|bytes| v5::Connect { keep_alive, client_id, clean_start: false, properties }.write(&None, &auth, bytes))
}

/// The SUBSCRIBE with QoS 1.
pub(super) fn encode_subscribe(version: BrokerProtocolVersion, filter: &str) -> Result<BytesMut, PushFailure> {
    if version == BrokerProtocolVersion::V3 {
        return encode(|bytes| {
            v3::Subscribe { pkid: 1, ..v3::Subscribe::new(filter, v3::QoS::AtLeastOnce) }.write(bytes)
        });
    }
    let filter = v5::SubscribeFilter {
        retain_forward_rule: v5::RetainForwardRule::Never,
        ..v5::SubscribeFilter::new(filter, v5::QoS::AtLeastOnce)
    };
    encode(|bytes| v5::Subscribe { pkid: 1, filters: vec![filter], properties: None }.write(bytes))
}

pub(super) fn encode_unsubscribe(version: BrokerProtocolVersion, filters: &[String]) -> Result<BytesMut, PushFailure> {
    let (pkid, filters) = (2, filters.to_vec());
    if version == BrokerProtocolVersion::V3 {
        return encode(|bytes| v3::Unsubscribe { pkid, topics: filters }.write(bytes));
    }
    encode(|bytes| v5::Unsubscribe { pkid, filters, properties: None }.write(bytes))
}

/// The PUBLISH of a command, with QoS 0.
pub(super) fn encode_publish(
    version: BrokerProtocolVersion,
    Outbound { topic, payload, .. }: Outbound,
    expiry_seconds: u32,
) -> Result<BytesMut, PushFailure> {
    if version == BrokerProtocolVersion::V3 {
        return encode(|bytes| v3::Publish::new(topic, v3::QoS::AtMostOnce, payload).write(bytes));
    }
    let properties = v5::PublishProperties { message_expiry_interval: Some(expiry_seconds), ..Default::default() };
    encode(|bytes| v5::Publish::new(topic, v5::QoS::AtMostOnce, payload, Some(properties)).write(bytes))
}

fn encode<E: ToString>(write: impl FnOnce(&mut BytesMut) -> Result<usize, E>) -> Result<BytesMut, PushFailure> {
    let mut bytes = BytesMut::new();
    write(&mut bytes).map_err(|error| PushFailure::new(PushFailureKind::Refused, error.to_string()))?;
    Ok(bytes)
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
                while let Some(RemotePacket::Publish(publish)) = decoder.next_packet().unwrap() {
                    found.push((publish.acknowledgement.unwrap()[3], publish.content.is_ok()));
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
