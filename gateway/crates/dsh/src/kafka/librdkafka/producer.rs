//! Writes records and collects their delivery reports.

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use parking_lot::Mutex;
use rdkafka::ClientConfig;
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::message::{DeliveryResult, Header, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer as _, ProducerContext, ThreadedProducer};
use tokio::sync::oneshot;

use super::LastErrors;
use crate::kafka::client::{ClientError, OutgoingRecord};

pub(super) const PROPERTIES: [(&str, &str); 5] = [
    ("enable.idempotence", "true"),
    ("acks", "all"),
    ("partitioner", "murmur2_random"),
    // Each caller limits its own records in flight. A shared limit would let one stream block the others.
    ("queue.buffering.max.messages", "0"),
    ("queue.buffering.max.kbytes", "2147483647"),
];

type Failures = Vec<(usize, ClientError)>;

/// A producer that is created on first use, and again after a fatal error.
pub(super) struct RecordProducer {
    config: ClientConfig,
    producer: Mutex<Option<ThreadedProducer<LastErrors>>>,
}

impl RecordProducer {
    pub(super) fn new(config: ClientConfig) -> Self {
        Self { config, producer: Mutex::default() }
    }

    pub(super) fn get(&self) -> KafkaResult<ThreadedProducer<LastErrors>> {
        let mut producer = self.producer.lock();
        match producer.as_ref().filter(|producer| producer.client().fatal_error().is_none()) {
            Some(producer) => Ok(producer.clone()),
            None => Ok(producer.insert(self.config.create_with_context(LastErrors::default())?).clone()),
        }
    }

    pub(super) fn send(&self, topic: &str, records: &[OutgoingRecord<'_>]) -> BoxFuture<'static, Failures> {
        let fail_from = |first: usize, error: KafkaError| {
            let error = ClientError::from(error);
            (first..records.len()).map(move |index| (index, error.clone()))
        };
        let producer = match self.get() {
            Ok(producer) => producer,
            Err(error) => return ready(fail_from(0, error).collect()).boxed(),
        };
        let (reply, failures) = oneshot::channel();
        let reports = Arc::new(DeliveryReports { failures: Mutex::default(), reply: Some(reply) });
        for (index, record) in records.iter().enumerate() {
            let add_header = |headers: OwnedHeaders, &(key, value)| headers.insert(Header { key, value: Some(value) });
            let headers = OwnedHeaders::new_with_capacity(record.headers.len());
            let sent = producer.send(BaseRecord {
                topic,
                partition: record.partition.map(u32::cast_signed),
                payload: Some(record.value),
                key: Some(record.key),
                timestamp: record.time_ms,
                headers: Some(record.headers.iter().fold(headers, add_header)),
                delivery_opaque: Box::new((reports.clone(), index)),
            });
            if let Err((error, _)) = sent {
                // Later records must not overtake this one.
                reports.failures.lock().extend(fail_from(index, error));
                break;
            }
        }
        let explain = move |failures: Result<Failures, _>| {
            let mut failures = failures.expect("invariant: dropping the reports sends them");
            // After a fatal error, records fail with a code that does not say what happened.
            if let Some((code, message)) = producer.client().fatal_error() {
                let cause = ClientError { message, ..KafkaError::Global(code).into() };
                failures.iter_mut().for_each(|(_, error)| *error = cause.clone());
            }
            failures
        };
        failures.map(explain).boxed()
    }
}

/// Shared by the records of one call. It is dropped with the last delivery report.
pub(super) struct DeliveryReports {
    failures: Mutex<Failures>,
    reply: Option<oneshot::Sender<Failures>>,
}

impl Drop for DeliveryReports {
    fn drop(&mut self) {
        let mut failures = std::mem::take(self.failures.get_mut());
        failures.sort_unstable_by_key(|(index, _)| *index);
        if let Some(reply) = self.reply.take() {
            let _ = reply.send(failures);
        }
    }
}

impl ProducerContext for LastErrors {
    type DeliveryOpaque = Box<(Arc<DeliveryReports>, usize)>;

    fn delivery(&self, result: &DeliveryResult<'_>, record: Self::DeliveryOpaque) {
        if let (Err((error, _)), (reports, index)) = (result, &*record) {
            reports.failures.lock().push((*index, error.clone().into()));
        }
    }
}
