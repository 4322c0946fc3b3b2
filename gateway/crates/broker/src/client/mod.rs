//! The connection of a user to the broker. It passes reserved topics on to the session of a protocol family.
//!
//! A session belongs to a user and a client id. With the client id alone, any user could take over another user's
//! queue. The will is stored in the background, so CONNECT does not wait for it.

mod delivery;
mod publishing;
mod subscribing;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tidegate_engine::writer::WriteError;
use tidegate_server::access::SessionLogin;
use tidegate_server::mqtt::codec::{
    IncomingPublication, LastWill, PacketAck, ProtocolVersion, Reason, ReasonCode, SubscribeRequest,
    SubscriptionOptions,
};
use tidegate_server::mqtt::session::{
    DeliveryTag, Disconnection, MqttLogin, SendQuota, Session, SessionEvent, SessionStart, SubscribeError,
    login_revoked,
};
use tokio::time::Instant;

pub(crate) use self::delivery::read_queue;
use super::commit::pending_writes::Confirmations;
use super::commit::receipt::Receipt;
use super::limits::drops::DropReason;
use super::permissions::reserved_topics::{BRIDGE_STATE_PREFIX, is_reserved};
use super::service::Broker;
use super::session_state::{ClientSignals, SessionConnection};
use super::state::session_removed;
use super::topics::replays::ReplayDetector;
use super::topics::subscriptions::SessionId;
use super::wakeups::Wakeups;

/// Limits [`PublicationBatch::ack_waits`]. If a publisher's whole window moved as one batch, the publisher, the broker
/// and the subscribers would take turns instead of working at the same time.
const MAX_BATCH_ACK_WAITS: usize = 80;

/// A publication or PUBREL that has not been reported to the connection as complete.
enum PendingCompletion {
    /// The session for reserved topics will report it.
    Reserved,
    Done(SessionEvent),
    /// It waits for a commit, an input or PUBACKs.
    Open {
        receipt: Arc<Receipt>,
        has_receiver: bool,
    },
}

impl PendingCompletion {
    /// Whether the broker has a result for it.
    fn is_finished(&self) -> bool {
        matches!(self, Self::Done(_)) || self.receipt_result().is_some()
    }

    fn receipt_result(&self) -> Option<Result<(), &WriteError>> {
        match self {
            Self::Open { receipt, .. } => receipt.result(),
            Self::Reserved | Self::Done(_) => None,
        }
    }
}

/// What the publications up to the next [`Session::end_batch`] share.
struct PublicationBatch {
    arrived_at: Instant,
    /// `arrived_at` in backlog time. Reading that time takes two locks and several clock readings.
    arrived_ms: i64,
    wakeups: Wakeups,
    /// How many of the publications wait for their receivers' PUBACKs.
    ack_waits: usize,
}

impl PublicationBatch {
    fn new(broker: &Broker) -> Self {
        Self { arrived_at: Instant::now(), arrived_ms: broker.now_ms(), wakeups: Wakeups::default(), ack_waits: 0 }
    }
}

/// The broker's side of one connection.
pub struct BrokerSession {
    broker: Arc<Broker>,
    id: SessionId,
    signals: Arc<ClientSignals>,
    version: ProtocolVersion,
    is_bridge: bool,
    max_payload_bytes: usize,
    start: SessionStart,
    is_persistent: bool,
    is_closed: bool,
    /// Serves the reserved topics. It is not polled until the client uses one.
    reserved: Box<dyn Session>,
    uses_reserved: bool,
    /// Completions from `reserved` that wait for earlier ones.
    reserved_completions: VecDeque<SessionEvent>,
    /// Oldest first.
    pending: VecDeque<PendingCompletion>,
    /// Its live messages that may still be waiting for PUBACKs, oldest first.
    waiting_ids: VecDeque<i64>,
    batch: Option<PublicationBatch>,
    in_flight: usize,
    /// Whether one of the pending publications took the memory for publications above its limit.
    is_write_memory_full: bool,
    /// The subscriptions that its publications have matched since it last yielded.
    match_count: usize,
    /// The filters that the current SUBSCRIBE has changed, with their previous options.
    unconfirmed: Vec<(String, Option<SubscriptionOptions>)>,
}

