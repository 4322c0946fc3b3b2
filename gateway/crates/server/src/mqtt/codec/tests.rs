//! Tests of the codec. flowsdk is the independent reference: it encodes what we decode, and decodes what we encode.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::HashMap;

use bytes::BytesMut;
use flowsdk::mqtt_serde::base_data::VariableByteInteger;
use flowsdk::mqtt_serde::control_packet::MqttPacket;
use flowsdk::mqtt_serde::mqttv5::Property;
use flowsdk::mqtt_serde::mqttv5::common::properties::encode_properities_hdr;
use flowsdk::mqtt_serde::parser::ParseOk;
use flowsdk::mqtt_serde::{mqttv3 as v3, mqttv5 as v5};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::ProtocolVersion::{V3_1, V3_1_1, V5};
use super::ReasonCode::{
    BadAuthenticationMethod, MalformedPacket, PacketTooLarge, ProtocolError, Success, TopicAliasInvalid,
    TopicNameInvalid, UnsupportedProtocolVersion,
};
use super::connect::{self, ClientCapabilities, ConnectError, ConnectPacket};
use super::decode::{ClientPacket, PacketDecoder};
use super::encode::{ConnAck, PacketEncoder, Publish, put_pingresp};
use super::*;

const PINGREQ: &[u8] = b"\xc0\x00";
/// More than any generated payload.
const MAX_PAYLOAD_BYTES: usize = 1_000;

// The tests describe packets as MQTT 5 packets, and convert them for older versions.

/// Removes what the version cannot express.
fn convert(packet: MqttPacket, version: ProtocolVersion) -> MqttPacket {
    use MqttPacket::*;
    if version == V5 {
        return packet;
    }
    match packet {
        Connect5(packet) => Connect3(v3::connect::MqttConnect {
            protocol_name: if version == V3_1 { "MQIsdp" } else { "MQTT" }.to_owned(),
            protocol_version: if version == V3_1 { 3 } else { 4 },
            clean_session: packet.clean_start,
            keep_alive: packet.keep_alive,
            client_id: packet.client_id,
            will: packet.will.map(|will| v3::connect::Will {
                retain: will.will_retain,
                qos: will.will_qos,
                topic: will.will_topic,
                message: will.will_message,
            }),
            username: packet.username,
            password: packet.password,
        }),
        ConnAck5(packet) => {
            ConnAck3(v3::connack::MqttConnAck::new(packet.session_present && version != V3_1, packet.reason_code))
        }
        Publish5(v5::publish::MqttPublish { topic_name, qos, dup, retain, packet_id, payload, .. }) => {
            Publish3(v3::publish::MqttPublish::new(topic_name, qos, payload, packet_id, retain, dup))
        }
        PubAck5(packet) => PubAck3(v3::puback::MqttPubAck::new(packet.packet_id)),
        PubRec5(packet) => PubRec3(v3::pubrec::MqttPubRec::new(packet.packet_id)),
        PubRel5(packet) => PubRel3(v3::pubrel::MqttPubRel::new(packet.packet_id)),
        PubComp5(packet) => PubComp3(v3::pubcomp::MqttPubComp::new(packet.packet_id)),
        Subscribe5(packet) => {
            let entry = |entry: v5::subscribe::TopicSubscription| v3::subscribe::SubscriptionTopic {
                topic_filter: entry.topic_filter,
                qos: entry.qos,
            };
            let entries = packet.subscriptions.into_iter().map(entry).collect();
            Subscribe3(v3::subscribe::MqttSubscribe::new(packet.packet_id, entries))
        }
        SubAck5(packet) => {
            let failure = if version == V3_1 { 0 } else { 0x80 };
            let codes = packet.reason_codes.iter().map(|&code| if code < 0x80 { code } else { failure }).collect();
            SubAck3(v3::suback::MqttSubAck::new(packet.packet_id, codes))
        }
        Unsubscribe5(packet) => {
            Unsubscribe3(v3::unsubscribe::MqttUnsubscribe::new(packet.packet_id, packet.topic_filters))
        }
        UnsubAck5(packet) => UnsubAck3(v3::unsuback::MqttUnsubAck::new(packet.packet_id)),
        PingReq5(_) => PingReq3(v3::pingreq::MqttPingReq::new()),
        PingResp5(_) => PingResp3(v3::pingresp::MqttPingResp::new()),
        Disconnect5(_) => Disconnect3(v3::disconnect::MqttDisconnect::new()),
        other => panic!("MQTT 3 has no {other:?}"),
    }
}

fn reference_encode(packet: &MqttPacket, version: ProtocolVersion) -> Vec<u8> {
    convert(packet.clone(), version).to_bytes().unwrap()
}

/// Decodes `bytes`, which must be exactly one valid packet.
fn reference_decode(bytes: &[u8], version: ProtocolVersion) -> MqttPacket {
    match if version == V5 { MqttPacket::from_bytes_v5(bytes) } else { MqttPacket::from_bytes_v3(bytes) } {
        Ok(ParseOk::Packet(packet, length)) if length == bytes.len() => packet,
        other => panic!("flowsdk reads {bytes:02x?} as {other:?}"),
    }
}

fn frame(first_byte: u8, body: &[u8]) -> Vec<u8> {
    [&[first_byte][..], &VariableByteInteger::encode(body.len().try_into().unwrap()), body].concat()
}

/// The bytes after the length at the start of `bytes`.
fn without_length(bytes: &[u8]) -> &[u8] {
    &bytes[VariableByteInteger::decode(bytes).unwrap().1..]
}

fn publish(topic: &str, packet_id: Option<u16>, payload: &[u8], properties: Vec<Property>) -> MqttPacket {
    let topic_name = topic.to_owned();
    let payload = payload.to_vec();
    let qos = u8::from(packet_id.is_some());
    let (dup, retain) = (false, false);
    MqttPacket::Publish5(v5::publish::MqttPublish { topic_name, qos, dup, retain, packet_id, payload, properties })
}

