//! Parses sample messages for plugin trials, and renders the results as JSON.
//!
//! ```text
//! JSON ─▶ Message ─▶ TrialRunner ─▶ TrialOutcome ─▶ JSON
//! ```

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_base::message::{Action, Message, Tenant};
use tidegate_base::reading::DiscreteValue;
use tidegate_core::api::Api;
use tidegate_core::device_data::message::{id_text, message_from_fields};
use tidegate_core::device_data::object::raw_field;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_core::fields::parse_id;
use tidegate_plugin::{
    CommandAcknowledgement, DecodedObject, LogLine, Notice, PluginError, PluginFault, ReportedValues, ScriptPosition,
    SettableDeclaration, StatefulOutcome, TrialResult, Verdict, World,
};

/// Parses `{"api","action","source","type","time","body"}`. Only `body`, a JSON object, is required. `api` defaults to
/// measurements and `action` to CREATE. The other fields default to their values in the body.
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
    let api = parse_variant(sample, "api", &Api::ALL, Api::as_str)?.unwrap_or(Api::Measurements);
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
fn is_bare_body(fields: &JsonFields<'_>) -> bool {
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
#[derive(Serialize)]
pub(crate) struct MessageMeta<'a> {
    /// The id of the object that the message is about, if the body has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<Cow<'a, str>>,
    api: &'a str,
    action: &'static str,
    source: &'a str,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    kind: Option<&'a str>,
    #[serde(skip_serializing_if = "str::is_empty")]
    time: &'a str,
}

impl<'a> MessageMeta<'a> {
    /// Extracts the metadata of `message`.
    #[must_use]
    pub(crate) fn from_message(message: &'a Message) -> Self {
        let Message { api, action, source, kind, time, body, .. } = message;
        let id = std::str::from_utf8(body).ok().and_then(|body| raw_field(body, "id")).and_then(id_text);
        Self { id, api: api.as_str(), action: action.as_str(), source: source.as_str(), kind: kind.as_deref(), time }
    }
}

/// A message body, rendered as `body` if it is JSON, as `text` if it is other UTF-8, and as `base64` otherwise.
#[derive(Serialize, Default)]
pub(crate) struct RenderedBody {
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
}

impl RenderedBody {
    /// Renders `body` in the first form that fits.
    #[must_use]
    pub(crate) fn from_bytes(body: &[u8]) -> Self {
        match (serde_json::from_slice(body), std::str::from_utf8(body)) {
            (Ok(json), _) => Self { body: Some(json), ..Self::default() },
            (_, Ok(text)) => Self { text: Some(text.to_owned()), ..Self::default() },
            _ => Self { base64: Some(STANDARD.encode(body)), ..Self::default() },
        }
    }
}

/// A message that a processor has emitted.
#[derive(Serialize)]
pub(super) struct EmittedMessage {
    api: String,
    action: &'static str,
    #[serde(flatten)]
    content: RenderedBody,
}

impl EmittedMessage {
    pub(super) fn new(Message { api, action, body, .. }: &Message) -> Self {
        Self { api: api.as_str().to_owned(), action: action.as_str(), content: RenderedBody::from_bytes(body) }
    }
}

/// An object as a decoder has returned it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RenderedObject {
    api: String,
    external_id: String,
    external_id_type: String,
    #[serde(flatten)]
    content: RenderedBody,
}

impl RenderedObject {
    fn new(object: &DecodedObject) -> Self {
        let DecodedObject { api, external_id, external_id_type, body } = object.clone();
        // Results are printed one per line, but a decoder may indent its JSON.
        let mut line = Vec::new();
        match serde_json::from_str::<IgnoredAny>(&body) {
            Ok(_) => json::write_one_line(body.trim(), &mut line),
            Err(_) => line = body.into_bytes(),
        }
        let external_id_type = external_id_type.unwrap_or_else(|| SERIAL_TYPE.to_owned());
        Self { api, external_id, external_id_type, content: RenderedBody::from_bytes(&line) }
    }
}

/// An on/off or text value from a decoder.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RenderedValue {
    external_id: String,
    name: String,
    value: DiscreteValue,
}

impl RenderedValue {
    fn all_of(reported: &ReportedValues) -> impl Iterator<Item = Self> {
        let values = reported.values.iter().cloned();
        values.map(|(name, value)| Self { external_id: reported.external_id.clone(), name, value })
    }
}

/// What a decoder or processor has returned.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RenderedResults {
    #[serde(skip_serializing_if = "Option::is_none")]
    objects: Option<Vec<RenderedObject>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    values: Vec<RenderedValue>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    declarations: Vec<SettableDeclaration>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    acknowledgements: Vec<CommandAcknowledgement>,
    #[serde(skip_serializing_if = "Option::is_none")]
    messages: Option<Vec<EmittedMessage>>,
    state_bytes: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    wake_after_milliseconds: Option<u32>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    late: bool,
    /// What the decoder reported about the message.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notices: Vec<Notice>,
    /// The settings of the decoder that do not match the message.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unmatched: Vec<Notice>,
}

