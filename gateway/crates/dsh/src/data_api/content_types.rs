//! Payload encodings in HTTP requests and responses.

use base64::Engine as _;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig, general_purpose};
use bytes::Bytes;

/// The encoding of a payload. `base64` is specific to the Messaging API and is not a media type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PayloadEncoding {
    /// `text/plain`
    Text,
    /// `application/json`. Only used in responses, where the payload is sent unchanged.
    Json,
    /// `application/octet-stream`
    Binary,
    /// `base64`
    Base64,
}

const ANY_PADDING: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);

impl PayloadEncoding {
    /// The name used in `Content-Type` and `Accept`.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Text => "text/plain",
            Self::Json => "application/json",
            Self::Binary => "application/octet-stream",
            Self::Base64 => "base64",
        }
    }

    /// Parses a header value, ignoring its parameters.
    fn from_name(value: &str) -> Option<Self> {
        let name = value.split(';').next().unwrap_or_default().trim();
        [Self::Text, Self::Json, Self::Binary, Self::Base64]
            .into_iter()
            .find(|encoding| name.eq_ignore_ascii_case(encoding.as_str()))
    }

    /// Returns the encoding of a request body. A missing or unknown Content-Type, such as curl's default, means raw
    /// bytes. Returns `None` for JSON, which the Messaging API does not accept.
    pub(super) fn from_content_type(content_type: Option<&str>) -> Option<Self> {
        match content_type.map_or(Some(Self::Binary), Self::from_name) {
            Some(Self::Json) => None,
            encoding => Some(encoding.unwrap_or(Self::Binary)),
        }
    }

    /// Returns the first supported encoding in an `Accept` header, or `None` if it lists none.
    pub(super) fn from_accept(accept: Option<&str>) -> Option<Self> {
        let Some(accept) = accept.filter(|accept| !accept.trim().is_empty()) else { return Some(Self::Binary) };
        accept.split(',').find_map(|range| match range.split(';').next().unwrap_or_default().trim() {
            "*/*" | "application/*" => Some(Self::Binary),
            "text/*" => Some(Self::Text),
            name => Self::from_name(name),
        })
    }

    /// Decodes a request body. Returns `None` if it is invalid base64.
    pub(super) fn decode(self, body: Bytes) -> Option<Bytes> {
        if self != Self::Base64 {
            return Some(body);
        }
        let text = body.trim_ascii();
        let alphabet = if text.iter().any(|byte| b"-_".contains(byte)) { URL_SAFE } else { STANDARD };
        GeneralPurpose::new(&alphabet, ANY_PADDING).decode(text).ok().map(Bytes::from)
    }

    /// Encodes a payload. Returns `None` if the encoding requires UTF-8 and the payload is not valid UTF-8.
    pub(super) fn encode(self, payload: &Bytes) -> Option<Bytes> {
        match self {
            Self::Text | Self::Json => str::from_utf8(payload).is_ok().then(|| payload.clone()),
            Self::Binary => Some(payload.clone()),
            Self::Base64 => Some(general_purpose::STANDARD.encode(payload).into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_content_type_means_binary() {
        for (content_type, expected) in [
            (None, Some(PayloadEncoding::Binary)),
            (Some("application/x-www-form-urlencoded"), Some(PayloadEncoding::Binary)),
            (Some("text/plain; charset=utf-8"), Some(PayloadEncoding::Text)),
            (Some("BASE64"), Some(PayloadEncoding::Base64)),
            (Some("application/json"), None),
        ] {
            assert_eq!(PayloadEncoding::from_content_type(content_type), expected, "{content_type:?}");
        }
    }

    #[test]
    fn first_supported_accept_entry_wins() {
        for (accept, expected) in [
            (None, Some(PayloadEncoding::Binary)),
            (Some("*/*"), Some(PayloadEncoding::Binary)),
            (Some("image/png, text/plain;q=0.5, */*"), Some(PayloadEncoding::Text)),
            (Some("application/json"), Some(PayloadEncoding::Json)),
            (Some("base64"), Some(PayloadEncoding::Base64)),
            (Some("image/png"), None),
        ] {
            assert_eq!(PayloadEncoding::from_accept(accept), expected, "{accept:?}");
        }
    }

    #[test]
    fn base64_decodes_both_alphabets_and_encodes_the_standard_one() {
        let payload = Bytes::from_static(&[0xfb, 0xff, 0]);
        for text in ["+/8A", "-_8A", " +/8A\n"] {
            assert_eq!(PayloadEncoding::Base64.decode(text.into()), Some(payload.clone()), "{text}");
        }
        assert_eq!(PayloadEncoding::Base64.decode("aGk".into()), Some("hi".into()), "padding is optional");
        assert_eq!(PayloadEncoding::Base64.decode("a$b".into()), None);
        assert_eq!(PayloadEncoding::Base64.encode(&payload), Some("+/8A".into()));
        assert_eq!(PayloadEncoding::Text.encode(&payload), None);
    }
}
