//! The frame in which notifications are stored and sent: header lines, a blank line, and the body.
//!
//! The stored frame is the same for all consumers. Each delivery adds its own header lines; see
//! `tidegate_engine::delivery`.

use std::borrow::Cow;
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::media_type;
use super::message::{Action, Message, Tenant};

/// The maximum number of bytes that a delivery adds to a stored frame: the acknowledgement line and the `message-id`
/// line.
pub const MAX_DELIVERY_HEADER_BYTES: usize = 25 + "message-id:".len() + 19 + 1;

/// The header line that marks a Base64-encoded body. Other bodies have no such line.
pub const BASE64_HEADER: &str = "content-transfer-encoding:base64";

/// The start of the header line that has the media type of a body, if a transform has declared one.
pub const CONTENT_TYPE_HEADER: &str = "content-type:";

/// The header line of a message that comes from history.
pub const REPLAYED_HEADER: &str = "replayed:true";

/// The header line of a message that was set aside, and follows later messages of its source.
pub const LATE_HEADER: &str = "late:true";

/// Encodes `message` as a stored frame; see [`encode_frame`].
///
/// A body that is not valid UTF-8 is encoded as Base64 and marked by a header line.
#[must_use]
pub fn encode_message(message: &Message, kind: &str, body: &[u8]) -> Bytes {
    encode_typed_message(message, kind, body, None)
}

/// Like [`encode_message`] for a body whose media type may be declared. If that is not a type of text, the body is
/// always encoded as Base64, so that all messages of one type look alike.
#[must_use]
pub fn encode_typed_message(message: &Message, kind: &str, body: &[u8], content_type: Option<&str>) -> Bytes {
    encode_with_headers(message, kind, body, content_type, String::new())
}

/// Like [`encode_typed_message`] with the message's own body, and with [`REPLAYED_HEADER`].
#[must_use]
pub fn encode_replayed_message(message: &Message, kind: &str, content_type: Option<&str>) -> Bytes {
    encode_with_headers(message, kind, &message.body, content_type, [REPLAYED_HEADER, "\n"].concat())
}

/// Like [`encode_typed_message`] with the message's own body, and with [`LATE_HEADER`].
#[must_use]
pub fn encode_late_message(message: &Message, kind: &str, content_type: Option<&str>) -> Bytes {
    encode_with_headers(message, kind, &message.body, content_type, [LATE_HEADER, "\n"].concat())
}

/// Whether a stored frame carries an operation.
#[must_use]
pub fn is_command(stored: &[u8]) -> bool {
    stored.split(|byte| *byte == b'/').nth(2) == Some(b"operations")
}

fn encode_with_headers(
    message: &Message,
    kind: &str,
    body: &[u8],
    content_type: Option<&str>,
    mut headers: String,
) -> Bytes {
    let encode = |headers: &str, body: &[u8]| {
        encode_frame(&message.tenant, kind, message.source.as_str(), message.action, headers, body)
    };
    if let Some(declared) = content_type {
        headers.extend([CONTENT_TYPE_HEADER, declared, "\n"]);
    }
    if is_sent_as_text(body, content_type) {
        return encode(&headers, body);
    }
    headers.extend([BASE64_HEADER, "\n"]);
    encode(&headers, STANDARD.encode(body).as_bytes())
}

fn is_sent_as_text(body: &[u8], content_type: Option<&str>) -> bool {
    content_type.is_none_or(media_type::is_text) && str::from_utf8(body).is_ok()
}

/// An upper bound on the size of the delivered frame for `message` with this body. It assumes the longest `kind` (see
/// [`encode_frame`]) of the message's API.
#[must_use]
pub fn frame_bytes(message: &Message, body: &[u8]) -> usize {
    typed_frame_bytes(message, body, None)
}

/// Like [`frame_bytes`] for the frame of [`encode_typed_message`].
#[must_use]
pub fn typed_frame_bytes(message: &Message, body: &[u8], content_type: Option<&str>) -> usize {
    let base64_bytes = || BASE64_HEADER.len() + 1 + base64::encoded_len(body.len(), true).unwrap_or(usize::MAX / 2);
    let type_bytes = content_type.map_or(0, |declared| CONTENT_TYPE_HEADER.len() + declared.len() + 1);
    let body_bytes = type_bytes + if is_sent_as_text(body, content_type) { body.len() } else { base64_bytes() };
    let parts = header_parts(&message.tenant, "", message.source.as_str(), message.action, "");
    let header_bytes: usize = parts.iter().map(|part| part.len()).sum();
    MAX_DELIVERY_HEADER_BYTES + header_bytes + message.api.max_type_bytes() + body_bytes
}

/// Builds a stored frame: description line, action line, `headers` (complete lines), blank line, `body`. The
/// description is `/<tenant>/<kind>/<source>`.
#[must_use]
pub fn encode_frame(tenant: &Tenant, kind: &str, source: &str, action: Action, headers: &str, body: &[u8]) -> Bytes {
    let parts = header_parts(tenant, kind, source, action, headers);
    let mut frame = Vec::with_capacity(parts.iter().map(|part| part.len()).sum::<usize>() + body.len());
    for part in parts {
        frame.extend_from_slice(part.as_bytes());
    }
    frame.extend_from_slice(body);
    frame.into()
}

