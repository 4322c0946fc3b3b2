//! Parses a record sent by a service, either as plain JSON fields or as ready-made envelopes.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::general_purpose::GeneralPurpose;
use base64::engine::{DecodePaddingMode, GeneralPurposeConfig};
use bytes::Bytes;
use schemars::JsonSchema;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};

use super::key_validation;
use super::rendering::{PayloadEncoding, StreamEnvelopes};
use crate::log::{Envelopes, Qos};
use crate::streams::{NewPublication, NewRecord};

/// Accepts base64 with or without padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);
const MAX_PUBLISHER_BYTES: usize = 1024;

#[derive(JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
#[expect(dead_code, reason = "only describes what `parse` accepts")]
pub(super) enum RecordBody {
    Plain(NewStreamRecord),
    Enveloped(StreamEnvelopes),
}

/// A record whose envelopes the gateway creates.
#[derive(JsonSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "only describes what `parse_plain` accepts")]
pub(super) struct NewStreamRecord {
    /// The topic, relative to the stream. Records with the key `a/#` or `a/#/b` reach all clients that subscribe to a
    /// topic under `a`.
    key: String,
    /// If absent, the record deletes the topic's latest value.
    payload: Option<String>,
    #[schemars(extend("default" = "text"))]
    encoding: Option<PayloadEncoding>,
    /// Whether the payload becomes the topic's latest value.
    #[schemars(extend("default" = false))]
    retained: Option<bool>,
    /// The quality of service. A record with QoS 0 may be dropped for slow clients.
    #[schemars(extend("enum" = [0, 1, null], "default" = 0))]
    qos: Option<u32>,
    /// Defaults to the user name.
    publisher: Option<String>,
    tracing: Option<BTreeMap<String, String>>,
}

/// Parses one JSON object.
pub(super) fn parse(body: &[u8], limits: &JsonLimits) -> Result<NewRecord, InvalidInput> {
    let fields = JsonFields::parse(body, limits)?;
    if fields.get("keyEnvelope").is_none() && fields.get("dataEnvelope").is_none() {
        return parse_plain(&fields, limits);
    }
    fields.reject_unknown(&["keyEnvelope", "dataEnvelope"])?;
    let envelope = |name| {
        let raw =
            fields.get(name).ok_or_else(|| InvalidInput::new(name, "is missing; a record needs both envelopes"))?;
        decode_base64(&json::string(raw, name)?, name)
    };
    Ok(NewRecord::Enveloped(Envelopes { key: envelope("keyEnvelope")?, data: envelope("dataEnvelope")? }))
}

fn parse_plain(fields: &JsonFields<'_>, limits: &JsonLimits) -> Result<NewRecord, InvalidInput> {
    fields.reject_unknown(&["key", "payload", "encoding", "retained", "qos", "publisher", "tracing"])?;
    let text = |name: &str| fields.get(name).map(|raw| json::string(raw, name)).transpose();
    let key = text("key")?
        .ok_or_else(|| InvalidInput::new("key", "is missing; set it to the topic, relative to the stream"))?;
    key_validation::check_record_key(&key)?;
    let payload = text("payload")?;
    let payload = match text("encoding")?.as_deref() {
        None | Some("text") => payload.map(|payload| Bytes::from(payload.into_owned())),
        Some("base64") => payload.map(|payload| decode_base64(&payload, "payload")).transpose()?,
        Some(_) => return Err(InvalidInput::new("encoding", "must be text or base64")),
    };
    let retained = fields.get("retained").map(|raw| json::boolean(raw, "retained")).transpose()?;
    let qos = match fields.get("qos") {
        // Data frame libraries write integers with a decimal point if a column has missing values.
        None | Some("0" | "0.0") => Qos::BestEffort,
        Some("1" | "1.0") => Qos::Reliable,
        Some(_) => return Err(InvalidInput::new("qos", "must be 0 or 1")),
    };
    let publisher = text("publisher")?;
    if publisher.as_ref().is_some_and(|name| name.len() > MAX_PUBLISHER_BYTES) {
        return Err(InvalidInput::new("publisher", format!("is longer than {MAX_PUBLISHER_BYTES} bytes")));
    }
    let mut tracing = BTreeMap::new();
    if let Some(raw) = fields.get("tracing") {
        for field in &JsonFields::from_validated(raw, limits).map_err(|error| error.within("tracing"))? {
            let value = json::string(field.raw, &field.name).map_err(|error| error.within("tracing"))?;
            tracing.insert(field.name.to_string(), value.into_owned());
        }
    }
    let publication =
        NewPublication { key: (&*key).into(), payload, retained: retained.unwrap_or_default(), qos, tracing };
    Ok(NewRecord::Plain(publisher.map(std::borrow::Cow::into_owned), publication))
}

fn decode_base64(text: &str, name: &str) -> Result<Bytes, InvalidInput> {
    BASE64.decode(text).map(Into::into).map_err(|_| InvalidInput::new(name, "must be base64"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn parse(body: &str) -> Result<NewRecord, InvalidInput> {
        super::parse(body.as_bytes(), &JsonLimits::default())
    }

    #[test]
    fn missing_payload_is_a_deletion_but_empty_is_not() {
        let payload = |body: &str| match parse(body).unwrap() {
            NewRecord::Plain(_, publication) => publication.payload,
            NewRecord::Enveloped(envelopes) => panic!("{envelopes:?}"),
        };
        assert_eq!(payload(r#"{"key":"a/#/b"}"#), None);
        assert_eq!(payload(r#"{"key":"a","payload":null}"#), None);
        assert_eq!(payload(r#"{"key":"a","payload":""}"#), Some(Bytes::new()));
        assert_eq!(payload(r#"{"key":"a","payload":"\u00fc\n"}"#), Some("ü\n".into()));
        for text in ["aGk=", "aGk"] {
            let body = format!(r#"{{"key":"a","payload":"{text}","encoding":"base64"}}"#);
            assert_eq!(payload(&body), Some("hi".into()));
        }
        let enveloped = parse(r#"{"keyEnvelope":"Cg==","dataEnvelope":""}"#).unwrap();
        assert_eq!(enveloped, NewRecord::Enveloped(Envelopes { key: "\n".into(), data: Bytes::new() }));
    }

    #[test]
    fn errors_name_the_invalid_field() {
        for (body, expected) in [
            ("{}", "key: is missing"),
            (r#"{"key":"a/+"}"#, "key: cannot be a topic"),
            (r#"{"key":"/tt/s/a"}"#, "key: must be relative to the stream: leave out /tt/s/"),
            (r#"{"key":"a","payload":5}"#, "payload: must be a string"),
            (r#"{"key":"a","payload":"ü","encoding":"base64"}"#, "payload: must be base64"),
            (r#"{"key":"a","encoding":"hex"}"#, "encoding: must be text or base64"),
            (r#"{"key":"a","qos":2}"#, "qos: must be 0 or 1"),
            (r#"{"key":"a","tracing":{"k":1}}"#, "tracing.k: must be a string"),
            (r#"{"key":"a","retain":true}"#, "retain: is not a known field"),
            (r#"{"keyEnvelope":"Cg=="}"#, "dataEnvelope: is missing"),
            (r#"{"keyEnvelope":"Cg==","dataEnvelope":null}"#, "dataEnvelope: is missing"),
            (r#"{"keyEnvelope":"?","dataEnvelope":""}"#, "keyEnvelope: must be base64"),
            (r#"{"keyEnvelope":"","dataEnvelope":"","key":"a"}"#, "key: is not a known field"),
        ] {
            let error = parse(body).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{body}: {error}");
        }
    }
}
