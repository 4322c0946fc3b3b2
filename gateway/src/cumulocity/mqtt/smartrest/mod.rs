//! SmartREST 2.0 with static templates: the CSV rows that devices publish, and the rows that deliver operations to
//! them.
//!
//! Each row is translated into the equivalent REST requests, so behaviour does not depend on the device's protocol.

mod control_characters;
mod csv;
mod decimal_comma;
mod device_parameters;
mod excerpt;
mod inventory;
mod object;
mod operation_rows;
mod operations;
mod parameters;
mod task;
mod telemetry;
mod templates;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::future::Future;

use hyper::{Method, StatusCode};
use serde_json::Value;

use self::csv::Row;
pub(in crate::cumulocity::mqtt) use self::csv::write_row;
use self::excerpt::excerpt;
use self::object::Object;
pub(in crate::cumulocity::mqtt) use self::operation_rows::operation_row;
use self::parameters::Parameters;
use self::task::{Call, Collection, Task};
use super::identity::{DEVICE_TYPE, Identity, default_name};
use super::new_objects::NewObjects;
use super::requests::{Example, Failure, PAYLOAD_BYTES};
use crate::base::json::JsonFields;
use crate::base::telemetry::RefusalReason;
use crate::base::timestamps;
use crate::cumulocity::fields::PATH;
use crate::http::problem::ProblemKind;

/// The topic on which devices receive operations and replies as rows.
pub(in crate::cumulocity::mqtt) const ROWS: &str = "s/ds";
pub(in crate::cumulocity::mqtt) const ERRORS: &str = "s/e";
/// Maximum number of error rows for one batch. A batch with more publications than this gets one per publication.
const MOST_ERRORS: usize = 100;
/// Maximum number and total size of reply rows for one batch of publications.
const MOST_REPLIES: usize = 4_096;
const MOST_REPLY_BYTES: usize = 1 << 20;

/// The client that published rows, and the topic that it used.
#[derive(Clone, Copy)]
pub(in crate::cumulocity::mqtt) struct Publisher<'a> {
    pub(in crate::cumulocity::mqtt) client: &'a Identity,
    pub(in crate::cumulocity::mqtt) topic: &'a str,
}

impl<'a> Publisher<'a> {
    /// Counts refused rows or payloads. Never returns if the failure may be the gateway's fault.
    pub(in crate::cumulocity::mqtt) async fn refuse(self, failure: &Failure, text: &'a [u8], count: usize) {
        self.client.requests.refuse(failure, RefusalReason::InvalidRow, self.example(text), count).await;
    }

    fn example(self, payload: &'a [u8]) -> Example<'a> {
        Example { client: &self.client.serial, topic: self.topic, payload }
    }
}

/// The device, child or service that a publication applies to.
#[derive(Clone)]
pub(in crate::cumulocity::mqtt) struct Device {
    /// The managed object's id.
    pub(in crate::cumulocity::mqtt) id: String,
    /// The external id of type `c8y_Serial`.
    pub(in crate::cumulocity::mqtt) serial: String,
    /// Whether it was created for this publication, using [`declared_name_and_type`]. Template 100 then has nothing
    /// left to do.
    pub(in crate::cumulocity::mqtt) is_new: bool,
}

impl Device {
    fn path(&self) -> String {
        object_path(&self.id)
    }
}

fn object_path(id: &str) -> String {
    format!("{PATH}{id}")
}

/// A row to send to the device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cumulocity::mqtt) struct Reply {
    pub(in crate::cumulocity::mqtt) topic: &'static str,
    pub(in crate::cumulocity::mqtt) text: String,
}

/// The result of executing a batch of rows.
#[derive(Debug, Default)]
pub(in crate::cumulocity::mqtt) struct Response {
    pub(in crate::cumulocity::mqtt) replies: Vec<Reply>,
    /// The device whose pending operations must be sent again as JSON, with those of its children.
    pub(in crate::cumulocity::mqtt) resend: Option<u64>,
}