fn ack(kind: AckType, packet_id: u16, code: u8, properties: Vec<Property>) -> MqttPacket {
    match kind {
        AckType::PubAck => MqttPacket::PubAck5(v5::puback::MqttPubAck::new(packet_id, code, properties)),
        AckType::PubRec => MqttPacket::PubRec5(v5::pubrec::MqttPubRec::new(packet_id, code, properties)),
        AckType::PubRel => MqttPacket::PubRel5(v5::pubrel::MqttPubRel::new(packet_id, code, properties)),
        AckType::PubComp => MqttPacket::PubComp5(v5::pubcomp::MqttPubComp::new(packet_id, code, properties)),
    }
}

/// The value of the first property of a kind.
macro_rules! property {
    ($properties:expr, $kind:ident) => {
        $properties.iter().find_map(|property| match property {
            Property::$kind(value) => Some(*value),
            _ => None,
        })
    };
}

fn expected_properties(properties: &[Property]) -> MessageProperties {
    let is_copied =
        |property: &&Property| !matches!(property, Property::MessageExpiryInterval(_) | Property::TopicAlias(_));
    let encoded = encode_properities_hdr(&properties.iter().filter(is_copied).cloned().collect()).unwrap();
    let expiry_seconds = property!(properties, MessageExpiryInterval);
    MessageProperties { expiry_seconds, encoded: without_length(&encoded).to_vec() }
}

/// The result that the decoder must return for a packet of either version.
fn expected_packet(packet: &MqttPacket, max_payload_bytes: usize) -> ClientPacket {
    use MqttPacket::*;
    let ack = |kind, packet_id, code: u8| ClientPacket::Ack(PacketAck { kind, packet_id, is_error: code >= 0x80 });
    let payload = |payload: Vec<u8>| Some(payload).filter(|payload| payload.len() <= max_payload_bytes);
    match packet.clone() {
        Publish5(packet) => ClientPacket::Publish(IncomingPublication {
            topic: packet.topic_name,
            payload: payload(packet.payload),
            packet_id: packet.packet_id,
            qos: packet.qos,
            retained: packet.retain,
            is_duplicate: packet.dup,
            properties: expected_properties(&packet.properties),
        }),
        Publish3(packet) => ClientPacket::Publish(IncomingPublication {
            topic: packet.topic_name,
            payload: payload(packet.payload),
            packet_id: packet.message_id,
            qos: packet.qos,
            retained: packet.retain,
            is_duplicate: packet.dup,
            properties: MessageProperties::default(),
        }),
        PubAck5(packet) => ack(AckType::PubAck, packet.packet_id, packet.reason_code),
        PubRec5(packet) => ack(AckType::PubRec, packet.packet_id, packet.reason_code),
        PubRel5(packet) => ack(AckType::PubRel, packet.packet_id, packet.reason_code),
        PubComp5(packet) => ack(AckType::PubComp, packet.packet_id, packet.reason_code),
        PubAck3(packet) => ack(AckType::PubAck, packet.message_id, 0),
        PubRec3(packet) => ack(AckType::PubRec, packet.message_id, 0),
        PubRel3(packet) => ack(AckType::PubRel, packet.message_id, 0),
        PubComp3(packet) => ack(AckType::PubComp, packet.message_id, 0),
        Subscribe5(packet) => {
            let identifier = property!(packet.properties, SubscriptionIdentifier);
            let handlings = [RetainHandling::Always, RetainHandling::IfNew, RetainHandling::Never];
            let request = |entry: v5::subscribe::TopicSubscription| {
                let qos = entry.qos;
                let no_local = entry.no_local;
                let retain_as_published = entry.retain_as_published;
                SubscribeRequest {
                    filter: entry.topic_filter,
                    options: SubscriptionOptions { qos, no_local, retain_as_published, identifier },
                    retain_handling: handlings[usize::from(entry.retain_handling)],
                }
            };
            let requests = packet.subscriptions.into_iter().map(request).collect();
            ClientPacket::Subscribe { packet_id: packet.packet_id, requests }
        }
        Subscribe3(packet) => {
            let request = |entry: v3::subscribe::SubscriptionTopic| SubscribeRequest {
                filter: entry.topic_filter,
                options: SubscriptionOptions { qos: entry.qos, ..SubscriptionOptions::default() },
                retain_handling: RetainHandling::Always,
            };
            let requests = packet.subscriptions.into_iter().map(request).collect();
            ClientPacket::Subscribe { packet_id: packet.message_id, requests }
        }
        Unsubscribe5(packet) => {
            ClientPacket::Unsubscribe { packet_id: packet.packet_id, filters: packet.topic_filters }
        }
        Unsubscribe3(packet) => {
            ClientPacket::Unsubscribe { packet_id: packet.message_id, filters: packet.topic_filters }
        }
        PingReq5(_) | PingReq3(_) => ClientPacket::Ping,
        Disconnect5(packet) => ClientPacket::Disconnect {
            publishes_will: packet.reason_code != 0,
            session_expiry_seconds: property!(packet.properties, SessionExpiryInterval),
        },
        Disconnect3(_) => ClientPacket::Disconnect { publishes_will: false, session_expiry_seconds: None },
        other => panic!("clients do not send {other:?}"),
    }
}

// Strategies. They avoid regular expressions, which are slow in debug builds.

fn version() -> impl Strategy<Value = ProtocolVersion> {
    select(&[V3_1, V3_1_1, V5, V5][..])
}

fn text() -> impl Strategy<Value = String> {
    vec(select(&['a', 'Z', '0', ' ', '/', 'ä', '€', '😀'][..]), 0..10).prop_map(String::from_iter)
}

fn topic() -> impl Strategy<Value = String> {
    text().prop_map(|text| text + "t")
}

fn recurring_topic() -> impl Strategy<Value = String> {
    select(&["a", "hall/temp", "ä/€"][..]).prop_map(String::from)
}

fn filter() -> impl Strategy<Value = String> {
    (select(&["", "+/", "$share/group/"][..]), topic(), select(&["", "/+", "/#", "/+/#"][..]))
        .prop_map(|(start, topic, end)| format!("{start}{topic}{end}"))
}

