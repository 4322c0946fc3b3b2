//! Processes a device's publications in order. Queued publications are batched where they can share one request, and
//! therefore one commit.
//!
//! A device does not wait for its QoS 0 measurements, so their commit is deferred. Results are reported in order, so
//! that commit is expedited as soon as anything else is queued behind it.

use std::collections::{BTreeMap, VecDeque};
use std::future::{pending, ready};
use std::string::FromUtf8Error;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, OptionFuture};
use hyper::{Method, StatusCode};
use serde_json::json;
use tidegate_base::telemetry::{EXAMPLE_BYTES, RefusalReason};
use tidegate_base::text::text_encoding::decode;
use tidegate_broker::is_reserved;
use tidegate_core::App;
use tidegate_server::mqtt::codec::{IncomingPublication, Reason};
use tokio::select;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;

use super::device_identity::DeviceIdentity;
use super::json_topics::{self, CachedSource};
use super::limits::MAX_PAYLOAD_BYTES;
use super::object_batch::ObjectBatch;
use super::rest_client::{RefusalExample, RequestFailure, UNKNOWN_TOPIC};
use super::smartrest::{RowPublisher, RowResults, has_only_measurements, write_row};
use super::topic_names::{JsonTopic, PERSISTENT, RowTopic, topic_hint};

const MAX_BATCH_PUBLICATIONS: usize = 256;
/// Batches of new objects are small, because one is parsed while others are being stored, and each is acknowledged as a
/// whole.
const MAX_BATCH_OBJECTS: usize = 32;
/// Limits on the batches that are waiting for their commit. A deferred batch often has only one publication.
const MAX_AWAITED_BATCHES: usize = 64;
const MAX_DEFERRED_BATCHES: usize = 128;

/// The prefix of topics on which devices ask for custom SmartREST templates.
const CUSTOM_TEMPLATE_PREFIX: &str = "s/ut/";
/// The topics on which devices receive JSON errors, credentials, a token for the REST API, and replies about custom
/// templates.
pub(crate) const ERROR_TOPIC: &str = "error";
pub(super) const CREDENTIALS_TOPIC: &str = "s/dcr";
pub(super) const TOKEN_TOPIC: &str = "s/dat";
pub(super) const TEMPLATE_TOPIC: &str = "s/dt";

/// A message for the device, if it has subscribed to the topic.
pub(super) struct DeviceReply {
    pub(super) topic: &'static str,
    pub(super) payload: Vec<u8>,
}

/// The result of processing one batch of publications.
#[derive(Default)]
pub(super) struct BatchResult {
    /// The number of completed publications.
    pub(super) publication_count: usize,
    pub(super) replies: Vec<DeviceReply>,
    /// Why publications were refused, by their index in the batch.
    pub(super) refusals: BTreeMap<usize, Reason>,
    /// The device whose pending operations must be sent again as JSON, with those of its children.
    pub(super) resend_device: Option<u64>,
}

impl BatchResult {
    fn new(publication_count: usize) -> Self {
        Self { publication_count, ..Self::default() }
    }

    /// Counts the failure of the publication at `index`, and adds the error for the device. Never returns if the
    /// failure may be the gateway's fault.
    async fn refuse(
        &mut self,
        device: &DeviceIdentity,
        index: usize,
        failed: FailedPublication<'_>,
        failure: &RequestFailure,
    ) {
        let FailedPublication { topic, payload, packet_id } = failed;
        let example = RefusalExample { client: &device.serial, topic, payload };
        device.rest_client.refuse(failure, RefusalReason::InvalidJson, example, 1).await;
        let payload = json_topics::error_payload(failure, packet_id).to_string().into();
        self.replies.push(DeviceReply { topic: ERROR_TOPIC, payload });
        self.refusals.extend(failure.ack_reason().map(|reason| (index, reason)));
    }
}

/// The parts of a publication that its error and the status report show.
struct FailedPublication<'a> {
    topic: &'a str,
    payload: &'a [u8],
    packet_id: Option<u16>,
}

impl<'a> From<&'a IncomingPublication> for FailedPublication<'a> {
    fn from(publication: &'a IncomingPublication) -> Self {
        Self { topic: &publication.topic, payload: payload_of(publication), packet_id: publication.packet_id }
    }
}

