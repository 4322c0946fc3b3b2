//! Sample messages for trials and explanations.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use tidegate_base::clock::Clock;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::message::{Action, Message, Tenant};
use tidegate_core::api::Api;
use tidegate_core::device_data::message::{id_text, message_from_fields};
use tidegate_core::device_data::object::raw_field;
use tidegate_core::fields::parse_id;
use tidegate_engine::protocol_subscription::{MatchedSample, ProtocolSubscription};
use tidegate_plugin::{PluginError, PluginFault};

/// A message for a subscription or its plugins.
// Only describes requests: `parse_message` reads them, and keeps the digits of the body.
#[derive(Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Sample")]
pub(super) struct MessageSample {
    /// `entities` needs a subscription that selects entities, and is the default there.
    #[schemars(extend("enum" = [
        "measurements", "managedobjects", "events", "alarms", "operations", "states", "entities", null
    ]))]
    #[schemars(extend("default" = "measurements"))]
    api: Option<String>,
    #[schemars(extend("enum" = ["CREATE", "UPDATE", "DELETE", null], "default" = "CREATE"))]
    action: Option<String>,
    /// The ID of the source. Defaults to the source in `body`.
    #[schemars(extend("type" = ["string", "integer", "null"]))]
    source: Option<Value>,
    /// Defaults to the value in `body`.
    #[serde(rename = "type")]
    kind: Option<String>,
    /// Defaults to the value in `body`.
    time: Option<String>,
    /// The object, in the form that the API returns.
    body: Map<String, Value>,
}

/// A raw message for a decoder. Either `payload` or `payloadBase64` is required.
#[derive(Default, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RawSample {
    /// The message's topic.
    pub topic: String,
    /// Defaults to `sample`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    /// The user that published the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// When the message arrived. Defaults to now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// How the message arrived.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = ["mqtt", "webhook", "stream", "driver", "poll", "host", null], "default" = "mqtt"))]
    pub transport: Option<String>,
    /// A string is the payload as text. Any other JSON value is taken as it is written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<Value>,
    /// A binary payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
    /// MQTT 5 properties, or the parameters of a webhook request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("additionalProperties" = {"type": ["string", "array"], "items": {"type": "string"}}))]
    pub properties: Option<Map<String, Value>>,
    /// Ignored, so that a held message can be sent back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<Value>,
    /// Ignored, like `source`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<Value>,
}

/// Parses a [`MessageSample`].
///
/// # Errors
/// The error names the first invalid field.
pub(crate) fn parse_message(
    tenant: &Tenant,
    sample: &JsonFields<'_>,
    limits: &JsonLimits,
) -> Result<Message, InvalidInput> {
    const FIELDS: [&str; 6] = ["api", "action", "source", "type", "time", "body"];
    if let Some(unknown) = sample.iter().find(|field| !FIELDS.contains(&&*field.name)) {
        return Err(InvalidInput::new(&unknown.name, "is not a known field of a message"));
    }
    let api = parse_variant(sample, "api", &Api::WITH_STATES, Api::as_str)?.unwrap_or(Api::Measurements);
    let action = parse_variant(sample, "action", &Action::ALL, Action::as_str)?.unwrap_or(Action::Create);
    let body = sample.get("body").ok_or_else(|| InvalidInput::new("body", "is missing"))?;
    let fields = JsonFields::from_validated(body, limits).map_err(|error| error.within("body"))?;
    let mut message = message_from_fields(tenant, api, action, body, &fields);
    if let Some(raw) = sample.get("source") {
        let id = id_text(raw).filter(|id| parse_id(id).is_some());
        message.source = (&*id.ok_or_else(|| InvalidInput::new("source", "must be an id"))?).into();
    }
    if let Some(raw) = sample.get("type") {
        message.kind = Some(json::string(raw, "type")?.into());
    }
    if let Some(raw) = sample.get("time") {
        message.time = json::string(raw, "time")?.into();
    }
    Ok(message)
}

