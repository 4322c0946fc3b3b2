//! Serves `notification2/NAME/json`: only the bodies of a topic's messages, for dashboards.
//!
//! Read-only users may subscribe, so a reader must not be able to harm producers or other consumers. A task therefore
//! acknowledges each message at once and moves it to the client's inbox, which drops its oldest messages when it is
//! full. However slowly the client reads, it has no backlog in the topic.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tidegate_core::App;
use tidegate_engine::backlog::{AttachRequest, TopicKey};
use tidegate_engine::losses::LossReason;
use tidegate_engine::metrics::MESSAGES_DROPPED;
use tidegate_server::mqtt::codec::{Reason, ReasonCode};
use tidegate_server::mqtt::message::QUEUE_ENTRY_BYTES;
use tidegate_server::mqtt::session::{OutgoingPublication, SessionEvent, UNTRACKED};
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;

use super::session_losses::SessionLosses;
use super::temporary_consumer::is_temporary;
use super::topic_consumer::TopicConsumer;

/// Follows the subscription's name in the MQTT topic.
pub(super) const DASHBOARD_TOPIC_SUFFIX: &str = "/json";
/// Limit on the bytes that are passed to the connection at a time. The last message may exceed it.
const MAX_PAGE_BYTES: usize = 128 << 10;

/// The dashboard topics that one client has subscribed to.
pub(super) struct JsonReaders {
    inbox: Arc<Inbox>,
    readers: Vec<JsonReader>,
}

struct JsonReader {
    /// The MQTT topic name.
    topic: Arc<str>,
    subscription_id: Option<u32>,
    /// Owns the temporary consumer.
    _task: AbortOnDropHandle<()>,
}

struct Inbox {
    state: Mutex<InboxState>,
    max_bytes: usize,
    changed: Notify,
    losses: SessionLosses,
}

#[derive(Default)]
struct InboxState {
    /// MQTT topics and payloads, oldest first.
    messages: VecDeque<(Arc<str>, Bytes)>,
    bytes: usize,
    /// Set when the connection must be closed.
    close_reason: Option<Reason>,
}