/// The second phase of a batch, which waits until the batch is stored.
struct PendingCommit {
    result: BoxFuture<'static, BatchResult>,
    is_deferred: bool,
}

impl PendingCommit {
    fn finished(result: BatchResult) -> Self {
        Self { result: ready(result).boxed(), is_deferred: false }
    }
}

/// A running [`PendingCommit`].
struct InFlightBatch {
    task: AbortOnDropHandle<BatchResult>,
    is_deferred: bool,
}

/// Batches run in their own tasks, because the session may meanwhile need a lock that one of them holds.
pub(super) struct PublicationQueue {
    app: Arc<App>,
    device: Arc<DeviceIdentity>,
    queued: VecDeque<IncomingPublication>,
    /// The batch that is being parsed and queued in the engine, which fixes its order.
    starting: Option<AbortOnDropHandle<PendingCommit>>,
    /// The batches that are waiting for their commit, oldest first.
    in_flight: VecDeque<InFlightBatch>,
    /// Whether a batch has been deferred since the commit was last expedited.
    has_deferred: bool,
    /// Whether the device waits for the publications that it has sent so far.
    is_awaited: bool,
    completed: BatchResult,
    /// For each publication that has not been reported as complete, whether it has QoS 0.
    unfinished_is_qos0: VecDeque<bool>,
    /// Whether the connection must be closed.
    pub(super) has_failed: bool,
}

impl PublicationQueue {
    pub(super) fn objects(app: Arc<App>, device: Arc<DeviceIdentity>) -> Self {
        Self {
            app,
            device,
            queued: VecDeque::new(),
            starting: None,
            in_flight: VecDeque::new(),
            has_deferred: false,
            is_awaited: false,
            completed: BatchResult::default(),
            unfinished_is_qos0: VecDeque::new(),
            has_failed: false,
        }
    }

    /// See [`tidegate_server::mqtt::session::Session::expedite`].
    pub(super) fn expedite(&mut self) {
        self.is_awaited = !self.unfinished_is_qos0.is_empty();
    }

    pub(super) fn push(&mut self, mut publication: IncomingPublication) {
        // Files that users publish may be UTF-16 or start with a byte order mark. Payloads that are not text are
        // rejected later.
        let to_utf8 = |payload| decode(payload).map_or_else(FromUtf8Error::into_bytes, String::into_bytes);
        publication.payload = publication.payload.map(to_utf8);
        self.unfinished_is_qos0.push_back(publication.qos == 0);
        self.queued.push_back(publication);
    }

    /// Processes publications until at least one is complete. Cancel-safe.
    pub(super) async fn ready(&mut self) {
        while self.completed.publication_count == 0 && !self.has_failed {
            if self.starting.is_none() {
                self.starting = self.next_batch().map(spawn);
            }
            let has_in_flight = !self.in_flight.is_empty();
            let oldest = self.in_flight.front_mut().map(|batch| &mut batch.task);
            let outcome = select! {
                started = OptionFuture::from(self.starting.as_mut()), if self.starting.is_some() => {
                    self.starting = None;
                    started
                        .expect("invariant: the branch is only enabled if there is a task")
                        .map(|commit| self.add_in_flight(commit))
                }
                completed = OptionFuture::from(oldest), if has_in_flight => {
                    self.in_flight.pop_front();
                    completed
                        .expect("invariant: the branch is only enabled if there is a task")
                        .map(|completed| self.completed = completed)
                }
                else => return pending().await,
            };
            // The task panicked. The client will resend what was not acknowledged.
            if let Err(error) = outcome {
                tracing::error!(%error, "failed to process a publication");
                self.has_failed = true;
            }
        }
    }

    /// Returns the results since the last call.
    pub(super) fn take_completed(&mut self) -> BatchResult {
        self.unfinished_is_qos0.drain(..self.completed.publication_count);
        std::mem::take(&mut self.completed)
    }

