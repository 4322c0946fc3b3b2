//! Encodes publications as records and appends them to a stream's log.
//!
//! Publications bypass the engine's pipeline, because no plugin filters them and their order is that of their
//! partition. They use the same writer, and so share its commits.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::Stream;
use crate::log::envelope::{DataEnvelope, EncodedKeyHeaders, inner_key};
use crate::log::{
    AppendReceipt, BatchAppendError, EXTERNAL_ORIGIN, Envelopes, PendingAppend, Qos, RecordEntry, RecordLocation,
};

/// The identity under which records are written.
pub(crate) struct StreamPublisher {
    /// The origin whose partitions receive the records: `dsh` or a tenant.
    origin: Arc<str>,
    headers: EncodedKeyHeaders,
}

impl StreamPublisher {
    /// An external client, over MQTT or HTTP.
    #[must_use]
    pub(crate) fn client(tenant: &str, client_id: &str) -> Self {
        Self { origin: EXTERNAL_ORIGIN.into(), headers: EncodedKeyHeaders::new(tenant, client_id) }
    }

    /// A local service of `tenant`.
    #[must_use]
    pub(crate) fn service(tenant: &str, name: &str) -> Self {
        Self { origin: tenant.into(), headers: EncodedKeyHeaders::new(tenant, name) }
    }

    pub(super) fn encode_entry(
        &self,
        NewPublication { key, payload, retained, qos, tracing }: NewPublication,
    ) -> RecordEntry {
        RecordEntry::encode(&self.headers, key, retained, qos, DataEnvelope { payload, tracing })
    }
}

/// A message to publish.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NewPublication {
    /// The topic relative to the stream. Only services may use a `#` in it.
    pub(crate) key: String,
    /// `None` clears the latest value, like an empty retained message in MQTT.
    pub(crate) payload: Option<Bytes>,
    /// Whether it becomes the latest value.
    pub(crate) retained: bool,
    /// The delivery guarantee.
    pub(crate) qos: Qos,
    /// Distributed tracing context.
    pub(crate) tracing: BTreeMap<String, String>,
}

/// A record submitted by a service.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NewRecord {
    /// A publication for the gateway to wrap in envelopes, with an optional publisher name.
    Plain(Option<String>, NewPublication),
    /// Ready-made envelopes, which are stored unchanged.
    Enveloped(Envelopes),
}

impl Stream {
    /// Publishes a message. Its order is fixed when the returned future resolves, and the receipt then resolves after
    /// the commit.
    pub(crate) fn publish(&self, publisher: &StreamPublisher, message: NewPublication) -> PendingAppend {
        self.log.append(&publisher.origin, self.partition(&message.key), publisher.encode_entry(message))
    }

    /// Clears a latest value written by `origin`, unless another origin has replaced it.
    pub(super) async fn delete_latest(
        &self,
        publisher: &StreamPublisher,
        key: &str,
        origin: &str,
    ) -> Option<AppendReceipt> {
        let deletion = publisher.encode_entry(NewPublication {
            key: key.to_owned(),
            qos: Qos::Reliable,
            ..NewPublication::default()
        });
        let is_unchanged = || self.live.is_latest_from(key, origin);
        self.log.append_if(&publisher.origin, self.partition(key), deletion, &is_unchanged).await
    }

    /// Appends a record from a service of the tenant `origin`. `user` is the publisher unless the record names one.
    pub(crate) fn append(&self, origin: &str, user: &str, record: NewRecord) -> PendingAppend {
        let service = StreamPublisher::service(origin, user);
        let (partition, entry) = self.partition_and_entry(&service, record);
        self.log.append(&service.origin, partition, entry)
    }

    /// Like [`Stream::append`], but commits several records atomically and returns their locations.
    ///
    /// # Errors
    /// Fails if any record is refused, in which case none is stored.
    pub(crate) async fn append_all(
        &self,
        origin: &str,
        user: &str,
        records: Vec<NewRecord>,
    ) -> Result<Vec<RecordLocation>, BatchAppendError> {
        let service = StreamPublisher::service(origin, user);
        let entries = records.into_iter().map(|record| self.partition_and_entry(&service, record)).collect();
        self.log.append_all(&service.origin, entries).await
    }

    fn partition_and_entry(&self, service: &StreamPublisher, record: NewRecord) -> (u32, RecordEntry) {
        match record {
            NewRecord::Plain(None, publication) => {
                (self.partition(&publication.key), service.encode_entry(publication))
            }
            NewRecord::Plain(Some(name), publication) => (
                self.partition(&publication.key),
                StreamPublisher::service(&service.origin, &name).encode_entry(publication),
            ),
            NewRecord::Enveloped(envelopes) => {
                (self.partition(&inner_key(&envelopes.key)), RecordEntry::decode(&service.origin, envelopes))
            }
        }
    }

    pub(super) fn partition(&self, key: &str) -> u32 {
        let settings = self.settings();
        settings.partitioner.partition(key, settings.partitions)
    }
}