/// Bytes on both sides of 128, where a length needs a second byte.
fn binary() -> impl Strategy<Value = Vec<u8>> {
    (0..200u8, any::<u8>()).prop_map(|(length, first)| (0..length).map(|index| index.wrapping_add(first)).collect())
}

/// Identifiers of all four encoded lengths.
fn subscription_id() -> impl Strategy<Value = u32> {
    (1..1u32 << 28, 0..28u32).prop_map(|(id, shift)| (id >> shift).max(1))
}

/// Some of `kinds` and some user properties, in any order.
fn properties(kinds: Vec<BoxedStrategy<Property>>) -> impl Strategy<Value = Vec<Property>> {
    let user_property = (text(), text()).prop_map(|(name, value)| Property::UserProperty(name, value));
    (kinds.into_iter().map(option::of).collect::<Vec<_>>(), vec(user_property, 0..3))
        .prop_map(|(some, user)| some.into_iter().flatten().chain(user).collect::<Vec<_>>())
        .prop_shuffle()
}

fn message_properties() -> impl Strategy<Value = Vec<Property>> {
    properties(vec![
        (0..2u8).prop_map(Property::PayloadFormatIndicator).boxed(),
        any::<u32>().prop_map(Property::MessageExpiryInterval).boxed(),
        text().prop_map(Property::ContentType).boxed(),
        topic().prop_map(Property::ResponseTopic).boxed(),
        binary().prop_map(Property::CorrelationData).boxed(),
    ])
}

fn publication(topic: impl Strategy<Value = String>) -> impl Strategy<Value = v5::publish::MqttPublish> {
    (topic, 0..3u8, 1u16.., any::<[bool; 2]>(), binary(), message_properties()).prop_map(
        |(topic_name, qos, packet_id, [dup, retain], payload, properties)| {
            let (dup, packet_id) = (dup && qos > 0, (qos > 0).then_some(packet_id));
            v5::publish::MqttPublish { topic_name, qos, dup, retain, packet_id, payload, properties }
        },
    )
}

fn client_packet() -> impl Strategy<Value = MqttPacket> {
    let reason_string = || text().prop_map(Property::ReasonString).boxed();
    let acks = |kinds: &'static [AckType], codes: &'static [u8]| {
        (select(kinds), 1u16.., select(codes), properties(vec![reason_string()]))
            .prop_map(|(kind, packet_id, code, properties)| ack(kind, packet_id, code, properties))
    };
    let entry = (filter(), 0..3u8, any::<[bool; 2]>(), 0..3u8).prop_map(|(filter, qos, [no_local, keep], handling)| {
        let no_local = no_local && !filter.starts_with("$share/");
        v5::subscribe::TopicSubscription::new(filter, qos, no_local, keep, handling)
    });
    let identifier = subscription_id().prop_map(Property::SubscriptionIdentifier).boxed();
    let expiry = any::<u32>().prop_map(Property::SessionExpiryInterval).boxed();
    prop_oneof![
        4 => publication(topic()).prop_map(MqttPacket::Publish5),
        1 => acks(&[AckType::PubAck, AckType::PubRec], &[0, 0x10, 0x80, 0x83, 0x87, 0x90, 0x91, 0x97, 0x99]),
        1 => acks(&[AckType::PubRel, AckType::PubComp], &[0, 0x92]),
        2 => (1u16.., vec(entry, 1..4), properties(vec![identifier])).prop_map(|(id, entries, properties)| {
            MqttPacket::Subscribe5(v5::subscribe::MqttSubscribe::new(id, entries, properties))
        }),
        1 => (1u16.., vec(filter(), 1..4), properties(Vec::new())).prop_map(|(id, filters, properties)| {
            MqttPacket::Unsubscribe5(v5::unsubscribe::MqttUnsubscribe::new(id, filters, properties))
        }),
        1 => Just(MqttPacket::PingReq5(v5::pingreq::MqttPingReq::new())),
        1 => (select(&[0u8, 4, 0x80, 0x99][..]), properties(vec![expiry, reason_string()])).prop_map(
            |(code, properties)| MqttPacket::Disconnect5(v5::disconnect::MqttDisconnect::new(code, properties))
        ),
    ]
}

fn connect_packet() -> impl Strategy<Value = v5::connect::MqttConnect> {
    let will = (topic(), binary(), 0..3u8, any::<bool>(), any::<[Option<u32>; 2]>(), option::of(text())).prop_map(
        |(topic, payload, qos, retain, [delay, expiry], content_type)| {
            let mut will = v5::will::Will::new(topic, payload, qos, retain);
            will.properties.will_delay_interval = delay;
            will.properties.message_expiry_interval = expiry;
            will.properties.content_type = content_type;
            will
        },
    );
    let properties = properties(vec![
        any::<u32>().prop_map(Property::SessionExpiryInterval).boxed(),
        (1u16..).prop_map(Property::ReceiveMaximum).boxed(),
        (1u32..).prop_map(Property::MaximumPacketSize).boxed(),
        any::<u16>().prop_map(Property::TopicAliasMaximum).boxed(),
        (0..2u8).prop_map(Property::RequestResponseInformation).boxed(),
        (0..2u8).prop_map(Property::RequestProblemInformation).boxed(),
    ]);
    (text(), option::of(text()), option::of(binary()), option::of(will), any::<(u16, bool)>(), properties).prop_map(
        |(client_id, user, password, will, (keep_alive, clean_start), properties)| {
            v5::connect::MqttConnect::new(client_id, user, password, will, keep_alive, clean_start, properties)
        },
    )
}

// Decoding.

/// Decodes a byte stream that arrives in chunks of `chunk_size` bytes.
fn decode_in_chunks(
    stream: &[u8],
    version: ProtocolVersion,
    chunk_size: usize,
    max_payload_bytes: usize,
) -> Result<Vec<ClientPacket>, Reason> {
    let (mut decoder, mut buffer) = (PacketDecoder::new(version, max_payload_bytes), BytesMut::new());
    let mut packets = Vec::new();
    for chunk in stream.chunks(chunk_size) {
        buffer.extend_from_slice(chunk);
        while let Some(packet) = decoder.decode(&mut buffer)? {
            packets.push(packet);
        }
        assert!(buffer.len() < decoder.max_packet_bytes(), "an oversized payload is buffered");
    }
    assert!(buffer.is_empty(), "the decoder waits for more input");
    Ok(packets)
}