impl JsonReaders {
    pub(super) fn new(app: &App, losses: SessionLosses) -> Self {
        let inbox =
            Inbox { state: Mutex::default(), max_bytes: app.config.mqtt.queue_bytes, changed: Notify::new(), losses };
        Self { inbox: Arc::new(inbox), readers: Vec::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.readers.len()
    }

    /// Changes the identifier of an existing subscription. Returns `false` if there is none.
    pub(super) fn resubscribe(&mut self, filter: &str, subscription_id: Option<u32>) -> bool {
        let reader = self.readers.iter_mut().find(|reader| &*reader.topic == filter);
        reader.map(|reader| reader.subscription_id = subscription_id).is_some()
    }

    /// Starts reading as the temporary consumer in `request`.
    pub(super) async fn subscribe(
        &mut self,
        app: &Arc<App>,
        filter: &str,
        subscription_id: Option<u32>,
        request: AttachRequest,
    ) -> Result<(), Reason> {
        let key = request.topic.clone();
        // Otherwise made-up names could use up `limits.topics_per_tenant`.
        if !app.routes.has_route_to(&key) {
            let explanation = format!("there is no subscription named '{}'; create it first", key.name);
            return Err(Reason::new(ReasonCode::TopicFilterInvalid, explanation));
        }
        check_consumer_limit(app, &key, 1)?;
        let consumer = TopicConsumer::attach(app, request).await?;
        // Other clients may have passed the first check at the same time.
        check_consumer_limit(app, &key, 0)?;
        let topic: Arc<str> = filter.into();
        let task = tokio::spawn(forward(app.clone(), consumer, topic.clone(), self.inbox.clone()).in_current_span());
        self.readers.push(JsonReader { topic, subscription_id, _task: AbortOnDropHandle::new(task) });
        Ok(())
    }

    /// Returns whether the client was subscribed.
    pub(super) fn unsubscribe(&mut self, filter: &str) -> bool {
        self.readers.extract_if(.., |reader| &*reader.topic == filter).next().is_some()
    }

    /// Waits until there are events to take. Cancel-safe.
    pub(super) async fn ready(&self) {
        while !self.inbox.has_events() {
            self.inbox.changed.notified().await;
        }
    }

    /// Appends the next messages to `events`. Returns the reason if the connection must then be closed.
    pub(super) fn take_messages(&self, events: &mut Vec<SessionEvent>) -> Option<Reason> {
        let mut state = self.inbox.state.lock();
        let min_remaining_bytes = state.bytes.saturating_sub(MAX_PAGE_BYTES);
        while state.bytes > min_remaining_bytes
            && let Some((topic, payload)) = state.pop()
        {
            // Comparing pointers also skips the messages of an earlier subscription to the same topic.
            if let Some(reader) = self.readers.iter().find(|reader| Arc::ptr_eq(&reader.topic, &topic)) {
                events.push(SessionEvent::Message(OutgoingPublication {
                    properties: Vec::new(),
                    topic,
                    payload: payload.into(),
                    tag: UNTRACKED,
                    needs_ack: false,
                    subscription_id: reader.subscription_id,
                }));
            }
        }
        state.close_reason.take()
    }

    /// Counts the queued messages as dropped, because the client has stopped reading.
    pub(super) fn on_write_timeout(&self) {
        let count = self.inbox.state.lock().messages.len();
        self.inbox.record_drops("stalled_client", count);
    }
}

/// Keeps half of `limits.consumers_per_topic` free for durable consumers.
fn check_consumer_limit(app: &App, topic: &TopicKey, new_consumers: usize) -> Result<(), Reason> {
    let consumers = app.topics.topic_statistics(topic).map(|topic| topic.consumers).unwrap_or_default();
    let max_temporary = app.config.limits.consumers_per_topic / 2;
    if consumers.iter().filter(|consumer| is_temporary(&consumer.name)).count() + new_consumers <= max_temporary {
        return Ok(());
    }
    let explanation = format!(
        "the queue has {max_temporary} temporary consumers, which is the maximum for dashboards (half of \
         limits.consumers_per_topic); raise the limit, or disconnect another reader"
    );
    Err(Reason::new(ReasonCode::QuotaExceeded, explanation))
}

/// Moves the consumer's messages to the inbox, until the consumer is removed or fails.
async fn forward(app: Arc<App>, mut consumer: TopicConsumer, topic: Arc<str>, inbox: Arc<Inbox>) {
    let close_reason = loop {
        match consumer.next_json(&app).await {
            Ok(payloads) => inbox.push(&topic, payloads),
            Err(reason) => break reason,
        }
        // Let the connection send this page before the next one can displace it.
        tokio::task::yield_now().await;
    };
    inbox.state.lock().close_reason = Some(close_reason);
    inbox.changed.notify_one();
}

impl Inbox {
    fn record_drops(&self, metric_reason: &'static str, count: usize) {
        MESSAGES_DROPPED.of(metric_reason).increment(count as u64);
        self.losses.record(LossReason::Lag, count as u64);
    }

    fn has_events(&self) -> bool {
        let state = self.state.lock();
        !state.messages.is_empty() || state.close_reason.is_some()
    }

    fn push(&self, topic: &Arc<str>, payloads: Vec<Bytes>) {
        let mut state = self.state.lock();
        for payload in payloads {
            state.bytes += payload.len() + QUEUE_ENTRY_BYTES;
            state.messages.push_back((topic.clone(), payload));
        }
        let count_before = state.messages.len();
        // The newest message stays even if it alone exceeds the limit.
        while state.bytes > self.max_bytes && state.messages.len() > 1 {
            state.pop();
        }
        if state.messages.len() < count_before {
            self.record_drops("slow_client", count_before - state.messages.len());
        }
        self.changed.notify_one();
    }
}

impl InboxState {
    fn pop(&mut self) -> Option<(Arc<str>, Bytes)> {
        self.messages.pop_front().inspect(|(_, payload)| self.bytes -= payload.len() + QUEUE_ENTRY_BYTES)
    }
}
