//! Checks the MQTT codec in all three protocol versions: a byte stream decodes to the same packets however it is split
//! into chunks, and a decoded message reaches a subscriber unchanged and within the subscriber's size limit.
//!
//! The first byte of the input selects the version, or that the stream starts with a CONNECT. The rest is the stream.
#![no_main]

use bytes::BytesMut;
use libfuzzer_sys::fuzz_target;

#[allow(dead_code, unused_imports, reason = "the fuzz target uses only part of the module")]
#[path = "../crates/server/src/mqtt/codec/mod.rs"]
mod codec;

use codec::connect::{self, ClientCapabilities, ConnectError, ConnectPacket};
use codec::decode::{ClientPacket, MAX_PUBLISH_HEADER_BYTES, PacketDecoder};
use codec::encode::{PacketEncoder, Publish};
use codec::{IncomingPublication, MessageProperties, ProtocolVersion, Reason};

const MAX_PAYLOAD_BYTES: usize = 50;
/// `None` leaves the choice to the CONNECT.
const VERSIONS: [Option<ProtocolVersion>; 4] =
    [Some(ProtocolVersion::V3_1), Some(ProtocolVersion::V3_1_1), Some(ProtocolVersion::V5), None];
/// From this first byte on, filler is inserted into the stream. Inputs are too short to reach the size limits.
const FIRST_PADDED_MODE: u8 = 0xFC;
/// The size of a DISCONNECT without a reason string.
const MIN_DISCONNECT_BYTES: usize = 4;

/// Everything that the server reads from one stream.
#[derive(Debug, Default)]
struct DecodedStream {
    connect: Option<Result<ConnectPacket, ConnectError>>,
    packets: Vec<ClientPacket>,
    violation: Option<Reason>,
}

fn decode_in_chunks(stream: &[u8], version: Option<ProtocolVersion>, chunk_size: usize) -> DecodedStream {
    let new_decoder = |version| PacketDecoder::new(version, MAX_PAYLOAD_BYTES);
    let mut decoder = version.map(new_decoder);
    let mut buffer = BytesMut::new();
    let mut decoded = DecodedStream::default();
    for chunk in stream.chunks(chunk_size) {
        buffer.extend_from_slice(chunk);
        if decoder.is_none() {
            decoded.connect = connect::read(&mut buffer).transpose();
            match &decoded.connect {
                Some(Ok(connect)) => decoder = Some(new_decoder(connect.capabilities.version)),
                Some(Err(_)) => break,
                None => {}
            }
        }
        let Some(decoder) = &mut decoder else { continue };
        while let Some(result) = decoder.decode(&mut buffer).transpose() {
            match result {
                Ok(packet) => decoded.packets.push(packet),
                Err(reason) => return DecodedStream { violation: Some(reason), ..decoded },
            }
        }
        assert!(buffer.len() < decoder.max_packet_bytes(), "an oversized payload is buffered");
    }
    decoded
}

/// Sends the stream's messages and its error back to the client. Our decoder stands in for the client's.
fn check_encoding(decoded: &DecodedStream, client: ClientCapabilities, will: Option<&IncomingPublication>) {
    let (mut encoder, mut decoder) = (PacketEncoder::new(client), PacketDecoder::new(client.version, 1 << 20));
    let max_packet_bytes = client.max_packet_bytes as usize;
    let published = decoded.packets.iter().filter_map(|packet| match packet {
        ClientPacket::Publish(message) => Some(message),
        _ => None,
    });
    // An alias could take the longest properties over the decoder's limit.
    for message in published.chain(will).filter(|message| message.properties.encoded.len() < 65_000) {
        let MessageProperties { expiry_seconds, encoded } = &message.properties;
        let publish = Publish {
            topic: &message.topic,
            payload: message.payload.as_deref().unwrap_or_default(),
            qos: message.qos,
            packet_id: message.packet_id.unwrap_or(1),
            retain: message.retained,
            is_duplicate: message.is_duplicate,
            expiry_seconds: *expiry_seconds,
            properties: encoded,
            ..Publish::default()
        };
        let mut out = Vec::new();
        if encoder.put_publish(&mut out, &publish).is_err() {
            assert!(out.is_empty());
            continue;
        }
        assert!(out.len() <= max_packet_bytes);
        let (payload, packet_id) = (Some(publish.payload.to_vec()), (publish.qos > 0).then_some(publish.packet_id));
        let expected = ClientPacket::Publish(IncomingPublication { payload, packet_id, ..message.clone() });
        let mut buffer = BytesMut::from(&out[..]);
        assert_eq!((decoder.decode(&mut buffer), buffer.len()), (Ok(Some(expected)), 0));
    }
    if let Some(reason) = decoded.violation.as_ref().filter(|_| encoder.is_v5()) {
        let mut out = Vec::new();
        encoder.put_disconnect(&mut out, reason);
        assert!(out.len() <= max_packet_bytes);
        let is_sent =
            matches!(decoder.decode(&mut BytesMut::from(&out[..])), Ok(Some(ClientPacket::Disconnect { .. })));
        assert_eq!(is_sent, max_packet_bytes >= MIN_DISCONNECT_BYTES);
    }
}

fuzz_target!(|input: &[u8]| {
    let Some((&mode, stream)) = input.split_first() else { return };
    let version = VERSIONS[usize::from(mode) % VERSIONS.len()];
    let (stream, chunk_sizes) = if mode < FIRST_PADDED_MODE {
        (stream.to_vec(), [1, 3])
    } else {
        let (start, end) = stream.split_at(stream.len() / 2);
        ([start, &vec![b'x'; MAX_PUBLISH_HEADER_BYTES + 1_000], end].concat(), [4_093, 70_001])
    };
    let expected = decode_in_chunks(&stream, version, stream.len().max(1));
    for chunk_size in chunk_sizes {
        let decoded = decode_in_chunks(&stream, version, chunk_size);
        assert_eq!((&decoded.packets, &decoded.violation), (&expected.packets, &expected.violation));
        // The text of an error can differ, because the first four bytes are needed to recognize TLS or HTTP.
        let connect = |stream: &DecodedStream| {
            format!("{:?}", stream.connect.as_ref().map(|result| result.as_ref().map_err(|error| error.reason.code)))
        };
        assert_eq!(connect(&decoded), connect(&expected));
    }
    match (&expected.connect, version) {
        (Some(Ok(connect)), _) => {
            check_encoding(&expected, connect.capabilities, connect.will.as_ref().map(|will| &will.publication));
        }
        (Some(Err(ConnectError { version, reason })), _) => {
            PacketEncoder::new(ClientCapabilities::of(*version)).put_refusal(&mut Vec::new(), reason);
        }
        (None, Some(version)) => check_encoding(&expected, ClientCapabilities::of(version), None),
        (None, None) => {}
    }
});
