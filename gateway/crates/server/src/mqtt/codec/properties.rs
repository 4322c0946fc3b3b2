//! Parses and validates MQTT 5 properties (section 2.2.2).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::fields::{FieldReader, is_forbidden_char, put_text};
use super::packets::MessageProperties;
use super::reason::{Reason, ReasonCode};

/// The size limit for the properties of one packet.
pub(super) const MAX_PROPERTY_BYTES: usize = 64 << 10;

const PAYLOAD_FORMAT: u8 = 0x01;
pub(super) const MESSAGE_EXPIRY: u8 = 0x02;
const CONTENT_TYPE: u8 = 0x03;
const RESPONSE_TOPIC: u8 = 0x08;
const CORRELATION_DATA: u8 = 0x09;
pub(super) const SUBSCRIPTION_ID: u8 = 0x0B;
pub(super) const SESSION_EXPIRY: u8 = 0x11;
pub(super) const ASSIGNED_CLIENT_ID: u8 = 0x12;
pub(super) const SERVER_KEEP_ALIVE: u8 = 0x13;
const AUTHENTICATION_METHOD: u8 = 0x15;
const AUTHENTICATION_DATA: u8 = 0x16;
const REQUEST_PROBLEM_INFORMATION: u8 = 0x17;
const WILL_DELAY: u8 = 0x18;
const REQUEST_RESPONSE_INFORMATION: u8 = 0x19;
const SERVER_REFERENCE: u8 = 0x1C;
pub(super) const REASON_STRING: u8 = 0x1F;
pub(super) const RECEIVE_MAXIMUM: u8 = 0x21;
pub(super) const TOPIC_ALIAS_MAXIMUM: u8 = 0x22;
pub(super) const TOPIC_ALIAS: u8 = 0x23;
const USER_PROPERTY: u8 = 0x26;
pub(super) const MAXIMUM_PACKET_SIZE: u8 = 0x27;
pub(super) const WILDCARDS_AVAILABLE: u8 = 0x28;
pub(super) const SHARED_SUBSCRIPTIONS_AVAILABLE: u8 = 0x2A;

/// The properties that each kind of packet may have, besides user properties.
pub(super) const IN_CONNECT: &[u8] = &[
    SESSION_EXPIRY,
    RECEIVE_MAXIMUM,
    MAXIMUM_PACKET_SIZE,
    TOPIC_ALIAS_MAXIMUM,
    REQUEST_RESPONSE_INFORMATION,
    REQUEST_PROBLEM_INFORMATION,
    AUTHENTICATION_METHOD,
    AUTHENTICATION_DATA,
];
pub(super) const IN_WILL: &[u8] =
    &[PAYLOAD_FORMAT, MESSAGE_EXPIRY, CONTENT_TYPE, RESPONSE_TOPIC, CORRELATION_DATA, WILL_DELAY];
pub(super) const IN_PUBLISH: &[u8] =
    &[PAYLOAD_FORMAT, MESSAGE_EXPIRY, CONTENT_TYPE, RESPONSE_TOPIC, CORRELATION_DATA, TOPIC_ALIAS, SUBSCRIPTION_ID];
pub(super) const IN_ACK: &[u8] = &[REASON_STRING];
pub(super) const IN_SUBSCRIBE: &[u8] = &[SUBSCRIPTION_ID];
pub(super) const IN_UNSUBSCRIBE: &[u8] = &[];
pub(super) const IN_DISCONNECT: &[u8] = &[SESSION_EXPIRY, REASON_STRING, SERVER_REFERENCE];

/// The properties of a client's packet that the server uses.
#[derive(Default)]
pub(super) struct Properties {
    pub(super) message: MessageProperties,
    pub(super) session_expiry_seconds: Option<u32>,
    pub(super) will_delay_seconds: u32,
    pub(super) receive_maximum: Option<u16>,
    pub(super) max_packet_bytes: Option<u32>,
    pub(super) topic_alias_maximum: u16,
    pub(super) topic_alias: Option<u16>,
    pub(super) subscription_id: Option<u32>,
    pub(super) declines_problem_information: bool,
    pub(super) has_authentication_method: bool,
    pub(super) has_authentication_data: bool,
}

impl Properties {
    /// Reads a property length and the properties that it covers.
    pub(super) fn read(fields: &mut FieldReader<'_>, allowed: &[u8]) -> Result<Self, Reason> {
        let (packet, length) = (fields.packet, fields.variable_integer("property length")?);
        if length > MAX_PROPERTY_BYTES {
            let text =
                format!("the {packet} has {length} bytes of properties, at most {MAX_PROPERTY_BYTES} are allowed");
            return Err(Reason::new(ReasonCode::PacketTooLarge, text));
        }
        let mut fields = FieldReader { packet, unread: fields.take(length, "properties")? };
        let (mut properties, mut seen) = (Self::default(), 0u64);
        while !fields.unread.is_empty() {
            let start = fields.unread;
            let id = fields.u8("property identifier")?;
            if id != USER_PROPERTY && !allowed.contains(&id) {
                return Err(Reason::malformed(format_args!("a {packet} cannot have the property {id:#04x}")));
            }
            properties.read_value(id, &mut fields)?;
            if id != USER_PROPERTY && seen & 1 << id != 0 {
                return Err(Reason::protocol_error(format_args!("the {packet} repeats the property {id:#04x}")));
            }
            seen |= 1 << id;
            if matches!(id, PAYLOAD_FORMAT | CONTENT_TYPE | RESPONSE_TOPIC | CORRELATION_DATA | USER_PROPERTY) {
                properties.message.encoded.extend_from_slice(&start[..start.len() - fields.unread.len()]);
            }
        }
        Ok(properties)
    }