    /// Returns the first phase of the next batch. An empty batch expedites the deferred ones, which then are all in the
    /// engine's queue.
    fn next_batch(&mut self) -> Option<BoxFuture<'static, PendingCommit>> {
        if let Some(first) = self.queued.pop_front_if(|next| may_start(next, &self.in_flight)) {
            return Some(self.start_batch(first));
        }
        let is_blocked = !self.queued.is_empty();
        let must_expedite = is_blocked || std::mem::take(&mut self.is_awaited);
        if !must_expedite || !self.has_deferred {
            return None;
        }
        self.has_deferred = false;
        let device = self.device.clone();
        Some(Box::pin(async move {
            device.app.pipeline.expedite(&device.tenant).await;
            PendingCommit::finished(BatchResult::default())
        }))
    }

    fn add_in_flight(&mut self, PendingCommit { result, is_deferred }: PendingCommit) {
        if is_deferred {
            self.has_deferred = true;
        } else if self.has_deferred {
            // Its replies would wait behind the deferred batches.
            self.is_awaited = true;
        }
        self.in_flight.push_back(InFlightBatch { task: spawn(result), is_deferred });
    }

    /// Starts a batch with the oldest publication and those that can be batched with it.
    fn start_batch(&mut self, first: IncomingPublication) -> BoxFuture<'static, PendingCommit> {
        let (app, device) = (self.app.clone(), self.device.clone());
        let (json_topic, row_topic) = (JsonTopic::parse(&first.topic), RowTopic::parse(&first.topic));
        let can_be_batched = row_topic.is_some() || json_topic.as_ref().is_some_and(JsonTopic::can_be_batched);
        let is_direct_create = json_topic.as_ref().is_some_and(JsonTopic::is_direct_create);
        let max_publications = if is_direct_create { MAX_BATCH_OBJECTS } else { MAX_BATCH_PUBLICATIONS };
        let mut batch = vec![first];
        while can_be_batched
            && batch.len() < max_publications
            && let Some(next) = self.queued.pop_front_if(|next| next.topic == batch[0].topic)
        {
            batch.push(next);
        }
        async move {
            match (json_topic, row_topic) {
                (Some(json_topic), _) => process_json_batch(app, device, json_topic, batch).await,
                (None, Some(row_topic)) => process_row_batch(device, row_topic, batch).await,
                (None, None) => PendingCommit::finished(process_other_topic(device, batch.remove(0)).await),
            }
        }
        .boxed()
    }
}

impl Drop for PublicationQueue {
    /// Counts unfinished QoS 0 publications as lost. Clients resend the others.
    fn drop(&mut self) {
        let lost =
            self.unfinished_is_qos0.iter().skip(self.completed.publication_count).filter(|is_qos0| **is_qos0).count();
        if lost > 0 {
            let reason = self
                .device
                .rest_client
                .abort_reason()
                .unwrap_or("the connection closed before the publication was processed".into());
            let example = self.queued.iter().rfind(|publication| publication.qos == 0);
            let (topic, payload) =
                example.map_or(("", &[][..]), |publication| (&*publication.topic, payload_of(publication)));
            let example = RefusalExample { client: &self.device.serial, topic, payload };
            self.device.rest_client.count(RefusalReason::Interrupted, &reason.text, example, lost);
        }
    }
}

fn spawn<T: Send + 'static>(phase: BoxFuture<'static, T>) -> AbortOnDropHandle<T> {
    AbortOnDropHandle::new(tokio::spawn(phase.in_current_span()))
}

fn payload_of(publication: &IncomingPublication) -> &[u8] {
    publication.payload.as_deref().unwrap_or_default()
}

fn is_all_qos0(batch: &[IncomingPublication]) -> bool {
    batch.iter().all(|publication| publication.qos == 0)
}

/// Whether a publication can start while earlier batches are in flight. New objects can, because the engine preserves
/// their order. Deferred batches block nothing, because no publication reads measurements.
fn may_start(next: &IncomingPublication, in_flight: &VecDeque<InFlightBatch>) -> bool {
    let awaited = in_flight.iter().filter(|batch| !batch.is_deferred).count();
    if awaited >= MAX_AWAITED_BATCHES || in_flight.len() - awaited >= MAX_DEFERRED_BATCHES {
        return false;
    }
    awaited == 0 || JsonTopic::parse(&next.topic).is_some_and(|json_topic| json_topic.is_direct_create())
}

