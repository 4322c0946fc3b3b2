//! Executes the rows that a device publishes, and collects the replies and error rows.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::future::Future;

use hyper::{Method, StatusCode};
use serde_json::Value;
use tidegate_base::json::JsonFields;
use tidegate_base::telemetry::RefusalReason;
use tidegate_base::time::timestamps;
use tidegate_core::fields::MANAGED_OBJECT_PATH;
use tidegate_server::http::problem::ProblemKind;
use tidegate_server::mqtt::codec::Reason;
use tokio::sync::Notify;

use super::csv::{self, CsvRow, write_row};
use super::excerpt::excerpt;
use super::json_builder::JsonBuilder;
use super::parameters::RowParameters;
use super::task::{ApiCall, IngestCollection, RowTask};
use super::{control_characters, template_table};
use crate::mqtt::device_identity::{DEFAULT_DEVICE_TYPE, DeviceIdentity, default_name};
use crate::mqtt::limits::MAX_PAYLOAD_BYTES;
use crate::mqtt::object_batch::ObjectBatch;
use crate::mqtt::rest_client::{RefusalExample, RequestFailure};

/// The topic on which devices receive operations and replies as rows.
pub(in crate::mqtt) const DOWNSTREAM_TOPIC: &str = "s/ds";
pub(in crate::mqtt) const ERROR_TOPIC: &str = "s/e";
/// Maximum number of error rows for one batch. If the batch has more publications than this, the limit is the number of
/// publications.
const MAX_ERRORS: usize = 100;
/// Maximum number and total size of reply rows for one batch of publications.
const MAX_REPLIES: usize = 4_096;
const MAX_REPLY_BYTES: usize = 1 << 20;

/// The client that published rows, and the topic that it used.
#[derive(Clone, Copy)]
pub(in crate::mqtt) struct RowPublisher<'a> {
    pub(in crate::mqtt) client: &'a DeviceIdentity,
    pub(in crate::mqtt) topic: &'a str,
    /// Set if all rows are measurements that the client does not wait for. Their commit is then deferred, and this is
    /// notified once they are queued in the engine.
    pub(in crate::mqtt) on_deferred: Option<&'a Notify>,
}

impl<'a> RowPublisher<'a> {
    /// Counts refused rows or payloads. Never returns if the failure may be the gateway's fault.
    pub(in crate::mqtt) async fn refuse(self, failure: &RequestFailure, text: &'a [u8], count: usize) {
        self.client.rest_client.refuse(failure, RefusalReason::InvalidRow, self.example(text), count).await;
    }

    fn example(self, payload: &'a [u8]) -> RefusalExample<'a> {
        RefusalExample { client: &self.client.serial, topic: self.topic, payload }
    }
}

/// The device, child or service that a publication applies to.
#[derive(Clone)]
pub(in crate::mqtt) struct TargetDevice {
    /// The managed object's id.
    pub(in crate::mqtt) id: String,
    /// The external id of type `c8y_Serial`.
    pub(in crate::mqtt) serial: String,
    /// Whether it was created for this publication, using [`declared_name_and_type`]. Template 100 then has nothing
    /// left to do.
    pub(in crate::mqtt) is_new: bool,
}

impl TargetDevice {
    pub(super) fn path(&self) -> String {
        object_path(&self.id)
    }
}

pub(super) fn object_path(id: &str) -> String {
    format!("{MANAGED_OBJECT_PATH}{id}")
}

/// A row to send to the device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::mqtt) struct RowReply {
    pub(in crate::mqtt) topic: &'static str,
    pub(in crate::mqtt) text: String,
}

/// The result of executing a batch of rows.
#[derive(Debug, Default)]
pub(in crate::mqtt) struct RowResults {
    pub(in crate::mqtt) replies: Vec<RowReply>,
    /// The first refused row of each publication that has one, by the publication's index in the batch.
    pub(in crate::mqtt) refusals: BTreeMap<usize, Reason>,
    /// The device whose pending operations must be sent again as JSON, with those of its children.
    pub(in crate::mqtt) resend_device: Option<u64>,
}

/// Returns the name and type that a device declares, if its first publication starts with template 100.
pub(in crate::mqtt) fn declared_name_and_type(serial: &str, payload: &[u8]) -> Option<(String, String)> {
    let first = csv::rows(payload).next().filter(|row| row.error.is_none())?;
    control_characters::check(&first.fields).ok()?;
    let field = |index: usize| first.fields.get(index).filter(|field| !field.is_empty()).map(ToString::to_string);
    let is_creation = first.fields.first().is_some_and(|template| template == "100");
    let name = || field(1).unwrap_or_else(|| default_name(serial));
    is_creation.then(|| (name(), field(2).unwrap_or_else(|| DEFAULT_DEVICE_TYPE.to_owned())))
}