/// Parses a [`MessageSample`] whose body is an object of the subscription's protocol. The body also gives the source
/// and the type.
pub(super) fn parse_protocol_sample(
    subscription: &dyn ProtocolSubscription,
    sample: &JsonFields<'_>,
    limits: &JsonLimits,
    clock: &Clock,
) -> Result<MatchedSample, InvalidInput> {
    sample.reject_unknown(&["api", "action", "body"])?;
    let action = parse_variant(sample, "action", &Action::ALL, Action::as_str)?.unwrap_or(Action::Create);
    let body = sample.get("body").ok_or_else(|| InvalidInput::new("body", "is missing"))?;
    let matched = JsonFields::from_validated(body, limits)
        .and_then(|fields| subscription.match_sample(action, &fields, limits, clock))
        .map_err(|error| error.within("body"))?;
    let api = matched.message.api.as_str();
    if let Some(raw) = sample.get("api")
        && json::string(raw, "api")? != api
    {
        return Err(InvalidInput::new("api", format!("must be {api} for this subscription")));
    }
    Ok(matched)
}

/// Parses either a sample or a bare measurement body.
///
/// # Errors
/// Fails on invalid JSON, and like [`parse_message`].
pub fn parse_message_or_body(tenant: &Tenant, text: &[u8], limits: &JsonLimits) -> Result<Message, InvalidInput> {
    let fields = JsonFields::parse(text, limits)?;
    if !is_bare_body(&fields) {
        return parse_message(tenant, &fields, limits);
    }
    let text = std::str::from_utf8(text).expect("invariant: parsed JSON is valid UTF-8");
    Ok(message_from_fields(tenant, Api::Measurements, Action::Create, text, &fields))
}

/// Wraps a bare measurement body in a sample. A sample is returned unchanged.
///
/// # Errors
/// Fails on invalid JSON.
pub fn to_sample(text: &str, limits: &JsonLimits) -> Result<Box<RawValue>, InvalidInput> {
    let is_bare = is_bare_body(&JsonFields::parse(text.as_bytes(), limits)?);
    let sample = if is_bare { format!("{{\"body\":{text}}}") } else { text.to_owned() };
    RawValue::from_string(sample).map_err(|error| InvalidInput::new("", error.to_string()))
}

/// Whether the object is a bare body instead of a sample. A bare body may have its own `body` fragment, so an
/// object-valued `source` is checked too.
#[must_use]
pub fn is_bare_body(fields: &JsonFields<'_>) -> bool {
    let is_object = |name: &str| fields.get(name).is_some_and(|raw| raw.starts_with('{'));
    fields.get("body").is_none() || (is_object("source") && !is_object("body"))
}

fn parse_variant<T: Copy>(
    sample: &JsonFields<'_>,
    name: &str,
    variants: &[T],
    as_str: impl Fn(T) -> &'static str,
) -> Result<Option<T>, InvalidInput> {
    let Some(raw) = sample.get(name) else { return Ok(None) };
    let word = json::string(raw, name)?;
    let found = variants.iter().copied().find(|variant| as_str(*variant) == word);
    let invalid = || {
        let names: Vec<_> = variants.iter().map(|variant| as_str(*variant)).collect();
        InvalidInput::new(name, format!("must be one of {}", names.join(", ")))
    };
    found.map(Some).ok_or_else(invalid)
}

/// A message's metadata.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SampleMeta {
    /// The ID of the object, if its body has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    /// The API that the object belongs to.
    #[schemars(extend("enum" = [
        "measurements", "managedobjects", "events", "alarms", "operations", "states", "entities"
    ]))]
    pub api: String,
    /// What happened to the object.
    #[schemars(extend("enum" = ["CREATE", "UPDATE", "DELETE"]))]
    pub action: String,
    /// The ID of the source. Empty if the message has none.
    pub source: String,
    /// The object's type.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// The message's own time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
}

impl SampleMeta {
    pub(super) fn from_message(message: &Message) -> Self {
        let Message { api, action, source, kind, time, body, .. } = message;
        let id = std::str::from_utf8(body).ok().and_then(|body| raw_field(body, "id")).and_then(id_text);
        Self {
            id: id.map(String::from),
            api: api.as_str().to_owned(),
            action: action.as_str().to_owned(),
            source: source.as_str().to_owned(),
            kind: kind.as_deref().map(str::to_owned),
            time: (!time.is_empty()).then(|| time.to_string()),
        }
    }
}

