//! Parses the CONNECT packet. Widely used clients depart from MQTT 3.1.1 in ways that are unambiguous and harmless, so
//! the parser accepts those.

use bytes::BytesMut;

use super::fields::{FieldReader, fixed_header};
use super::packets::{IncomingPublication, LastWill, ProtocolVersion};
use super::properties::{IN_CONNECT, IN_WILL, Properties};
use super::reason::{Reason, ReasonCode};

const CONNECT: u8 = 0x10;
/// Allows for a 64 KiB token as the password, plus the other fields.
const MAX_CONNECT_BYTES: usize = 80 << 10;
/// The bit that Mosquitto's bridges set in the protocol level.
const BRIDGE: u8 = 0x80;

const RESERVED: u8 = 0x01;
const CLEAN_START: u8 = 0x02;
const WILL: u8 = 0x04;
const WILL_QOS: u8 = 0x18;
const WILL_RETAIN: u8 = 0x20;
const PASSWORD: u8 = 0x40;
const USER: u8 = 0x80;

/// A CONNECT packet. Empty credentials count as absent, since some clients omit unset fields and others send them
/// empty.
#[derive(Debug)]
pub(crate) struct ConnectPacket {
    pub(crate) capabilities: ClientCapabilities,
    pub(crate) is_bridge: bool,
    pub(crate) clean_start: bool,
    /// For MQTT 3, 0 with a clean session and the maximum without.
    pub(crate) session_expiry_seconds: u32,
    /// 0 disables the keep-alive.
    pub(crate) keep_alive_seconds: u16,
    pub(crate) client_id: String,
    pub(crate) will: Option<LastWill>,
    pub(crate) user: Option<String>,
    pub(crate) password: Option<Vec<u8>>,
}

/// What a client can receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClientCapabilities {
    pub(crate) version: ProtocolVersion,
    /// The number of unacknowledged QoS 1 and 2 messages that it accepts.
    pub(crate) receive_maximum: u16,
    pub(crate) max_packet_bytes: u32,
    pub(crate) topic_alias_maximum: u16,
    /// Whether acknowledgements may carry a reason string.
    pub(crate) accepts_reason_strings: bool,
}

impl ClientCapabilities {
    /// The capabilities of a client that announces no limits.
    pub(crate) fn of(version: ProtocolVersion) -> Self {
        Self {
            version,
            receive_maximum: u16::MAX,
            max_packet_bytes: u32::MAX,
            topic_alias_maximum: 0,
            accepts_reason_strings: true,
        }
    }
}

/// The reason why the first packet was rejected.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ConnectError {
    /// The version in which to respond.
    pub(crate) version: ProtocolVersion,
    pub(crate) reason: Reason,
}

/// An error that occurs before the client's version is known.
impl From<Reason> for ConnectError {
    fn from(reason: Reason) -> Self {
        Self { version: ProtocolVersion::V3_1_1, reason }
    }
}

/// Removes and parses the CONNECT at the start of `input`. Returns `None` if it is incomplete.
pub(crate) fn read(input: &mut BytesMut) -> Result<Option<ConnectPacket>, ConnectError> {
    let malformed = |text: &str| Err(Reason::malformed(text).into());
    let first_byte = match input[..] {
        [] => return Ok(None),
        [0x16, 0x03, ..] => {
            return malformed("the client started a TLS handshake; TLS needs the port of mqtt.mqtts_addr");
        }
        [first_byte, ..] if first_byte & 0xF0 == CONNECT => first_byte,
        [b'G', b'E', b'T', b' ', ..] => {
            return malformed("the client sent HTTP; MQTT over WebSocket is at the path /mqtt of the HTTP port");
        }
        _ => return malformed("the first packet is not a CONNECT"),
    };
    let Some((header_len, length)) = fixed_header(input)? else { return Ok(None) };
    if length > MAX_CONNECT_BYTES {
        return malformed(&format!("the CONNECT has {length} bytes, at most {MAX_CONNECT_BYTES} are allowed"));
    }
    if input.len() < header_len + length {
        return Ok(None);
    }
    let packet = input.split_to(header_len + length);
    let mut fields = FieldReader { packet: "CONNECT", unread: &packet[header_len..] };
    let (version, is_bridge) = parse_version(&mut fields)?;
    parse(first_byte, version, is_bridge, fields).map(Some).map_err(|reason| ConnectError { version, reason })
}

