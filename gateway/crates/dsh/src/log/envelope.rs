//! The Protocol Buffers envelopes around a record's key and payload, and their conversion to publications.
//!
//! A record that cannot be delivered to clients stays in the log, as on Kafka.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::record::{EXTERNAL_ORIGIN, Envelopes, LogRecord, Qos, RecordLocation, StreamPublication};
use crate::live::check_key;

/// Wraps the key of a record.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct KeyEnvelope {
    #[prost(message, optional, tag = "1")]
    pub(crate) header: Option<KeyHeader>,
    /// The topic relative to the stream.
    #[prost(string, tag = "2")]
    pub(crate) key: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct KeyHeader {
    #[prost(message, optional, tag = "1")]
    pub(crate) identifier: Option<PublisherIdentity>,
    #[prost(bool, tag = "2")]
    pub(crate) retained: bool,
    #[prost(int32, tag = "3")]
    pub(crate) qos: i32,
}

/// The writer of a record. Some producers indicate the kind of publisher by which name field they set.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct PublisherIdentity {
    #[prost(string, tag = "1")]
    pub(crate) tenant: String,
    #[prost(string, tag = "2")]
    pub(crate) publisher: String,
    #[prost(string, tag = "3")]
    pub(crate) user: String,
    #[prost(string, tag = "4")]
    pub(crate) client: String,
    #[prost(string, tag = "5")]
    pub(crate) application: String,
}

impl PublisherIdentity {
    pub(crate) fn name(&self) -> &str {
        let names = [&self.publisher, &self.user, &self.client, &self.application];
        names.into_iter().find(|name| !name.is_empty()).map_or("", String::as_str)
    }
}

/// Wraps the payload of a record.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct DataEnvelope {
    /// If absent, the record clears the latest value. An empty payload counts as present.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub(crate) payload: Option<Bytes>,
    /// Distributed tracing context.
    #[prost(btree_map = "string, string", tag = "2")]
    pub(crate) tracing: BTreeMap<String, String>,
}

/// The reason why a record is invalid. Services can still read it from the log, but it is not delivered to clients and
/// does not become a latest value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.description())]
pub(crate) enum RecordFault {
    /// The key does not decode as a `KeyEnvelope`.
    InvalidKeyEnvelope,
    /// The data does not decode as a `DataEnvelope`.
    InvalidDataEnvelope,
    /// The header is missing or has no tenant.
    MissingTenant,
    /// The header's tenant differs from the record's origin.
    WrongTenant,
    /// The key has misplaced wildcards or is too long.
    InvalidTopic,
}

impl RecordFault {
    /// Metric label values, in variant order.
    pub(crate) const REASONS: [&'static str; 5] = ["key", "data", "anonymous", "foreign", "topic"];

    pub(crate) fn reason(self) -> &'static str {
        Self::REASONS[self as usize]
    }

    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::InvalidKeyEnvelope => "the key is not a KeyEnvelope",
            Self::InvalidDataEnvelope => "the data is not a DataEnvelope",
            Self::MissingTenant => "the key envelope does not name a tenant",
            Self::WrongTenant => "the key envelope names a tenant other than the one that wrote the record",
            Self::InvalidTopic => "the key within the key envelope is neither a valid topic nor a valid wildcard key",
        }
    }
}

/// The contents of a valid record, without its location in the log.
pub(super) struct DecodedRecord {
    pub(super) key: Arc<str>,
    pub(super) payload: Option<Bytes>,
    pub(super) retained: bool,
    pub(super) qos: Qos,
}

impl DecodedRecord {
    pub(super) fn into_publication(self, location: RecordLocation, time_ms: i64) -> StreamPublication {
        let Self { key, payload, retained, qos } = self;
        StreamPublication { key, payload, retained, qos, location, time_ms }
    }
}

/// A record to append: its envelopes and the result of decoding them.
pub(crate) struct RecordEntry {
    pub(super) envelopes: Envelopes,
    pub(super) decoded: Result<DecodedRecord, RecordFault>,
}

impl RecordEntry {
    /// Creates an entry from envelopes that `origin` encoded.
    pub(crate) fn decode(origin: &str, envelopes: Envelopes) -> Self {
        Self { decoded: decode_envelopes(origin, &envelopes), envelopes }
    }

    /// The reason why the record is invalid, if it is.
    pub(crate) fn fault(&self) -> Option<RecordFault> {
        self.decoded.as_ref().err().copied()
    }

    pub(crate) fn into_envelopes(self) -> Envelopes {
        self.envelopes
    }

