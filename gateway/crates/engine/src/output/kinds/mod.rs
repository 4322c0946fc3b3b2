//! The kinds of output. The scheme of a target's URI selects one, except for the format `homeassistant`.
//!
//! To add a kind, create a folder with a struct that implements [`KindConfig`], and add the struct to [`KINDS`]. The
//! struct is the only list of the kind's fields: the API, the site file, the schemas and the reference page all follow
//! from it. Write its doc comments for users, and give each secret the type `Secret`.
//!
//! The struct must not have `deny_unknown_fields`, because the same JSON object also holds the fields of the format.
//! [`OutputKind::select`] checks the names instead, and can say which kind a misplaced field belongs to.

pub mod home_assistant;
pub(crate) mod http;
pub mod kafka;
pub mod mqtt;
pub mod stream;

use std::sync::{Arc, LazyLock};

use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tidegate_base::json::{InvalidInput, JsonFields};
use tidegate_base::message::Tenant;
use tidegate_base::text::join_with_or;
use tidegate_base::{json, spec};
use tidegate_client::endpoint::RemoteEndpoint;
use tidegate_client::field_checks::{MAX_URI_BYTES, check_bytes};

use self::home_assistant::HomeAssistantConfig;
use super::formats::{self, Format, HOME_ASSISTANT};
use super::placeholders::Template;
use super::services::{OutputServices, TransportContext};
use super::shared_fields::SharedFields;
use super::transport::{OutgoingMessage, Transport};

static KINDS: LazyLock<Vec<OutputKind>> = LazyLock::new(|| {
    vec![
        OutputKind::new::<http::HttpConfig>(),
        OutputKind::new::<mqtt::config::MqttConfig>(),
        OutputKind::new::<stream::StreamConfig>(),
        OutputKind::new::<kafka::KafkaConfig>(),
        OutputKind::new::<HomeAssistantConfig>(),
    ]
});

/// The fields of one kind of output, as a user writes them.
trait KindConfig: DeserializeOwned + JsonSchema + 'static {
    /// The beginnings of this kind's URIs, such as `https://`. Empty for the kind that its format selects.
    const SCHEMES: &'static [&'static str];

    /// Checks the rules that the schema cannot express. This also runs for stored targets, so a rule that old targets
    /// may break belongs in [`Destination::check`].
    fn build(self, format: &Arc<dyn Format>) -> Result<Arc<dyn Destination>, InvalidInput>;
}

/// The validated configuration of one output.
pub(super) trait Destination: Send + Sync {
    fn shared(&self) -> &SharedFields;

    fn endpoint(&self) -> RemoteEndpoint;

    /// Rejects a new or edited destination that does not exist, or that the tenant may not use.
    fn check(&self, services: &OutputServices, tenant: &Tenant) -> Result<(), InvalidInput>;

    /// Called whenever the output starts or is edited.
    fn transport(&self, context: &TransportContext<'_>) -> Transport;

    /// The topic on which an input could receive the message, or the input's name for a webhook. Used to detect loops.
    fn topic_at_input<'a>(&'a self, message: &'a OutgoingMessage) -> Option<&'a str>;

    /// Gives the stored JSON its canonical form, and adds the defaults that responses show.
    fn normalize(&self, stored: &mut Value);

    /// The part of the URI with placeholders, if it has any.
    fn template(&self) -> Result<Option<Template>, InvalidInput> {
        Ok(None)
    }

    fn max_in_flight(&self) -> Option<usize> {
        None
    }

    /// Whether several messages share a request.
    fn is_batched(&self) -> bool {
        false
    }

    /// Whether the metadata is part of the payload, because the protocol has no headers.
    fn wraps_body(&self) -> bool {
        false
    }

    /// Whether messages have keys, which must differ from those of other gateways that send here.
    fn shares_keys(&self) -> bool {
        false
    }

    /// Whether only a user with access to the data of streams may send here.
    fn needs_stream_role(&self) -> bool {
        false
    }

    /// The stream of this gateway that must exist.
    fn stream_name(&self) -> Option<&str> {
        None
    }

    fn home_assistant(&self) -> Option<&HomeAssistantConfig> {
        None
    }
}

type DestinationParser = fn(&str, &Arc<dyn Format>) -> Result<Arc<dyn Destination>, InvalidInput>;

/// A registered [`KindConfig`].
pub(super) struct OutputKind {
    schemes: &'static [&'static str],
    pub(crate) is_http: bool,
    /// Includes `format`, and the fields of the formats that this kind can send.
    pub(crate) schema: Value,
    pub(crate) parse: DestinationParser,
}

