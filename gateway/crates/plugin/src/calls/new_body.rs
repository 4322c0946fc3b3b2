//! Checks the bodies that transforms and processors return.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::value::RawValue;
use tidegate_base::message::Message;
use tidegate_base::{json, media_type, notification_frame};

use crate::sandbox::guest::OutputLimits;
use crate::{NewBody, PluginFault};

const MAX_CONTENT_TYPE_BYTES: usize = 255;

/// A body as the guest has returned it.
pub(super) enum ReturnedBody {
    Unchanged,
    Bytes(Vec<u8>),
    Text(String),
}

/// Checks the size and the declared type of a body, and puts JSON on one line, for clients that read frames line by
/// line.
///
/// Without a declared type, bytes count as JSON only if they are an object or an array. Binary formats often start with
/// bytes that are white space in JSON, and may go on with digits.
pub(super) fn check_output(
    returned: ReturnedBody,
    content_type: Option<Arc<str>>,
    message: &Message,
    limits: OutputLimits,
) -> Result<NewBody, PluginFault> {
    let (body, may_be_json) = match returned {
        ReturnedBody::Unchanged if content_type.is_none() => {
            return Ok(NewBody { bytes: message.body.clone(), content_type });
        }
        ReturnedBody::Unchanged => (message.body.to_vec(), true),
        ReturnedBody::Text(text) => (text.into_bytes(), true),
        ReturnedBody::Bytes(bytes) => {
            let is_object_or_array = matches!(bytes.trim_ascii_start().first(), Some(b'{' | b'['));
            (bytes, is_object_or_array)
        }
    };
    check_size("a body", body.len(), limits.body_bytes, "plugins.output_bytes")?;
    let content_type = content_type.as_deref().map(|declared| check_content_type(declared, &body)).transpose()?;
    let is_json = content_type.as_deref().map_or(may_be_json, media_type::is_json);
    let bytes = if is_json { json_to_one_line(body) } else { body.into() };
    // An oversized frame is the transform's fault, not the sender's.
    let frame_bytes = notification_frame::typed_frame_bytes(message, &bytes, content_type.as_deref());
    check_size("a body that makes a notification", frame_bytes, limits.frame_bytes, "limits.frame_bytes")?;
    Ok(NewBody { bytes, content_type })
}

fn check_size(what: &str, bytes: usize, limit: usize, setting: &str) -> Result<(), PluginFault> {
    if bytes <= limit {
        return Ok(());
    }
    Err(PluginFault::Output(format!("{what} of {bytes} bytes, above the limit of {limit} ({setting})").into()))
}

/// Returns the type with its name in lower case. It becomes a header line, and outputs embed JSON as it is.
fn check_content_type(declared: &str, body: &[u8]) -> Result<Arc<str>, PluginFault> {
    if declared.len() > MAX_CONTENT_TYPE_BYTES || !media_type::is_valid(declared) {
        let text = format!("the content type {declared:?}; write a media type such as application/x-protobuf");
        return Err(PluginFault::Output(text.into()));
    }
    let (name, parameters) = declared.split_at(declared.find(';').unwrap_or(declared.len()));
    let content_type = format!("{}{parameters}", name.trim().to_ascii_lowercase());
    if media_type::is_json(&content_type) && serde_json::from_slice::<&RawValue>(body).is_err() {
        return Err(PluginFault::Output(format!("a body that is not JSON, with the content type {name}").into()));
    }
    Ok(content_type.into())
}

/// Other bodies than JSON are unchanged.
fn json_to_one_line(body: Vec<u8>) -> Bytes {
    // No early exit, so that the compiler can vectorize the loop.
    let plain = body.iter().fold(true, |plain, byte| plain & (b' '..=b'~').contains(byte));
    if !plain && let Ok(json) = serde_json::from_slice::<&RawValue>(&body) {
        let mut line = Vec::with_capacity(body.len());
        json::write_one_line(json.get(), &mut line);
        return line.into();
    }
    body.into()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn message() -> Message {
        Message::example(Bytes::from_static(b"{}"))
    }

    #[test]
    fn bytes_stay_bytes_and_declared_types_are_checked() {
        let limits = OutputLimits { body_bytes: 100, frame_bytes: 1_000, results: 1, state_bytes: 0 };
        let check = |body: &[u8], declared: Option<&str>| {
            check_output(ReturnedBody::Bytes(body.to_vec()), declared.map(Arc::from), &message(), limits)
        };
        for (body, declared, expected) in [
            (&b"\x0a\x09123456789"[..], None, &b"\x0a\x09123456789"[..]),
            (b"\n{\"a\":\n1}", None, b"{\"a\":1}"),
            (b"\n{\"a\":\n1}", Some("application/x-protobuf"), b"\n{\"a\":\n1}"),
            (b"\n1", Some("Application/SenML+JSON"), b"1"),
        ] {
            assert_eq!(check(body, declared).unwrap().bytes, expected, "{body:?} as {declared:?}");
        }
        let content_type = check(b"", Some("Text/CSV; Header=X")).unwrap().content_type;
        assert_eq!(content_type.as_deref(), Some("text/csv; Header=X"));
        for (declared, expected) in [
            ("protobuf", "write a media type"),
            ("text/plain\nmessage-id:1", "write a media type"),
            ("application/json", "a body that is not JSON"),
        ] {
            let error = check(b"a", Some(declared)).unwrap_err().to_string();
            assert!(error.contains(expected), "{declared}: {error}");
        }
    }

    #[test]
    fn only_json_is_put_on_one_line() {
        for (body, expected) in [
            (&b"{\"a\":1}"[..], &b"{\"a\":1}"[..]),
            (b"{\n \"a\":\r\n\t1.50\n}\n", b"{\"a\":1.50}"),
            ("{\"a\":\"\u{2028}ä\"}".as_bytes(), "{\"a\":\"\\u2028ä\"}".as_bytes()),
            (b"[1,\n2]", b"[1,2]"),
            (b"a,b\n1,2\n", b"a,b\n1,2\n"),
            (b"{\"a\":\n", b"{\"a\":\n"),
            (b"\xff\n\n\0", b"\xff\n\n\0"),
            (b"", b""),
        ] {
            assert_eq!(json_to_one_line(body.to_vec()), expected, "{body:?}");
        }
    }

    #[test]
    fn output_is_limited_by_body_and_frame_size() {
        let message = message();
        let output_limits = OutputLimits {
            body_bytes: 20,
            frame_bytes: notification_frame::frame_bytes(&message, &[0xff; 18]),
            results: 1,
            state_bytes: 0,
        };
        let check = |body: &[u8]| {
            check_output(ReturnedBody::Bytes(body.to_vec()), None, &message, output_limits)
                .map_err(|fault| fault.to_string())
        };
        assert!(check(&[b'x'; 20]).is_ok());
        let too_long = "the plugin returned a body of 21 bytes, above the limit of 20 (plugins.output_bytes)";
        assert_eq!(check(&[b'x'; 21]).unwrap_err(), too_long);
        // A binary body is sent as Base64.
        assert!(check(&[0xff; 18]).is_ok());
        let error = check(&[0xff; 19]).unwrap_err();
        let limit = output_limits.frame_bytes;
        let too_large =
            format!("makes a notification of {} bytes, above the limit of {limit} (limits.frame_bytes)", limit + 4);
        assert!(error.ends_with(&too_large), "{error}");
    }
}
