//! Encodes an outgoing message as an MQTT payload. Unless the message is raw, the payload is
//! `{"metadata": {...}, "body": ...}`, because MQTT 3.1.1 has no headers.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tidegate_base::json::{write_string, write_string_field};
use tidegate_base::media_type;

use crate::output::transport::OutgoingMessage;

/// `extra_headers` are the consumer's own headers.
pub fn encode_payload<'a>(
    outgoing: &'a OutgoingMessage,
    extra_headers: impl Iterator<Item = (&'a str, &'a str)>,
) -> Vec<u8> {
    if outgoing.is_raw {
        return outgoing.body.to_vec();
    }
    let mut metadata = Vec::new();
    for (name, value) in outgoing.metadata(extra_headers) {
        write_string_field(name, value, &mut metadata);
    }
    let mut message = Vec::with_capacity(outgoing.body.len() + metadata.len() + 32);
    message.extend_from_slice(b"{\"metadata\":{");
    message.extend_from_slice(&metadata);
    message.extend_from_slice(b"},\"body\":");
    write_json_body(outgoing, &mut message);
    message.push(b'}');
    message
}

/// Appends a JSON body as it is, other text as a JSON string, and binary data as a Base64 string.
pub(crate) fn write_json_body(outgoing: &OutgoingMessage, out: &mut Vec<u8>) {
    match str::from_utf8(&outgoing.body) {
        Ok(json) if media_type::is_json(&outgoing.media_type) => out.extend_from_slice(json.as_bytes()),
        Ok(text) if outgoing.media_type.starts_with("text/") => write_string(text, out),
        _ => write_string(&STANDARD.encode(&outgoing.body), out),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use bytes::Bytes;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn body_is_encoded_by_media_type() {
        for (media_type, body, expected) in [
            ("application/json", &b"{\"a\":1.50}"[..], json!({"a": 1.5})),
            ("text/plain;charset=utf-8", b"a,\"b\"\n1,2", json!("a,\"b\"\n1,2")),
            ("application/octet-stream", b"\xff\x00", json!("/wA=")),
            ("application/octet-stream", b"", json!("")),
        ] {
            let headers = vec![("Tidegate-Message-Id".into(), "7".to_owned())];
            let outgoing = OutgoingMessage {
                headers,
                media_type: media_type.into(),
                body: Bytes::from_static(body),
                ..OutgoingMessage::default()
            };
            let message = encode_payload(&outgoing, [("X-\"Site\"", "a\\b")].into_iter());
            let metadata = json!({"Content-Type": media_type, "Tidegate-Message-Id": "7", "X-\"Site\"": "a\\b"});
            assert_eq!(
                serde_json::from_slice::<Value>(&message).unwrap(),
                json!({"metadata": metadata, "body": expected})
            );
        }
    }
}
