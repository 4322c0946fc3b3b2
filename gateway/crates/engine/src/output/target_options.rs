//! The target of an output: a kind of output with its fields, and a format.
//!
//! The stored form is the user's JSON with a few additions, and not the serialized structs, so that responses and site
//! exports show the fields that the user has written.

use std::any::Any;
use std::sync::Arc;

use hyper::header::HeaderValue;
use serde_json::{Value, json};
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::secret::MASK;
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_client::field_checks::parse_headers;
use tidegate_client::secret_filter::SecretFilter;
use tidegate_client::target_secrets;

use super::formats::influx::series_fields;
use super::formats::tidegate::LinkOptions;
use super::formats::{self, Format};
use super::kinds::{Destination, OutputKind, OutputKinds, UsedItem};
use super::placeholders::Template;
use crate::audit::View;

/// Where an output sends its messages, and in which form.
#[derive(Clone)]
pub struct OutputTarget {
    pub(super) kind: Arc<OutputKind>,
    pub(super) destination: Arc<dyn Destination>,
    pub(super) format: Arc<dyn Format>,
    /// The topic, or the URL's path and query, if it has placeholders.
    pub(super) template: Option<Template>,
    /// The values are secrets.
    pub(super) headers: Vec<(Box<str>, HeaderValue)>,
    /// The JSON form, with secrets.
    stored: Value,
}

impl std::fmt::Debug for OutputTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.to_redacted_json())
    }
}

impl OutputTarget {
    /// Whether the target is an uplink, to Cumulocity or to a central Tidegate.
    #[must_use]
    pub fn is_uplink(&self) -> bool {
        self.format.is_uplink()
    }

    /// The target for the audit log.
    pub fn audit_view(&self, paused: bool) -> View {
        let complete = serde_json::from_str(&self.to_stored_json()).expect("invariant: a target is JSON");
        View::connection(complete, self.to_redacted_json()).with_public("paused", paused)
    }

    /// Whether the target is a central Tidegate.
    #[must_use]
    pub fn is_site_link(&self) -> bool {
        self.site_link().is_some()
    }

    /// The options of a link to a central Tidegate.
    #[must_use]
    pub fn site_link(&self) -> Option<&LinkOptions> {
        self.format.site_link()
    }

    /// Whether the format sends a measurement and the states that came with it as one message.
    #[must_use]
    pub fn joins_states(&self) -> bool {
        self.format.joins_states()
    }

    /// Whether the target may set the values of devices.
    #[must_use]
    pub fn sets_values(&self) -> bool {
        self.format.sets_values() || self.destination.sets_values()
    }