/// Builds the row that creates a child with this name and type.
pub(in crate::mqtt) fn child_row(serial: &str, name_and_type: Option<(String, String)>) -> String {
    let fields = name_and_type.into_iter().flat_map(|(name, kind)| [name, kind]);
    write_row("101", std::iter::once(serial.to_owned()).chain(fields))
}

/// Builds an error row that does not refer to a template.
pub(in crate::mqtt) fn error_reply(text: &str) -> RowReply {
    RowReply { topic: ERROR_TOPIC, text: write_row("41", ["", text]) }
}

/// Executes the rows of `payloads` in order, and returns the replies for the device. A payload that was too large is
/// `None`. `mode` is the value of `X-Cumulocity-Processing-Mode`. A refused row does not stop the others.
pub(in crate::mqtt) async fn execute(
    publisher: RowPublisher<'_>,
    device: &TargetDevice,
    mode: &str,
    payloads: &[Option<Vec<u8>>],
) -> RowResults {
    let now = timestamps::format_ms(publisher.client.app.clock.now_ms());
    RowExecutor::new(&publisher, mode).execute(device, &now, payloads).await
}

/// Executes the requests of rows: the REST API, or a mock in tests.
pub(super) trait RowBackend: Sync {
    /// Ingests objects independently of each other.
    fn ingest(
        &self,
        mode: &str,
        collection: IngestCollection,
        objects: &[JsonBuilder],
    ) -> impl Future<Output = Vec<Result<(), RequestFailure>>> + Send;

    fn send(&self, mode: &str, call: ApiCall) -> impl Future<Output = Result<Value, RequestFailure>> + Send;

    /// Sends a GET and returns the response as JSON text.
    fn get_text(&self, mode: &str, call: ApiCall) -> impl Future<Output = Result<String, RequestFailure>> + Send;

    /// Returns the failure to report if full topics have missed messages since the last call.
    fn take_full_topic_failure(&self) -> Option<RequestFailure>;

    /// Counts a refused row. Never returns if the failure may be the gateway's fault.
    fn refuse_row(&self, failure: &RequestFailure, row: &[u8]) -> impl Future<Output = ()> + Send;

    /// Counts a row that was executed, but probably not as the device intended.
    fn warn(&self, warning: &str, row: &[u8]);
}

impl RowBackend for RowPublisher<'_> {
    async fn ingest(
        &self,
        mode: &str,
        collection: IngestCollection,
        objects: &[JsonBuilder],
    ) -> Vec<Result<(), RequestFailure>> {
        let rest_client = &self.client.rest_client;
        let mut batch = ObjectBatch::for_collection(collection.name())
            .expect("invariant: measurements and events can be ingested directly");
        let parse = |object: &JsonBuilder| {
            let text = object.to_string();
            Ok(batch.parse_and_push(&JsonFields::parse(text.as_bytes(), &rest_client.parse_limits())?)?)
        };
        let mut outcomes: Vec<Result<(), RequestFailure>> = objects.iter().map(parse).collect();
        let stored = rest_client.queue_each(mode, batch, self.on_deferred.is_some()).await;
        if let Some(on_deferred) = self.on_deferred {
            on_deferred.notify_one();
        }
        let stored = stored.await;
        for (outcome, stored) in outcomes.iter_mut().filter(|outcome| outcome.is_ok()).zip(stored) {
            *outcome = stored;
        }
        outcomes
    }

    async fn send(&self, mode: &str, call: ApiCall) -> Result<Value, RequestFailure> {
        let ApiCall { method, path, body, .. } = call;
        if method == Method::GET {
            return self.client.rest_client.send(mode, method, &path, body.into_bytes()).await;
        }
        self.client.rest_client.send_ignoring_body(mode, method, &path, body.into_bytes()).await.map(|()| Value::Null)
    }

    async fn get_text(&self, mode: &str, call: ApiCall) -> Result<String, RequestFailure> {
        self.client.rest_client.get_text(mode, &call.path).await
    }

    fn take_full_topic_failure(&self) -> Option<RequestFailure> {
        self.client.rest_client.take_full_topic_failure()
    }

    async fn refuse_row(&self, failure: &RequestFailure, row: &[u8]) {
        self.refuse(failure, row, 1).await;
    }

    fn warn(&self, warning: &str, row: &[u8]) {
        self.client.rest_client.count(RefusalReason::RowWarning, warning, self.example(row), 1);
    }
}

