//! Checks that an MQTT byte stream decodes to the same packets however it is split into chunks.
#![no_main]

use bytes::BytesMut;
use libfuzzer_sys::fuzz_target;

#[allow(dead_code, reason = "the fuzz target uses only part of the module")]
#[path = "../src/mqtt/packets.rs"]
mod packets;

#[allow(dead_code, reason = "the fuzz target uses only part of the module")]
#[path = "../src/mqtt/connect_packet.rs"]
mod connect_packet;

const MAX_PAYLOAD_BYTES: usize = 50;

/// Decodes `stream` in chunks of `chunk_size` bytes. Returns the packets, and whether a protocol violation occurred.
fn decode_in_chunks(stream: &[u8], chunk_size: usize) -> (Vec<packets::DecodedPacket>, bool) {
    let (mut decoder, mut buffer, mut decoded) = (packets::PacketDecoder::default(), BytesMut::new(), Vec::new());
    for chunk in stream.chunks(chunk_size) {
        buffer.extend_from_slice(chunk);
        loop {
            match decoder.decode(&mut buffer, MAX_PAYLOAD_BYTES) {
                Ok(Some(packet)) => decoded.push(packet),
                Ok(None) => break,
                Err(_) => return (decoded, true),
            }
        }
    }
    (decoded, false)
}

fuzz_target!(|stream: &[u8]| {
    let _ = connect_packet::read(&mut BytesMut::from(stream));
    let expected = decode_in_chunks(stream, stream.len().max(1));
    for chunk_size in [1, 3] {
        assert_eq!(decode_in_chunks(stream, chunk_size), expected);
    }
});
