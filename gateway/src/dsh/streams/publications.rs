//! How publications become records.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::Stream;
use crate::dsh::log::envelope::{DataEnvelope, Headers, inner_key};
use crate::dsh::log::{BatchError, EXTERNAL, Entry, Envelopes, Place, Placing, Qos, Receipt};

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

/// What a service writes.
#[derive(Debug, PartialEq, Eq)]
pub enum NewRecord {
    /// To be put into envelopes. The name is that of the publisher, if it has one of its own.
    Plain(Option<String>, NewPublication),
    /// To be passed on byte for byte.
    Enveloped(Envelopes),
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

    /// Appends a record of a service of the tenant `origin`. `user` is the publisher unless the record names one.
    pub fn append(&self, origin: &str, user: &str, record: NewRecord) -> Placing {
        let service = Publisher::service(origin, user);
        let (partition, entry) = self.entry(&service, record);
        self.log.append(&service.origin, partition, entry)
    }

    /// As [`Stream::append`], for several records in one commit. Returns their places once they are on the disk.
    ///
    /// # Errors
    /// When one of them is refused; then none is stored.
    pub async fn append_all(
        &self,
        origin: &str,
        user: &str,
        records: Vec<NewRecord>,
    ) -> Result<Vec<Place>, BatchError> {
        let service = Publisher::service(origin, user);
        let entries = records.into_iter().map(|record| self.entry(&service, record)).collect();
        self.log.append_all(&service.origin, entries).await
    }

    /// The partition of a service's record, and its entry for the log.
    fn entry(&self, service: &Publisher, record: NewRecord) -> (u32, Entry) {
        match record {
            NewRecord::Plain(None, publication) => (self.partition(&publication.key), service.entry(publication)),
            NewRecord::Plain(Some(name), publication) => {
                (self.partition(&publication.key), Publisher::service(&service.origin, &name).entry(publication))
            }
            NewRecord::Enveloped(envelopes) => {
                (self.partition(&inner_key(&envelopes.key)), Entry::read(&service.origin, envelopes))
            }
        }
    }

    fn partition(&self, key: &str) -> u32 {
        let definition = self.definition();
        definition.partitioner.partition(key, definition.partitions)
    }
}
