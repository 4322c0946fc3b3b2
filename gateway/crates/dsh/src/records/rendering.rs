//! Records and latest values, as responses show them.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use schemars::JsonSchema;
use serde::Serialize;
use tidegate_base::time::timestamps;

use crate::live::TopicValue;
use crate::log::envelope::{DataEnvelope, KeyEnvelope};
use crate::log::{LogRecord, Qos, RecordFault, RecordLocation};

/// The position of a record in its stream.
#[derive(Clone, Serialize, JsonSchema)]
pub(super) struct StreamPlace {
    /// `dsh` for external clients. Otherwise, the tenant that wrote the record.
    origin: String,
    partition: u32,
    offset: u64,
    /// Why the record is visible only to services. Such a record is not delivered to MQTT or HTTP clients and does not
    /// change any latest value.
    #[serde(skip_serializing_if = "Option::is_none")]
    fault: Option<String>,
}

/// Both envelopes are stored and forwarded byte for byte.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct StreamEnvelopes {
    #[schemars(extend("contentEncoding" = "base64"))]
    key_envelope: String,
    #[schemars(extend("contentEncoding" = "base64"))]
    data_envelope: String,
}

/// A record with its envelopes, and the fields that could be decoded from them.
#[derive(Serialize, JsonSchema)]
pub(super) struct StreamRecord {
    #[serde(flatten)]
    position: StreamPlace,
    /// The record's position across all partitions.
    mark: u64,
    /// The time at which the record was received.
    #[schemars(extend("format" = "date-time"))]
    time: String,
    #[serde(flatten)]
    envelopes: StreamEnvelopes,
    #[serde(flatten)]
    decoded: DecodedFields,
}

#[derive(Default, Serialize, JsonSchema)]
struct DecodedFields {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    publisher: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retained: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("enum" = [0, 1]))]
    qos: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<PayloadEncoding>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    tracing: BTreeMap<String, String>,
}

/// The latest value of a topic.
#[derive(Serialize, JsonSchema)]
#[schemars(inline)]
pub(super) struct StreamValue {
    /// The topic as MQTT clients see it.
    topic: String,
    /// The record's key.
    key: String,
    payload: String,
    encoding: PayloadEncoding,
    #[schemars(extend("enum" = [0, 1]))]
    qos: u32,
    origin: String,
    partition: u32,
    offset: u64,
    #[schemars(extend("format" = "date-time"))]
    time: String,
}

/// The encoding of the payload.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub(super) enum PayloadEncoding {
    Text,
    Base64,
}

pub(super) fn render_record(record: &LogRecord) -> StreamRecord {
    StreamRecord {
        position: render_position(&record.location, record.publication().err()),
        mark: record.mark.0,
        time: timestamps::format_ms(record.time_ms),
        envelopes: StreamEnvelopes {
            key_envelope: STANDARD.encode(&record.key_envelope),
            data_envelope: STANDARD.encode(&record.data_envelope),
        },
        decoded: decode_envelopes(record),
    }
}

/// Returns the fields in the format that services send. Those of an invalid envelope are left out.
fn decode_envelopes(record: &LogRecord) -> DecodedFields {
    let mut fields = DecodedFields::default();
    if let Ok(KeyEnvelope { header, key }) = KeyEnvelope::decode(record.key_envelope.clone()) {
        let header = header.unwrap_or_default();
        let identity = header.identifier.unwrap_or_default();
        fields.key = Some(key);
        fields.publisher = Some(identity.name().to_owned());
        fields.tenant = Some(identity.tenant);
        fields.retained = Some(header.retained);
        fields.qos = Some(u32::from(header.qos > 0));
    }
    if let Ok(DataEnvelope { payload, tracing }) = DataEnvelope::decode(record.data_envelope.clone()) {
        (fields.payload, fields.encoding) = payload.as_deref().map(encode_payload).unzip();
        fields.tracing = tracing;
    }
    fields
}

pub(super) fn render_position(
    RecordLocation { origin, partition, offset }: &RecordLocation,
    fault: Option<RecordFault>,
) -> StreamPlace {
    StreamPlace {
        origin: origin.to_string(),
        partition: *partition,
        offset: *offset,
        fault: fault.map(|fault| fault.to_string()),
    }
}

pub(super) fn render_latest_value((topic, value): &TopicValue) -> StreamValue {
    let (payload, encoding) = encode_payload(&value.payload);
    StreamValue {
        topic: topic.clone(),
        key: value.key.to_string(),
        payload,
        encoding,
        qos: u32::from(value.qos == Qos::Reliable),
        origin: value.origin.to_string(),
        partition: value.partition,
        offset: value.offset,
        time: timestamps::format_ms(value.time_ms),
    }
}

/// Returns the payload as text if it is valid UTF-8, and as base64 otherwise.
fn encode_payload(payload: &[u8]) -> (String, PayloadEncoding) {
    match std::str::from_utf8(payload) {
        Ok(text) => (text.to_owned(), PayloadEncoding::Text),
        Err(_) => (STANDARD.encode(payload), PayloadEncoding::Base64),
    }
}
