//! Placeholders in topics, URLs and bodies, such as `site/{device}/{type}`.
//!
//! Devices choose their own names and types, so a value is escaped wherever it could change the structure of the text
//! around it.

use std::borrow::Cow;

use percent_encoding::{percent_decode_str, percent_encode_byte, utf8_percent_encode};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_client::http::uri::URL_ESCAPES;
use tidegate_client::mqtt::strings::is_disallowed;

use super::transport::OutgoingMessage;

/// Replaces a missing or empty value, which would give an empty topic level or path segment.
const MISSING_VALUE: &str = "none";
/// The fields of a message that only a body can contain.
const BODY_FIELDS: [&str; 4] = ["time", "text", "severity", "status"];

/// A value that a template can contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Placeholder {
    /// The external id of the message's source.
    Device,
    /// The name of the message's source.
    Name,
    Source,
    Api,
    /// A string in the message's body.
    Field(&'static str),
}

/// Looks up the device of a message.
pub(super) trait DeviceLookup {
    /// The external id of the message's source, or else its id.
    fn external_id(&self, message: &OutgoingMessage) -> String;

    /// The name of the message's source, or else its external id.
    fn name(&self, message: &OutgoingMessage) -> String;
}

impl Placeholder {
    /// Its value for a message, or an empty text.
    pub(super) fn value_in<'m>(self, message: &'m OutgoingMessage, devices: &dyn DeviceLookup) -> Cow<'m, str> {
        match self {
            Self::Device => devices.external_id(message).into(),
            Self::Name => devices.name(message).into(),
            Self::Source => message.notification_path().source.into(),
            Self::Api => message.notification_path().api.into(),
            // The test message is a measurement, and chat services refuse an empty text.
            Self::Field("text") if message.is_test() => "This is a test message.".into(),
            Self::Field("status" | "severity") if message.is_test() => "TEST".into(),
            Self::Field(name) => string_field(&message.body, name).unwrap_or_default(),
        }
    }
}

fn string_field<'a>(body: &'a [u8], name: &str) -> Option<Cow<'a, str>> {
    let fields = JsonFields::parse(body, &JsonLimits::default()).ok()?;
    json::string(fields.get(name)?, name).ok()
}

/// Where a template is used, which determines the escaping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TemplateKind {
    /// The path and query of a URL.
    Url,
    /// The topic in an MQTT URI. Its literal text is percent-encoded.
    MqttTopic,
    /// A topic whose literal text is not encoded.
    LiteralTopic,
    /// The body of an HTTP request.
    Body(BodySyntax),
}

/// The media type of a body, which determines the escaping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodySyntax {
    /// Plain text.
    Text,
    /// The placeholders must stand inside strings.
    Json,
    /// A URL-encoded form.
    Form,
    /// XML or HTML.
    Xml,
}

#[derive(Clone, Debug)]
enum Segment {
    Literal(String),
    Placeholder(Placeholder),
}

/// A topic, URL path or body with its placeholders.
#[derive(Clone, Debug)]
pub struct Template {
    kind: TemplateKind,
    segments: Vec<Segment>,
}

impl Template {
    /// Returns `None` if `text` has no placeholder. Braces around anything but a name are ordinary characters.
    ///
    /// # Errors
    /// Fails if a placeholder is unknown.
    pub fn parse(text: &str, kind: TemplateKind) -> Result<Option<Self>, InvalidInput> {
        Ok(Some(Self::split(text, kind)?).filter(|template| template.segments.len() > 1))
    }