fn decode(bytes: &[u8], version: ProtocolVersion) -> Result<Option<ClientPacket>, Reason> {
    PacketDecoder::new(version, MAX_PAYLOAD_BYTES).decode(&mut BytesMut::from(bytes))
}

fn read_connect(bytes: &[u8]) -> Result<Option<ConnectPacket>, ConnectError> {
    connect::read(&mut BytesMut::from(bytes))
}

#[track_caller]
fn assert_reason(reason: &Reason, code: ReasonCode, text: &str) {
    assert!(reason.code == code && reason.text.contains(text), "expected {code:?} with {text:?}, not {reason:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn client_packets_are_decoded_in_any_chunks(
        version in version(),
        packets in vec(client_packet(), 1..6),
        chunk_size in 2..300usize,
        max_payload_bytes in 0..300usize,
    ) {
        let stream: Vec<u8> = packets.iter().flat_map(|packet| reference_encode(packet, version)).collect();
        let expected: Vec<_> =
            packets.into_iter().map(|packet| expected_packet(&convert(packet, version), max_payload_bytes)).collect();
        for chunk_size in [1, chunk_size, stream.len()] {
            prop_assert_eq!(&decode_in_chunks(&stream, version, chunk_size, max_payload_bytes).unwrap(), &expected);
        }
    }

    /// A shortened packet can be valid, for example with a shorter payload.
    #[test]
    fn shortened_packet_is_accepted_only_if_valid(version in version(), packet in client_packet()) {
        let bytes = reference_encode(&packet, version);
        let body = without_length(&bytes[1..]);
        for end in 0..body.len() {
            let shortened = frame(bytes[0], &body[..end]);
            match decode(&shortened, version) {
                Ok(decoded) => {
                    let expected = expected_packet(&reference_decode(&shortened, version), MAX_PAYLOAD_BYTES);
                    prop_assert_eq!(decoded, Some(expected));
                }
                Err(reason) => prop_assert!(matches!(reason.code, MalformedPacket | ProtocolError), "{:?}", reason),
            }
        }
    }

    #[test]
    fn corrupted_packet_is_accepted_or_rejected(
        version in version(),
        packet in client_packet(),
        first_byte in option::of(any::<u8>()),
        changes in vec((any::<Index>(), prop_oneof![0..0x2Bu8, any::<u8>()]), 1..4),
    ) {
        let bytes = reference_encode(&packet, version);
        let mut body = without_length(&bytes[1..]).to_vec();
        for (index, byte) in changes {
            match index.index(body.len() + 1) {
                index if index < body.len() => body[index] = byte,
                _ => body.push(byte),
            }
        }
        prop_assert_ne!(decode(&frame(first_byte.unwrap_or(bytes[0]), &body), version), Ok(None));
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(version in version(), bytes in vec(any::<u8>(), 0..200)) {
        let (mut decoder, mut buffer) = (PacketDecoder::new(version, 50), BytesMut::from(&bytes[..]));
        while let Ok(Some(_)) = decoder.decode(&mut buffer) {}
    }

    #[test]
    fn alias_stands_for_its_latest_topic(
        steps in vec((select(&[1u16, 2, 64][..]), option::of(topic()), 0..3usize), 1..12),
    ) {
        let (mut decoder, mut topics) = (PacketDecoder::new(V5, 1), HashMap::new());
        for (alias, topic, payload_bytes) in steps {
            // A refused payload must not undo the alias, because the client assumes that it is set.
            let payload = vec![0; payload_bytes];
            let sent = publish(topic.as_deref().unwrap_or(""), None, &payload, vec![Property::TopicAlias(alias)]);
            topics.extend(topic.map(|topic| (alias, topic)));
            let decoded = decoder.decode(&mut BytesMut::from(&reference_encode(&sent, V5)[..]));
            let Some(topic) = topics.get(&alias) else {
                assert_reason(&decoded.unwrap_err(), ProtocolError, "has not been set");
                break;
            };
            prop_assert_eq!(decoded, Ok(Some(expected_packet(&publish(topic, None, &payload, Vec::new()), 1))));
        }
    }

    #[test]
    fn valid_connect_is_parsed_once_complete(version in version(), sent in connect_packet()) {
        let bytes = reference_encode(&MqttPacket::Connect5(sent.clone()), version);
        for end in 0..bytes.len() {
            prop_assert!(read_connect(&bytes[..end]).unwrap().is_none());
        }
        let mut input = BytesMut::from(&[&bytes[..], PINGREQ].concat()[..]);
        let connect = connect::read(&mut input).unwrap().unwrap();
        prop_assert_eq!(&input[..], PINGREQ);
        prop_assert_eq!(
            (connect.client_id, connect.keep_alive_seconds, connect.clean_start, connect.is_bridge),
            (sent.client_id, sent.keep_alive, sent.clean_start, false)
        );
        prop_assert_eq!(connect.user, sent.username.filter(|user| !user.is_empty()));
        prop_assert_eq!(connect.password, sent.password.filter(|password| !password.is_empty()));

        let properties = if version == V5 { sent.properties } else { Vec::new() };
        let default_expiry = if version == V5 || sent.clean_start { 0 } else { u32::MAX };
        let expiry = property!(properties, SessionExpiryInterval).unwrap_or(default_expiry);
        prop_assert_eq!(connect.session_expiry_seconds, expiry);
        let capabilities = ClientCapabilities {
            version,
            receive_maximum: property!(properties, ReceiveMaximum).unwrap_or(u16::MAX),
            max_packet_bytes: property!(properties, MaximumPacketSize).unwrap_or(u32::MAX),
            topic_alias_maximum: property!(properties, TopicAliasMaximum).unwrap_or(0),
            accepts_reason_strings: property!(properties, RequestProblemInformation) != Some(0),
        };
        prop_assert_eq!(connect.capabilities, capabilities);

        let will = sent.will.map(|will| {
            let properties = if version == V5 { will.properties } else { v5::will::WillProperties::new() };
            let expiry = properties.message_expiry_interval.map(Property::MessageExpiryInterval);
            let content_type = properties.content_type.map(Property::ContentType);
            let forwarded: Vec<_> = expiry.into_iter().chain(content_type).collect();
            let publication = IncomingPublication {
                topic: will.will_topic,
                payload: Some(will.will_message),
                packet_id: None,
                qos: will.will_qos,
                retained: will.will_retain,
                is_duplicate: false,
                properties: expected_properties(&forwarded),
            };
            LastWill { publication, delay_seconds: properties.will_delay_interval.unwrap_or(0) }
        });
        prop_assert_eq!(connect.will, will);
    }

    /// MQTT 3.1 is left out, because it allows a CONNECT to end before the credentials.
    #[test]
    fn shortened_connect_is_rejected(version in select(&[V3_1_1, V5][..]), sent in connect_packet()) {
        let bytes = reference_encode(&MqttPacket::Connect5(sent), version);
        let body = without_length(&bytes[1..]);
        for end in 0..body.len() {
            assert_reason(&read_connect(&frame(0x10, &body[..end])).unwrap_err().reason, MalformedPacket, "too short");
        }
    }

    #[test]
    fn complete_connect_is_accepted_or_rejected(
        level in 4..6u8,
        rest in vec(prop_oneof![0..3u8, any::<u8>()], 0..40),
    ) {
        let packet = frame(0x10, &[&b"\x00\x04MQTT"[..], &[level], &rest].concat());
        prop_assert!(!matches!(read_connect(&packet), Ok(None)));
    }
}

#[test]
fn invalid_packets_are_rejected_with_their_reason() {
    let check = |version, first_byte: u8, body: &[u8], code, text: &str| {
        assert_reason(&decode(&frame(first_byte, body), version).expect_err(text), code, text);
    };
    for version in [V3_1_1, V5] {
        check(version, 0x00, b"", MalformedPacket, "invalid first byte");
        check(version, 0x10, b"", ProtocolError, "unexpected CONNECT");
        check(version, 0xD0, b"", ProtocolError, "unexpected PINGRESP");
        check(version, 0xC0, b"\0", MalformedPacket, "after its last field");
        check(version, 0x40, b"\0\0", ProtocolError, "packet id 0");
        check(version, 0x41, b"\0\x07", MalformedPacket, "invalid first byte");
        check(version, 0x60, b"\0\x07", MalformedPacket, "invalid first byte");
        check(version, 0x32, b"\0\x01a\0\0\0", ProtocolError, "packet id 0");
        check(version, 0x36, b"\0\x01a\0\x01\0", MalformedPacket, "QoS 3");
        check(version, 0x38, b"\0\x01a\0", MalformedPacket, "DUP");
        check(version, 0x30, b"\0\0\0", ProtocolError, "is empty");
        check(version, 0x30, b"\0\x01#\0", TopicNameInvalid, "wildcard");
        check(version, 0x30, b"\0\x01\0\0", MalformedPacket, "NUL");
        check(version, 0x30, b"\0\x03\xed\xa0\x80\0", MalformedPacket, "not UTF-8");
    }
    check(V3_1_1, 0x40, b"\0\x07\0", MalformedPacket, "after its last field");
    check(V3_1_1, 0xE0, b"\0", MalformedPacket, "after its last field");
    check(V3_1_1, 0x82, b"\0\x01", ProtocolError, "no topic filter");
    check(V3_1_1, 0x82, b"\0\x01\0\0\0", MalformedPacket, "filter is empty");
    check(V3_1_1, 0x82, b"\0\x01\0\x01a\x04", MalformedPacket, "reserved flag");
    check(V3_1_1, 0x82, b"\0\x01\0\x02a+\0", MalformedPacket, "whole level");
    check(V3_1_1, 0xA2, b"\0\x01\0\x03#/a", MalformedPacket, "whole last level");

    check(V5, 0xF0, b"", ProtocolError, "unexpected AUTH");
    check(V5, 0x40, b"\0\x07\x92", ProtocolError, "code 0x92");
    check(V5, 0x62, b"\0\x07\x10", ProtocolError, "code 0x10");
    check(V5, 0xE0, b"\x01", ProtocolError, "code 0x01");
    check(V5, 0x82, b"\0\x01\0\0\x01a\x03", ProtocolError, "QoS 3");
    check(V5, 0x82, b"\0\x01\0\0\x01a\x30", ProtocolError, "retain handling 3");
    check(V5, 0x82, b"\0\x01\0\0\x01a\x40", MalformedPacket, "reserved flag");
    check(V5, 0x82, b"\0\x01\0\0\x0a$share/g/a\x04", ProtocolError, "No Local");
    check(V5, 0x82, b"\0\x01\x02\x0b\0\0\x01a\0", ProtocolError, "identifier is 0");
    check(V5, 0x30, b"\0\x01a\x80\0", MalformedPacket, "shortest encoding");
    check(V5, 0x30, b"\0\x01a\x81\x80\x04", PacketTooLarge, "65537 bytes of properties");
    let check_properties = |properties: &[u8], code, text: &str| {
        check(V5, 0x30, &[&b"\0\x01a"[..], &frame(0, properties)[1..]].concat(), code, text);
    };
    check_properties(b"\x01\x02", ProtocolError, "must be 0 or 1");
    check_properties(b"\x01\0\x01\0", ProtocolError, "repeats the property 0x01");
    check_properties(b"\x11\0\0\0\0", MalformedPacket, "cannot have the property 0x11");
    check_properties(b"\xff", MalformedPacket, "cannot have the property 0xff");
    check_properties(b"\x0b\x01", ProtocolError, "subscription identifier");
    check_properties(b"\x08\0\x01+", ProtocolError, "response topic");
    check_properties(b"\x26\0\x01a\0\x01\x07", MalformedPacket, "control character");
    check_properties(b"\x23\0\0", TopicAliasInvalid, "alias 0");
    check_properties(b"\x23\0\x41", TopicAliasInvalid, "alias 65");
}

#[test]
fn mqtt_3_1_ignores_unused_flags() {
    for (first_byte, normal, body) in
        [(0x38, 0x30, &b"\0\x01a"[..]), (0x6A, 0x62, b"\0\x07"), (0x88, 0x82, b"\0\x07\0\x01a\0"), (0xC1, 0xC0, b"")]
    {
        let expected = decode(&frame(normal, body), V3_1_1).unwrap();
        assert_eq!(decode(&frame(first_byte, body), V3_1), Ok(expected));
        assert!(decode(&frame(first_byte, body), V3_1_1).is_err());
    }
}

#[test]
fn oversized_payload_is_skipped() {
    const LIMIT: usize = 16_000;
    // MQTT 3 has no maximum packet size, so its last payload is skipped while it arrives.
    for (version, largest) in [(V3_1_1, 400_000), (V5, 20_000)] {
        let packets = [(LIMIT + 1, Some(7)), (LIMIT, Some(8)), (largest, None), (1, Some(9))]
            .map(|(length, packet_id)| publish("s/us", packet_id, &vec![b'x'; length], Vec::new()));
        let stream: Vec<u8> = packets.iter().flat_map(|packet| reference_encode(packet, version)).collect();
        let expected = packets.each_ref().map(|packet| expected_packet(packet, LIMIT));
        for chunk_size in [7, 5_000, stream.len()] {
            assert_eq!(decode_in_chunks(&stream, version, chunk_size, LIMIT).unwrap(), expected);
        }
    }
}

#[test]
fn oversized_packets_are_rejected_from_the_header() {
    let header = |first_byte: u8, length: usize| frame(first_byte, &vec![0; length])[..4].to_vec();
    let max_publish_length = PacketDecoder::new(V5, MAX_PAYLOAD_BYTES).max_packet_bytes() - 4;
    for (version, first_byte, max_length) in
        [(V3_1_1, 0x82, 65_536), (V5, 0x82, 65_536), (V5, 0x30, max_publish_length)]
    {
        assert_eq!(decode(&header(first_byte, max_length), version), Ok(None));
        assert_reason(&decode(&header(first_byte, max_length + 1), version).unwrap_err(), PacketTooLarge, "too long");
    }
    assert_reason(&decode(b"\x30\xff\xff\xff\xff", V3_1_1).unwrap_err(), MalformedPacket, "more than four bytes");
    assert!(read_connect(&header(0x10, 81_920)).unwrap().is_none());
    assert_reason(&read_connect(&header(0x10, 81_921)).unwrap_err().reason, MalformedPacket, "81921 bytes");
}

#[test]
fn harmless_deviations_in_connect_are_accepted() {
    let parse = |body: &[u8]| read_connect(&frame(0x10, body)).unwrap().unwrap();
    assert!(parse(b"\0\x04MQTT\x84\x02\0\0\0\x01c").is_bridge);
    // The flags of a will without the will, and a will without a topic.
    assert_eq!(parse(b"\0\x04MQTT\x04\x2a\0\0\0\x01c").will, None);
    assert_eq!(parse(b"\0\x04MQTT\x04\x06\0\0\0\x01c\0\0\0\0").will, None);
    // A password without a user name, and in MQTT 3.1 both flags without their fields.
    assert_eq!(parse(b"\0\x04MQTT\x04\x42\0\0\0\x01c\0\x01p").password, Some(b"p".to_vec()));
    assert_eq!(parse(b"\0\x06MQIsdp\x03\xc2\0\0\0\x01c").user, None);
}

#[test]
fn invalid_connect_is_refused_in_the_version_of_the_client() {
    let check = |body: &[u8], version, code, text: &str| {
        let error = read_connect(&frame(0x10, body)).expect_err(text);
        assert_eq!(error.version, version, "{text}");
        assert_reason(&error.reason, code, text);
    };
    check(b"\0\x04MQTT\x06\x02\0\0\0\0", V3_1_1, UnsupportedProtocolVersion, "level 6");
    check(b"\0\x04MQTT\x04\x03\0\0\0\0", V3_1_1, MalformedPacket, "reserved flag");
    check(b"\0\x04MQTT\x04\x02\0\0\0\0\0", V3_1_1, MalformedPacket, "more than its flags announce");
    check(b"\0\x04MQTT\x04\x1e\0\0\0\0\0\x01w\0\0", V3_1_1, MalformedPacket, "QoS 3");
    check(b"\0\x04MQTT\x05\x06\0\0\0\0\0\0\0\x01#\0\0", V5, TopicNameInvalid, "wildcard");
    check(b"\0\x04MQTT\x05\x22\0\0\0\0\0", V5, MalformedPacket, "but no will");
    check(b"\0\x04MQTT\x05\x02\0\0\x03\x21\0\0\0\0", V5, ProtocolError, "receive maximum is 0");
    check(b"\0\x04MQTT\x05\x02\0\0\x05\x27\0\0\0\0\0\0", V5, ProtocolError, "packet size is 0");
    check(b"\0\x04MQTT\x05\x02\0\0\x04\x15\0\x01m\0\0", V5, BadAuthenticationMethod, "not supported");
    check(b"\0\x04MQTT\x05\x02\0\0\x04\x16\0\x01d\0\0", V5, ProtocolError, "no method");
    for (start, text) in [(&b"\x16\x03\x01"[..], "TLS"), (b"GET /", "HTTP"), (PINGREQ, "not a CONNECT")] {
        assert_reason(&read_connect(start).unwrap_err().reason, MalformedPacket, text);
    }
}

// Encoding.

fn written(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut out);
    out
}

