//! Placeholders in topics and URLs, such as `site/{device}/{type}`.
//!
//! Devices choose their own names and types, so a value is escaped wherever it could change the structure of the topic
//! or the URL.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode_byte, utf8_percent_encode};

use super::mqtt::strings::is_disallowed;
use crate::base::json::InvalidInput;

/// All but the unreserved characters of RFC 3986.
pub(super) const URL_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// Replaces a missing or empty value, which would give an empty topic level or path segment.
const MISSING_VALUE: &str = "none";

/// A value that a template can contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Placeholder {
    /// The external id of the message's source.
    Device,
    Source,
    Api,
    Type,
}

/// Where a template is used, which determines the escaping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TemplateKind {
    /// The path and query of a URL.
    Url,
    /// The topic in an MQTT URI. Its literal text is percent-encoded.
    MqttTopic,
    StreamTopic,
}

#[derive(Clone, Debug)]
enum Segment {
    Literal(String),
    Placeholder(Placeholder),
}

/// A topic or URL path with at least one placeholder.
#[derive(Clone, Debug)]
pub(super) struct Template {
    kind: TemplateKind,
    segments: Vec<Segment>,
}

impl Template {
    /// Returns `None` if `text` has no placeholder. Braces around anything but a name are ordinary characters.
    ///
    /// # Errors
    /// Fails if a placeholder is unknown.
    pub(super) fn parse(text: &str, kind: TemplateKind) -> Result<Option<Self>, InvalidInput> {
        let literal = |text: &str| {
            Segment::Literal(match kind {
                TemplateKind::MqttTopic => percent_decode_str(text).decode_utf8_lossy().into_owned(),
                TemplateKind::Url | TemplateKind::StreamTopic => text.to_owned(),
            })
        };
        let is_name = |name: &&str| {
            !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
        };
        let (mut segments, mut end) = (Vec::new(), 0);
        for (start, _) in text.match_indices('{') {
            let Some(name) = text[start + 1..].split_once('}').map(|(name, _)| name).filter(is_name) else { continue };
            segments.extend([literal(&text[end..start]), Segment::Placeholder(parse_placeholder(name)?)]);
            end = start + name.len() + "{}".len();
        }
        if segments.is_empty() {
            return Ok(None);
        }
        segments.push(literal(&text[end..]));
        Ok(Some(Self { kind, segments }))
    }

    /// Replaces each placeholder with its escaped value.
    pub(super) fn expand<'a>(&self, value_of: impl Fn(Placeholder) -> Cow<'a, str>) -> String {
        let mut expanded = String::new();
        for segment in &self.segments {
            match segment {
                Segment::Literal(text) => expanded.push_str(text),
                Segment::Placeholder(placeholder) => match (self.kind, &*value_of(*placeholder)) {
                    (_, "") => expanded.push_str(MISSING_VALUE),
                    (TemplateKind::Url, value) => escape_for_url(value, &mut expanded),
                    (_, value) => escape_for_topic(value, &mut expanded),
                },
            }
        }
        expanded
    }
}

fn parse_placeholder(name: &str) -> Result<Placeholder, InvalidInput> {
    match name {
        "device" => Ok(Placeholder::Device),
        "source" => Ok(Placeholder::Source),
        "api" => Ok(Placeholder::Api),
        "type" => Ok(Placeholder::Type),
        _ => Err(InvalidInput::new(
            "uri",
            format!(
                "has the unknown placeholder {{{name}}}; the placeholders are {{device}}, {{source}}, {{api}} and \
                 {{type}}, and a literal brace is written %7B"
            ),
        )),
    }
}

fn escape_for_url(value: &str, out: &mut String) {
    if matches!(value, "." | "..") {
        // Servers resolve `%2E%2E` like `..`, so the dots are encoded twice.
        out.push_str(&"%252E".repeat(value.len()));
    } else {
        out.extend(utf8_percent_encode(value, URL_ESCAPES));
    }
}

/// Besides separators and wildcards, this escapes `$`, which starts a broker's own topics, `&` and `=`, which separate
/// the properties in Azure's topics, and the characters that make brokers close the connection.
fn escape_for_topic(value: &str, out: &mut String) {
    for char in value.chars() {
        if "/+#%$&=".contains(char) || is_disallowed(char) {
            out.extend(char.encode_utf8(&mut [0; 4]).bytes().map(percent_encode_byte));
        } else {
            out.push(char);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn expand(template: &str, kind: TemplateKind, value: &str) -> String {
        Template::parse(template, kind).unwrap().unwrap().expand(|_| value.into())
    }

    #[test]
    fn values_cannot_change_the_structure() {
        for (value, in_topic, in_url) in [
            ("pump-1.a", "pump-1.a", "pump-1.a"),
            ("urn:x/1+#%", "urn:x%2F1%2B%23%25", "urn%3Ax%2F1%2B%23%25"),
            ("$SYS", "%24SYS", "%24SYS"),
            ("a?b=c&d", "a?b%3Dc%26d", "a%3Fb%3Dc%26d"),
            ("Küche 1\n\u{ffff}", "Küche 1%0A%EF%BF%BF", "K%C3%BCche%201%0A%EF%BF%BF"),
            ("..", "..", "%252E%252E"),
            ("{api}", "{api}", "%7Bapi%7D"),
            ("", "none", "none"),
        ] {
            assert_eq!(expand("{device}/x", TemplateKind::MqttTopic, value), format!("{in_topic}/x"));
            assert_eq!(expand("/{device}/x", TemplateKind::Url, value), format!("/{in_url}/x"));
        }
    }

    #[test]
    fn other_braces_are_literal() {
        assert_eq!(expand("%7Bapi%7D/a%20b/{{type}}", TemplateKind::MqttTopic, "v"), "{api}/a b/{v}");
        assert_eq!(expand("/a%20b/{api}{source}?q={}", TemplateKind::Url, "v"), "/a%20b/vv?q={}");
        assert!(Template::parse("/?q={a:1}&{", TemplateKind::Url).unwrap().is_none());
        let error = Template::parse("/{Device}", TemplateKind::Url).unwrap_err();
        assert!(error.to_string().starts_with("uri: has the unknown placeholder {Device};"), "{error}");
    }
}
