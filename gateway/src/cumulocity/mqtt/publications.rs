//! Processes a device's publications in order. Queued publications are batched where they can share one request, and
//! therefore one commit.

use std::collections::VecDeque;
use std::future::{pending, ready};
use std::string::FromUtf8Error;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, OptionFuture};
use hyper::{Method, StatusCode};
use serde_json::json;
use tokio::select;
use tokio_util::task::AbortOnDropHandle;

use super::identity::Identity;
use super::json_topics::{self, OwnSource};
use super::new_objects::NewObjects;
use super::requests::{Example, Failure, PAYLOAD_BYTES, UNKNOWN_TOPIC};
use super::smartrest::{Publisher, Response, write_row};
use super::topic_names::{PERSISTENT, RowTopic, Wanted, advice};
use crate::base::telemetry::{EXAMPLE_BYTES, RefusalReason};
use crate::base::text_encoding::decode;
use crate::cumulocity::App;
use crate::mqtt::session::IncomingPublication;

const JOINED: usize = 256;
/// Batches of new objects are small, because one is parsed while others are being stored, and each is acknowledged as a
/// whole.
const JOINED_OBJECTS: usize = 32;
/// Maximum number of batches that are waiting for their commit.
const UNDER_WAY: usize = 16;

/// The prefix of topics on which devices ask for custom SmartREST templates.
const OWN_TEMPLATES: &str = "s/ut/";
/// The topics on which devices receive JSON errors, credentials, a token for the REST API, and replies about custom
/// templates.
pub(super) const ERRORS: &str = "error";
pub(super) const CREDENTIALS: &str = "s/dcr";
pub(super) const TOKENS: &str = "s/dat";
pub(super) const TEMPLATES: &str = "s/dt";

/// A message for the device, if it has subscribed to the topic.
pub(super) struct Reply {
    pub(super) topic: &'static str,
    pub(super) payload: Vec<u8>,
}

/// The result of the oldest publications.
#[derive(Default)]
pub(super) struct Done {
    /// The number of completed publications.
    pub(super) publications: usize,
    pub(super) replies: Vec<Reply>,
    /// The device whose pending operations must be sent again as JSON, with those of its children.
    pub(super) resend: Option<u64>,
}