/// Returns the protocol version, and whether the client is a bridge.
fn parse_version(fields: &mut FieldReader<'_>) -> Result<(ProtocolVersion, bool), Reason> {
    let (name, level) = (fields.bytes("protocol name")?, fields.u8("protocol level")?);
    let version = match (name, level & !BRIDGE) {
        (b"MQIsdp", 3) => ProtocolVersion::V3_1,
        (b"MQTT", 4) => ProtocolVersion::V3_1_1,
        (b"MQTT", 5) => ProtocolVersion::V5,
        (name, _) if name.len() > b"MQIsdp".len() => {
            return Err(Reason::malformed("the name of the protocol is not MQTT"));
        }
        (name, level) => {
            let text = format!("\"{}\" level {level} is not supported: use MQTT 5, 3.1.1 or 3.1", name.escape_ascii());
            return Err(Reason::new(ReasonCode::UnsupportedProtocolVersion, text));
        }
    };
    Ok((version, level & BRIDGE != 0))
}

fn parse(
    first_byte: u8,
    version: ProtocolVersion,
    is_bridge: bool,
    mut fields: FieldReader<'_>,
) -> Result<ConnectPacket, Reason> {
    let is_v5 = version == ProtocolVersion::V5;
    let flags = fields.u8("connect flags")?;
    // MQTT 3.1 ignores these bits.
    if version != ProtocolVersion::V3_1 && (first_byte != CONNECT || flags & RESERVED != 0) {
        return Err(Reason::malformed("the CONNECT has a reserved flag set"));
    }
    // Some embedded MQTT 3 clients set these bits even without a will.
    if is_v5 && flags & WILL == 0 && flags & (WILL_QOS | WILL_RETAIN) != 0 {
        return Err(Reason::malformed("the CONNECT has a will QoS or retain flag, but no will"));
    }
    let keep_alive_seconds = fields.u16("keep-alive time")?;
    let properties = if is_v5 { Properties::read(&mut fields, IN_CONNECT)? } else { Properties::default() };
    let client_id = fields.text("client id")?.to_owned();
    let will = if flags & WILL == 0 { None } else { parse_will(flags, is_v5, &mut fields)? };
    // MQTT 3.1 allows a flag without its field. We also accept a password without the user name flag, as MQTT 5 does:
    // rumqttc sends that for an empty user name, for example in KPN's SDK.
    let has_field = |flag: u8, fields: &FieldReader<'_>| {
        flags & flag != 0 && !(version == ProtocolVersion::V3_1 && fields.unread.is_empty())
    };
    let user = if has_field(USER, &fields) { fields.text("user name")? } else { "" };
    let password = if has_field(PASSWORD, &fields) { fields.bytes("password")? } else { &[] };
    if let extra @ 1.. = fields.unread.len() {
        return Err(Reason::malformed(format_args!("the CONNECT has {extra} bytes more than its flags announce")));
    }
    if properties.has_authentication_method {
        let text = "enhanced authentication is not supported: log in with a password or a certificate";
        return Err(Reason::new(ReasonCode::BadAuthenticationMethod, text));
    }
    if properties.has_authentication_data {
        return Err(Reason::protocol_error("the CONNECT has authentication data, but no method"));
    }
    let clean_start = flags & CLEAN_START != 0;
    Ok(ConnectPacket {
        capabilities: ClientCapabilities {
            version,
            receive_maximum: properties.receive_maximum.unwrap_or(u16::MAX),
            max_packet_bytes: properties.max_packet_bytes.unwrap_or(u32::MAX),
            topic_alias_maximum: properties.topic_alias_maximum,
            accepts_reason_strings: !properties.declines_problem_information,
        },
        is_bridge,
        clean_start,
        session_expiry_seconds: properties.session_expiry_seconds.unwrap_or(if is_v5 || clean_start {
            0
        } else {
            u32::MAX
        }),
        keep_alive_seconds,
        client_id,
        will,
        user: (!user.is_empty()).then(|| user.to_owned()),
        password: (!password.is_empty()).then(|| password.to_vec()),
    })
}

/// An empty topic means no will. Clients send that when their will setting is left blank.
fn parse_will(flags: u8, is_v5: bool, fields: &mut FieldReader<'_>) -> Result<Option<LastWill>, Reason> {
    let properties = if is_v5 { Properties::read(fields, IN_WILL)? } else { Properties::default() };
    let (topic, payload) = (fields.text("will topic")?, fields.bytes("will message")?);
    if flags & WILL_QOS == WILL_QOS {
        return Err(Reason::malformed("the will has QoS 3"));
    }
    if topic.contains(['+', '#']) {
        return Err(Reason::violation(ReasonCode::TopicNameInvalid, "the will topic has a wildcard"));
    }
    let publication = IncomingPublication {
        topic: topic.to_owned(),
        payload: Some(payload.to_vec()),
        packet_id: None,
        qos: (flags & WILL_QOS) >> 3,
        retained: flags & WILL_RETAIN != 0,
        is_duplicate: false,
        properties: properties.message,
    };
    Ok((!topic.is_empty()).then_some(LastWill { publication, delay_seconds: properties.will_delay_seconds }))
}
