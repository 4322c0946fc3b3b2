//! How publications become records.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::Stream;
use crate::dsh::log::envelope::{DataEnvelope, Identity, KeyEnvelope, KeyHeader, inner_key};
use crate::dsh::log::{EXTERNAL, Entry, Envelopes, Qos, Receipt};

/// Who publishes. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publisher {
    /// Whose partitions get the records: `dsh`, or a tenant.
    pub origin: Arc<str>,
    /// Stands in the envelope.
    pub tenant: Arc<str>,
    /// The same.
    pub name: Arc<str>,
}

impl Publisher {
    /// An external client, over MQTT or HTTP.
    #[must_use]
    pub fn client(tenant: &str, client_id: &str) -> Self {
        Self { origin: EXTERNAL.into(), tenant: tenant.into(), name: client_id.into() }
    }

    /// A service on the box.
    #[must_use]
    pub fn service(tenant: &str, name: &str) -> Self {
        let tenant: Arc<str> = tenant.into();
        Self { origin: tenant.clone(), tenant, name: name.into() }
    }

    fn entry(&self, NewPublication { key, payload, retained, qos, tracing }: NewPublication) -> Entry {
        let identifier =
            Identity { tenant: self.tenant.to_string(), publisher: self.name.to_string(), ..Identity::default() };
        let header = KeyHeader { identifier: Some(identifier), retained, qos: i32::from(qos == Qos::Reliable) };
        Entry::encode(&self.origin, KeyEnvelope { header: Some(header), key }, &DataEnvelope { payload, tracing })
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
    pub fn publish<'a>(&'a self, from: &'a Publisher, message: NewPublication) -> BoxFuture<'a, Receipt> {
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