/// Groups properties by kind. Only the order within a kind is significant.
fn grouped(mut properties: Vec<Property>) -> Vec<Property> {
    properties.sort_by_cached_key(|property| format!("{property:?}").split('(').next().map(str::to_owned));
    properties
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn publications_arrive_unchanged_within_the_limits_of_the_client(
        version in version(),
        messages in vec((publication(recurring_topic()), vec(subscription_id(), 0..3)), 1..6),
        // The client's limit is near the size of one message, with or without the three bytes of an alias.
        size_limit in option::of((any::<Index>(), 0..6usize)),
        topic_alias_maximum in 0..4u16,
    ) {
        let with_ids = |(message, ids): &(v5::publish::MqttPublish, Vec<u32>)| {
            let ids = ids.iter().copied().map(Property::SubscriptionIdentifier);
            let properties = grouped(message.properties.iter().cloned().chain(ids).collect());
            MqttPacket::Publish5(v5::publish::MqttPublish { properties, ..message.clone() })
        };
        let expected: Vec<_> = messages.iter().map(with_ids).collect();
        let size = |packet: &MqttPacket| reference_encode(packet, version).len();
        let (mut client, mut aliases) = (ClientCapabilities::of(version), HashMap::new());
        if version == V5 {
            client.topic_alias_maximum = topic_alias_maximum;
            if let Some((index, slack)) = size_limit {
                client.max_packet_bytes = (size(index.get(&expected)) + slack - 1).try_into().unwrap();
            }
        }
        let (mut encoder, max_bytes) = (PacketEncoder::new(client), client.max_packet_bytes as usize);
        for ((message, ids), expected) in messages.iter().zip(expected) {
            let (properties, mut out) = (expected_properties(&message.properties), Vec::new());
            let publish = Publish {
                topic: &message.topic_name,
                payload: &message.payload,
                qos: message.qos,
                packet_id: message.packet_id.unwrap_or(1),
                retain: message.retain,
                is_duplicate: message.dup,
                expiry_seconds: properties.expiry_seconds,
                subscription_ids: ids,
                properties: &properties.encoded,
            };
            if encoder.put_publish(&mut out, &publish).is_err() {
                prop_assert!(out.is_empty() && size(&expected) > max_bytes);
                continue;
            }
            prop_assert!(out.len() <= max_bytes);
            let mut received = reference_decode(&out, version);
            if let MqttPacket::Publish5(received) = &mut received {
                if let Some(alias) = property!(received.properties, TopicAlias) {
                    prop_assert!(alias <= topic_alias_maximum);
                    if !received.topic_name.is_empty() {
                        aliases.insert(alias, received.topic_name.clone());
                    }
                    received.topic_name.clone_from(&aliases[&alias]);
                    received.properties.retain(|property| !matches!(property, Property::TopicAlias(_)));
                }
                received.properties = grouped(received.properties.clone());
            }
            prop_assert_eq!(received, convert(expected, version));
        }
    }

    #[test]
    fn reason_string_is_sent_if_the_client_can_receive_it(
        version in version(),
        max_packet_bytes in 16..60u32,
        accepts_reason_strings: bool,
        packet_id in 1u16..,
        text in topic(),
        granted in vec(option::of(0..3u8), 1..8),
    ) {
        let client = ClientCapabilities { max_packet_bytes, accepts_reason_strings, ..ClientCapabilities::of(version) };
        let (encoder, reason) = (PacketEncoder::new(client), Reason::new(ReasonCode::NotAuthorized, text.clone()));
        let check = |bytes: Vec<u8>, may_explain: bool, packet: &dyn Fn(Vec<Property>) -> MqttPacket| {
            let explained = packet(vec![Property::ReasonString(text.clone())]);
            let fits = reference_encode(&explained, version).len() <= max_packet_bytes as usize;
            let expected = if may_explain && fits { explained } else { packet(Vec::new()) };
            assert_eq!(reference_decode(&bytes, version), convert(expected, version));
            assert!(bytes.len() <= max_packet_bytes as usize);
        };
        for (kind, code) in [
            (AckType::PubAck, Success),
            (AckType::PubAck, ReasonCode::QuotaExceeded),
            (AckType::PubRec, ReasonCode::NoMatchingSubscribers),
            (AckType::PubRel, Success),
            (AckType::PubComp, ReasonCode::PacketIdNotFound),
        ] {
            let bytes = written(|out| encoder.put_ack(out, kind, packet_id, code, &text));
            check(bytes, accepts_reason_strings && code != Success, &|list| ack(kind, packet_id, code as u8, list));
        }

        let results: Vec<_> = granted.iter().map(|qos| qos.ok_or_else(|| reason.clone())).collect();
        let codes: Vec<_> = granted.iter().map(|qos| qos.unwrap_or(0x87)).collect();
        let suback = |list| MqttPacket::SubAck5(v5::suback::MqttSubAck::new(packet_id, codes.clone(), list));
        let may_explain = accepts_reason_strings && granted.contains(&None);
        check(written(|out| encoder.put_suback(out, packet_id, &results)), may_explain, &suback);

        let existed: Vec<_> = granted.iter().map(Option::is_some).collect();
        let codes: Vec<_> = existed.iter().map(|existed| if *existed { 0 } else { 0x11 }).collect();
        let unsuback = |list| MqttPacket::UnsubAck5(v5::unsuback::MqttUnsubAck::new(packet_id, codes.clone(), list));
        check(written(|out| encoder.put_unsuback(out, packet_id, &existed)), false, &unsuback);
        check(written(put_pingresp), false, &|_| MqttPacket::PingResp5(v5::pingresp::MqttPingResp::new()));

        // A client cannot decline the reason strings of CONNACK and DISCONNECT.
        let connack = |list: Vec<Property>| {
            let code = if version == V5 { 0x87 } else { 5 };
            MqttPacket::ConnAck5(v5::connack::MqttConnAck::new(false, code, (!list.is_empty()).then_some(list)))
        };
        check(written(|out| encoder.put_refusal(out, &reason)), true, &connack);
        let disconnect = written(|out| encoder.put_disconnect(out, &reason));
        if version == V5 {
            check(disconnect, true, &|list| MqttPacket::Disconnect5(v5::disconnect::MqttDisconnect::new(0x87, list)));
        } else {
            prop_assert!(disconnect.is_empty());
        }
    }

    #[test]
    fn connack_announces_the_limits_of_the_server(
        version in version(),
        (session_present, has_ordinary_topics) in any::<(bool, bool)>(),
        (session_expiry_seconds, keep_alive_seconds) in any::<(Option<u32>, Option<u16>)>(),
        client_id in option::of(topic()),
        (receive_maximum, max_packet_bytes) in (1u16.., 1u32..),
    ) {
        let connack = ConnAck {
            session_present,
            session_expiry_seconds,
            keep_alive_seconds,
            assigned_client_id: client_id.as_deref(),
            receive_maximum,
            max_packet_bytes: max_packet_bytes as usize,
            has_ordinary_topics,
        };
        let encoder = PacketEncoder::new(ClientCapabilities::of(version));
        let mut received = reference_decode(&written(|out| encoder.put_connack(out, &connack)), version);
        if let MqttPacket::ConnAck5(received) = &mut received {
            received.properties = received.properties.take().map(grouped);
        }
        let properties = [
            session_expiry_seconds.map(Property::SessionExpiryInterval),
            keep_alive_seconds.map(Property::ServerKeepAlive),
            client_id.map(Property::AssignedClientIdentifier),
            Some(Property::ReceiveMaximum(receive_maximum)),
            Some(Property::MaximumPacketSize(max_packet_bytes)),
            Some(Property::TopicAliasMaximum(64)),
            (!has_ordinary_topics).then_some(Property::WildcardSubscriptionAvailable(0)),
            (!has_ordinary_topics).then_some(Property::SharedSubscriptionAvailable(0)),
        ];
        let properties = Some(grouped(properties.into_iter().flatten().collect()));
        let expected = MqttPacket::ConnAck5(v5::connack::MqttConnAck::new(session_present, 0, properties));
        prop_assert_eq!(received, convert(expected, version));
    }
}