    /// Why history must not be replayed to this target, if it must not.
    #[must_use]
    pub fn replay_refusal(&self) -> Option<&'static str> {
        if !self.takes_messages() || self.stored["retained"] == true {
            Some("this output sends retained states, which old values would replace")
        } else if self.stored["format"] == "template" {
            Some("this output has the format template, for phone alerts and chats, where old data would look new")
        } else {
            None
        }
    }

    /// The title of the target's kind, such as `HTTP`.
    #[must_use]
    pub fn kind_title(&self) -> &str {
        self.kind.schema["title"].as_str().unwrap_or_default()
    }

    /// Whether messages enter the output's queue. Otherwise it publishes current values.
    #[must_use]
    pub fn takes_messages(&self) -> bool {
        self.kind.own_format().is_none()
    }

    /// The error for a field that selects messages, if the output takes none.
    #[must_use]
    pub fn selection_refusal(&self) -> Option<String> {
        let format = self.kind.own_format()?;
        Some(format!(
            "is not for the format {format}, which publishes current values; choose its devices with 'devices'"
        ))
    }

    /// See [`Destination::used_item`].
    #[must_use]
    pub fn used_item(&self) -> Option<UsedItem<'_>> {
        self.destination.used_item()
    }

    /// See [`Destination::named_devices`].
    #[must_use]
    pub fn named_devices(&self) -> Vec<&str> {
        self.destination.named_devices()
    }

    /// The destination, if it has the type `D`. This lets a feature find its own outputs.
    #[must_use]
    pub fn destination_as<D: Destination>(&self) -> Option<&D> {
        (&*self.destination as &dyn Any).downcast_ref()
    }

    /// Parses the JSON object `push` of an output. Only `uri` is required.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub fn parse(kinds: &OutputKinds, object: &str, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let target = Self::parse_stored(kinds, object, limits)?;
        target_secrets::reject_redacted(&target.stored, &target.kind.schema)?;
        Ok(target)
    }

    /// Parses a replacement for this target, in which `***` stands for a secret of this target.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub fn parse_update(&self, kinds: &OutputKinds, object: &str, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let kind = kinds.select(&JsonFields::from_validated(object, limits)?)?;
        if kind.selector != self.kind.selector
            && let Some(format) = kind.own_format().or(self.kind.own_format())
        {
            let reason = format!("cannot be changed to or from {format}; create another output");
            return Err(InvalidInput::new("format", reason));
        }
        let mut update = to_value(object)?;
        let keeps_token = update["token"] == MASK;
        let restored_field = target_secrets::restore(&mut update, &self.stored, &kind.schema)?;
        // Another path on the same host can belong to another account, as the topics of ntfy do.
        if keeps_token && update["uri"] != self.stored["uri"] {
            return Err(InvalidInput::new("token", "cannot be kept when the uri changes; give it again"));
        }
        series_fields::inherit(&mut update, &self.stored);
        let target = Self::parse_stored(kinds, &update.to_string(), limits)?;
        let has_same_endpoint = target.endpoint() == self.endpoint();
        target_secrets::check_same_peer(restored_field.as_deref(), has_same_endpoint, &update, &self.stored)?;
        Ok(target)
    }

    pub(super) fn parse_stored(kinds: &OutputKinds, object: &str, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let fields = JsonFields::from_validated(object, limits)?;
        let mut stored = to_value(object)?;
        let kind = kinds.select(&fields)?.clone();
        let format = match kind.own_format() {
            None => formats::parse(object, &fields, kind.is_http(), &kinds.format_names())?,
            Some(_) => formats::unused(),
        };
        let destination = (kind.parse)(object, &format)?;
        let headers = parse_headers(&destination.shared().headers)?;
        let template = destination.template()?;
        stored["headers"] = json!(destination.shared().headers);
        destination.normalize(&mut stored);
        series_fields::remove_defaults(&mut stored);
        Ok(Self { kind, destination, format, template, headers, stored })
    }

    /// Serializes the target, including its secrets, in the form that [`OutputTarget::parse`] reads.
    #[must_use]
    pub fn to_stored_json(&self) -> String {
        self.stored.to_string()
    }

    /// Serializes the target for clients, with `***` in place of each secret.
    #[must_use]
    pub fn to_redacted_json(&self) -> Value {
        target_secrets::redact(&self.stored, &self.kind.schema)
    }

    /// The endpoint that the target connects to.
    pub fn endpoint(&self) -> RemoteEndpoint {
        self.destination.endpoint()
    }

    pub(super) fn secret_filter(&self) -> SecretFilter {
        target_secrets::sent_secrets(&self.stored, &self.kind.schema)
    }
}