pub(super) struct RowExecutor<'a, A> {
    backend: &'a A,
    mode: &'a str,
    /// New objects that have not been ingested yet, with their rows.
    pending: Vec<(RowLocation<'a>, JsonBuilder)>,
    pending_collection: IngestCollection,
    replies: Vec<RowReply>,
    reply_bytes: usize,
    /// The number and reason of the first refused row, by the index of its publication.
    refusals: BTreeMap<usize, (Option<usize>, Reason)>,
    error_count: usize,
    max_errors: usize,
    should_resend: bool,
}

/// Identifies a row in error messages.
#[derive(Clone, Debug, Default)]
struct RowLocation<'a> {
    /// The index of its publication in the batch.
    publication: usize,
    /// Starts at 1. `None` if the payload has only one row.
    number: Option<usize>,
    template: String,
    text: &'a [u8],
}

impl RowLocation<'_> {
    /// Adds the row number to an error, if the payload has several rows.
    fn describe<'e>(&self, error: &'e str) -> Cow<'e, str> {
        self.number.map_or(Cow::Borrowed(error), |number| format!("{error} (row {number})").into())
    }
}

impl<'a, A: RowBackend> RowExecutor<'a, A> {
    pub(super) fn new(backend: &'a A, mode: &'a str) -> Self {
        let pending = Vec::new();
        let replies = Vec::new();
        let pending_collection = IngestCollection::Measurements;
        Self {
            backend,
            mode,
            pending,
            pending_collection,
            replies,
            reply_bytes: 0,
            refusals: BTreeMap::new(),
            error_count: 0,
            max_errors: MAX_ERRORS,
            should_resend: false,
        }
    }

    pub(super) async fn execute(
        mut self,
        device: &TargetDevice,
        now: &str,
        payloads: &'a [Option<Vec<u8>>],
    ) -> RowResults {
        self.max_errors = MAX_ERRORS.max(payloads.len());
        // The device may just have been created.
        if let Some(missed) = self.backend.take_full_topic_failure() {
            let text = payloads.first().and_then(Option::as_deref).unwrap_or_default();
            self.fail(&RowLocation { text, ..RowLocation::default() }, &missed).await;
        }
        // Only the first row can have created the device.
        let existing_device = TargetDevice { is_new: false, ..device.clone() };
        let mut device = device;
        for (publication, payload) in payloads.iter().enumerate() {
            let Some(payload) = payload else {
                let failure = RequestFailure::from_kind(
                    ProblemKind::TooLarge,
                    format!("the payload is longer than {MAX_PAYLOAD_BYTES} bytes; send fewer rows at a time"),
                );
                self.fail(&RowLocation { publication, ..RowLocation::default() }, &failure).await;
                device = &existing_device;
                continue;
            };
            let has_several_rows = csv::rows(payload).nth(1).is_some();
            for (index, (row, text)) in csv::rows_with_text(payload).enumerate() {
                let number = has_several_rows.then_some(index + 1);
                let template = excerpt(row.fields.first().map_or("", |template| template));
                self.row(RowLocation { publication, number, template, text }, &row, device, now).await;
                device = &existing_device;
            }
            device = &existing_device;
        }
        self.flush_pending().await;
        if self.error_count > self.max_errors {
            let text = format!("{} more errors are not shown", self.error_count - self.max_errors);
            self.replies.push(error_reply(&text));
        }
        let refusals = self.refusals.into_iter().map(|(publication, (_, reason))| (publication, reason)).collect();
        RowResults {
            replies: self.replies,
            refusals,
            resend_device: device.id.parse().ok().filter(|_| self.should_resend),
        }
    }

