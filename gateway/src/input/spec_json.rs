//! An input's definition as users write and read it: the fields of [`InputSpec`], and one field named after its kind.

use std::sync::LazyLock;

use serde_json::{Value, json};

use super::schema_fields::{retain_configured, retain_readable, writable_text};
use super::sources::{self, GeneratedSecret, InputAddress, KINDS, SourceRequest, SpecOrigin};
use super::spec::InputSpec;
use crate::base::json::{InvalidInput, JsonFields};
use crate::base::spec;
use crate::engine::subscription_extension::PluginRef;

/// What the API adds to a definition.
const RESPONSE_FIELDS: [(&str, &str); 3] =
    [("name", "The input's name."), ("self", "The input's URL."), ("status", "The input's counters and errors.")];

static SCHEMA: LazyLock<Value> = LazyLock::new(schema);

/// The JSON Schema of an input with all its kinds.
pub(crate) fn schema() -> Value {
    let mut schema = spec::schema::<InputSpec>();
    let properties = &mut schema["properties"];
    for kind in KINDS {
        properties[kind.name] = kind.schema.clone();
        // The derived title is the name of a Rust type.
        properties[kind.name]["title"] = kind.name.into();
    }
    for (name, description) in RESPONSE_FIELDS {
        properties[name] = json!({"description": description, "readOnly": true});
    }
    schema
}

impl InputSpec {
    /// Parses a definition that replaces `previous`.
    pub(crate) fn parse(
        fields: &JsonFields<'_>,
        previous: Option<&Self>,
        origin: SpecOrigin,
    ) -> Result<(Self, Option<GeneratedSecret>), InvalidInput> {
        let kind_fields: Vec<_> = sources::field_names().collect();
        let mut spec: Self = spec::parse(&writable_text(&fields.without(&kind_fields), &SCHEMA))?;
        if fields.get("decoder").is_none() {
            let missing = || InvalidInput::new("decoder", r#"is required, such as {"plugin":"json"}"#);
            spec.decoder = spec.discovery.ok_or_else(missing)?.decoder();
        }
        spec.source = sources::parse(fields)?;
        if fields.get("topic").is_none() {
            spec.topic = spec.default_topic().unwrap_or_default().to_owned();
        }
        if let (None, Some(previous)) = (fields.get("onFault"), previous) {
            spec.on_fault = previous.on_fault;
        }
        let previous = previous.map(|previous| &*previous.source);
        let resolved = spec.source.resolve(&SourceRequest { origin, filter: &spec.topic, previous });
        let secret = resolved.map_err(|error| error.within(spec.source.kind().name))?;
        spec.check()?;
        Ok((spec, secret))
    }

    /// The fields of a response, without the decoder and without secrets.
    pub(crate) fn to_response(&self, address: &InputAddress<'_>) -> Value {
        let mut fields = self.fields_with_source(self.source.to_response(address));
        retain_readable(&mut fields, &SCHEMA);
        fields
    }

    /// The fields that differ from their defaults, without the decoder but with secrets.
    pub(crate) fn to_site(&self) -> Value {
        let mut fields = self.fields_with_source(self.source.to_site());
        if self.default_topic() == Some(self.topic.as_str()) {
            fields["topic"] = Value::Null;
        }
        retain_configured(&mut fields, &SCHEMA);
        fields
    }

    fn fields_with_source(&self, source: Value) -> Value {
        // A `Value` cannot hold every number that the decoder's settings may have.
        let mut fields = json!(Self { decoder: PluginRef::default(), ..self.clone() });
        fields["decoder"] = Value::Null;
        fields[self.source.kind().name] = source;
        fields
    }
}