#[test]
fn lengths_are_encoded_at_each_boundary() {
    // The topic takes 7 bytes of the remaining length.
    for length in [7, 127, 128, 16_383, 16_384, 2_097_151, 2_097_152] {
        let (payload, retain) = (vec![b'x'; length - 7], length % 2 == 0);
        let reference = v3::publish::MqttPublish::new("/tt/s".into(), 0, payload.clone(), None, retain, false);
        let reference = MqttPacket::Publish3(reference).to_bytes().unwrap();
        assert!(publish_packet("/tt/s", &payload, retain)[..] == reference[..], "{length}");
    }
}

#[test]
fn first_64_short_topics_get_an_alias() {
    let mut encoder = PacketEncoder::new(ClientCapabilities { topic_alias_maximum: 100, ..ClientCapabilities::of(V5) });
    let mut check = |topic: &str, sent_topic: &str, alias: Option<u16>| {
        let bytes = written(|out| encoder.put_publish(out, &Publish { topic, ..Publish::default() }).unwrap());
        let properties = alias.map(Property::TopicAlias).into_iter().collect();
        assert_eq!(reference_decode(&bytes, V5), publish(sent_topic, None, b"", properties));
    };
    check(&"t".repeat(257), &"t".repeat(257), None);
    for number in 1..=65 {
        let (topic, alias) = (format!("{number:0256}"), (number <= 64).then_some(number));
        check(&topic, &topic, alias);
        check(&topic, if alias.is_some() { "" } else { &topic }, alias);
    }
}

