//! Encodes the server's packets, within the limits that the client announced.

use std::collections::HashMap;

use bytes::Bytes;

use super::connect::ClientCapabilities;
use super::decode::{DISCONNECT, DUP, MAX_TOPIC_ALIASES, PUBLISH, RETAIN};
use super::fields::{is_forbidden_char, put_text, put_variable_integer, variable_integer_len};
use super::packets::{AckType, ProtocolVersion};
use super::properties::{
    ASSIGNED_CLIENT_ID, MAXIMUM_PACKET_SIZE, MESSAGE_EXPIRY, REASON_STRING, RECEIVE_MAXIMUM, SERVER_KEEP_ALIVE,
    SESSION_EXPIRY, SHARED_SUBSCRIPTIONS_AVAILABLE, SUBSCRIPTION_ID, TOPIC_ALIAS, TOPIC_ALIAS_MAXIMUM,
    WILDCARDS_AVAILABLE,
};
use super::reason::{Reason, ReasonCode};

const CONNACK: u8 = 0x20;
const SUBACK: u8 = 0x90;
const UNSUBACK: u8 = 0xB0;
const PINGRESP: u8 = 0xD0;
/// The only SUBACK failure code of MQTT 3.1.1.
const SUBACK_FAILURE: u8 = 0x80;

const MAX_REASON_STRING_CHARS: usize = 1_000;
/// Longer topics get no alias, which bounds the memory of the alias table.
const MAX_ALIASED_TOPIC_BYTES: usize = 256;
const TOPIC_ALIAS_PROPERTY_BYTES: usize = 3;

/// The contents of a successful CONNACK. MQTT 3 has only `session_present`.
#[derive(Default)]
pub(crate) struct ConnAck<'a> {
    pub(crate) session_present: bool,
    /// These three are set if they differ from the values in the CONNECT.
    pub(crate) session_expiry_seconds: Option<u32>,
    pub(crate) keep_alive_seconds: Option<u16>,
    pub(crate) assigned_client_id: Option<&'a str>,
    pub(crate) receive_maximum: u16,
    pub(crate) max_packet_bytes: usize,
    /// Whether the client can use wildcards and shared subscriptions.
    pub(crate) has_ordinary_topics: bool,
}

/// The contents of a PUBLISH. MQTT 3 clients do not receive the last three fields.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Publish<'a> {
    pub(crate) topic: &'a str,
    pub(crate) payload: &'a [u8],
    pub(crate) qos: u8,
    /// Ignored with QoS 0.
    pub(crate) packet_id: u16,
    pub(crate) retain: bool,
    pub(crate) is_duplicate: bool,
    pub(crate) expiry_seconds: Option<u32>,
    pub(crate) subscription_ids: &'a [u32],
    /// Further properties, already encoded.
    pub(crate) properties: &'a [u8],
}

/// The PUBLISH exceeds the client's maximum packet size.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TooLargeForClient;

/// Encodes the packets of one connection.
pub(crate) struct PacketEncoder {
    client: ClientCapabilities,
    /// The first topics that the client receives keep their aliases for the whole connection.
    topic_aliases: HashMap<Box<str>, u16>,
}

impl PacketEncoder {
    pub(crate) fn new(client: ClientCapabilities) -> Self {
        Self { client, topic_aliases: HashMap::new() }
    }

    pub(crate) fn client(&self) -> &ClientCapabilities {
        &self.client
    }

    pub(crate) fn is_v5(&self) -> bool {
        self.client.version == ProtocolVersion::V5
    }

    /// Whether the client accepts a packet with this remaining length.
    fn fits(&self, length: usize) -> bool {
        1 + variable_integer_len(length) + length <= self.client.max_packet_bytes as usize
    }

    /// Whether the client accepts the SUBACK or UNSUBACK for this number of filters.
    pub(crate) fn fits_subscription_ack(&self, filter_count: usize) -> bool {
        // The packet id, the length of the properties, and a code for each filter.
        self.fits(2 + 1 + filter_count)
    }

    pub(crate) fn fits_connack(&self, connack: &ConnAck<'_>) -> bool {
        let mut out = Vec::new();
        self.put_connack(&mut out, connack);
        !out.is_empty()
    }