impl BrokerSession {
    /// Resumes or creates the session of a user's client. The caller must hold the lease on the client id.
    ///
    /// # Errors
    /// Fails if the user is gone, or the tenant has too many persistent sessions.
    pub async fn open(
        broker: Arc<Broker>,
        login: &MqttLogin,
        user: SessionLogin,
        reserved: Box<dyn Session>,
    ) -> Result<Self, Reason> {
        let signals = Arc::<ClientSignals>::default();
        let (id, start, flushed) = {
            // Checking the user under the lock ensures that a concurrent removal finds the session.
            let mut state = broker.state.lock();
            let principal = user.principal().ok_or_else(login_revoked)?;
            let now_ms = broker.now_ms();
            let changes = state.tenants.get(&principal.tenant).map_or(0, |tenant| tenant.retained.change_count());
            let connection = SessionConnection {
                signals: signals.clone(),
                login: Some(user),
                peer: Some(login.peer.clone()),
                version: login.version,
                replays: ReplayDetector::new(login.is_bridge, now_ms, changes),
                will: None,
            };
            let (id, start, needs_flush) = state.connect(login, principal, connection, now_ms)?;
            (id, start, needs_flush.then(|| state.writes.flush(Some(id))))
        };
        let mut session = Self::new(broker, id, signals, login.version, start, reserved);
        session.is_bridge = login.is_bridge;
        if let Some(flushed) = flushed {
            // Clients must be able to connect while the store is full, if only to empty it. The write is retried.
            let _ = flushed.await;
        }
        if session.start.is_resumed {
            session.resume().await;
        }
        Ok(session)
    }

    /// Connects the existing session of one of the gateway's own bridges.
    pub(super) fn open_bridge(broker: Arc<Broker>, id: SessionId, reserved: Box<dyn Session>) -> Result<Self, Reason> {
        // A publication that may fit later then fails, instead of being refused for good.
        let version = ProtocolVersion::V3_1_1;
        let signals = Arc::<ClientSignals>::default();
        let now_ms = broker.now_ms();
        let awaiting_pubrel = {
            let state = &mut *broker.state.lock();
            let session = state.sessions.get_mut(&id).ok_or_else(session_removed)?;
            let changes = state.tenants.get(&session.tenant).map_or(0, |tenant| tenant.retained.change_count());
            let replays = ReplayDetector::new(true, now_ms, changes);
            let signals = signals.clone();
            session.connection =
                Some(SessionConnection { signals, login: None, peer: None, version, replays, will: None });
            state.writes.mark_session(id, session);
            session.awaiting_pubrel.iter().copied().collect()
        };
        let start = SessionStart { expiry_seconds: u32::MAX, awaiting_pubrel, ..SessionStart::default() };
        Ok(Self::new(broker, id, signals, version, start, reserved))
    }

    fn new(
        broker: Arc<Broker>,
        id: SessionId,
        signals: Arc<ClientSignals>,
        version: ProtocolVersion,
        start: SessionStart,
        reserved: Box<dyn Session>,
    ) -> Self {
        let max_payload_bytes = broker.state.lock().config.payload_bytes;
        Self {
            broker,
            id,
            signals,
            version,
            is_bridge: false,
            max_payload_bytes,
            is_persistent: start.expiry_seconds > 0,
            start,
            is_closed: false,
            reserved,
            uses_reserved: false,
            reserved_completions: VecDeque::new(),
            pending: VecDeque::new(),
            waiting_ids: VecDeque::new(),
            batch: None,
            in_flight: 0,
            is_write_memory_full: false,
            match_count: 0,
            unconfirmed: Vec::new(),
        }
    }