    /// Like [`Template::parse`], but also returns a template without placeholders.
    pub(super) fn split(text: &str, kind: TemplateKind) -> Result<Self, InvalidInput> {
        let literal = |text: &str| {
            Segment::Literal(match kind {
                TemplateKind::MqttTopic => percent_decode_str(text).decode_utf8_lossy().into_owned(),
                TemplateKind::Url | TemplateKind::LiteralTopic | TemplateKind::Body(_) => text.to_owned(),
            })
        };
        let is_name = |name: &&str| {
            !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
        };
        let (mut segments, mut end) = (Vec::new(), 0);
        for (start, _) in text.match_indices('{') {
            let Some(name) = text[start + 1..].split_once('}').map(|(name, _)| name).filter(is_name) else { continue };
            segments.extend([literal(&text[end..start]), Segment::Placeholder(parse_placeholder(name, kind)?)]);
            end = start + name.len() + "{}".len();
        }
        segments.push(literal(&text[end..]));
        Ok(Self { kind, segments })
    }

    /// Replaces each placeholder with its escaped value.
    pub(super) fn expand<'a>(&self, value_of: impl Fn(Placeholder) -> Cow<'a, str>) -> String {
        let mut expanded = String::new();
        for segment in &self.segments {
            match segment {
                Segment::Literal(text) => expanded.push_str(text),
                Segment::Placeholder(placeholder) => match (self.kind, &*value_of(*placeholder)) {
                    (TemplateKind::Body(syntax), value) => escape_for_body(value, syntax, &mut expanded),
                    (_, "") => expanded.push_str(MISSING_VALUE),
                    (TemplateKind::Url, value) => escape_for_url(value, &mut expanded),
                    (_, value) => escape_for_topic(value, &mut expanded),
                },
            }
        }
        expanded
    }
}

fn parse_placeholder(name: &str, kind: TemplateKind) -> Result<Placeholder, InvalidInput> {
    let is_body = matches!(kind, TemplateKind::Body(_));
    let body_field = BODY_FIELDS.into_iter().find(|field| is_body && *field == name);
    let placeholder = match name {
        "device" => Some(Placeholder::Device),
        "name" if is_body => Some(Placeholder::Name),
        "source" => Some(Placeholder::Source),
        "api" => Some(Placeholder::Api),
        "type" => Some(Placeholder::Field("type")),
        _ => body_field.map(Placeholder::Field),
    };
    let (field, known) = if is_body {
        ("body", "{device}, {name}, {source}, {api}, {type}, {time}, {text}, {severity} and {status}")
    } else {
        ("uri", "{device}, {source}, {api} and {type}, and a literal brace is written %7B")
    };
    let reason = || format!("has the unknown placeholder {{{name}}}; the placeholders are {known}");
    placeholder.ok_or_else(|| InvalidInput::new(field, reason()))
}

fn escape_for_body(value: &str, syntax: BodySyntax, out: &mut String) {
    // A line break would let a text pass for a second notification.
    let value = value.replace(is_disallowed, " ");
    match syntax {
        BodySyntax::Text => out.push_str(&value),
        BodySyntax::Json => {
            let quoted = serde_json::Value::from(value).to_string();
            out.push_str(&quoted[1..quoted.len() - 1]);
        }
        BodySyntax::Form => out.extend(utf8_percent_encode(&value, URL_ESCAPES)),
        BodySyntax::Xml => out.push_str(&escape_markup(&value).replace('"', "&quot;").replace('\'', "&#39;")),
    }
}

/// Escapes the three characters that Slack's markup shares with XML. Slack decodes no other entities.
pub(super) fn escape_markup(value: &str) -> String {
    value.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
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
pub fn escape_for_topic(value: &str, out: &mut String) {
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
    fn values_are_escaped_for_the_syntax_of_a_body() {
        for (syntax, expected) in [
            (BodySyntax::Text, r#"ä "'\<&="#),
            (BodySyntax::Json, r#"ä \"'\\<&="#),
            (BodySyntax::Form, "%C3%A4%20%22%27%5C%3C%26%3D"),
            (BodySyntax::Xml, r"ä &quot;&#39;\&lt;&amp;="),
        ] {
            assert_eq!(expand("{text}", TemplateKind::Body(syntax), "ä\n\"'\\<&="), expected);
            assert_eq!(expand("{text}", TemplateKind::Body(syntax), ""), "");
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