fn to_value(object: &str) -> Result<Value, InvalidInput> {
    serde_json::from_str(object).map_err(|error| InvalidInput::new("", error.to_string()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tidegate_client::field_checks::{MAX_HEADER_BYTES, MAX_HEADERS, MAX_URI_BYTES};

    use super::*;

    fn parse(object: &str) -> Result<OutputTarget, String> {
        OutputTarget::parse(&OutputKinds::new([]), object, &JsonLimits::default()).map_err(|error| error.to_string())
    }

    #[test]
    fn target_round_trips_through_its_stored_form() {
        let target =
            parse(r#"{"uri":"https://[2001:db8::1]/a?b=c","headers":{"Authorization":"Bearer \"x\"","X-A":""}}"#);
        let reparsed = parse(&target.unwrap().to_stored_json()).unwrap();
        assert_eq!(reparsed.endpoint().to_string(), "https://[2001:db8::1]:443");
        assert_eq!(
            reparsed.to_stored_json(),
            r#"{"headers":{"authorization":"Bearer \"x\"","x-a":""},"uri":"https://[2001:db8::1]/a?b=c"}"#
        );
        assert!(!format!("{reparsed:?} {}", reparsed.to_redacted_json()).contains("Bearer"), "a secret");
        let target =
            parse(r#"{"uri":"mqtt://u:s3cret@h/t","headers":{"X-Site":"a"},"mqttVersion":"mqtt3.1.1","qos":0}"#);
        let reparsed = parse(&target.unwrap().to_stored_json()).unwrap();
        assert!(reparsed.to_stored_json().contains("s3cret") && !format!("{reparsed:?}").contains("s3cret"));
        let shown =
            json!({"uri": "mqtt://u:***@h/t", "headers": {"X-Site": "***"}, "mqttVersion": "mqtt3.1.1", "qos": 0});
        assert_eq!(reparsed.to_redacted_json(), shown);
        let copied_header = parse(r#"{"uri":"https://a.example","headers":{"x-site":"***"}}"#).unwrap_err();
        assert!(copied_header.starts_with("headers.x-site: has ***"), "{copied_header}");
    }

    #[test]
    fn a_secret_inside_a_field_is_hidden_and_kept_for_the_same_host() {
        let target = |host: &str, query: &str| json!({"uri": format!("https://{host}/write?{query}"), "headers": {}});
        let stored = parse(&target("a.example", "db=one&p=s3cret").to_string()).unwrap();
        assert_eq!(stored.to_redacted_json(), target("a.example", "db=one&p=***"));
        let update = |target: Value| {
            let updated = stored.parse_update(&OutputKinds::new([]), &target.to_string(), &JsonLimits::default());
            updated.map(|updated| updated.stored).map_err(|error| error.to_string())
        };
        assert_eq!(update(target("a.example", "p=***&db=two")), Ok(target("a.example", "p=s3cret&db=two")));
        assert!(update(target("b.example", "db=one&p=***")).unwrap_err().starts_with("uri: cannot keep its secret"));
        assert!(parse(&stored.to_redacted_json().to_string()).unwrap_err().starts_with("uri: has ***"));
    }

    #[test]
    fn an_update_keeps_the_series_fields_that_it_omits() {
        let target = |fields: &str| format!(r#"{{"uri":"https://a.example/write",{fields}}}"#);
        let stored = parse(&target(r#""format":"influx","shownUnits":false,"lookupTags":false"#)).unwrap();
        for (fields, expected) in [
            (r#""format":"influx""#, [Some(false), Some(false)]),
            (r#""format":"influx","shownUnits":true"#, [None, Some(false)]),
            (r#""format":"influx","lookupTags":null"#, [Some(false), None]),
            (r#""format":"values","shownUnits":false"#, [None, None]),
        ] {
            let updated =
                stored.parse_update(&OutputKinds::new([]), &target(fields), &JsonLimits::default()).unwrap().stored;
            let found = series_fields::SERIES_FIELDS.map(|name| updated.get(name).map(|value| *value == true));
            assert_eq!(found, expected, "{fields}");
        }
    }

    #[test]
    fn invalid_targets_name_the_field() {
        for (object, field) in [
            (r#"{}"#, "uri"),
            (r#"{"uri":1}"#, "uri"),
            (r#"{"uri":""}"#, "uri"),
            (r#"{"uri":"/a"}"#, "uri"),
            (r#"{"uri":"ftp://a.example"}"#, "uri"),
            (r#"{"uri":"https://"}"#, "uri"),
            (r#"{"uri":"https://u:p@a.example"}"#, "uri"),
            (r#"{"uri":"https://a.example/#b"}"#, "uri"),
            (r#"{"uri":"https://a b.example/"}"#, "uri"),
            (r#"{"uri":"https://a..example/"}"#, "uri"),
            (r#"{"uri":"https://a.example:0/"}"#, "uri"),
            (r#"{"uri":"https://a.example","url":""}"#, "url"),
            (r#"{"uri":"https://a.example","user":"a","password":"***"}"#, "password"),
            (r#"{"uri":"https://a.example","qos":1}"#, "qos"),
            (r#"{"uri":"https://a.example","mqttVersion":"mqtt5.0"}"#, "mqttVersion"),
            (r#"{"uri":"mqtt://a.example"}"#, "uri"),
            (r#"{"uri":"mqtt://a.example/t","qos":3}"#, "qos"),
            (r#"{"uri":"mqtt://a.example/t","qos":"1"}"#, "qos"),
            (r#"{"uri":"mqtt://a.example/t","mqttVersion":"5"}"#, "mqttVersion"),
            (r#"{"uri":"https://a.example","headers":[]}"#, "headers"),
            (r#"{"uri":"https://a.example","headers":{"a b":""}}"#, "headers.a b"),
            (r#"{"uri":"https://a.example","headers":{"a":"b\nc: d"}}"#, "headers.a"),
            (r#"{"uri":"https://a.example","headers":{"a":"ä"}}"#, "headers.a"),
            (r#"{"uri":"https://a.example","headers":{"a":1}}"#, "headers.a"),
            (r#"{"uri":"https://a.example","headers":{"a":"","A":""}}"#, "headers.a"),
            (r#"{"uri":"https://a.example","headers":{"Host":"b"}}"#, "headers.Host"),
            (r#"{"uri":"https://a.example","headers":{"Content-Length":"0"}}"#, "headers.Content-Length"),
            (r#"{"uri":"https://a.example","headers":{"transfer-encoding":"chunked"}}"#, "headers.transfer-encoding"),
            (r#"{"uri":"https://a.example","headers":{"Connection":"close"}}"#, "headers.Connection"),
            (r#"{"uri":"https://a.example","headers":{"Tidegate-Action":"x"}}"#, "headers.Tidegate-Action"),
        ] {
            let error = parse(object).unwrap_err();
            assert!(error.starts_with(&format!("{field}: ")), "{object}: {error}");
        }
        let long = |bytes: usize| format!(r#"{{"uri":"https://a.example/{}"}}"#, "x".repeat(bytes - 18));
        assert!(parse(&long(MAX_URI_BYTES)).is_ok());
        assert!(parse(&long(MAX_URI_BYTES + 1)).unwrap_err().contains("at most 2048"));
        let without_path = format!(r#"{{"uri":"https://a.example?{}"}}"#, "x".repeat(MAX_URI_BYTES - 18));
        assert!(parse(&without_path).unwrap_err().contains("at most 2048"));
        let many = |count: usize| {
            let headers: Vec<_> = (0..count).map(|index| format!(r#""x-{index}":"""#)).collect();
            parse(&format!(r#"{{"uri":"https://a.example","headers":{{{}}}}}"#, headers.join(",")))
        };
        assert!(many(MAX_HEADERS).is_ok());
        assert!(many(MAX_HEADERS + 1).unwrap_err().starts_with("headers: must be at most"));
        let large = |bytes: usize| {
            parse(&format!(r#"{{"uri":"https://a.example","headers":{{"a":"{}"}}}}"#, "x".repeat(bytes - 1)))
        };
        assert!(large(MAX_HEADER_BYTES).is_ok() && large(MAX_HEADER_BYTES + 1).is_err());
    }
}