/// Processes publications to one SmartREST topic. Rows can depend on earlier ones, so the first phase includes their
/// commits, unless the batch is deferred.
async fn process_row_batch(
    device: Arc<DeviceIdentity>,
    row_topic: RowTopic,
    mut batch: Vec<IncomingPublication>,
) -> PendingCommit {
    let can_defer = is_all_qos0(&batch) && batch.iter().map(payload_of).all(has_only_measurements);
    let deferred = Arc::new(Notify::new());
    let on_deferred = can_defer.then(|| deferred.clone());
    let topic = std::mem::take(&mut batch[0].topic);
    let payloads: Vec<_> = batch.into_iter().map(|publication| publication.payload).collect();
    let mut execution = async move {
        let publisher = RowPublisher { client: &device, topic: &topic, on_deferred: on_deferred.as_deref() };
        let RowResults { replies, refusals, resend_device } = row_topic.execute(publisher, &payloads).await;
        let replies = replies.into_iter().map(|reply| DeviceReply { topic: reply.topic, payload: reply.text.into() });
        BatchResult { publication_count: payloads.len(), replies: replies.collect(), refusals, resend_device }
    }
    .boxed();
    select! {
        biased;
        result = &mut execution => PendingCommit::finished(result),
        () = deferred.notified() => PendingCommit { result: execution, is_deferred: true },
    }
}

/// Processes publications to one JSON topic. One failure does not affect the others.
async fn process_json_batch(
    app: Arc<App>,
    device: Arc<DeviceIdentity>,
    json_topic: JsonTopic,
    batch: Vec<IncomingPublication>,
) -> PendingCommit {
    if json_topic.can_be_batched()
        && let Some(objects) = json_topic.new_batch()
    {
        return ingest_batch(app, device, json_topic, objects, batch).await;
    }
    let mut result = BatchResult::new(batch.len());
    for (index, publication) in batch.iter().enumerate() {
        if let Err(failure) = process_one(&app, &device, &json_topic, publication).await {
            result.refuse(&device, index, publication.into(), &failure).await;
        }
    }
    PendingCommit::finished(result)
}

/// Processes one publication. A full topic is also reported as a failure.
async fn process_one(
    app: &Arc<App>,
    device: &DeviceIdentity,
    json_topic: &JsonTopic,
    publication: &IncomingPublication,
) -> Result<(), RequestFailure> {
    let outcome = match &publication.payload {
        Some(payload) => json_topic.execute(app, device, payload).await,
        None => Err(payload_too_large()),
    };
    let missed = device.rest_client.take_full_topic_failure();
    outcome.and(missed.map_or(Ok(()), Err))
}

/// Ingests a batch of publications that each create one object.
async fn ingest_batch(
    app: Arc<App>,
    device: Arc<DeviceIdentity>,
    json_topic: JsonTopic,
    mut objects: ObjectBatch,
    batch: Vec<IncomingPublication>,
) -> PendingCommit {
    let mut result = BatchResult::new(batch.len());
    let can_defer = is_all_qos0(&batch) && matches!(objects, ObjectBatch::Measurements(_));
    // The publications whose objects are in `objects`, with their indexes in the batch.
    let mut valid = Vec::with_capacity(batch.len());
    let mut cached = CachedSource::default();
    for (index, publication) in batch.into_iter().enumerate() {
        let parsed = match &publication.payload {
            Some(payload) => json_topic.parse_into(&app, &device, &mut cached, payload, &mut objects).await,
            None => Err(payload_too_large()),
        };
        match parsed {
            Ok(()) => valid.push((index, publication)),
            Err(failure) => result.refuse(&device, index, (&publication).into(), &failure).await,
        }
    }
    // Parsing may have created the device.
    if let Some((index, first)) = valid.first()
        && let Some(missed) = device.rest_client.take_full_topic_failure()
    {
        result.refuse(&device, *index, first.into(), &missed).await;
    }
    let is_deferred = can_defer && result.replies.is_empty() && !cached.is_stale(&device);
    let stored = device.rest_client.queue_each(json_topic.mode, objects, is_deferred).await;
    if cached.is_stale(&device) {
        // The device was deleted while it was sending. Retrying the failed publications creates the device again. Wait
        // for them here, so that later publications cannot overtake them.
        for ((index, publication), mut outcome) in valid.iter().zip(stored.await) {
            if outcome.as_ref().is_err_and(|failure| failure.status == StatusCode::UNPROCESSABLE_ENTITY) {
                outcome = process_one(&app, &device, &json_topic, publication).await;
            }
            if let Err(failure) = outcome {
                result.refuse(&device, *index, publication.into(), &failure).await;
            }
        }
        return PendingCommit::finished(result);
    }
    // Keep only prefixes, so that the next payloads can reuse this memory while it is in the CPU cache.
    let topic = valid.first_mut().map(|(_, first)| std::mem::take(&mut first.topic)).unwrap_or_default();
    let prefixes: Vec<_> = valid
        .iter()
        .map(|(index, publication)| (*index, publication.packet_id, PayloadPrefix::objects(payload_of(publication))))
        .collect();
    let commit = async move {
        for (outcome, (index, packet_id, prefix)) in stored.await.into_iter().zip(prefixes) {
            if let Err(failure) = outcome {
                let failed = FailedPublication { topic: &topic, payload: prefix.bytes(), packet_id };
                result.refuse(&device, index, failed, &failure).await;
            }
        }
        result
    };
    PendingCommit { result: commit.boxed(), is_deferred }
}