    /// Commits the session's changes.
    fn flush(&self) -> impl Future<Output = Result<(), WriteError>> + use<> {
        self.broker.state.lock().writes.flush(Some(self.id))
    }
}

fn write_failure(error: &WriteError) -> Reason {
    let code = match error {
        WriteError::StoreFull => ReasonCode::QuotaExceeded,
        WriteError::Stopping => ReasonCode::ServerShuttingDown,
        _ => ReasonCode::ImplementationSpecificError,
    };
    Reason::new(code, format!("cannot store the message or session: {error}"))
}

impl Session for BrokerSession {
    fn start(&mut self) -> SessionStart {
        std::mem::take(&mut self.start)
    }

    fn set_will(&mut self, will: &LastWill) {
        let publication = &will.publication;
        // A Mosquitto bridge has no other mark with MQTT 5 or without `try_private`.
        if publication.topic.starts_with(BRIDGE_STATE_PREFIX) {
            let mut state = self.broker.state.lock();
            if let Some(connection) = state.sessions.get_mut(&self.id).and_then(|session| session.connection.as_mut()) {
                connection.replays.is_bridge = true;
            }
        }
        let fits = publication.payload.as_ref().is_some_and(|payload| payload.len() <= self.max_payload_bytes);
        if fits
            && !is_reserved(&publication.topic)
            && let Ok(message) = self.to_message(publication.clone(), self.broker.now_ms())
        {
            self.broker.state.lock().store_will(self.id, (will.delay_seconds, Box::new(message)));
        }
    }

    fn is_busy(&self) -> bool {
        self.is_write_memory_full || self.must_yield()
    }

    fn expedite(&mut self) {
        self.reserved.expedite();
    }

    fn max_payload_bytes(&self) -> usize {
        self.max_payload_bytes.max(self.reserved.max_payload_bytes())
    }

    fn publish(&mut self, publication: IncomingPublication) -> Result<(), Reason> {
        self.publish_delayed(publication, 0)
    }