/// The second phase of a batch, which waits until the batch is stored.
struct Rest(BoxFuture<'static, Done>);

/// Batches run in their own tasks, because the session may meanwhile need a lock that one of them holds.
pub(super) struct Publications {
    app: Arc<App>,
    device: Arc<Identity>,
    waiting: VecDeque<IncomingPublication>,
    /// The batch that is being parsed and queued in the engine, which fixes its order.
    beginning: Option<AbortOnDropHandle<Rest>>,
    /// The batches that are waiting for their commit, oldest first.
    under_way: VecDeque<AbortOnDropHandle<Done>>,
    done: Done,
    /// For each publication that has not been reported as complete, whether it has QoS 0.
    unfinished: VecDeque<bool>,
    /// Whether the connection must be closed.
    pub(super) has_failed: bool,
}

impl Publications {
    pub(super) fn new(app: Arc<App>, device: Arc<Identity>) -> Self {
        let (waiting, under_way) = (VecDeque::new(), VecDeque::new());
        let (done, unfinished) = (Done::default(), VecDeque::new());
        Self { app, device, waiting, beginning: None, under_way, done, unfinished, has_failed: false }
    }

    pub(super) fn push(&mut self, mut publication: IncomingPublication) {
        // Files that users publish may be UTF-16 or start with a byte order mark. Payloads that are not text are
        // rejected later.
        let text = |payload| decode(payload).map_or_else(FromUtf8Error::into_bytes, String::into_bytes);
        publication.payload = publication.payload.map(text);
        self.unfinished.push_back(publication.qos == 0);
        self.waiting.push_back(publication);
    }

    /// Processes publications until at least one is complete. Cancel-safe.
    pub(super) async fn ready(&mut self) {
        while self.done.publications == 0 && !self.has_failed {
            if self.beginning.is_none()
                && let Some(first) = self.waiting.pop_front_if(|next| may_begin(next, self.under_way.len()))
            {
                self.beginning = Some(AbortOnDropHandle::new(tokio::spawn(self.begin(first))));
            }
            let outcome = select! {
                begun = OptionFuture::from(self.beginning.as_mut()), if self.beginning.is_some() => {
                    self.beginning = None;
                    begun.expect("invariant: the branch is only enabled if there is a task").map(|rest| {
                        self.under_way.push_back(AbortOnDropHandle::new(tokio::spawn(rest.0)));
                    })
                }
                done = OptionFuture::from(self.under_way.front_mut()), if !self.under_way.is_empty() => {
                    self.under_way.pop_front();
                    done.expect("invariant: the branch is only enabled if there is a task").map(|done| self.done = done)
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
    pub(super) fn take(&mut self) -> Done {
        self.unfinished.drain(..self.done.publications);
        std::mem::take(&mut self.done)
    }

    /// Starts a batch with the oldest publication and those that can be batched with it.
    fn begin(&mut self, first: IncomingPublication) -> BoxFuture<'static, Rest> {
        let (app, device) = (self.app.clone(), self.device.clone());
        let (wanted, rows) = (Wanted::parse(&first.topic), RowTopic::parse(&first.topic));
        let can_be_joined = rows.is_some() || wanted.as_ref().is_some_and(Wanted::can_be_joined);
        let are_objects = wanted.as_ref().is_some_and(Wanted::is_new_object);
        let most = if are_objects { JOINED_OBJECTS } else { JOINED };
        let mut all = vec![first];
        while can_be_joined
            && all.len() < most
            && let Some(next) = self.waiting.pop_front_if(|next| next.topic == all[0].topic)
        {
            all.push(next);
        }
        async move {
            let done = match (wanted, rows) {
                (Some(wanted), _) => return json(app, device, wanted, all).await,
                (None, Some(topic)) => {
                    let name = std::mem::take(&mut all[0].topic);
                    let payloads: Vec<_> = all.into_iter().map(|publication| publication.payload).collect();
                    let Response { replies, resend } =
                        topic.carry_out(Publisher { client: &device, topic: &name }, &payloads).await;
                    let replies =
                        replies.into_iter().map(|reply| Reply { topic: reply.topic, payload: reply.text.into() });
                    Done { publications: payloads.len(), replies: replies.collect(), resend }
                }
                (None, None) => other(device, all.remove(0)).await,
            };
            Rest(ready(done).boxed())
        }
        .boxed()
    }
}

impl Drop for Publications {
    /// Counts unfinished QoS 0 publications as lost. Clients resend the others.
    fn drop(&mut self) {
        let lost = self.unfinished.iter().skip(self.done.publications).filter(|is_qos0| **is_qos0).count();
        if lost > 0 {
            let why = self.device.requests.given_up().unwrap_or("the connection ended first".into());
            let example = self.waiting.iter().rfind(|publication| publication.qos == 0);
            let (topic, payload) = example.map_or(("", &[][..]), |one| (&*one.topic, payload_of(one)));
            let example = Example { client: &self.device.serial, topic, payload };
            self.device.requests.count(RefusalReason::Interrupted, &why, example, lost);
        }
    }
}

fn payload_of(publication: &IncomingPublication) -> &[u8] {
    publication.payload.as_deref().unwrap_or_default()
}

/// Whether a publication can start while earlier batches are in flight. Only new objects can, because the engine
/// preserves their order.
fn may_begin(next: &IncomingPublication, under_way: usize) -> bool {
    under_way == 0 || under_way < UNDER_WAY && Wanted::parse(&next.topic).is_some_and(|wanted| wanted.is_new_object())
}

/// Processes publications to one JSON topic. One failure does not affect the others.
async fn json(app: Arc<App>, device: Arc<Identity>, wanted: Wanted, all: Vec<IncomingPublication>) -> Rest {
    if wanted.can_be_joined()
        && let Some(new) = wanted.new_objects()
    {
        return create(app, device, wanted, new, all).await;
    }
    let mut replies = Vec::new();
    for publication in &all {
        replies.extend(alone(&app, &device, &wanted, publication).await);
    }
    Rest(ready(Done { publications: all.len(), replies, resend: None }).boxed())
}

/// Processes one publication, and returns the error reply, if any.
async fn alone(app: &Arc<App>, device: &Identity, wanted: &Wanted, publication: &IncomingPublication) -> Option<Reply> {
    let outcome = match &publication.payload {
        Some(payload) => wanted.carry_out(app, device, payload).await,
        None => Err(too_long()),
    };
    let missed = device.requests.take_missed();
    Some(refuse(device, &outcome.err().or(missed)?, publication).await)
}

/// Ingests a batch of publications that each create one object.
async fn create(
    app: Arc<App>,
    device: Arc<Identity>,
    wanted: Wanted,
    mut new: NewObjects,
    all: Vec<IncomingPublication>,
) -> Rest {
    let (publications, mut replies) = (all.len(), Vec::new());
    // The publications of the objects in `new`.
    let mut valid = Vec::with_capacity(publications);
    let mut own = OwnSource::default();
    for publication in all {
        let read = match &publication.payload {
            Some(payload) => wanted.read(&app, &device, &mut own, payload, &mut new).await,
            None => Err(too_long()),
        };
        match read {
            Ok(()) => valid.push(publication),
            Err(failure) => replies.push(refuse(&device, &failure, &publication).await),
        }
    }
    // Parsing may have created the device.
    if let Some(first) = valid.first()
        && let Some(missed) = device.requests.take_missed()
    {
        replies.push(refuse(&device, &missed, first).await);
    }
    let stored = device.requests.queue_each(wanted.mode, new).await;
    if own.is_gone(&device) {
        // The device was deleted while it was sending. Retrying the late publications creates it again, and nothing may
        // overtake them.
        for (publication, outcome) in valid.iter().zip(stored.await) {
            replies.extend(match outcome {
                Ok(()) => None,
                Err(failure) if failure.status == StatusCode::UNPROCESSABLE_ENTITY => {
                    alone(&app, &device, &wanted, publication).await
                }
                Err(failure) => Some(refuse(&device, &failure, publication).await),
            });
        }
        return Rest(ready(Done { publications, replies, resend: None }).boxed());
    }
    // Keep only prefixes, so that the next payloads can reuse this memory while it is in the CPU cache.
    let topic = valid.first_mut().map(|first| std::mem::take(&mut first.topic)).unwrap_or_default();
    let starts: Vec<_> = valid.iter().map(|one| (one.packet_id, PayloadStart::of(payload_of(one)))).collect();
    let rest = async move {
        for (outcome, (packet_id, start)) in stored.await.into_iter().zip(starts) {
            if let Err(failure) = outcome {
                replies.push(refuse_payload(&device, &failure, &topic, start.bytes(), packet_id).await);
            }
        }
        Done { publications, replies, resend: None }
    };
    Rest(rest.boxed())
}

/// The start of a payload, long enough for the example in a refusal. Needs no allocation.
struct PayloadStart([u8; EXAMPLE_BYTES], usize);

impl PayloadStart {
    fn of(payload: &[u8]) -> Self {
        let (mut bytes, length) = ([0; EXAMPLE_BYTES], payload.len().min(EXAMPLE_BYTES));
        bytes[..length].copy_from_slice(&payload[..length]);
        Self(bytes, length)
    }

    fn bytes(&self) -> &[u8] {
        &self.0[..self.1]
    }
}

async fn refuse(device: &Identity, failure: &Failure, publication: &IncomingPublication) -> Reply {
    refuse_payload(device, failure, &publication.topic, payload_of(publication), publication.packet_id).await
}

/// Counts a refusal and returns the error for the device. Never returns if the failure may be the gateway's fault.
async fn refuse_payload(
    device: &Identity,
    failure: &Failure,
    topic: &str,
    payload: &[u8],
    packet_id: Option<u16>,
) -> Reply {
    let example = Example { client: &device.serial, topic, payload };
    device.requests.refuse(failure, RefusalReason::InvalidJson, example, 1).await;
    Reply { topic: ERRORS, payload: json_topics::error(failure, packet_id).to_string().into() }
}

/// Processes a publication on any other topic.
async fn other(device: Arc<Identity>, publication: IncomingPublication) -> Done {
    let is_empty = publication.payload.as_ref().is_some_and(Vec::is_empty);
    let outcome = match &*publication.topic {
        "s/ucr" => credentials(&device).await,
        // Without a token, the user has been deleted and the connection is about to close.
        "s/uat" => Ok(device.requests.token().into_iter().map(|token| row(TOKENS, "71", [token])).collect()),
        // The device asks whether a custom template collection exists. None ever does.
        topic if topic.starts_with(OWN_TEMPLATES) && is_empty => {
            Ok(vec![row(TEMPLATES, "41", [&topic[OWN_TEMPLATES.len()..]])])
        }
        topic => {
            let message = format!(
                "Devices cannot publish to '{topic}'. Use s/us, or a topic such as measurement/measurements/create.{}",
                advice(topic)
            );
            Err(Failure { status: StatusCode::NOT_FOUND, error: UNKNOWN_TOPIC.to_owned(), message })
        }
    };
    let replies = match outcome {
        Ok(replies) => replies,
        Err(failure) => vec![refuse(&device, &failure, &publication).await],
    };
    Done { publications: 1, replies, resend: None }
}

/// Returns the credentials of a new device once it has been accepted. Until then, the device has to poll.
async fn credentials(device: &Identity) -> Result<Vec<Reply>, Failure> {
    let wanted = json!({"id": device.serial}).to_string().into();
    match device.requests.send(PERSISTENT, Method::POST, "/devicecontrol/deviceCredentials", wanted).await {
        Ok(made) => {
            let text = |member: &str| made[member].as_str().unwrap_or_default().to_owned();
            Ok(vec![row(CREDENTIALS, "70", ["tenantId", "username", "password"].map(text))])
        }
        Err(Failure { status: StatusCode::NOT_FOUND, .. }) => Ok(Vec::new()),
        Err(failure) => Err(failure),
    }
}

fn row<T: AsRef<str>>(topic: &'static str, template: &str, fields: impl IntoIterator<Item = T>) -> Reply {
    Reply { topic, payload: write_row(template, fields).into() }
}

fn too_long() -> Failure {
    Failure {
        status: StatusCode::PAYLOAD_TOO_LARGE,
        error: "general/payloadTooLarge".to_owned(),
        message: format!("The payload is longer than {PAYLOAD_BYTES} bytes."),
    }
}
