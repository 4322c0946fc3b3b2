//! An input's definition as users write and read it: the fields of [`InputSpec`], and one field named after its kind.

use std::sync::LazyLock;

use serde_json::{Value, json};
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::spec;
use tidegate_client::target_secrets::redact;
use tidegate_engine::audit::View;
use tidegate_engine::subscription_extension::PluginRef;

use super::InputSpec;
use super::naming::inherit_naming;
use super::schema_fields::{replace_secrets, retain_configured, retain_readable, writable_text};
use crate::sources;
use crate::sources::{GeneratedSecret, InputAddress, KINDS, SourceRequest, SpecOrigin};

/// What the API adds to a definition.
const RESPONSE_FIELDS: [(&str, &str); 3] =
    [("name", "The input's name."), ("self", "The input's URL."), ("status", "The input's counters and errors.")];

const DRIVER_DESCRIPTION: &str = "The plugin that talks to the equipment at `connect`, such as the built-in `modbus`, \
                                  `sunspec`, `opcua` or `p1`. It replaces `decoder`.";

static SCHEMA: LazyLock<Value> = LazyLock::new(schema);

/// The JSON Schema of an input with all its kinds.
pub fn schema() -> Value {
    let mut schema = spec::schema::<InputSpec>();
    let properties = &mut schema["properties"];
    properties["driver"] = properties["decoder"].clone();
    properties["driver"]["description"] = DRIVER_DESCRIPTION.into();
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

/// These settings of a built-in driver decide which peer it trusts, so the audit log shows their values.
const AUDITED_DRIVER_SETTINGS: [&str; 2] = ["security", "trust"];

impl InputSpec {
    /// Parses a definition that replaces `previous`.
    pub fn parse(
        fields: &JsonFields<'_>,
        previous: Option<&Self>,
        origin: SpecOrigin,
    ) -> Result<(Self, Option<GeneratedSecret>), InvalidInput> {
        let mut spec = Self::parse_unresolved(fields)?;
        spec.decoder = spec.select_plugin(fields)?;
        inherit_naming(&mut spec.decoder, previous.map(|previous| &previous.decoder));
        if fields.get("topic").is_none() {
            spec.topic = spec.default_topic().unwrap_or_default().to_owned();
        }
        if let (None, Some(previous)) = (fields.get("onFault"), previous) {
            spec.on_fault = previous.on_fault;
        }
        // An unrelated change must not end maintenance.
        if let (None, Some(previous)) = (fields.get("enabled"), previous) {
            spec.enabled = previous.enabled;
        }
        let previous_source = previous.map(|previous| &*previous.source);
        let resolved = spec.source.resolve(&SourceRequest { origin, filter: &spec.topic, previous: previous_source });
        let secret = resolved.map_err(|error| error.within(spec.source.kind().name))?;
        spec.keep_plugin_secrets(previous)?;
        spec.check()?;
        Ok((spec, secret))
    }

    /// [`InputSpec::default_decoder`] of a definition, which must be well-formed JSON.
    pub fn default_decoder_of(text: &str) -> Result<Option<PluginRef>, InvalidInput> {
        let fields = JsonFields::from_validated(text, &JsonLimits::default())?;
        Ok(Self::parse_unresolved(&fields)?.default_decoder())
    }

    fn parse_unresolved(fields: &JsonFields<'_>) -> Result<Self, InvalidInput> {
        let other_fields: Vec<_> = sources::field_names().chain(["driver"]).collect();
        let common: Self = spec::parse(&writable_text(&fields.without(&other_fields), &SCHEMA))?;
        Ok(Self { source: sources::parse(fields)?, ..common })
    }

    /// Returns the driver or the decoder, whichever the source needs.
    fn select_plugin(&self, fields: &JsonFields<'_>) -> Result<PluginRef, InvalidInput> {
        let (field, reason) = match (self.source.has_driver(), fields.get("driver"), fields.get("decoder")) {
            (true, Some(driver), None) => return PluginRef::parse(driver).map_err(|error| error.within("driver")),
            (true, None, None) => ("driver", r#"is required with 'connect', such as {"plugin":"modbus"}"#),
            (true, _, Some(_)) => ("decoder", "cannot be combined with 'connect'; name the plugin in 'driver'"),
            (false, Some(_), _) => ("driver", "needs the equipment's address in 'connect', such as tcp://HOST:502"),
            (false, None, Some(_)) => return Ok(self.decoder.clone()),
            (false, None, None) => match self.default_decoder() {
                Some(decoder) => return Ok(decoder),
                None => ("decoder", r#"is required, such as {"plugin":"json"}"#),
            },
        };
        Err(InvalidInput::new(field, reason))
    }

    /// The fields of a response, without the decoder and without secrets.
    pub fn to_response(&self, address: &InputAddress<'_>) -> Value {
        let mut fields = self.fields_with_source(self.source.to_response(address));
        retain_readable(&mut fields, &SCHEMA);
        let kind = self.source.kind();
        if let Some(source) = fields.get_mut(kind.name) {
            *source = redact(source, &kind.schema);
        }
        fields
    }

    /// The fields that differ from their defaults, without the decoder but with secrets.
    pub fn to_site(&self) -> Value {
        let mut fields = self.fields_with_source(self.source.to_site());
        if self.default_topic() == Some(self.topic.as_str()) {
            fields["topic"] = Value::Null;
        }
        retain_configured(&mut fields, &SCHEMA);
        fields
    }

    /// The input for the audit log.
    pub(crate) fn audit_view(&self) -> View {
        let complete = self.to_site();
        let mut redacted = complete.clone();
        replace_secrets(&mut redacted, &SCHEMA, &[], |_| Value::Null);
        let mut view = View::connection(complete, redacted);
        if self.source.has_driver() && self.decoder.version.is_none() {
            let settings: Value = serde_json::from_str(self.decoder.settings.as_str()).unwrap_or_default();
            for name in AUDITED_DRIVER_SETTINGS {
                view = view.with_public(&format!("driver.settings.{name}"), settings[name].clone());
            }
        }
        view.with_public("enabled", self.enabled)
            .with_plugin(self.world().name(), Some(&self.decoder))
            .with_canary(self.canary.as_ref())
            .with_secret("driver.secrets", (!self.secrets.is_empty()).then(|| json!(self.secrets)))
    }

    fn fields_with_source(&self, source: Value) -> Value {
        // A `Value` cannot hold every number that the decoder's settings may have.
        let mut fields = json!(Self { decoder: PluginRef::default(), ..self.clone() });
        fields["decoder"] = Value::Null;
        fields[self.source.kind().name] = source;
        fields
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    /// Asserts that `input` is invalid once it has the top-level fields of `changes`.
    #[track_caller]
    fn assert_refused(input: &Value, changes: &Value, start: &str) {
        let mut input = input.clone();
        input.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        let text = input.to_string();
        let fields = JsonFields::parse(text.as_bytes(), &JsonLimits::default()).unwrap();
        let error = InputSpec::parse(&fields, None, SpecOrigin::Api).err().unwrap();
        assert!(!error.is_unreadable && error.to_string().starts_with(start), "{changes}: {error}");
    }

    #[test]
    fn invalid_common_fields_are_named() {
        let input = json!({"topic": "tele/+", "decoder": {"plugin": "json"}});
        for (changes, start) in [
            (json!({"topic": null}), "topic: "),
            (json!({"topic": "a/#/b"}), "topic: is not a valid MQTT filter"),
            (json!({"topic": "s/us"}), "topic: is reserved"),
            (json!({"decoder": null}), "decoder: is required"),
            (json!({"decoder": "json"}), "decoder: "),
            (json!({"onFault": "pass"}), "onFault: "),
            (json!({"onFull": "park"}), "onFull: "),
            (json!({"sourceKey": "{nothing}"}), "sourceKey: "),
            (json!({"createDevices": "yes"}), "createDevices: "),
            (json!({"maxDevices": -1}), "maxDevices: "),
            (json!({"quotaBytes": 1023}), "quotaBytes: "),
            (json!({"quotaBytes": u64::MAX}), "quotaBytes: "),
            (json!({"filter": "a"}), "filter: is not a known field"),
        ] {
            assert_refused(&input, &changes, start);
        }
    }

    #[test]
    fn invalid_fields_of_a_driver_are_named() {
        let input = json!({"connect": "tcp://127.0.0.1:502", "driver": {"plugin": "modbus"}});
        for (changes, start) in [
            (json!({"connect": "tcp://127.0.0.1"}), "connect: needs a port"),
            (json!({"connect": null}), "driver: needs the equipment's address"),
            (json!({"driver": null}), "driver: is required"),
            (json!({"decoder": {"plugin": "json"}}), "decoder: cannot be combined with 'connect'"),
            (json!({"topic": "a/#"}), "topic: cannot be combined with a driver"),
            (json!({"host": {}}), "host: an input can have only one of 'connect' and 'host'"),
        ] {
            assert_refused(&input, &changes, start);
        }
    }

    #[test]
    fn invalid_fields_of_a_webhook_are_named() {
        let input = json!({"topic": "up/+", "decoder": {"plugin": "json"}, "webhook": {}});
        for (changes, start) in [
            (json!({"webhook": {"secret": "x".repeat(15)}}), "webhook.secret: "),
            (json!({"webhook": {"secret": "x".repeat(257)}}), "webhook.secret: "),
            (json!({"webhook": {"secret": "a secret with spaces"}}), "webhook.secret: "),
            (json!({"webhook": {"token": "x".repeat(16)}}), "webhook.token: "),
            (json!({"webhook": true}), "webhook: "),
            (json!({"stream": "weather"}), "stream: an input can have only one of 'webhook' and 'stream'"),
        ] {
            assert_refused(&input, &changes, start);
        }
    }
}