/// Returns the name and type that a device declares, if its first publication starts with template 100.
pub(in crate::cumulocity::mqtt) fn new_device(serial: &str, payload: &[u8]) -> Option<(String, String)> {
    let first = csv::rows(payload).next().filter(|row| row.fault.is_none())?;
    control_characters::check(&first.fields).ok()?;
    let field = |at: usize| first.fields.get(at).filter(|field| !field.is_empty()).map(ToString::to_string);
    let is_creation = first.fields.first().is_some_and(|template| template == "100");
    let name = || field(1).unwrap_or_else(|| default_name(serial));
    is_creation.then(|| (name(), field(2).unwrap_or_else(|| DEVICE_TYPE.to_owned())))
}

/// Builds the row that creates a child with this name and type.
pub(in crate::cumulocity::mqtt) fn child_row(serial: &str, name_and_type: Option<(String, String)>) -> String {
    let described = name_and_type.into_iter().flat_map(|(name, kind)| [name, kind]);
    write_row("101", std::iter::once(serial.to_owned()).chain(described))
}

/// Builds an error row that does not refer to a template.
pub(in crate::cumulocity::mqtt) fn error(text: &str) -> Reply {
    Reply { topic: ERRORS, text: write_row("41", ["", text]) }
}

/// Executes the rows of `payloads` in order, and returns the replies for the device. A payload that was too large is
/// `None`. `mode` is the value of `X-Cumulocity-Processing-Mode`. A refused row does not stop the others.
pub(in crate::cumulocity::mqtt) async fn carry_out(
    publisher: Publisher<'_>,
    device: &Device,
    mode: &str,
    payloads: &[Option<Vec<u8>>],
) -> Response {
    let now = timestamps::format_ms(publisher.client.app.clock.now_ms());
    Publication::new(&publisher, mode).carry_out(device, &now, payloads).await
}

/// Executes the requests of rows: the REST API, or a mock in tests.
trait Api: Sync {
    /// Ingests objects independently of each other.
    fn make(
        &self,
        mode: &str,
        collection: Collection,
        new: &[Object],
    ) -> impl Future<Output = Vec<Result<(), Failure>>> + Send;

    fn send(&self, mode: &str, call: Call) -> impl Future<Output = Result<Value, Failure>> + Send;

    /// Sends a GET and returns the response as JSON text.
    fn read(&self, mode: &str, call: Call) -> impl Future<Output = Result<String, Failure>> + Send;

    /// Returns the failure to report if full topics have missed messages since the last call.
    fn take_missed(&self) -> Option<Failure>;

    /// Counts a refused row. Never returns if the failure may be the gateway's fault.
    fn refuse_row(&self, failure: &Failure, row: &[u8]) -> impl Future<Output = ()> + Send;

    /// Counts a row that was executed, but probably not as the device intended.
    fn warn(&self, warning: &str, row: &[u8]);
}

impl Api for Publisher<'_> {
    async fn make(&self, mode: &str, collection: Collection, new: &[Object]) -> Vec<Result<(), Failure>> {
        let requests = &self.client.requests;
        let mut read =
            NewObjects::of(collection.name()).expect("invariant: measurements and events can be ingested directly");
        let parse = |object: &Object| {
            let text = object.to_string();
            Ok(read.read(&JsonFields::parse(text.as_bytes(), &requests.limits())?)?)
        };
        let mut outcomes: Vec<Result<(), Failure>> = new.iter().map(parse).collect();
        let made = requests.queue_each(mode, read).await.await;
        for (outcome, made) in outcomes.iter_mut().filter(|outcome| outcome.is_ok()).zip(made) {
            *outcome = made;
        }
        outcomes
    }

    async fn send(&self, mode: &str, call: Call) -> Result<Value, Failure> {
        let Call { method, path, body, .. } = call;
        if method == Method::GET {
            return self.client.requests.send(mode, method, &path, body.into_bytes()).await;
        }
        self.client.requests.change(mode, method, &path, body.into_bytes()).await.map(|()| Value::Null)
    }

    async fn read(&self, mode: &str, call: Call) -> Result<String, Failure> {
        self.client.requests.read(mode, &call.path).await
    }

    fn take_missed(&self) -> Option<Failure> {
        self.client.requests.take_missed()
    }

    async fn refuse_row(&self, failure: &Failure, row: &[u8]) {
        self.refuse(failure, row, 1).await;
    }

    fn warn(&self, warning: &str, row: &[u8]) {
        self.client.requests.count(RefusalReason::RowWarning, warning, self.example(row), 1);
    }
}

