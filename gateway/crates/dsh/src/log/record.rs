//! Log records, and the publications that they decode to.

use std::sync::Arc;

use bytes::Bytes;

/// The origin of records published by external clients. Every other origin is a tenant.
pub(crate) const EXTERNAL_ORIGIN: &str = "dsh";

/// The delivery guarantee of a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Qos {
    /// May be dropped under load.
    #[default]
    BestEffort,
    /// Never dropped.
    Reliable,
}

/// The location of a record, independent of the storage backend.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct RecordLocation {
    /// The writer of the partition: `dsh` for external clients, or a tenant's name for its services.
    pub(crate) origin: Arc<str>,
    /// The zero-based partition number.
    pub(crate) partition: u32,
    /// The offset within the partition. Offsets may have gaps.
    pub(crate) offset: u64,
}

/// A sequence number in the arrival order of records across all partitions. 0 precedes the first record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogMark(pub(crate) u64);

/// The encoded key and data of a record to append.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Envelopes {
    /// An encoded `KeyEnvelope`.
    pub(crate) key: Bytes,
    /// An encoded `DataEnvelope`.
    pub(crate) data: Bytes,
}

impl Envelopes {
    /// The combined size of both envelopes.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        self.key.len() + self.data.len()
    }
}

/// A stored record, with its envelopes exactly as they were appended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogRecord {
    /// The partition and offset.
    pub(crate) location: RecordLocation,
    /// The sequence number across all partitions.
    pub(crate) mark: LogMark,
    /// Arrival time, in milliseconds since the epoch.
    pub(crate) time_ms: i64,
    /// An encoded `KeyEnvelope`.
    pub(crate) key_envelope: Bytes,
    /// An encoded `DataEnvelope`.
    pub(crate) data_envelope: Bytes,
}

impl LogRecord {
    /// The combined size of both envelopes.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        self.key_envelope.len() + self.data_envelope.len()
    }
}

/// A valid record, decoded for delivery to MQTT and HTTP clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamPublication {
    /// The topic relative to the stream. In a wildcard publication it contains a `#`, as in `a/#/b`.
    pub(crate) key: Arc<str>,
    /// `None` for a DELETE record, which clears the latest value.
    pub(crate) payload: Option<Bytes>,
    /// Whether it becomes the latest value.
    pub(crate) retained: bool,
    /// The delivery guarantee.
    pub(crate) qos: Qos,
    /// The location of the record in the log.
    pub(crate) location: RecordLocation,
    /// Arrival time, in milliseconds since the epoch.
    pub(crate) time_ms: i64,
}