    /// Writes a CONNACK, unless it is too large for the client.
    pub(crate) fn put_connack(&self, out: &mut Vec<u8>, connack: &ConnAck<'_>) {
        let mut properties = Vec::new();
        let mut put = |id: u8, value: &[u8]| properties.extend([&[id], value].concat());
        if let Some(seconds) = connack.session_expiry_seconds {
            put(SESSION_EXPIRY, &seconds.to_be_bytes());
        }
        if let Some(seconds) = connack.keep_alive_seconds {
            put(SERVER_KEEP_ALIVE, &seconds.to_be_bytes());
        }
        put(TOPIC_ALIAS_MAXIMUM, &MAX_TOPIC_ALIASES.to_be_bytes());
        put(RECEIVE_MAXIMUM, &connack.receive_maximum.to_be_bytes());
        put(MAXIMUM_PACKET_SIZE, &u32::try_from(connack.max_packet_bytes).unwrap_or(u32::MAX).to_be_bytes());
        if !connack.has_ordinary_topics {
            put(WILDCARDS_AVAILABLE, &[0]);
            put(SHARED_SUBSCRIPTIONS_AVAILABLE, &[0]);
        }
        if let Some(client_id) = connack.assigned_client_id {
            properties.push(ASSIGNED_CLIENT_ID);
            put_text(&mut properties, client_id);
        }
        // In MQTT 3.1 this byte is reserved.
        let flags = u8::from(connack.session_present && self.client.version != ProtocolVersion::V3_1);
        self.put_packet(out, CONNACK, &[flags, 0], &properties, &[]);
    }

    /// Writes a CONNACK that refuses the connection, unless the client's version prescribes closing without one.
    pub(crate) fn put_refusal(&self, out: &mut Vec<u8>, reason: &Reason) {
        if let Some(code) = if self.is_v5() { Some(reason.code as u8) } else { reason.code.connack_return_code() } {
            self.put_with_reason_string(out, CONNACK, &[0, code], &reason.text, &[]);
        }
    }

    /// Writes a PUBLISH, or nothing if it is too large for the client.
    pub(crate) fn put_publish(&mut self, out: &mut Vec<u8>, publish: &Publish<'_>) -> Result<(), TooLargeForClient> {
        self.put_publish_header(out, publish)?;
        out.extend_from_slice(publish.payload);
        Ok(())
    }

    /// Like [`Self::put_publish`], but leaves it to the caller to append the payload.
    pub(crate) fn put_publish_header(
        &mut self,
        out: &mut Vec<u8>,
        publish: &Publish<'_>,
    ) -> Result<(), TooLargeForClient> {
        let mut property_len = publish.properties.len() + publish.expiry_seconds.map_or(0, |_| 5);
        property_len += publish.subscription_ids.iter().map(|id| 1 + variable_integer_len(*id as usize)).sum::<usize>();
        let is_v5 = self.is_v5();
        let length = |topic: &str, property_len: usize| {
            let properties = if is_v5 { variable_integer_len(property_len) + property_len } else { 0 };
            2 + topic.len() + if publish.qos > 0 { 2 } else { 0 } + properties + publish.payload.len()
        };
        if !self.fits(length(publish.topic, property_len)) {
            return Err(TooLargeForClient);
        }
        let (mut topic, mut alias) = (publish.topic, None);
        if self.client.topic_alias_maximum > 0 && self.fits(length(topic, property_len + TOPIC_ALIAS_PROPERTY_BYTES)) {
            (topic, alias) = self.abbreviate(topic);
            property_len += alias.map_or(0, |_| TOPIC_ALIAS_PROPERTY_BYTES);
        }
        let length = length(topic, property_len);
        out.reserve(5 + length - publish.payload.len());
        let (retain, dup) = (if publish.retain { RETAIN } else { 0 }, if publish.is_duplicate { DUP } else { 0 });
        out.push(PUBLISH | dup | publish.qos << 1 | retain);
        put_variable_integer(out, length);
        put_text(out, topic);
        if publish.qos > 0 {
            out.extend_from_slice(&publish.packet_id.to_be_bytes());
        }
        if is_v5 {
            put_variable_integer(out, property_len);
            out.extend_from_slice(publish.properties);
            for id in publish.subscription_ids {
                out.push(SUBSCRIPTION_ID);
                put_variable_integer(out, *id as usize);
            }
            if let Some(seconds) = publish.expiry_seconds {
                out.push(MESSAGE_EXPIRY);
                out.extend_from_slice(&seconds.to_be_bytes());
            }
            if let Some(alias) = alias {
                out.push(TOPIC_ALIAS);
                out.extend_from_slice(&alias.to_be_bytes());
            }
        }
        Ok(())
    }