/// Returns the range from the end of a stored frame's header lines to the start of its body.
#[must_use]
pub fn find_blank_line(stored: &[u8]) -> Range<usize> {
    let end = memchr::memchr_iter(b'\n', stored).find(|index| stored.get(index + 1) == Some(&b'\n'));
    end.map_or(stored.len()..stored.len(), |end| end..end + 2)
}

type FrameHeaderParts<'a> = [&'a str; 11];

fn header_parts<'a>(
    tenant: &'a Tenant,
    kind: &'a str,
    source: &'a str,
    action: Action,
    headers: &'a str,
) -> FrameHeaderParts<'a> {
    ["/", tenant.as_str(), "/", kind, "/", source, "\n", action.as_str(), "\n", headers, "\n"]
}

/// The parts of a stored frame, for transports that do not send the frame as it is.
#[derive(Debug, PartialEq, Eq)]
pub struct ParsedNotification {
    /// `/<tenant>/<kind>/<source>`.
    pub description: Bytes,
    /// The action, such as `CREATE`.
    pub action: Bytes,
    /// The object, or the output of a transform.
    pub body: Bytes,
    /// The media type of the body: the declared one, or else a guess.
    pub media_type: Cow<'static, str>,
    /// Whether the frame has the body in Base64.
    pub is_base64: bool,
    /// Whether the message comes from history.
    pub is_replayed: bool,
    /// Whether the frame has [`LATE_HEADER`].
    pub is_late: bool,
}

impl ParsedNotification {
    /// Splits a stored frame into its parts, and decodes a Base64 body.
    #[must_use]
    pub fn parse(stored: &Bytes) -> Self {
        let blank_line = find_blank_line(stored);
        let mut lines = stored[..blank_line.start].split(|byte| *byte == b'\n').map(|line| stored.slice_ref(line));
        let (description, action) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
        let mut body = stored.slice(blank_line.end..);
        let mut is_base64 = false;
        let mut is_replayed = false;
        let mut is_late = false;
        let mut declared = None;
        for line in lines {
            is_base64 |= line == BASE64_HEADER;
            is_replayed |= line == REPLAYED_HEADER;
            is_late |= line == LATE_HEADER;
            if let Some(text) = line.strip_prefix(CONTENT_TYPE_HEADER.as_bytes()) {
                // A line that was corrupted on disk must not become a header of an output.
                declared = str::from_utf8(text).ok().filter(|text| media_type::is_valid(text)).map(str::to_owned);
            }
        }
        if is_base64 {
            // A body that was corrupted on disk is passed on undecoded.
            body = STANDARD.decode(&body).map_or(body, Bytes::from);
        }
        let media_type = match declared {
            Some(declared) => declared.into(),
            None if is_base64 => "application/octet-stream".into(),
            None if media_type::looks_like_json(&body) => "application/json".into(),
            None => "text/plain;charset=utf-8".into(),
        };
        Self { description, action, body, media_type, is_base64, is_replayed, is_late }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn binary_body_is_sent_as_base64() {
        let message = Message::example(Bytes::new());
        let json = "application/json";
        let text = "text/plain;charset=utf-8";
        for (body, header, sent, media_type) in [
            ("{\"a\":\"ä\"}".as_bytes(), "", "{\"a\":\"ä\"}", json),
            (b"[1]", "", "[1]", json),
            (b"{\"a\":\"\xff\"}", "content-transfer-encoding:base64\n", "eyJhIjoi/yJ9", "application/octet-stream"),
            (b"eyJhIjoi/yJ9", "", "eyJhIjoi/yJ9", text),
            (b"a,b\n\n1,2\n", "", "a,b\n\n1,2\n", text),
            (b"\n\t123456789", "", "\n\t123456789", text),
            (b"", "", "", text),
        ] {
            let stored = encode_message(&message, "measurements", body);
            assert_eq!(frame_bytes(&message, body), stored.len() + MAX_DELIVERY_HEADER_BYTES, "{body:?}");
            assert_eq!(stored, format!("/edge/measurements/1001\nCREATE\n{header}\n{sent}"));
            let notification = ParsedNotification::parse(&stored);
            assert_eq!(
                (&*notification.description, &*notification.action, &*notification.body, &*notification.media_type),
                (&b"/edge/measurements/1001"[..], &b"CREATE"[..], body, media_type)
            );
        }
        for (declared, sent) in
            [("text/csv", "\n\n1"), ("application/cbor", "\ncontent-transfer-encoding:base64\n\nMQ==")]
        {
            let stored = encode_typed_message(&message, "measurements", b"1", Some(declared));
            assert_eq!(stored, format!("/edge/measurements/1001\nCREATE\ncontent-type:{declared}{sent}"));
            assert_eq!(typed_frame_bytes(&message, b"1", Some(declared)), stored.len() + MAX_DELIVERY_HEADER_BYTES);
            let notification = ParsedNotification::parse(&stored);
            assert_eq!((&*notification.body, &*notification.media_type), (&b"1"[..], declared));
        }
        // Unusual and truncated frames can be parsed too.
        for (stored, body) in [("/t/a/1\nDELETE\n\n\n\n", "\n\n"), ("/t/a/1", "")] {
            assert_eq!(ParsedNotification::parse(&Bytes::from_static(stored.as_bytes())).body, body);
        }
    }
}
