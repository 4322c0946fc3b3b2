//! The invariants that the fuzzer and the property tests check.

use readings::crc::crc16_arc;

use crate::decoder::decode;
use crate::listener::Listener;
use crate::settings::MeterSettings;

/// Feeds arbitrary bytes to the driver: as they are, and as a telegram with a correct checksum.
///
/// # Panics
/// If the result depends on how the bytes are split, if a message cannot be decoded to valid JSON, or if the bytes
/// cause the loss of the following telegram.
pub fn fuzz(data: &[u8]) {
    let settings = MeterSettings::parse(r#"{"checksum": false}"#).expect("invariant: valid settings");
    let last = with_checksum(b"/LAST\r\n\r\n1-0:1.7.0(00.001*kW)\r\n");
    let stream = [data, &with_checksum(data), &last].concat();
    let receive = |size: usize| -> Vec<_> {
        let mut listener = Listener::new(settings.clone());
        listener.open(0);
        stream.chunks(size).flat_map(|piece| listener.receive(piece, 0)).collect()
    };
    let messages = receive(stream.len());
    assert_eq!(messages, receive(1 + data.len() % 17));
    assert_eq!(messages.last().map(|(_, payload)| payload.as_slice()), Some(last.trim_ascii_end()));
    let mut state = Vec::new();
    for (topic, payload) in messages {
        let decoded = decode(&settings, topic, &payload, &mut state).expect("invariant: queued messages decode");
        if let Some(measurement) = decoded.measurement {
            serde_json::from_str::<serde_json::Value>(&measurement.body.to_json()).expect("invariant: bodies are JSON");
        }
    }
}

/// Appends or replaces the last line of a telegram.
pub(crate) fn with_checksum(telegram: &[u8]) -> Vec<u8> {
    let mut bytes: Vec<u8> = telegram.iter().copied().take_while(|byte| *byte != b'!').collect();
    bytes.push(b'!');
    let last_line = format!("{:04X}\r\n", crc16_arc(&bytes));
    bytes.extend(last_line.bytes());
    bytes
}
