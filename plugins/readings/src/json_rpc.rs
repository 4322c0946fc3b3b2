//! The replies of devices that take commands as JSON-RPC.

use crate::document::{Kind, Value};

/// A payload with any other field is a reading, even if it has an `id` and an `error`.
const REPLY_FIELDS: [&str; 6] = ["id", "result", "error", "jsonrpc", "src", "dst"];

/// Returns the id of a reply's command, and the reason if that failed.
#[must_use]
pub fn read_reply(payload: Value<'_>) -> Option<(u64, Option<String>)> {
    if !payload.fields().all(|(key, _)| REPLY_FIELDS.contains(&&*key)) {
        return None;
    }
    let id = payload.field("id")?.text().parse().ok()?;
    let Some(error) = payload.field("error").filter(|error| error.kind() != Kind::Null) else {
        return payload.field("result").map(|_| (id, None));
    };
    let message = error.field("message").unwrap_or(error).text();
    let message = &message[..message.floor_char_boundary(200)];
    Some((id, Some(format!("the device replied: {message}"))))
}