/// Converts a plugin error that the user can fix into a validation error.
///
/// # Errors
/// Returns any other error unchanged.
pub fn to_user_error(error: PluginError) -> Result<InvalidInput, PluginError> {
    match error {
        PluginError::Settings(text) => Ok(InvalidInput::new("settings", text)),
        PluginError::Component { reason, .. } => {
            Ok(InvalidInput::new("", format!("The plugin cannot be used: {reason}")))
        }
        PluginError::Fault { fault, .. } if fault != PluginFault::Stopped => {
            Ok(InvalidInput::new("settings", format!("configure failed with these settings: {fault}")))
        }
        error => Err(error),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::json;
    use tidegate_core::device_data::message::message_from_body;

    use super::*;

    fn read(text: &str) -> Result<Message, InvalidInput> {
        parse_message_or_body(&"t".into(), text.as_bytes(), &JsonLimits::default())
    }

    fn parts(message: &Message) -> (&str, &str, &str, Option<&str>, &str) {
        let Message { api, action, source, kind, time, .. } = message;
        (api.as_str(), action.as_str(), source.as_str(), kind.as_deref(), time)
    }

    #[test]
    fn omitted_fields_are_read_from_the_body() {
        for (text, expected) in [
            (
                r#"{"source":{"id":"7"},"type":"t","time":"2026-11-30T00:00:00Z"}"#,
                ("measurements", "CREATE", "7", Some("t"), "2026-11-30T00:00:00Z"),
            ),
            ("{}", ("measurements", "CREATE", "", None, "")),
            (r#"{"body":{"source":{"id":7}}}"#, ("measurements", "CREATE", "7", None, "")),
            (r#"{"body":"a text","type":"t","source":{"id":"7"}}"#, ("measurements", "CREATE", "7", Some("t"), "")),
            (
                r#"{"api":"managedobjects","body":{"id":"9","type":"d","lastUpdated":"u"}}"#,
                ("managedobjects", "CREATE", "9", Some("d"), "u"),
            ),
            (
                r#"{"api":"operations","action":"UPDATE","body":{"deviceId":"8","creationTime":"c","type":1}}"#,
                ("operations", "UPDATE", "8", None, "c"),
            ),
            (
                r#"{"api":"alarms","source":5,"type":"x","time":"y","body":{"source":{"id":"7"},"type":"t"}}"#,
                ("alarms", "CREATE", "5", Some("x"), "y"),
            ),
            (r#"{"source":null,"body":{"source":{"id":"7"}}}"#, ("measurements", "CREATE", "7", None, "")),
        ] {
            assert_eq!(parts(&read(text).unwrap()), expected, "{text}");
        }
        let pretty = read("{ \"a\" : 1.50,\n \"b\": {} }").unwrap();
        assert_eq!(pretty.body, r#"{"a":1.50,"b":{}}"#);
        assert_eq!(read(r#"{"api":"events","body":{ "a" : 1.50 }}"#).unwrap().body, r#"{"a":1.50}"#);
    }

    #[test]
    fn errors_name_the_invalid_field() {
        for (text, expected) in [
            ("[]", "must be a JSON object"),
            (
                r#"{"body":{},"api":"audits"}"#,
                "api: must be one of measurements, managedobjects, events, alarms, operations, states",
            ),
            (r#"{"body":{},"action":"create"}"#, "action: must be one of CREATE, UPDATE, DELETE"),
            (r#"{"body":{},"source":{}}"#, "source: must be an id"),
            (r#"{"body":{},"type":1}"#, "type: must be a string"),
            (r#"{"body":{},"kind":"t"}"#, "kind: is not a known field of a message"),
            (r#"{"body":{"a":1,"a":2}}"#, "body.a: occurs twice"),
            (r#"{"body":5}"#, "body: must be a JSON object"),
        ] {
            assert_eq!(read(text).unwrap_err().to_string(), expected, "{text}");
        }
        let sample = JsonFields::parse(br#"{"api":"events"}"#, &JsonLimits::default()).unwrap();
        let error = parse_message(&"t".into(), &sample, &JsonLimits::default()).unwrap_err();
        assert_eq!(error.to_string(), "body: is missing");
    }

    #[test]
    fn metadata_includes_the_object_id() {
        let message =
            message_from_body(&"t".into(), Api::Events, Action::Create, br#"{"id":"12","source":{"id":"7"}}"#).unwrap();
        let meta = serde_json::to_value(SampleMeta::from_message(&message)).unwrap();
        assert_eq!(meta, json!({"id": "12", "api": "events", "action": "CREATE", "source": "7"}));
    }
}