#[test]
fn reason_string_is_short_and_printable() {
    let reason = Reason::new(ProtocolError, format!("\0\n\u{ffff}{}", "€".repeat(30_000)));
    let bytes = written(|out| PacketEncoder::new(ClientCapabilities::of(V5)).put_disconnect(out, &reason));
    let text = "\u{fffd}".repeat(3) + &"€".repeat(997);
    let expected = v5::disconnect::MqttDisconnect::new(0x82, vec![Property::ReasonString(text)]);
    assert_eq!(reference_decode(&bytes, V5), MqttPacket::Disconnect5(expected));
}

#[test]
fn mqtt_3_refusals_have_their_return_codes() {
    let encoder = PacketEncoder::new(ClientCapabilities::of(V3_1_1));
    for (code, expected) in [
        (UnsupportedProtocolVersion, &b"\x20\x02\0\x01"[..]),
        (ReasonCode::ClientIdNotValid, b"\x20\x02\0\x02"),
        (ReasonCode::QuotaExceeded, b"\x20\x02\0\x03"),
        (ReasonCode::BadUserNameOrPassword, b"\x20\x02\0\x04"),
        (MalformedPacket, b""),
    ] {
        assert_eq!(written(|out| encoder.put_refusal(out, &Reason::new(code, "text"))), expected);
    }
}

