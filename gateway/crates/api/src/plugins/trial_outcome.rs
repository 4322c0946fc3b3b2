//! The result of running a plugin on one message, as trials and explanations show it.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use schemars::JsonSchema;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tidegate_base::json::write_one_line;
use tidegate_base::media_type;
use tidegate_base::message::Message;
use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_plugin::{
    CommandAcknowledgement, DecodedObject, LogLine, NewBody, Notice, PluginFault, ReportedValues, ScriptPosition,
    SettableDeclaration, StatefulOutcome, TrialResult, Verdict, World,
};
use tidegate_server::http::open_enum::OpenEnum;

const TOPIC_NOTICE: &str = "plugins cannot choose an MQTT topic, so this whole object is sent as the body; return only \
                            the payload, and set the topic in the topic template of an MQTT output";

/// Whether a result looks like that of a thin-edge.io flow, which publishes `payload` to `topic`.
fn is_mqtt_message(body: &RawValue) -> bool {
    let Ok(fields) = serde_json::from_str::<BTreeMap<String, IgnoredAny>>(body.get()) else { return false };
    let is_known = |name: &String| matches!(name.as_str(), "topic" | "payload" | "timestamp" | "qos" | "retain");
    fields.contains_key("topic") && fields.contains_key("payload") && fields.keys().all(is_known)
}

/// A message body in one of three forms.
// Serde cannot read a flattened `RawValue`, so the types that the command line reads repeat these fields.
#[derive(Default, Serialize, JsonSchema)]
pub(super) struct RenderedBody {
    /// The body, if it is JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Value>")]
    pub(super) body: Option<Box<RawValue>>,
    /// The body, if it is other text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) text: Option<String>,
    /// The body in Base64, if it is binary.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) base64: Option<String>,
}

impl RenderedBody {
    /// Renders `body` in the first form that fits.
    pub(super) fn from_bytes(body: &[u8]) -> Self {
        Self::from_typed_bytes(body, None)
    }

    /// Like [`RenderedBody::from_bytes`] for a body whose media type may be declared.
    pub(super) fn from_typed_bytes(body: &[u8], content_type: Option<&str>) -> Self {
        let is_json = content_type.map_or_else(|| media_type::looks_like_json(body), media_type::is_json);
        match (serde_json::from_slice(body), std::str::from_utf8(body)) {
            (Ok(json), _) if is_json => Self { body: Some(json), ..Self::default() },
            (_, Ok(text)) if content_type.is_none_or(media_type::is_text) => {
                Self { text: Some(text.to_owned()), ..Self::default() }
            }
            _ => Self { base64: Some(STANDARD.encode(body)), ..Self::default() },
        }
    }
}

/// A message that a processor has emitted.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct EmittedMessage {
    /// The API that the message belongs to.
    pub api: String,
    #[schemars(extend("enum" = ["CREATE", "UPDATE", "DELETE"]))]
    action: String,
    /// The body, if it is JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Value>")]
    body: Option<Box<RawValue>>,
    /// The body, if it is other text.
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    /// The body in Base64, if it is binary.
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
}

impl EmittedMessage {
    pub(super) fn new(Message { api, action, body, .. }: &Message) -> Self {
        let RenderedBody { body, text, base64 } = RenderedBody::from_bytes(body);
        Self { api: api.as_str().to_owned(), action: action.as_str().to_owned(), body, text, base64 }
    }

    /// The body, in whichever form it has.
    pub fn content(&self) -> &str {
        self.body.as_deref().map(RawValue::get).or(self.text.as_deref()).or(self.base64.as_deref()).unwrap_or_default()
    }
}

/// An object as a decoder has returned it.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct RenderedObject {
    /// The API that the object belongs to.
    pub api: String,
    /// The external id of its device.
    pub external_id: String,
    external_id_type: String,
    /// The body, if it is JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Value>")]
    body: Option<Box<RawValue>>,
    /// The body, if it is other text.
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
}

impl RenderedObject {
    fn new(object: &DecodedObject) -> Self {
        let DecodedObject { api, external_id, external_id_type, body } = object.clone();
        let body = body.to_json().into_owned();
        // Results are printed one per line, but a decoder may indent its JSON.
        let mut line = Vec::new();
        match serde_json::from_str::<IgnoredAny>(&body) {
            Ok(_) => write_one_line(body.trim(), &mut line),
            Err(_) => line = body.into_bytes(),
        }
        let external_id_type = external_id_type.unwrap_or_else(|| SERIAL_TYPE.to_owned());
        let RenderedBody { body, text, .. } = RenderedBody::from_bytes(&line);
        Self { api, external_id, external_id_type, body, text }
    }

    /// The body, in whichever form it has.
    pub fn content(&self) -> &str {
        self.body.as_deref().map(RawValue::get).or(self.text.as_deref()).unwrap_or_default()
    }
}