    fn read_value(&mut self, id: u8, fields: &mut FieldReader<'_>) -> Result<(), Reason> {
        match id {
            PAYLOAD_FORMAT => drop(read_flag(fields, "payload format indicator")?),
            MESSAGE_EXPIRY => self.message.expiry_seconds = Some(fields.u32("message expiry interval")?),
            CONTENT_TYPE => drop(read_forwarded_text(fields, "content type")?),
            RESPONSE_TOPIC => {
                let topic = read_forwarded_text(fields, "response topic")?;
                if topic.is_empty() || topic.contains(['+', '#']) {
                    return Err(Reason::protocol_error("the response topic is empty or has a wildcard"));
                }
            }
            CORRELATION_DATA => drop(fields.bytes("correlation data")?),
            SUBSCRIPTION_ID => {
                let field = "subscription identifier";
                self.subscription_id = Some(non_zero(fields.variable_integer(field)? as u32, field)?);
            }
            SESSION_EXPIRY => self.session_expiry_seconds = Some(fields.u32("session expiry interval")?),
            AUTHENTICATION_METHOD => {
                fields.text("authentication method")?;
                self.has_authentication_method = true;
            }
            AUTHENTICATION_DATA => {
                fields.bytes("authentication data")?;
                self.has_authentication_data = true;
            }
            REQUEST_PROBLEM_INFORMATION => {
                self.declines_problem_information = !read_flag(fields, "request for problem information")?;
            }
            WILL_DELAY => self.will_delay_seconds = fields.u32("will delay interval")?,
            REQUEST_RESPONSE_INFORMATION => drop(read_flag(fields, "request for response information")?),
            SERVER_REFERENCE => drop(fields.text("server reference")?),
            REASON_STRING => drop(fields.text("reason string")?),
            RECEIVE_MAXIMUM => {
                self.receive_maximum = Some(non_zero(fields.u16("receive maximum")?, "receive maximum")?);
            }
            TOPIC_ALIAS_MAXIMUM => self.topic_alias_maximum = fields.u16("topic alias maximum")?,
            TOPIC_ALIAS => self.topic_alias = Some(fields.u16("topic alias")?),
            MAXIMUM_PACKET_SIZE => {
                self.max_packet_bytes = Some(non_zero(fields.u32("maximum packet size")?, "maximum packet size")?);
            }
            _ => {
                read_forwarded_text(fields, "name of a user property")?;
                read_forwarded_text(fields, "value of a user property")?;
            }
        }
        Ok(())
    }
}

/// Validates the properties of a PUBLISH, which start with their length, and returns those that subscribers receive.
#[must_use]
pub fn forwarded_properties(encoded: &[u8]) -> Option<Vec<u8>> {
    let mut fields = FieldReader { packet: "PUBLISH", unread: encoded };
    let properties = Properties::read(&mut fields, IN_PUBLISH).ok()?;
    fields.unread.is_empty().then_some(properties.message.encoded)
}

/// Converts the forwarded properties of a valid publication to names and values. Correlation data becomes Base64.
#[must_use]
pub fn readable_properties(encoded: &[u8]) -> Vec<(String, String)> {
    let mut fields = FieldReader { packet: "PUBLISH", unread: encoded };
    let mut read_next = || -> Result<(String, String), Reason> {
        let (name, value) = match fields.u8("")? {
            PAYLOAD_FORMAT => ("payloadFormatIndicator", fields.u8("")?.to_string()),
            CONTENT_TYPE => ("contentType", fields.text("")?.to_owned()),
            RESPONSE_TOPIC => ("responseTopic", fields.text("")?.to_owned()),
            CORRELATION_DATA => ("correlationData", STANDARD.encode(fields.bytes("")?)),
            _ => (fields.text("")?, fields.text("")?.to_owned()),
        };
        Ok((name.to_owned(), value))
    };
    if encoded.is_empty() { Vec::new() } else { std::iter::from_fn(|| read_next().ok()).collect() }
}

fn read_flag(fields: &mut FieldReader<'_>, field: &str) -> Result<bool, Reason> {
    match fields.u8(field)? {
        value @ (0 | 1) => Ok(value == 1),
        value => Err(Reason::protocol_error(format_args!("the {field} is {value}, but must be 0 or 1"))),
    }
}

/// Reads a string that other clients will receive.
fn read_forwarded_text<'a>(fields: &mut FieldReader<'a>, field: &str) -> Result<&'a str, Reason> {
    let text = fields.text(field)?;
    if text.contains(is_forbidden_char) {
        return Err(Reason::malformed(format_args!("the {field} contains a control character or a noncharacter")));
    }
    Ok(text)
}

fn non_zero<T: Default + PartialEq>(value: T, field: &str) -> Result<T, Reason> {
    if value == T::default() { Err(Reason::protocol_error(format_args!("the {field} is 0"))) } else { Ok(value) }
}

/// Encodes a content type and user properties as in a PUBLISH. A value that MQTT cannot carry is left out, because
/// clients close the connection on it.
pub fn encode_properties(content_type: &str, user_properties: &[(&str, String)]) -> Vec<u8> {
    const MAX_VALUE_BYTES: usize = 2 << 10;
    let mut out = vec![CONTENT_TYPE];
    put_text(&mut out, content_type);
    for (name, value) in user_properties {
        if value.len() <= MAX_VALUE_BYTES && !value.contains(is_forbidden_char) {
            out.push(USER_PROPERTY);
            put_text(&mut out, name);
            put_text(&mut out, value);
        }
    }
    out
}