#[test]
fn the_shortcut_for_pubacks_leaves_all_other_bytes_to_the_decoder() {
    let mut decoder = PacketDecoder::new(ProtocolVersion::V3_1, 16);
    let puback = [0x40, 2, 1, 7];
    let mut buffer = BytesMut::from(&puback.repeat(2)[..]);
    for ack in decoder.plain_pubacks(&buffer.clone()) {
        assert_eq!(decoder.decode(&mut buffer), Ok(Some(ClientPacket::Ack(ack))));
    }
    assert!(buffer.is_empty());
    for other in [&puback[..3], &[0x40, 2, 0, 0], &[0x40, 3, 1, 7, 0x80], &[0x50, 2, 1, 7], &[0x42, 2, 1, 7]] {
        assert_eq!(decoder.plain_pubacks(&[&puback, other].concat()).len(), 1, "{other:?}");
    }

    // The rest of an oversized payload can look like a PUBACK.
    buffer.extend_from_slice(&[0x30, 0xFF, 0xFF, 0x7F, 0, 1, b't']);
    buffer.resize(decoder.max_packet_bytes(), 0);
    assert!(matches!(decoder.decode(&mut buffer), Ok(Some(ClientPacket::Publish(_)))));
    buffer.extend_from_slice(&puback);
    assert_eq!(decoder.plain_pubacks(&buffer).len(), 0);
}