    /// Creates an entry by encoding new envelopes.
    pub(crate) fn encode(
        headers: &EncodedKeyHeaders,
        key: String,
        retained: bool,
        qos: Qos,
        data: DataEnvelope,
    ) -> Self {
        // In Protocol Buffers, concatenating two messages merges their fields.
        let (header, key_only) = (&headers.0[usize::from(retained)][qos as usize], KeyEnvelope { header: None, key });
        let mut key = Vec::with_capacity(header.len() + key_only.encoded_len());
        key.extend_from_slice(header);
        key_only.encode(&mut key).expect("invariant: a Vec grows as needed");
        let envelopes = Envelopes { key: key.into(), data: data.encode_to_vec().into() };
        let decoded = check_key(&key_only.key).map(|()| DecodedRecord {
            key: key_only.key.into(),
            payload: data.payload,
            retained,
            qos,
        });
        Self { decoded: decoded.map_err(|_| RecordFault::InvalidTopic), envelopes }
    }
}

/// One publisher's pre-encoded key headers, indexed by retain flag and then by QoS.
pub(crate) struct EncodedKeyHeaders([[Vec<u8>; 2]; 2]);

impl EncodedKeyHeaders {
    pub(crate) fn new(tenant: &str, publisher: &str) -> Self {
        let encode = |retained, qos| {
            let identifier = PublisherIdentity {
                tenant: tenant.into(),
                publisher: publisher.into(),
                ..PublisherIdentity::default()
            };
            let header = KeyHeader { identifier: Some(identifier), retained, qos };
            KeyEnvelope { header: Some(header), key: String::new() }.encode_to_vec()
        };
        Self([false, true].map(|retained| [0, 1].map(|qos| encode(retained, qos))))
    }
}

/// Decodes and validates the envelopes of a record written by `origin`. The payload is not copied.
pub(super) fn decode_envelopes(origin: &str, envelopes: &Envelopes) -> Result<DecodedRecord, RecordFault> {
    let KeyEnvelope { header, key } =
        KeyEnvelope::decode(&*envelopes.key).map_err(|_| RecordFault::InvalidKeyEnvelope)?;
    let header = header.unwrap_or_default();
    let tenant = header.identifier.unwrap_or_default().tenant;
    if tenant.is_empty() {
        return Err(RecordFault::MissingTenant);
    }
    if origin != EXTERNAL_ORIGIN && origin != tenant {
        return Err(RecordFault::WrongTenant);
    }
    check_key(&key).map_err(|_| RecordFault::InvalidTopic)?;
    let data = DataEnvelope::decode(envelopes.data.clone()).map_err(|_| RecordFault::InvalidDataEnvelope)?;
    let qos = if header.qos > 0 { Qos::Reliable } else { Qos::BestEffort };
    Ok(DecodedRecord { key: key.into(), payload: data.payload, retained: header.retained, qos })
}

impl LogRecord {
    /// Decodes the record into a publication.
    ///
    /// # Errors
    /// Fails if the record is invalid and must not be delivered to clients.
    pub(crate) fn publication(&self) -> Result<StreamPublication, RecordFault> {
        let envelopes = Envelopes { key: self.key_envelope.clone(), data: self.data_envelope.clone() };
        Ok(decode_envelopes(&self.location.origin, &envelopes)?.into_publication(self.location.clone(), self.time_ms))
    }
}

impl Envelopes {
    /// Returns the reason why these envelopes are invalid when written by `origin`, if they are.
    #[must_use]
    pub(crate) fn fault(&self, origin: &str) -> Option<RecordFault> {
        decode_envelopes(origin, self).err()
    }
}

/// Returns the key inside a key envelope, which determines the partition. It is empty if the envelope is invalid.
pub(crate) fn inner_key(envelope: &Bytes) -> String {
    KeyEnvelope::decode(envelope.clone()).map_or_else(|_| String::new(), |envelope| envelope.key)
}