/// The start of a payload, long enough for the example in a refusal. Needs no allocation.
struct PayloadPrefix([u8; EXAMPLE_BYTES], usize);

impl PayloadPrefix {
    fn objects(payload: &[u8]) -> Self {
        let (mut bytes, length) = ([0; EXAMPLE_BYTES], payload.len().min(EXAMPLE_BYTES));
        bytes[..length].copy_from_slice(&payload[..length]);
        Self(bytes, length)
    }

    fn bytes(&self) -> &[u8] {
        &self.0[..self.1]
    }
}

/// Processes a publication on any other topic.
async fn process_other_topic(device: Arc<DeviceIdentity>, publication: IncomingPublication) -> BatchResult {
    let is_empty = publication.payload.as_ref().is_some_and(Vec::is_empty);
    let outcome = match &*publication.topic {
        "s/ucr" => request_credentials(&device).await,
        // Without a token, the user has been deleted and the connection is about to close.
        "s/uat" => Ok(device
            .rest_client
            .issue_token()
            .into_iter()
            .map(|token| row_reply(TOKEN_TOPIC, "71", [token]))
            .collect()),
        // The device asks whether a custom template collection exists. None ever does.
        topic if topic.starts_with(CUSTOM_TEMPLATE_PREFIX) && is_empty => {
            Ok(vec![row_reply(TEMPLATE_TOPIC, "41", [&topic[CUSTOM_TEMPLATE_PREFIX.len()..]])])
        }
        topic => {
            let hint = topic_hint(topic, is_reserved(topic));
            let message = format!(
                "Devices cannot publish to '{topic}'. Use s/us, or a topic such as \
                 measurement/measurements/create.{hint}"
            );
            Err(RequestFailure { status: StatusCode::NOT_FOUND, identifier: UNKNOWN_TOPIC.to_owned(), message })
        }
    };
    let mut result = BatchResult::new(1);
    match outcome {
        Ok(replies) => result.replies = replies,
        Err(failure) => result.refuse(&device, 0, (&publication).into(), &failure).await,
    }
    result
}

/// Returns the credentials of a new device once it has been accepted. Until then, the device has to poll.
async fn request_credentials(device: &DeviceIdentity) -> Result<Vec<DeviceReply>, RequestFailure> {
    let request = json!({"id": device.serial}).to_string().into();
    match device.rest_client.send(PERSISTENT, Method::POST, "/devicecontrol/deviceCredentials", request).await {
        Ok(response) => {
            let text = |field: &str| response[field].as_str().unwrap_or_default().to_owned();
            Ok(vec![row_reply(CREDENTIALS_TOPIC, "70", ["tenantId", "username", "password"].map(text))])
        }
        Err(RequestFailure { status: StatusCode::NOT_FOUND, .. }) => Ok(Vec::new()),
        Err(failure) => Err(failure),
    }
}

fn row_reply<T: AsRef<str>>(topic: &'static str, template: &str, fields: impl IntoIterator<Item = T>) -> DeviceReply {
    DeviceReply { topic, payload: write_row(template, fields).into() }
}

fn payload_too_large() -> RequestFailure {
    RequestFailure {
        status: StatusCode::PAYLOAD_TOO_LARGE,
        identifier: "general/payloadTooLarge".to_owned(),
        message: format!("The payload is longer than {MAX_PAYLOAD_BYTES} bytes."),
    }
}