    async fn row(&mut self, location: RowLocation<'a>, row: &CsvRow<'_>, device: &TargetDevice, now: &str) {
        let (template, fields) =
            row.fields.split_first().map_or(("", &[][..]), |(template, fields)| (&**template, fields));
        if let Some(error) = row.error {
            return self.fail(&location, &RequestFailure::invalid(error)).await;
        }
        if let Err(error) = control_characters::check(&row.fields) {
            return self.fail(&location, &RequestFailure::invalid(error)).await;
        }
        let mut parameters = RowParameters::new(fields, device, now);
        let task = match template_table::build_task(template, &mut parameters) {
            Ok(task) => task,
            Err(error) if error == template_table::DEVICE_EXISTS => return self.reply_error(&location, &error),
            Err(error) => return self.fail(&location, &RequestFailure::invalid(parameters.add_time_hint(error))).await,
        };
        for warning in parameters.into_warnings() {
            self.backend.warn(&warning, location.text);
            self.reply_error(&location, &warning);
        }
        if let RowTask::Create(collection, object) = task {
            if self.pending_collection != collection {
                self.flush_pending().await;
            }
            self.pending_collection = collection;
            self.pending.push((location, object));
            return;
        }
        self.flush_pending().await;
        let failure = self.run_task(task).await.err();
        for failure in [self.backend.take_full_topic_failure(), failure].into_iter().flatten() {
            self.fail(&location, &failure).await;
        }
    }

    async fn run_task(&mut self, mut task: RowTask) -> Result<(), RequestFailure> {
        loop {
            task = match task {
                RowTask::Done => return Ok(()),
                RowTask::Create(collection, object) => RowTask::Send(vec![ApiCall::post(collection.path(), &object)]),
                RowTask::CreateOrElse(call, on_conflict) => match self.backend.send(self.mode, call).await {
                    Err(failure) if failure.status == StatusCode::CONFLICT => *on_conflict,
                    result => return result.map(drop),
                },
                RowTask::Send(calls) => RowTask::query(calls, |_| Ok(RowTask::Done)),
                RowTask::Query(calls, continuation) => {
                    let mut responses = Vec::with_capacity(calls.len());
                    for call in calls {
                        responses.push(self.call_api(call).await?);
                    }
                    continuation(responses).map_err(RequestFailure::invalid)?
                }
                RowTask::Read(call, continuation) => continuation(self.backend.get_text(self.mode, call).await?),
                RowTask::Resend(rows) => {
                    self.should_resend = true;
                    RowTask::Reply(rows)
                }
                RowTask::Reply(_) if self.replies.len() >= MAX_REPLIES || self.reply_bytes >= MAX_REPLY_BYTES => {
                    return Err(RequestFailure::invalid(
                        "too many replies were requested at once; retry after the earlier replies have arrived",
                    ));
                }
                RowTask::Reply(rows) => {
                    self.reply_bytes += rows.iter().map(String::len).sum::<usize>();
                    self.replies.extend(rows.into_iter().map(|text| RowReply { topic: DOWNSTREAM_TOPIC, text }));
                    return Ok(());
                }
            };
        }
    }

    async fn call_api(&self, call: ApiCall) -> Result<Value, RequestFailure> {
        let (is_get, is_optional) = (call.method == Method::GET, call.is_optional);
        match self.backend.send(self.mode, call).await {
            Err(failure) if is_get && failure.status == StatusCode::NOT_FOUND => Ok(Value::Null),
            Err(failure) if is_optional && failure.status == StatusCode::FORBIDDEN => Ok(Value::Null),
            response => response,
        }
    }

    /// Ingests the pending objects of earlier rows.
    async fn flush_pending(&mut self) {
        let (locations, objects): (Vec<_>, Vec<_>) = std::mem::take(&mut self.pending).into_iter().unzip();
        if objects.is_empty() {
            return;
        }
        let outcomes = self.backend.ingest(self.mode, self.pending_collection, &objects).await;
        for (location, outcome) in locations.iter().zip(outcomes) {
            if let Err(failure) = outcome {
                self.fail(location, &failure).await;
            }
        }
    }

    /// Counts a refused row and reports it to the device. Never returns if the failure may be the gateway's fault.
    async fn fail(&mut self, location: &RowLocation<'_>, failure: &RequestFailure) {
        self.backend.refuse_row(failure, location.text).await;
        self.reply_error(location, &failure.text());
        // Pending rows fail after the rows that follow them.
        let is_first = self.refusals.get(&location.publication).is_none_or(|(number, _)| location.number < *number);
        if is_first && let Some(Reason { code, text }) = failure.ack_reason() {
            let reason = Reason::new(code, location.describe(&text).into_owned());
            self.refusals.insert(location.publication, (location.number, reason));
        }
    }

    /// Queues an error row for the device.
    fn reply_error(&mut self, location: &RowLocation<'_>, error: &str) {
        self.error_count += 1;
        if self.error_count > self.max_errors {
            return;
        }
        let error = location.describe(error);
        self.replies.push(RowReply { topic: ERROR_TOPIC, text: write_row("41", [&*location.template, &*error]) });
    }
}