/// Returns the key inside a key envelope, without the cost of decoding and checking the header.
pub(super) fn decode_key_only(envelope: &[u8]) -> Option<String> {
    #[derive(Message)]
    struct KeyOnly {
        #[prost(string, tag = "2")]
        key: String,
    }
    KeyOnly::decode(envelope).ok().map(|envelope| envelope.key)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::Value;

    use super::*;

    const VECTORS: &str = include_str!("../../../../../tests/vectors/envelopes.json");

    fn bytes(hex: &str) -> Bytes {
        let byte = |index| u8::from_str_radix(&hex[index..index + 2], 16).unwrap();
        (0..hex.len()).step_by(2).map(byte).collect::<Vec<_>>().into()
    }

    fn vector(description: &str) -> Bytes {
        let vectors: Value = serde_json::from_str(VECTORS).unwrap();
        let vector =
            vectors.as_array().unwrap().iter().find(|entry| entry["what"].as_str().unwrap().starts_with(description));
        bytes(vector.unwrap()["hex"].as_str().unwrap())
    }

    fn decode_fields(
        origin: &str,
        key: &Bytes,
        data: &Bytes,
    ) -> Result<(String, Option<Bytes>, bool, Qos), RecordFault> {
        let decoded = decode_envelopes(origin, &Envelopes { key: key.clone(), data: data.clone() })?;
        Ok((decoded.key.to_string(), decoded.payload, decoded.retained, decoded.qos))
    }

    #[test]
    fn decodes_records_from_other_producers() {
        let hi = vector("data envelope, payload 'hi'");
        let simple = decode_fields("tenant", &vector("key envelope: key 'key'"), &hi);
        assert_eq!(simple, Ok(("key".into(), Some("hi".into()), false, Qos::BestEffort)));
        let retained = vector("key a/b/c, tenant foo");
        assert_eq!(decode_fields("dsh", &retained, &hi), Ok(("a/b/c".into(), Some("hi".into()), true, Qos::Reliable)));
        let other_field = vector("same with the publisher in field 4");
        assert_eq!(decode_fields("foo", &other_field, &hi), decode_fields("foo", &retained, &hi));
        for envelope in [&retained, &other_field] {
            let header = KeyEnvelope::decode(envelope.clone()).unwrap().header.unwrap();
            assert_eq!(header.identifier.unwrap().name(), "bar");
        }
    }

    #[test]
    fn only_an_absent_payload_is_a_deletion() {
        let key = vector("key a/b/c, tenant foo");
        let payload = |data: &Bytes| decode_fields("foo", &key, data).unwrap().1;
        assert_eq!(payload(&vector("data envelope, payload present but empty")), Some(Bytes::new()));
        assert_eq!(payload(&vector("data envelope without kind")), None);
        let traced = vector("DELETE with a span context");
        assert_eq!(payload(&traced), None);
        assert_eq!(DataEnvelope::decode(traced).unwrap().tracing, BTreeMap::from([("k".into(), "v".into())]));
        assert_eq!(decode_fields("foo", &key, &bytes("ff")), Err(RecordFault::InvalidDataEnvelope));
    }

    #[test]
    fn encoding_matches_other_producers() {
        let headers = EncodedKeyHeaders::new("foo", "bar");
        let encode =
            |retained, qos| RecordEntry::encode(&headers, "a/b/c".into(), retained, qos, DataEnvelope::default());
        assert_eq!(encode(true, Qos::Reliable).envelopes.key, vector("key a/b/c, tenant foo"));
        for (retained, qos) in [(false, Qos::BestEffort), (false, Qos::Reliable), (true, Qos::BestEffort)] {
            let Envelopes { key, data } = encode(retained, qos).envelopes;
            assert_eq!(decode_fields("foo", &key, &data), Ok(("a/b/c".into(), None, retained, qos)));
        }
        assert_eq!(DataEnvelope::default().encode_to_vec(), vector("data envelope without kind"));
        let empty = DataEnvelope { payload: Some(Bytes::new()), ..DataEnvelope::default() };
        assert_eq!(empty.encode_to_vec(), vector("data envelope, payload present but empty"));
    }

    #[test]
    fn invalid_records_report_their_fault() {
        let hi = vector("data envelope, payload 'hi'");
        let key_envelope = |tenant: &str, key: &str| {
            let identifier = PublisherIdentity { tenant: tenant.into(), ..PublisherIdentity::default() };
            let header = KeyHeader { identifier: Some(identifier), ..KeyHeader::default() };
            Bytes::from(KeyEnvelope { header: Some(header), key: key.into() }.encode_to_vec())
        };
        for (key, fault) in [
            (bytes("ff"), RecordFault::InvalidKeyEnvelope),
            // Invalid UTF-8.
            (bytes("1201ff"), RecordFault::InvalidKeyEnvelope),
            (bytes("120161"), RecordFault::MissingTenant),
            (key_envelope("", "a"), RecordFault::MissingTenant),
            (key_envelope("plant2", "a"), RecordFault::WrongTenant),
            (key_envelope("plant1", "a/+"), RecordFault::InvalidTopic),
            (key_envelope("plant1", "a/#/b/c"), RecordFault::InvalidTopic),
        ] {
            assert_eq!(decode_fields("plant1", &key, &hi), Err(fault), "{fault}");
        }
        for key in ["a/#", "a/#/b", "#", "/a/", ""] {
            assert_eq!(decode_fields("plant1", &key_envelope("plant1", key), &hi).unwrap().0, key);
        }
    }
}