struct Publication<'a, A> {
    api: &'a A,
    mode: &'a str,
    /// New objects that have not been ingested yet, with their rows.
    new: Vec<(Place<'a>, Object)>,
    new_in: Collection,
    replies: Vec<Reply>,
    reply_bytes: usize,
    errors: usize,
    most_errors: usize,
    resend: bool,
}

/// Identifies a row in error messages.
#[derive(Clone, Debug, Default)]
struct Place<'a> {
    /// Starts at 1. `None` if the payload has only one row.
    number: Option<usize>,
    template: String,
    text: &'a [u8],
}

impl<'a, A: Api> Publication<'a, A> {
    fn new(api: &'a A, mode: &'a str) -> Self {
        let (new, replies, new_in) = (Vec::new(), Vec::new(), Collection::Measurements);
        Self { api, mode, new, new_in, replies, reply_bytes: 0, errors: 0, most_errors: MOST_ERRORS, resend: false }
    }

    async fn carry_out(mut self, device: &Device, now: &str, payloads: &'a [Option<Vec<u8>>]) -> Response {
        self.most_errors = MOST_ERRORS.max(payloads.len());
        // The device may just have been created.
        if let Some(missed) = self.api.take_missed() {
            let text = payloads.first().and_then(Option::as_deref).unwrap_or_default();
            self.fail(&Place { text, ..Place::default() }, &missed).await;
        }
        // Only the first row can have created the device.
        let known = Device { is_new: false, ..device.clone() };
        let mut device = device;
        for payload in payloads {
            let Some(payload) = payload else {
                let failure = Failure::of_kind(
                    ProblemKind::TooLarge,
                    format!("the payload is longer than {PAYLOAD_BYTES} bytes; send fewer rows at a time"),
                );
                self.fail(&Place::default(), &failure).await;
                device = &known;
                continue;
            };
            let has_several = csv::rows(payload).nth(1).is_some();
            for (at, (row, text)) in csv::rows_with_text(payload).enumerate() {
                self.row(has_several.then_some(at + 1), &row, text, device, now).await;
                device = &known;
            }
            device = &known;
        }
        self.create().await;
        if self.errors > self.most_errors {
            let text = format!("{} more errors are not shown", self.errors - self.most_errors);
            self.replies.push(error(&text));
        }
        Response { replies: self.replies, resend: device.id.parse().ok().filter(|_| self.resend) }
    }

    async fn row(&mut self, number: Option<usize>, row: &Row<'_>, text: &'a [u8], device: &Device, now: &str) {
        let (template, fields) =
            row.fields.split_first().map_or(("", &[][..]), |(template, fields)| (&**template, fields));
        let place = Place { number, template: excerpt(template), text };
        if let Some(fault) = row.fault {
            return self.fail(&place, &Failure::invalid(fault)).await;
        }
        if let Err(error) = control_characters::check(&row.fields) {
            return self.fail(&place, &Failure::invalid(error)).await;
        }
        let mut parameters = Parameters::new(fields, device, now);
        let task = match templates::task(template, &mut parameters) {
            Ok(task) => task,
            Err(error) if error == templates::DEVICE_EXISTS => return self.reply(&place, &error),
            Err(error) => return self.fail(&place, &Failure::invalid(parameters.explain(error))).await,
        };
        for note in parameters.notes() {
            self.api.warn(&note, text);
            self.reply(&place, &note);
        }
        if let Task::Create(collection, object) = task {
            if self.new_in != collection {
                self.create().await;
            }
            self.new_in = collection;
            self.new.push((place, object));
            return;
        }
        self.create().await;
        let failure = self.run(task).await.err();
        for failure in [self.api.take_missed(), failure].into_iter().flatten() {
            self.fail(&place, &failure).await;
        }
    }

