//! How publications become records.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::Stream;
use crate::dsh::log::envelope::{DataEnvelope, Headers, inner_key};
use crate::dsh::log::{EXTERNAL, Entry, Envelopes, Placing, Qos, Receipt};

/// Who publishes.
pub struct Publisher {
    /// Whose partitions get the records: `dsh`, or a tenant.
    origin: Arc<str>,
    headers: Headers,
}

impl Publisher {
    /// An external client, over MQTT or HTTP.
    #[must_use]
    pub fn client(tenant: &str, client_id: &str) -> Self {
        Self { origin: EXTERNAL.into(), headers: Headers::new(tenant, client_id) }
    }

    /// A service on the box.
    #[must_use]
    pub fn service(tenant: &str, name: &str) -> Self {
        Self { origin: tenant.into(), headers: Headers::new(tenant, name) }
    }

    fn entry(&self, NewPublication { key, payload, retained, qos, tracing }: NewPublication) -> Entry {
        Entry::encode(&self.headers, key, retained, qos, DataEnvelope { payload, tracing })
    }
}

/// What is published.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewPublication {
    /// The topic below the stream. Only services may put a `#` in it.
    pub key: String,
    /// `None` deletes the latest value, as a retained message without content does over MQTT.
    pub payload: Option<Bytes>,
    /// Whether it becomes the latest value.
    pub retained: bool,
    /// How it is delivered.
    pub qos: Qos,
    /// What tracers pass on.
    pub tracing: BTreeMap<String, String>,
}

impl Stream {
    /// Publishes a message. It has its place in the order once this is ready; the receipt tells when it is safe.
    pub fn publish(&self, from: &Publisher, message: NewPublication) -> Placing {
        self.log.append(&from.origin, self.partition(&message.key), from.entry(message))
    }

    /// Deletes a latest value of `origin`, unless somebody else has replaced it.
    pub(super) async fn delete_latest(&self, from: &Publisher, key: &str, origin: &str) -> Option<Receipt> {
        let deletion =
            from.entry(NewPublication { key: key.to_owned(), qos: Qos::Reliable, ..NewPublication::default() });
        let is_there = || self.live.is_latest_from(key, origin);
        self.log.append_if(&from.origin, self.partition(key), deletion, &is_there).await
    }

    /// Appends a record as a service has made it.
    pub async fn append(&self, origin: &Arc<str>, record: Envelopes) -> Receipt {
        let partition = self.partition(&inner_key(&record.key));
        self.log.append(origin, partition, Entry::read(origin, record)).await
    }

    fn partition(&self, key: &str) -> u32 {
        let definition = self.definition();
        definition.partitioner.partition(key, definition.partitions)
    }
}