impl OutputKind {
    fn new<C: KindConfig>() -> Self {
        let is_http = C::SCHEMES == http::HttpConfig::SCHEMES;
        let mut schema = spec::schema::<C>();
        if !C::SCHEMES.is_empty() {
            formats::add_fields(&mut schema["properties"], is_http);
        }
        schema["properties"]["uri"]["maxLength"] = MAX_URI_BYTES.into();
        schema["additionalProperties"] = false.into();
        Self { schemes: C::SCHEMES, is_http, schema, parse: |object, format| spec::parse::<C>(object)?.build(format) }
    }

    /// Finds the kind of a target, and checks that it has all of the target's fields.
    pub(super) fn select(fields: &JsonFields<'_>) -> Result<&'static Self, InvalidInput> {
        let names = || fields.iter().map(|field| &*field.name);
        // This comes first, because the unknown field may be a misspelled `uri`.
        if let Some(name) = names().find(|name| !KINDS.iter().any(|kind| kind.has_field(name))) {
            return Err(InvalidInput::new(name, "is not a known field of an output"));
        }
        let format = fields.get("format").and_then(|raw| json::string(raw, "format").ok());
        if format.as_deref() == Some(HOME_ASSISTANT)
            && let Some(kind) = KINDS.iter().find(|kind| !kind.has_formats())
        {
            return match names().find(|name| !kind.has_field(name)) {
                Some(name) => Err(InvalidInput::new(name, format!("is not for the format {HOME_ASSISTANT}"))),
                None => Ok(kind),
            };
        }
        let uri = fields.get("uri").ok_or_else(|| InvalidInput::new("uri", "is missing"))?;
        let uri = json::string(uri, "uri")?;
        check_bytes("uri", &uri, MAX_URI_BYTES)?;
        let uri = uri.to_ascii_lowercase();
        let Some(kind) = KINDS.iter().find(|kind| kind.schemes.iter().any(|scheme| uri.starts_with(scheme))) else {
            return Err(InvalidInput::new("uri", format!("must begin with {}", list_schemes(KINDS.iter()))));
        };
        if let Some(name) = names().find(|name| !kind.has_field(name) && !formats::has_field(name)) {
            let schemes = list_schemes(KINDS.iter().filter(|other| other.has_field(name)));
            if schemes.is_empty() {
                return Err(InvalidInput::new(name, format!("is for the format {HOME_ASSISTANT} only")));
            }
            return Err(InvalidInput::new(name, format!("is for endpoints with {schemes} only")));
        }
        Ok(kind)
    }

    /// Whether the target's `format` is one of those in `formats/`.
    pub(super) fn has_formats(&self) -> bool {
        !self.schemes.is_empty()
    }

    fn has_field(&self, name: &str) -> bool {
        self.schema["properties"].get(name).is_some()
    }
}

fn list_schemes(kinds: impl Iterator<Item = &'static OutputKind>) -> String {
    join_with_or(kinds.flat_map(|kind| kind.schemes).copied())
}

/// The schema of `push` for each kind. Their fields `uri` and `format` exclude each other.
pub fn schemas() -> Vec<Value> {
    KINDS.iter().map(|kind| kind.schema.clone()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn assert_documented(path: &str, schema: &Value) {
        assert!(schema["description"].is_string(), "{path} has no doc comment");
        for name in spec::field_names(schema) {
            assert_documented(&format!("{path}.{name}"), &schema["properties"][name]);
        }
    }

    #[test]
    fn schemas_document_each_field_and_offer_only_usable_formats() {
        for schema in schemas() {
            let title = &schema["title"];
            assert_documented(&title.to_string(), &schema);
            if title == "Home Assistant" {
                continue;
            }
            assert_eq!(schema["required"], json!(["uri"]), "{title}");
            let fields = &schema["properties"];
            assert!(fields["contentType"].is_object(), "{title}");
            assert_eq!(fields["gatewayId"].is_object(), title == "HTTP", "{title}");
            assert_eq!(fields["format"]["enum"].to_string().contains("influx"), title == "HTTP", "{title}");
        }
    }
}
