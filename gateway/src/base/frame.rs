//! Notifications as they are stored and sent: header lines, a blank line, the body.
//!
//! What is stored is the same for all consumers. A delivery adds lines of its own: see `line::delivery`.

use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::IgnoredAny;

use super::message::{Action, Message, Tenant};

/// What a delivery adds to the stored form at most: acknowledgement line and `message-id` line.
pub const HEADER_BYTES: usize = 25 + "message-id:".len() + 19 + 1;

/// The header line of a body that is Base64; there is none where the body is as it was.
pub(crate) const BASE64: &str = "content-transfer-encoding:base64";

/// The frame of `message` without what a delivery adds, see [`form`].
///
/// A body that is no UTF-8 text goes as Base64, and a header line says so.
#[must_use]
pub fn stored_form(message: &Message, kind: &str, body: &[u8]) -> Bytes {
    let form = |headers: &str, body: &[u8]| {
        form(&message.tenant, kind, message.source.as_str(), message.action, headers, body)
    };
    match std::str::from_utf8(body) {
        Ok(_) => form("", body),
        Err(_) => form(&format!("{BASE64}\n"), STANDARD.encode(body).as_bytes()),
    }
}

/// Bytes of the frame that `message` makes with this body, under the longest type that it may go by.
#[must_use]
pub fn frame_bytes(message: &Message, body: &[u8]) -> usize {
    let encoded = || BASE64.len() + 1 + base64::encoded_len(body.len(), true).unwrap_or(usize::MAX / 2);
    let body = str::from_utf8(body).map_or_else(|_| encoded(), str::len);
    let head = head(&message.tenant, "", message.source.as_str(), message.action, "");
    let head: usize = head.iter().map(|part| part.len()).sum();
    HEADER_BYTES + head + message.api.longest_type() + body
}

/// The parts of a stored form: description line, action line, `headers` (whole lines), blank line, `body`. The
/// description is `/<tenant>/<type>/<source>`, of which `kind` is the type.
#[must_use]
pub fn form(tenant: &Tenant, kind: &str, source: &str, action: Action, headers: &str, body: &[u8]) -> Bytes {
    let head = head(tenant, kind, source, action, headers);
    let mut form = Vec::with_capacity(head.iter().map(|part| part.len()).sum::<usize>() + body.len());
    for part in head {
        form.extend_from_slice(part.as_bytes());
    }
    form.extend_from_slice(body);
    form.into()
}

/// Where the header lines of a stored form end, and where its body begins.
#[must_use]
pub fn blank_line(stored: &[u8]) -> Range<usize> {
    let end = memchr::memchr_iter(b'\n', stored).find(|at| stored.get(at + 1) == Some(&b'\n'));
    end.map_or(stored.len()..stored.len(), |end| end..end + 2)
}

type Head<'a> = [&'a str; 11];

fn head<'a>(tenant: &'a Tenant, kind: &'a str, source: &'a str, action: Action, headers: &'a str) -> Head<'a> {
    ["/", tenant.as_str(), "/", kind, "/", source, "\n", action.as_str(), "\n", headers, "\n"]
}

/// What a stored form says, for those to whom it does not go as a frame.
#[derive(Debug, PartialEq, Eq)]
pub struct Notification {
    /// `/<tenant>/<type>/<source>`.
    pub description: Bytes,
    /// What happened.
    pub action: Bytes,
    /// The object, or whatever a transform has made of it.
    pub body: Bytes,
    /// What the body is.
    pub media_type: &'static str,
}

impl Notification {
    /// Takes the parts of a stored form, the body as it was before it went into Base64.
    #[must_use]
    pub fn of(stored: &Bytes) -> Self {
        let blank = blank_line(stored);
        let mut lines = stored[..blank.start].split(|byte| *byte == b'\n').map(|line| stored.slice_ref(line));
        let (description, action) = (lines.next().unwrap_or_default(), lines.next().unwrap_or_default());
        let mut body = stored.slice(blank.end..);
        let mut media_type = "application/octet-stream";
        if lines.any(|line| line == BASE64) {
            // What the disk has spoilt goes as it is.
            body = STANDARD.decode(&body).map_or(body, Bytes::from);
        } else {
            let is_json = serde_json::from_slice::<IgnoredAny>(&body).is_ok();
            media_type = if is_json { "application/json" } else { "text/plain;charset=utf-8" };
        }
        Self { description, action, body, media_type }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn what_is_no_text_goes_as_base64_and_says_so() {
        let message = Message::example(Bytes::new());
        let json = "application/json";
        let text = "text/plain;charset=utf-8";
        for (body, header, sent, media_type) in [
            ("{\"a\":\"ä\"}".as_bytes(), "", "{\"a\":\"ä\"}", json),
            (b"[1]", "", "[1]", json),
            (b"{\"a\":\"\xff\"}", "content-transfer-encoding:base64\n", "eyJhIjoi/yJ9", "application/octet-stream"),
            (b"eyJhIjoi/yJ9", "", "eyJhIjoi/yJ9", text),
            (b"a,b\n\n1,2\n", "", "a,b\n\n1,2\n", text),
            (b"", "", "", text),
        ] {
            let stored = stored_form(&message, "measurements", body);
            assert_eq!(frame_bytes(&message, body), stored.len() + HEADER_BYTES, "{body:?}");
            assert_eq!(stored, format!("/edge/measurements/1001\nCREATE\n{header}\n{sent}"));
            let notification = Notification::of(&stored);
            assert_eq!(
                (&*notification.description, &*notification.action, &*notification.body, notification.media_type),
                (&b"/edge/measurements/1001"[..], &b"CREATE"[..], body, media_type)
            );
        }
        // No form is beyond it.
        for (stored, body) in [("/t/a/1\nDELETE\n\n\n\n", "\n\n"), ("/t/a/1", "")] {
            assert_eq!(Notification::of(&Bytes::from_static(stored.as_bytes())).body, body);
        }
    }
}
