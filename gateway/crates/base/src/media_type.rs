//! Checks and classifies media types, such as `application/json`.

/// Whether the text can be sent as a `Content-Type`.
#[must_use]
pub fn is_valid(text: &str) -> bool {
    text.contains('/') && text.bytes().all(|byte| byte.is_ascii_graphic() || byte == b' ')
}

/// Whether a body of this type is one JSON text. The type must be in lower case.
#[must_use]
pub fn is_json(media_type: &str) -> bool {
    let name = media_type.split(';').next().unwrap_or_default().trim_end();
    name.ends_with("/json") || name.ends_with("+json")
}

/// Whether a body of this type is JSON or other text. The type must be in lower case.
#[must_use]
pub fn is_text(media_type: &str) -> bool {
    media_type.starts_with("text/") || is_json(media_type)
}

/// Whether a body without a declared type counts as JSON.
///
/// JSON is stored without line breaks around it. Other bytes that happen to parse, such as a line break, a tab and
/// digits, would lose their start if they were embedded as JSON.
#[must_use]
pub fn looks_like_json(body: &[u8]) -> bool {
    let is_object_or_array = matches!(body.trim_ascii_start().first(), Some(b'{' | b'['));
    (is_object_or_array || !body.iter().any(u8::is_ascii_control))
        && serde_json::from_slice::<serde::de::IgnoredAny>(body).is_ok()
}