/// An on/off, text or unavailable value from a decoder.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(inline)]
pub struct RenderedValue {
    /// The external id of the device.
    pub external_id: String,
    /// The name of the value.
    pub name: String,
    /// On, off, a text, or `null` if the source has said that it has no value.
    #[schemars(extend("type" = ["boolean", "string", "null"]))]
    pub value: Value,
}

impl RenderedValue {
    fn all_of(reported: &ReportedValues) -> impl Iterator<Item = Self> {
        let values = reported.values.iter().cloned();
        values.map(|(name, value)| Self { external_id: reported.external_id.clone(), name, value: json!(value) })
    }
}

/// What a plugin did with a message.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum TrialVerdict {
    /// A filter passed it.
    #[default]
    Pass,
    /// A filter dropped it.
    Drop,
    /// A transform or a metadata plugin returned a body.
    #[serde(rename = "shaped")]
    Transformed,
    /// A decoder or a driver decoded it.
    Decoded,
    /// A processor accepted it.
    Processed,
    /// A processor's timer ran.
    Woken,
    /// The plugin failed.
    Fault,
}

impl TrialVerdict {
    fn name(self) -> String {
        OpenEnum::Known(self).to_string()
    }
}

/// The result of running a plugin on one message.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TrialOutcome {
    /// What the plugin did with the message.
    pub verdict: OpenEnum<TrialVerdict>,
    /// The transformed body, if it is JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<Value>")]
    body: Option<Box<RawValue>>,
    /// The transformed body, if it is text other than JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    /// The transformed body in Base64, if it is binary.
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
    /// The media type that the transform has declared for the body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// A decoder's objects. Also present with a fault if the API would refuse one of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objects: Option<Vec<RenderedObject>>,
    /// A decoder's on/off, text and unavailable values.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<RenderedValue>,
    /// What a decoder declares that devices can set.
    #[serde(skip_serializing_if = "Vec::is_empty", skip_deserializing)]
    declarations: Vec<SettableDeclaration>,
    /// The results of commands that a decoder reports.
    #[serde(skip_serializing_if = "Vec::is_empty", skip_deserializing)]
    acknowledgements: Vec<CommandAcknowledgement>,
    /// The messages that a processor emitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages: Option<Vec<EmittedMessage>>,
    /// The size of the source's new state in a decoder or processor.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state_bytes: Option<usize>,
    /// The delay of the source's timer, if the processor set one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wake_after_milliseconds: Option<u32>,
    /// Present if the processor counted the message as late.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schemars(extend("const" = true))]
    pub late: bool,
    /// What a decoder reported about the message, or a probable mistake in the result of a transform or processor.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<Notice>,
    /// The pointers and selectors in a decoder's settings that do not match the message.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unmatched: Vec<Notice>,
    /// Why the plugin failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fault: Option<RenderedFault>,
    /// The first 20 lines that the plugin logged for this message, each truncated to 512 bytes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub log: Vec<LogLine>,
    /// The CPU time, including the time to start a new instance after a fault.
    pub processor_microseconds: u64,
    /// The size of the instance's linear memory after this message. 0 if a fault destroyed the instance.
    pub(super) memory_bytes: usize,
}

/// A fault in a trial. It has a position if it is a script's exception.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RenderedFault {
    /// The kind of fault, as in the metric `tidegate_plugin_faults_total`.
    kind: String,
    /// The error message.
    pub reason: String,
    #[serde(flatten, skip_deserializing)]
    position: Option<ScriptPosition>,
}

impl TrialOutcome {
    /// Renders the result of `trial`, which ran a plugin of this world.
    pub(super) fn from_trial(trial: &TrialResult, world: World) -> Self {
        let TrialResult { outcome, cpu_time, memory_bytes, log } = trial;
        let mut rendered = Self {
            log: log.clone(),
            processor_microseconds: u64::try_from(cpu_time.as_micros()).unwrap_or(u64::MAX),
            memory_bytes: *memory_bytes,
            ..Self::default()
        };
        match outcome {
            Ok(Verdict::Pass) => rendered.verdict = TrialVerdict::Pass.into(),
            Ok(Verdict::Drop) => rendered.verdict = TrialVerdict::Drop.into(),
            Ok(Verdict::Body(NewBody { bytes, content_type })) => {
                let RenderedBody { body, text, base64 } =
                    RenderedBody::from_typed_bytes(bytes, content_type.as_deref());
                rendered.content_type = content_type.as_deref().map(str::to_owned);
                rendered = Self { verdict: TrialVerdict::Transformed.into(), body, text, base64, ..rendered };
            }
            Ok(Verdict::Results(results)) => rendered.set_results(results, world),
            Err(fault) => rendered.set_fault(fault),
        }
        let emitted = rendered.messages.iter().flatten().filter_map(|message| message.body.as_deref());
        let has_mqtt_message = rendered.body.as_deref().into_iter().chain(emitted).any(is_mqtt_message);
        if has_mqtt_message && world != World::Metadata {
            rendered.notices.push(Notice { subject: "topic".into(), text: TOPIC_NOTICE.into() });
        }
        rendered
    }

