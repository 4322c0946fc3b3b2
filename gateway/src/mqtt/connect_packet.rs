//! Parses the CONNECT packet.
//!
//! We do not use flowsdk for this, because widely used clients depart from MQTT 3.1.1 in ways that are unambiguous and
//! harmless, and because an operator needs to know exactly why a client cannot connect.

use bytes::BytesMut;

use super::packets::{ProtocolVersion, ProtocolViolation, fixed_header};

const CONNECT: u8 = 0x10;
/// Allows for a 64 KiB token as the password, plus the other fields.
const MAX_CONNECT_BYTES: usize = 80 << 10;
/// The bit that Mosquitto's bridges set in the protocol level.
const BRIDGE: u8 = 0x80;

const RESERVED: u8 = 0x01;
const CLEAN_SESSION: u8 = 0x02;
const WILL: u8 = 0x04;
const WILL_QOS: u8 = 0x18;
const PASSWORD: u8 = 0x40;
const USER: u8 = 0x80;

/// A CONNECT packet. Empty credentials count as absent, since some clients omit unset fields and others send them
/// empty.
pub(super) struct ConnectPacket {
    pub(super) version: ProtocolVersion,
    pub(super) clean_session: bool,
    /// 0 disables the keep-alive.
    pub(super) keep_alive_seconds: u16,
    pub(super) client_id: String,
    pub(super) will: Option<LastWill>,
    pub(super) user: Option<String>,
    pub(super) password: Option<Vec<u8>>,
}

pub(super) struct LastWill {
    pub(super) topic: String,
    pub(super) message: Vec<u8>,
}

/// The reason why the first packet was rejected.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ConnectPacketError {
    /// The client gets CONNACK 1.
    UnsupportedVersion(String),
    /// The connection is closed without a CONNACK.
    Malformed(ProtocolViolation),
}

impl From<ProtocolViolation> for ConnectPacketError {
    fn from(violation: ProtocolViolation) -> Self {
        Self::Malformed(violation)
    }
}

/// Removes and parses the CONNECT at the start of `input`. Returns `None` if it is incomplete.
pub(super) fn read(input: &mut BytesMut) -> Result<Option<ConnectPacket>, ConnectPacketError> {
    let first_byte = match input[..] {
        [] => return Ok(None),
        [0x16, 0x03, ..] => {
            return Err(malformed("the client started a TLS handshake; TLS needs the port of mqtt.mqtts_addr"));
        }
        [first_byte, ..] if first_byte & 0xF0 == CONNECT => first_byte,
        [b'G', b'E', b'T', b' ', ..] => {
            return Err(malformed("the client sent HTTP; MQTT over WebSocket is at the path /mqtt of the HTTP port"));
        }
        _ => return Err(malformed("the first packet is not a CONNECT")),
    };
    let Some((header_len, length)) = fixed_header(input)? else { return Ok(None) };
    if length > MAX_CONNECT_BYTES {
        return Err(malformed(format!("the CONNECT has {length} bytes, at most {MAX_CONNECT_BYTES} are allowed")));
    }
    if input.len() < header_len + length {
        return Ok(None);
    }
    let packet = input.split_to(header_len + length);
    parse(first_byte, ConnectFieldReader(&packet[header_len..])).map(Some)
}

fn parse(first_byte: u8, mut fields: ConnectFieldReader<'_>) -> Result<ConnectPacket, ConnectPacketError> {
    let name = fields.bytes("protocol name")?;
    let [level] = fields.array("protocol level")?;
    let version = match (name, level & !BRIDGE) {
        (b"MQIsdp", 3) => ProtocolVersion::V3_1,
        (b"MQTT", 4) => ProtocolVersion::V3_1_1,
        (b"MQTT", 5) => return Err(unsupported("MQTT 5")),
        (name, _) if name.len() > b"MQIsdp".len() => return Err(malformed("the name of the protocol is not MQTT")),
        (name, level) => return Err(unsupported(&format!("\"{}\" level {level}", name.escape_ascii()))),
    };
    let [flags] = fields.array("connect flags")?;
    // MQTT 3.1 ignores these bits.
    if version == ProtocolVersion::V3_1_1 && (first_byte != CONNECT || flags & RESERVED != 0) {
        return Err(malformed("the CONNECT has a reserved flag set"));
    }
    let keep_alive_seconds = u16::from_be_bytes(fields.array("keep-alive time")?);
    let client_id = fields.text("client id")?;
    // Some embedded clients set the will's QoS and retain bits even without a will.
    let will = if flags & WILL == 0 { None } else { parse_will(flags, &mut fields)? };
    // MQTT 3.1 allows a flag without its field. We also accept a password without the user name flag, as MQTT 5 does:
    // rumqttc sends that for an empty user name, for example in KPN's SDK.
    let has_field = |flag: u8, fields: &ConnectFieldReader<'_>| {
        flags & flag != 0 && !(version == ProtocolVersion::V3_1 && fields.0.is_empty())
    };
    let user = if has_field(USER, &fields) { fields.text("user name")? } else { String::new() };
    let password = if has_field(PASSWORD, &fields) { fields.bytes("password")? } else { &[] };
    if !fields.0.is_empty() {
        return Err(malformed(format!("the CONNECT has {} bytes more than its flags announce", fields.0.len())));
    }
    Ok(ConnectPacket {
        version,
        clean_session: flags & CLEAN_SESSION != 0,
        keep_alive_seconds,
        client_id,
        will,
        user: (!user.is_empty()).then_some(user),
        password: (!password.is_empty()).then(|| password.to_vec()),
    })
}