    /// Returns the topic to write, which is empty if the client knows its alias, and the alias.
    fn abbreviate<'a>(&mut self, topic: &'a str) -> (&'a str, Option<u16>) {
        if let Some(alias) = self.topic_aliases.get(topic) {
            return ("", Some(*alias));
        }
        let alias = self.topic_aliases.len() as u16 + 1;
        if alias > self.client.topic_alias_maximum.min(MAX_TOPIC_ALIASES) || topic.len() > MAX_ALIASED_TOPIC_BYTES {
            return (topic, None);
        }
        self.topic_aliases.insert(topic.into(), alias);
        (topic, Some(alias))
    }

    /// Writes an acknowledgement. MQTT 3 clients receive neither `code` nor `text`.
    pub(crate) fn put_ack(&self, out: &mut Vec<u8>, kind: AckType, packet_id: u16, code: ReasonCode, text: &str) {
        let [high, low] = packet_id.to_be_bytes();
        if !self.is_v5() || code == ReasonCode::Success {
            out.extend_from_slice(&[kind as u8, 2, high, low]);
        } else if text.is_empty() || !self.client.accepts_reason_strings {
            out.extend_from_slice(&[kind as u8, 3, high, low, code as u8]);
        } else {
            self.put_with_reason_string(out, kind as u8, &[high, low, code as u8], text, &[]);
        }
    }

    /// Writes a SUBACK with the granted QoS or the refusal of each filter. It explains only the first refusal.
    pub(crate) fn put_suback(&self, out: &mut Vec<u8>, packet_id: u16, results: &[Result<u8, Reason>]) {
        let code = |result: &Result<u8, Reason>| match (result, self.client.version) {
            (Ok(qos), _) => *qos,
            // MQTT 3.1 has no failure code, and prescribes a positive response instead.
            (Err(_), ProtocolVersion::V3_1) => 0,
            (Err(_), ProtocolVersion::V3_1_1) => SUBACK_FAILURE,
            (Err(reason), ProtocolVersion::V5) => reason.code as u8,
        };
        let codes: Vec<u8> = results.iter().map(code).collect();
        let refusal = results.iter().find_map(|result| result.as_ref().err());
        let text = refusal.filter(|_| self.client.accepts_reason_strings).map_or("", |reason| &reason.text);
        self.put_with_reason_string(out, SUBACK, &packet_id.to_be_bytes(), text, &codes);
    }

    /// Writes an UNSUBACK. `existed` tells for each filter whether the client had that subscription.
    pub(crate) fn put_unsuback(&self, out: &mut Vec<u8>, packet_id: u16, existed: &[bool]) {
        let code =
            |existed: &bool| if *existed { ReasonCode::Success } else { ReasonCode::NoSubscriptionExisted } as u8;
        let codes: Vec<u8> = if self.is_v5() { existed.iter().map(code).collect() } else { Vec::new() };
        self.put_packet(out, UNSUBACK, &packet_id.to_be_bytes(), &[], &codes);
    }

    /// Writes a DISCONNECT. In MQTT 3 only clients can send one, so nothing is written.
    pub(crate) fn put_disconnect(&self, out: &mut Vec<u8>, reason: &Reason) {
        if self.is_v5() {
            self.put_with_reason_string(out, DISCONNECT, &[reason.code as u8], &reason.text, &[]);
        }
    }

    /// Writes a packet with `text` as its reason string, unless that is empty or too large for the client.
    fn put_with_reason_string(&self, out: &mut Vec<u8>, first: u8, header: &[u8], text: &str, payload: &[u8]) {
        let mut properties = Vec::new();
        if !text.is_empty() {
            // The text can quote the client's input.
            let printable = |char| if is_forbidden_char(char) { char::REPLACEMENT_CHARACTER } else { char };
            properties.push(REASON_STRING);
            put_text(&mut properties, &text.chars().take(MAX_REASON_STRING_CHARS).map(printable).collect::<String>());
        }
        if !self.fits(header.len() + variable_integer_len(properties.len()) + properties.len() + payload.len()) {
            properties.clear();
        }
        self.put_packet(out, first, header, &properties, payload);
    }

    /// Writes a packet, unless it is too large for the client. MQTT 3 clients do not receive `properties`.
    fn put_packet(&self, out: &mut Vec<u8>, first: u8, header: &[u8], properties: &[u8], payload: &[u8]) {
        let mut body = header.to_vec();
        if self.is_v5() {
            put_variable_integer(&mut body, properties.len());
            body.extend_from_slice(properties);
        }
        body.extend_from_slice(payload);
        if self.fits(body.len()) {
            out.push(first);
            put_variable_integer(out, body.len());
            out.append(&mut body);
        }
    }
}

pub(crate) fn put_pingresp(out: &mut Vec<u8>) {
    out.extend([PINGRESP, 0]);
}

/// Encodes an MQTT 3 PUBLISH with QoS 0, which can be shared between clients. `retain` marks it as a stored value
/// instead of a live message.
pub fn publish_packet(topic: &str, payload: &[u8], retain: bool) -> Bytes {
    // The fixed header, and the length of the topic.
    let mut out = Vec::with_capacity(5 + 2 + topic.len() + payload.len());
    let mut encoder = PacketEncoder::new(ClientCapabilities::of(ProtocolVersion::V3_1_1));
    // MQTT 3 clients have no size limit.
    let _ = encoder.put_publish(&mut out, &Publish { topic, payload, retain, ..Publish::default() });
    out.into()
}