    fn is_batch_full(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| batch.ack_waits >= MAX_BATCH_ACK_WAITS)
    }

    fn end_batch(&mut self) {
        self.batch = None;
    }

    fn release(&mut self, packet_id: u16) -> bool {
        self.release_packet_id(packet_id)
    }

    fn close(&mut self, mut disconnection: Disconnection) -> Option<IncomingPublication> {
        self.is_closed = true;
        self.revert_unconfirmed();
        let will = disconnection.will.take_if(|will| !is_reserved(&will.publication.topic));
        let now_ms = self.broker.now_ms();
        let will =
            will.and_then(|will| Some((will.delay_seconds, Box::new(self.to_message(will.publication, now_ms).ok()?))));
        self.broker.state.lock().disconnect(self.id, will, disconnection.session_expiry_seconds, now_ms);
        self.reserved.close(disconnection)
    }

    fn write_timeout(&self) -> Option<Duration> {
        self.reserved.write_timeout()
    }

    fn on_write_timeout(&mut self) {
        self.reserved.on_write_timeout();
    }

    fn subscribe<'a>(&'a mut self, request: &'a SubscribeRequest) -> BoxFuture<'a, Result<u8, SubscribeError>> {
        self.add_subscription(request).boxed()
    }

    fn unsubscribe(&mut self, filter: &str) -> bool {
        self.reserved.unsubscribe(filter);
        self.broker.state.lock().unsubscribe(self.id, filter)
    }

    fn store_subscriptions(&mut self) -> BoxFuture<'_, Result<(), Reason>> {
        self.confirm_subscriptions().boxed()
    }

    fn acknowledge(&mut self, tags: Vec<DeliveryTag>) -> BoxFuture<'_, ()> {
        self.reserved.acknowledge(tags)
    }

    fn refuse(&mut self, tags: Vec<DeliveryTag>) -> BoxFuture<'_, ()> {
        self.reserved.refuse(tags)
    }

    fn acknowledge_packets(&mut self, acks: &[PacketAck]) -> Result<Vec<u16>, Reason> {
        let now = Instant::now();
        let mut confirmations = Confirmations::default();
        let applied = self.broker.state.lock().acknowledge(self.id, acks, now, &mut confirmations);
        confirmations.complete();
        let (unknown, in_flight) = applied?;
        self.in_flight = in_flight;
        Ok(unknown)
    }

    fn on_message_too_large(&mut self, topic: &str, tag: DeliveryTag) {
        self.reserved.on_message_too_large(topic, tag);
    }

    fn on_delivery_too_large(&mut self) {
        self.broker.state.lock().count_drops(self.id, DropReason::TooLarge, 1);
    }

    fn in_flight(&self) -> usize {
        self.in_flight
    }

    fn shares_send_quota(&self) -> bool {
        self.uses_reserved && self.has_ordinary_subscriptions()
    }

    fn ready(&mut self, send_quota: SendQuota) -> BoxFuture<'_, ()> {
        // `take_events` yields. Waiting for a commit instead would limit the size of commits.
        if self.has_completion() || self.must_yield() {
            return async {}.boxed();
        }
        let Self { broker, id, signals, is_closed, pending, reserved, uses_reserved, .. } = self;
        let mut reserved = uses_reserved.then(|| reserved.ready(send_quota));
        poll_fn(move |context| {
            signals.waker.register(context.waker());
            let has_result = pending.front().and_then(PendingCompletion::receipt_result).is_some();
            // The reserved session makes progress only while it is polled, so it comes first.
            let is_ready = reserved.as_mut().is_some_and(|ready| ready.poll_unpin(context).is_ready())
                || has_result
                || (!*is_closed
                    && (signals.end.get().is_some() || broker.state.lock().can_send(*id, send_quota.deliveries)));
            if is_ready { Poll::Ready(()) } else { Poll::Pending }
        })
        .boxed()
    }

    fn ended(&mut self) -> BoxFuture<'_, Reason> {
        let signals = &self.signals;
        let mut reserved = self.reserved.ended();
        poll_fn(move |context| {
            signals.waker.register(context.waker());
            signals.end.get().cloned().map_or_else(|| reserved.poll_unpin(context), Poll::Ready)
        })
        .boxed()
    }

    fn take_events(&mut self, mut send_quota: SendQuota) -> BoxFuture<'_, Vec<SessionEvent>> {
        async move {
            if self.must_yield() {
                tokio::task::yield_now().await;
            }
            self.match_count = 0;
            let (mut events, mut end) = (Vec::new(), self.signals.end.get().filter(|_| !self.is_closed).cloned());
            for event in if self.uses_reserved { self.reserved.take_events(send_quota).await } else { Vec::new() } {
                match event {
                    SessionEvent::Published | SessionEvent::Unmatched | SessionEvent::Refused(_) => {
                        self.reserved_completions.push_back(event);
                    }
                    SessionEvent::End(reason) => end = end.or(Some(reason)),
                    event => {
                        let uses_quota = matches!(&event, SessionEvent::Message(message) if message.needs_ack);
                        send_quota.deliveries = send_quota.deliveries.saturating_sub(uses_quota.into());
                        events.push(event);
                    }
                }
            }
            end = end.or(self.take_completions(&mut events).err());
            if end.is_none() && !self.is_closed {
                match self.take_deliveries(send_quota.deliveries).await {
                    Ok(deliveries) if events.is_empty() => events = deliveries,
                    Ok(deliveries) => events.extend(deliveries),
                    Err(reason) => end = Some(reason),
                }
            }
            events.extend(end.map(SessionEvent::End));
            events
        }
        .boxed()
    }
}

impl Drop for BrokerSession {
    /// Releases the session of a bridge, or of a login that was cancelled before the CONNACK.
    fn drop(&mut self) {
        if !self.is_closed {
            self.broker.state.lock().disconnect(self.id, None, None, self.broker.now_ms());
        }
    }
}