    async fn run(&mut self, mut task: Task) -> Result<(), Failure> {
        loop {
            task = match task {
                Task::Done => return Ok(()),
                Task::Create(collection, object) => Task::Send(vec![Call::post(collection.path(), &object)]),
                Task::Make(call, if_taken) => match self.api.send(self.mode, call).await {
                    Err(failure) if failure.status == StatusCode::CONFLICT => *if_taken,
                    made => return made.map(drop),
                },
                Task::Send(calls) => Task::ask(calls, |_| Ok(Task::Done)),
                Task::Ask(calls, then) => {
                    let mut answers = Vec::with_capacity(calls.len());
                    for call in calls {
                        answers.push(self.ask(call).await?);
                    }
                    then(answers).map_err(Failure::invalid)?
                }
                Task::Read(call, then) => then(self.api.read(self.mode, call).await?),
                Task::Resend(rows) => {
                    self.resend = true;
                    Task::Reply(rows)
                }
                Task::Reply(_) if self.replies.len() >= MOST_REPLIES || self.reply_bytes >= MOST_REPLY_BYTES => {
                    return Err(Failure::invalid(
                        "too many replies were requested at once; retry after the earlier replies have arrived",
                    ));
                }
                Task::Reply(rows) => {
                    self.reply_bytes += rows.iter().map(String::len).sum::<usize>();
                    self.replies.extend(rows.into_iter().map(|text| Reply { topic: ROWS, text }));
                    return Ok(());
                }
            };
        }
    }

    async fn ask(&self, call: Call) -> Result<Value, Failure> {
        let (is_question, is_optional) = (call.method == Method::GET, call.is_optional);
        match self.api.send(self.mode, call).await {
            Err(failure) if is_question && failure.status == StatusCode::NOT_FOUND => Ok(Value::Null),
            Err(failure) if is_optional && failure.status == StatusCode::FORBIDDEN => Ok(Value::Null),
            answer => answer,
        }
    }

    /// Ingests the pending objects of earlier rows.
    async fn create(&mut self) {
        let (places, new): (Vec<_>, Vec<_>) = std::mem::take(&mut self.new).into_iter().unzip();
        if new.is_empty() {
            return;
        }
        let outcomes = self.api.make(self.mode, self.new_in, &new).await;
        for (place, outcome) in places.iter().zip(outcomes) {
            if let Err(failure) = outcome {
                self.fail(place, &failure).await;
            }
        }
    }

    /// Counts a refused row and reports it to the device. Never returns if the failure may be the gateway's fault.
    async fn fail(&mut self, place: &Place<'_>, failure: &Failure) {
        self.api.refuse_row(failure, place.text).await;
        self.reply(place, &reason(failure));
    }

    /// Queues an error row for the device.
    fn reply(&mut self, place: &Place<'_>, error: &str) {
        self.errors += 1;
        if self.errors > self.most_errors {
            return;
        }
        let error = place.number.map_or(Cow::Borrowed(error), |number| format!("{error} (row {number})").into());
        self.replies.push(Reply { topic: ERRORS, text: write_row("41", [&*place.template, &*error]) });
    }
}

fn reason(failure: &Failure) -> String {
    let told = [&failure.message, &failure.error].into_iter().find(|text| !text.is_empty());
    told.cloned().unwrap_or_else(|| failure.status.to_string())
}
