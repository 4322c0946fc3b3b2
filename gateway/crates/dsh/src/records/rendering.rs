//! Renders records and latest values as JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use serde_json::{Value, json};
use tidegate_base::time::timestamps;

use crate::live::TopicValue;
use crate::log::envelope::{DataEnvelope, KeyEnvelope};
use crate::log::{LogRecord, Qos, RecordFault, RecordLocation};

/// Renders a record with its raw envelopes, plus their decoded fields in the format that services send.
pub(super) fn render_record(record: &LogRecord) -> Value {
    let mut body = json!({
        "origin": &*record.location.origin,
        "partition": record.location.partition,
        "offset": record.location.offset,
        "mark": record.mark.0,
        "time": timestamps::format_ms(record.time_ms),
        "keyEnvelope": STANDARD.encode(&record.key_envelope),
        "dataEnvelope": STANDARD.encode(&record.data_envelope),
    });
    if let Ok(KeyEnvelope { header, key }) = KeyEnvelope::decode(record.key_envelope.clone()) {
        let header = header.unwrap_or_default();
        let identity = header.identifier.unwrap_or_default();
        body["key"] = key.into();
        body["tenant"] = identity.tenant.as_str().into();
        body["publisher"] = identity.name().into();
        body["retained"] = header.retained.into();
        body["qos"] = i32::from(header.qos > 0).into();
    }
    if let Ok(DataEnvelope { payload, tracing }) = DataEnvelope::decode(record.data_envelope.clone()) {
        set_payload(&mut body, payload.as_deref());
        if !tracing.is_empty() {
            body["tracing"] = json!(tracing);
        }
    }
    if let Err(fault) = record.publication() {
        body["fault"] = fault.to_string().into();
    }
    body
}

/// Renders the location of a new record, and the fault if it is invalid.
pub(super) fn render_receipt(
    RecordLocation { origin, partition, offset }: &RecordLocation,
    fault: Option<RecordFault>,
) -> Value {
    let mut body = json!({"origin": &**origin, "partition": partition, "offset": offset});
    if let Some(fault) = fault {
        body["fault"] = fault.to_string().into();
    }
    body
}

pub(super) fn render_latest_value((topic, value): &TopicValue) -> Value {
    let mut body = json!({
        "topic": topic,
        "key": &*value.key,
        "qos": i32::from(value.qos == Qos::Reliable),
        "origin": &*value.origin,
        "partition": value.partition,
        "offset": value.offset,
        "time": timestamps::format_ms(value.time_ms),
    });
    set_payload(&mut body, Some(&value.payload));
    body
}

/// Sets the payload as text if it is valid UTF-8, and as base64 otherwise.
fn set_payload(body: &mut Value, payload: Option<&[u8]>) {
    let Some(payload) = payload else { return };
    let (text, encoding) = match std::str::from_utf8(payload) {
        Ok(text) => (text.to_owned(), "text"),
        Err(_) => (STANDARD.encode(payload), "base64"),
    };
    body["payload"] = text.into();
    body["encoding"] = encoding.into();
}
