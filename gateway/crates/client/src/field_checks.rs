//! Limits and checks of the fields that describe a connection, in outputs, inputs and bridges.

use std::collections::BTreeMap;

use hyper::header::{HeaderName, HeaderValue};
use tidegate_base::json::InvalidInput;

/// The length limit for a URI that a user configures.
pub const MAX_URI_BYTES: usize = 2048;
/// Limits on a consumer's own headers: their number, and the total size of names and values.
pub const MAX_HEADERS: usize = 32;
/// The limit on a target's headers together, and separately on its user and password.
pub const MAX_HEADER_BYTES: usize = 8 << 10;

/// Headers that a consumer may not set, because they belong to the connection, the message or the gateway.
const RESERVED_HEADERS: [&str; 9] =
    ["connection", "date", "expect", "host", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];
const RESERVED_PREFIXES: [&str; 3] = ["content-", "proxy-", "tidegate-"];

/// Header names keep their case, because over MQTT they become JSON field names.
pub fn parse_headers(fields: &BTreeMap<String, String>) -> Result<Vec<(Box<str>, HeaderValue)>, InvalidInput> {
    let bytes: usize = fields.iter().map(|(name, text)| name.len() + text.len()).sum();
    if fields.len() > MAX_HEADERS || bytes > MAX_HEADER_BYTES {
        let reason = format!("must be at most {MAX_HEADERS} headers of {MAX_HEADER_BYTES} bytes");
        return Err(InvalidInput::new("headers", reason));
    }
    let mut headers: Vec<(Box<str>, HeaderValue)> = Vec::new();
    for (name, text) in fields {
        let invalid = |reason: &str| InvalidInput::new(name, reason).within("headers");
        let value = parse_header(name, text).map_err(invalid)?;
        if headers.iter().any(|(existing, _)| existing.eq_ignore_ascii_case(name)) {
            return Err(invalid("occurs twice"));
        }
        headers.push((name.as_str().into(), value));
    }
    Ok(headers)
}

fn parse_header(name: &str, text: &str) -> Result<HeaderValue, &'static str> {
    let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| "is not a valid header name")?;
    let name = name.as_str();
    if RESERVED_HEADERS.contains(&name) || RESERVED_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
        return Err("is a header that the gateway sets itself");
    }
    let mut value = HeaderValue::from_str(text).ok().filter(|_| text.is_ascii()).ok_or("must be visible ASCII text")?;
    value.set_sensitive(true);
    Ok(value)
}

/// At least once. For `#[serde(default)]`.
pub fn default_qos() -> u8 {
    1
}

/// Checks a limit in bytes. A schema can only limit characters.
pub fn check_bytes(field: &str, text: &str, max_bytes: usize) -> Result<(), InvalidInput> {
    if text.len() > max_bytes {
        return Err(InvalidInput::new(field, format!("must have at most {max_bytes} bytes")));
    }
    Ok(())
}