impl RenderedResults {
    fn new(outcome: &StatefulOutcome, world: World) -> Self {
        let StatefulOutcome { objects, values, messages, state, wake_after_ms, is_late, notices, .. } = outcome;
        let is_decoder = world.decodes();
        Self {
            objects: is_decoder.then(|| objects.iter().map(RenderedObject::new).collect()),
            values: values.iter().flat_map(RenderedValue::all_of).collect(),
            declarations: outcome.declarations.clone(),
            acknowledgements: outcome.acknowledgements.clone(),
            messages: (!is_decoder).then(|| messages.iter().map(|message| EmittedMessage::new(message)).collect()),
            state_bytes: state.len(),
            wake_after_milliseconds: *wake_after_ms,
            late: *is_late,
            notices: notices.reported.clone(),
            unmatched: notices.unconfirmed().cloned().collect(),
        }
    }
}

/// The result of running a plugin on one message.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TrialOutcome {
    /// `pass`, `drop`, `shaped`, `decoded`, `processed`, `woken` or `fault`.
    pub(crate) verdict: &'static str,
    #[serde(flatten)]
    content: RenderedBody,
    #[serde(flatten)]
    results: Option<RenderedResults>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fault: Option<RenderedFault>,
    /// The plugin's log output.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    log: Vec<LogLine>,
    /// CPU time used.
    pub(crate) processor_microseconds: u64,
    /// The instance's linear memory afterwards, or 0 if a fault destroyed the instance.
    pub(crate) memory_bytes: usize,
}

#[derive(Serialize)]
struct RenderedFault {
    kind: &'static str,
    reason: String,
    #[serde(flatten)]
    position: Option<ScriptPosition>,
}

impl TrialOutcome {
    /// Renders the result of `trial`, which ran a plugin of this world.
    #[must_use]
    pub(crate) fn from_trial(trial: &TrialResult, world: World) -> Self {
        let TrialResult { outcome, cpu_time, memory_bytes, log } = trial;
        let mut rendered = Self {
            verdict: PASS,
            content: RenderedBody::default(),
            results: None,
            fault: None,
            log: log.clone(),
            processor_microseconds: u64::try_from(cpu_time.as_micros()).unwrap_or(u64::MAX),
            memory_bytes: *memory_bytes,
        };
        match outcome {
            Ok(Verdict::Pass) => {}
            Ok(Verdict::Drop) => rendered.verdict = DROP,
            Ok(Verdict::Body(body)) => {
                (rendered.verdict, rendered.content) = (TRANSFORMED, RenderedBody::from_bytes(body));
            }
            Ok(Verdict::Results(results)) => {
                rendered.verdict = if world.decodes() { DECODED } else { PROCESSED };
                rendered.results = Some(RenderedResults::new(results, world));
            }
            Err(fault) => rendered.set_fault(fault),
        }
        rendered
    }

    /// Renders the result of a processor's timer.
    pub(super) fn from_timer(trial: &TrialResult) -> Self {
        let rendered = Self::from_trial(trial, World::Processor);
        if rendered.is_fault() { rendered } else { Self { verdict: WOKEN, ..rendered } }
    }

    /// Turns the outcome into a fault. Results stay, so that the user sees what the gateway refuses.
    pub(super) fn set_fault(&mut self, fault: &PluginFault) {
        self.verdict = FAULT;
        self.fault = Some(RenderedFault { kind: fault.kind(), reason: fault.to_string(), position: None });
    }

    /// Adds the line and column of an exception, if the plugin is this script.
    pub(super) fn with_position(mut self, script: Option<&str>) -> Self {
        if let (Some(fault), Some(script)) = (&mut self.fault, script) {
            fault.position = ScriptPosition::from_error(&fault.reason, script);
        }
        self
    }

    /// Whether the plugin failed.
    #[must_use]
    pub(crate) fn is_fault(&self) -> bool {
        self.verdict == FAULT
    }
}

const PASS: &str = "pass";
const DROP: &str = "drop";
const TRANSFORMED: &str = "shaped";
const DECODED: &str = "decoded";
const PROCESSED: &str = "processed";
const WOKEN: &str = "woken";
const FAULT: &str = "fault";

/// A fault that occurs only when the plugin gets messages in a batch.
#[derive(Serialize, Deserialize)]
pub struct BatchFault {
    /// How the batch result differed.
    pub fault: String,
}

