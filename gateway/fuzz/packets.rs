//! What an MQTT client sends is cut into the same packets however it arrives.
#![no_main]

use bytes::BytesMut;
use libfuzzer_sys::fuzz_target;

#[allow(dead_code, reason = "the target needs a part of it")]
#[path = "../src/mqtt/packets.rs"]
mod packets;

#[allow(dead_code, reason = "the target needs a part of it")]
#[path = "../src/mqtt/connect_packet.rs"]
mod connect_packet;

const PAYLOAD_BYTES: usize = 50;

/// The packets in a stream that arrives in pieces of this size, and whether it ends with a violation.
fn cut(stream: &[u8], piece: usize) -> (Vec<packets::Received>, bool) {
    let (mut cutter, mut read, mut received) = (packets::Cutter::default(), BytesMut::new(), Vec::new());
    for piece in stream.chunks(piece) {
        read.extend_from_slice(piece);
        loop {
            match cutter.next(&mut read, PAYLOAD_BYTES) {
                Ok(Some(packet)) => received.push(packet),
                Ok(None) => break,
                Err(_) => return (received, true),
            }
        }
    }
    (received, false)
}

fuzz_target!(|stream: &[u8]| {
    let _ = connect_packet::read(&mut BytesMut::from(stream));
    let whole = cut(stream, stream.len().max(1));
    for piece in [1, 3] {
        assert_eq!(cut(stream, piece), whole);
    }
});
