//! What a log holds, and what that says to clients.

use std::sync::Arc;

use bytes::Bytes;

/// The origin of what external clients publish; all others are tenants.
pub const EXTERNAL: &str = "dsh";

/// How a record is handled on its way to clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Qos {
    /// It may be dropped where there is too much to do.
    #[default]
    BestEffort,
    /// It is never dropped.
    Reliable,
}

/// Where a record is: the same on every engine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Place {
    /// Who writes to the partition: `dsh` for external clients, else a tenant, for its services.
    pub origin: Arc<str>,
    /// Number of the partition, from 0.
    pub partition: u32,
    /// Number of the record in its partition. Some may be missing.
    pub offset: u64,
}

/// A moment in the order in which the records of all partitions came. 0 is before the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Mark(pub u64);

/// A record on its way to the log, byte for byte.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Envelopes {
    /// `KeyEnvelope`.
    pub key: Bytes,
    /// `DataEnvelope`.
    pub data: Bytes,
}

impl Envelopes {
    /// Bytes of both.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.key.len() + self.data.len()
    }
}

/// A record as it lies in the log, byte for byte.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Where it is.
    pub place: Place,
    /// Where it is among those of all partitions.
    pub mark: Mark,
    /// When it came, ms since the epoch.
    pub time_ms: i64,
    /// `KeyEnvelope`.
    pub key_envelope: Bytes,
    /// `DataEnvelope`.
    pub data_envelope: Bytes,
}

impl Record {
    /// Bytes of both envelopes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.key_envelope.len() + self.data_envelope.len()
    }
}

/// What a valid record says to MQTT and HTTP clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publication {
    /// The topic below the stream. Of a wildcard publication it holds a `#`, as in `a/#/b`.
    pub key: Arc<str>,
    /// `None`: a DELETE record, which clears the latest value.
    pub payload: Option<Bytes>,
    /// Whether it becomes the latest value.
    pub retained: bool,
    /// How it is delivered.
    pub qos: Qos,
    /// Where its record is.
    pub place: Place,
    /// When it came, ms since the epoch.
    pub time_ms: i64,
}