/// The number of messages with each verdict.
#[derive(Serialize, Deserialize)]
pub struct VerdictCounts(BTreeMap<Cow<'static, str>, usize>);

impl VerdictCounts {
    /// Starts with a zero count for each verdict that a plugin of this world can return.
    #[must_use]
    pub fn new(world: World) -> Self {
        let verdicts: &[_] = match world {
            World::Filter => &[PASS, DROP, FAULT],
            World::Transform | World::Metadata => &[TRANSFORMED, FAULT],
            World::Decoder | World::Driver => &[DECODED, FAULT],
            World::Processor | World::Rule => &[PROCESSED, FAULT],
        };
        Self(verdicts.iter().map(|verdict| (Cow::from(*verdict), 0)).collect())
    }

    /// Counts one outcome.
    pub fn count(&mut self, outcome: &TrialOutcome) {
        *self.0.entry(outcome.verdict.into()).or_default() += 1;
    }

    /// The number of messages on which the plugin failed.
    #[must_use]
    pub fn faults(&self) -> usize {
        self.0.get(FAULT).copied().unwrap_or_default()
    }
}

impl fmt::Display for VerdictCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdicts: Vec<_> = self.0.iter().map(|(verdict, count)| format!("{count} {verdict}")).collect();
        f.write_str(&verdicts.join(", "))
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
    use std::time::Duration;

    use bytes::Bytes;
    use serde_json::{Value, json};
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
                "api: must be one of measurements, managedobjects, events, alarms, operations",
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

    fn render_outcome(outcome: Result<Verdict, PluginFault>) -> Value {
        let trial =
            TrialResult { outcome, cpu_time: Duration::from_nanos(12_999), memory_bytes: 65_536, log: Vec::new() };
        serde_json::to_value(TrialOutcome::from_trial(&trial, World::Transform)).unwrap()
    }

    #[test]
    fn outcome_field_depends_on_the_body_type() {
        let plain = json!({"verdict": "pass", "processorMicroseconds": 12, "memoryBytes": 65_536});
        assert_eq!(render_outcome(Ok(Verdict::Pass)), plain);
        let transformed = |body: &'static [u8]| render_outcome(Ok(Verdict::Body(Bytes::from_static(body))));
        for (body, field, expected) in [
            (&br#"{"a":1}"#[..], "body", json!({"a": 1})),
            (b"\"a\"", "body", json!("a")),
            (b"a,b\n", "text", json!("a,b\n")),
            (b"", "text", json!("")),
            (b"\xff", "base64", json!("/w==")),
        ] {
            let outcome = transformed(body);
            assert_eq!((&outcome["verdict"], &outcome[field]), (&json!("shaped"), &expected));
            assert_eq!(outcome.as_object().unwrap().len(), 4, "{outcome}");
        }
        let body = RenderedBody::from_bytes(br#"{"a":1.50}"#);
        assert_eq!(
            serde_json::to_string(&body).unwrap(),
            r#"{"body":{"a":1.50}}"#,
            "the plugin's formatting is preserved"
        );
        let fault = render_outcome(Err(PluginFault::Refused("no".into())));
        assert_eq!(fault["fault"], json!({"kind": "refused", "reason": "the plugin refused: no"}));
    }

    #[test]
    fn decoded_objects_are_rendered_on_one_line() {
        let render = |body: &str| {
            let (api, external_id) = ("events".to_owned(), "a".to_owned());
            let object = DecodedObject { api, external_id, external_id_type: None, body: body.to_owned() };
            serde_json::to_string(&RenderedObject::new(&object)).unwrap()
        };
        let device = r#"{"api":"events","externalId":"a","externalIdType":"c8y_Serial""#;
        assert_eq!(render(" {\n  \"a\": 1.50\n}\n"), format!(r#"{device},"body":{{"a":1.50}}}}"#));
        assert_eq!(render("{\n"), format!(r#"{device},"text":"{{\n"}}"#));
    }

    #[test]
    fn verdicts_are_counted() {
        let trial = |outcome| TrialResult { outcome, cpu_time: Duration::ZERO, memory_bytes: 0, log: Vec::new() };
        let mut counts = VerdictCounts::new(World::Filter);
        for outcome in [Ok(Verdict::Pass), Err(PluginFault::Deadline), Ok(Verdict::Pass)] {
            counts.count(&TrialOutcome::from_trial(&trial(outcome), World::Filter));
        }
        assert_eq!((counts.to_string(), counts.faults()), ("0 drop, 1 fault, 2 pass".to_owned(), 1));
        assert_eq!(VerdictCounts::new(World::Transform).to_string(), "0 fault, 0 shaped");
    }

    #[test]
    fn metadata_includes_the_object_id() {
        let message =
            message_from_body(&"t".into(), Api::Events, Action::Create, br#"{"id":"12","source":{"id":"7"}}"#).unwrap();
        let meta = serde_json::to_value(MessageMeta::from_message(&message)).unwrap();
        assert_eq!(meta, json!({"id": "12", "api": "events", "action": "CREATE", "source": "7"}));
    }
}