/// An empty topic means no will. Clients send that when their will setting is left blank.
fn parse_will(flags: u8, fields: &mut ConnectFieldReader<'_>) -> Result<Option<LastWill>, ConnectPacketError> {
    let (topic, message) = (fields.text("will topic")?, fields.bytes("will message")?.to_vec());
    if flags & WILL_QOS == WILL_QOS {
        return Err(malformed("the will has QoS 3"));
    }
    if topic.contains(['+', '#']) {
        return Err(malformed("the will topic has a wildcard"));
    }
    Ok((!topic.is_empty()).then_some(LastWill { topic, message }))
}

/// The unread part of a CONNECT.
struct ConnectFieldReader<'a>(&'a [u8]);

impl<'a> ConnectFieldReader<'a> {
    fn array<const N: usize>(&mut self, field: &str) -> Result<[u8; N], ConnectPacketError> {
        let (array, rest) = self.0.split_first_chunk().ok_or_else(|| too_short(field))?;
        self.0 = rest;
        Ok(*array)
    }

    fn bytes(&mut self, field: &str) -> Result<&'a [u8], ConnectPacketError> {
        let length = u16::from_be_bytes(self.array(field)?);
        self.0.split_off(..usize::from(length)).ok_or_else(|| too_short(field))
    }

    fn text(&mut self, field: &str) -> Result<String, ConnectPacketError> {
        match str::from_utf8(self.bytes(field)?) {
            Ok(text) if text.contains('\0') => Err(malformed(format!("the {field} contains a NUL character"))),
            Ok(text) => Ok(text.to_owned()),
            Err(_) => Err(malformed(format!("the {field} is not UTF-8"))),
        }
    }
}

fn malformed(reason: impl Into<String>) -> ConnectPacketError {
    ProtocolViolation(reason.into()).into()
}

fn too_short(field: &str) -> ConnectPacketError {
    malformed(format!("the CONNECT is too short for the {field}"))
}

fn unsupported(protocol: &str) -> ConnectPacketError {
    ConnectPacketError::UnsupportedVersion(format!("{protocol} is not supported: use MQTT 3.1.1 or 3.1"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use flowsdk::mqtt_serde::control_packet::MqttControlPacket as _;
    use flowsdk::mqtt_serde::mqttv3::connect::{self as flowsdk_connect, MqttConnect};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn valid_connect_is_parsed_once_complete(
            client_id in "[^\\x00]{0,60}",
            will in prop::option::of(("[a-z/]{1,9}", any::<Vec<u8>>())),
            login in prop::option::of(("[^\\x00]{1,9}", prop::collection::vec(any::<u8>(), 1..200))),
            keep_alive: u16,
        ) {
            let mut sent = MqttConnect::new(client_id, keep_alive, true);
            sent.will =
                will.clone().map(|(topic, message)| flowsdk_connect::Will { retain: true, qos: 1, topic, message });
            (sent.username, sent.password) = login.unzip();
            let bytes = sent.to_bytes().unwrap();
            for end in 0..bytes.len() {
                prop_assert!(read(&mut BytesMut::from(&bytes[..end])).unwrap().is_none());
            }
            let mut input = BytesMut::from(&[&bytes[..], b"\xc0\x00"].concat()[..]);
            let connect = read(&mut input).unwrap().unwrap();
            prop_assert_eq!(&input[..], b"\xc0\x00");
            prop_assert_eq!(connect.will.map(|will| (will.topic, will.message)), will);
            prop_assert_eq!(
                (connect.client_id, connect.keep_alive_seconds, connect.user, connect.password),
                (sent.client_id, keep_alive, sent.username, sent.password)
            );
        }

        #[test]
        fn complete_packet_is_accepted_or_rejected(
            rest in prop::collection::vec(prop_oneof![0..3u8, any::<u8>()], 0..40),
        ) {
            let header = [CONNECT, u8::try_from(7 + rest.len()).unwrap()];
            let packet = [&header[..], b"\x00\x04MQTT\x04", &rest].concat();
            prop_assert!(!matches!(read(&mut BytesMut::from(&packet[..])), Ok(None)));
        }
    }
}