    /// Renders the result of a processor's timer.
    pub(super) fn from_timer(trial: &TrialResult) -> Self {
        let rendered = Self::from_trial(trial, World::Processor);
        if rendered.is_fault() { rendered } else { Self { verdict: TrialVerdict::Woken.into(), ..rendered } }
    }

    /// Adds what a decoder or processor has returned.
    fn set_results(&mut self, results: &StatefulOutcome, world: World) {
        if world.decodes() {
            self.verdict = TrialVerdict::Decoded.into();
            self.objects = Some(results.objects.iter().map(RenderedObject::new).collect());
        } else {
            self.verdict = TrialVerdict::Processed.into();
            self.messages = Some(results.messages.iter().map(|message| EmittedMessage::new(message)).collect());
        }
        self.values = results.values.iter().flat_map(RenderedValue::all_of).collect();
        self.declarations = results.declarations.clone();
        self.acknowledgements = results.acknowledgements.clone();
        self.state_bytes = Some(results.state.len());
        self.wake_after_milliseconds = results.wake_after_ms;
        self.late = results.is_late;
        self.notices = results.notices.reported.clone();
        self.unmatched = results.notices.unconfirmed().cloned().collect();
    }

    /// Turns the outcome into a fault. Results stay, so that the user sees what the gateway refuses.
    pub(super) fn set_fault(&mut self, fault: &PluginFault) {
        self.verdict = TrialVerdict::Fault.into();
        self.fault = Some(RenderedFault { kind: fault.kind().to_owned(), reason: fault.to_string(), position: None });
    }

    /// Adds the line and column of an exception, if the plugin is this script.
    pub(super) fn with_position(mut self, script: Option<&str>) -> Self {
        if let (Some(fault), Some(script)) = (&mut self.fault, script) {
            fault.position = ScriptPosition::from_error(&fault.reason, script);
        }
        self
    }

    /// Whether the plugin failed.
    fn is_fault(&self) -> bool {
        self.verdict == TrialVerdict::Fault
    }
}

/// A fault that occurs only when the plugin gets messages in a batch.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct BatchFault {
    /// How the batch result differed.
    pub fault: String,
}

/// The number of messages with each verdict.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct VerdictCounts(BTreeMap<String, usize>);

impl VerdictCounts {
    /// Starts with a zero count for each verdict that a plugin of this world can return.
    #[must_use]
    pub fn new(world: World) -> Self {
        let verdicts: &[_] = match world {
            World::Filter => &[TrialVerdict::Pass, TrialVerdict::Drop],
            World::Transform | World::Metadata => &[TrialVerdict::Transformed],
            World::Decoder | World::Driver => &[TrialVerdict::Decoded],
            World::Processor | World::Rule => &[TrialVerdict::Processed],
        };
        Self(verdicts.iter().chain(&[TrialVerdict::Fault]).map(|verdict| (verdict.name(), 0)).collect())
    }

    /// Counts one outcome.
    pub fn count(&mut self, outcome: &TrialOutcome) {
        *self.0.entry(outcome.verdict.to_string()).or_default() += 1;
    }

    /// The number of messages on which the plugin failed.
    #[must_use]
    pub fn faults(&self) -> usize {
        self.0.get(&TrialVerdict::Fault.name()).copied().unwrap_or_default()
    }
}

impl fmt::Display for VerdictCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verdicts: Vec<_> = self.0.iter().map(|(verdict, count)| format!("{count} {verdict}")).collect();
        f.write_str(&verdicts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;

    fn render_outcome(outcome: Result<Verdict, PluginFault>) -> Value {
        let trial =
            TrialResult { outcome, cpu_time: Duration::from_nanos(12_999), memory_bytes: 65_536, log: Vec::new() };
        serde_json::to_value(TrialOutcome::from_trial(&trial, World::Transform)).unwrap()
    }

    #[test]
    fn outcome_field_depends_on_the_body_type() {
        let plain = json!({"verdict": "pass", "processorMicroseconds": 12, "memoryBytes": 65_536});
        assert_eq!(render_outcome(Ok(Verdict::Pass)), plain);
        let transformed = |body: &'static [u8]| render_outcome(Ok(Bytes::from_static(body).into()));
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
            let body = tidegate_plugin::DecodedBody::Json(body.to_owned());
            let object = DecodedObject { api, external_id, external_id_type: None, body };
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
    fn only_topic_and_payload_look_like_an_mqtt_message() {
        let check = |text: &str| RawValue::from_string(text.to_owned()).is_ok_and(|body| is_mqtt_message(&body));
        assert!(check(r#"{"topic": "a", "payload": {}}"#));
        assert!(check(r#"{"topic": "a", "payload": "1", "qos": 1}"#));
        assert!(!check(r#"{"topic": "a", "payload": "1", "device": "b"}"#));
        assert!(!check(r#"{"topic": "a"}"#));
        assert!(!check("[]"));
    }
}
