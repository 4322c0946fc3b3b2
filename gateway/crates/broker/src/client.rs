//! The connection of a user to the broker. It passes reserved topics on to the session of a protocol family.
//!
//! A session belongs to a user and a client id. With the client id alone, any user could take over another user's
//! queue. The will is stored in the background, so CONNECT does not wait for it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tidegate_engine::writer::WriteError;
use tidegate_server::access::SessionLogin;
use tidegate_server::mqtt::codec::{
    IncomingPublication, LastWill, PacketAck, ProtocolVersion, Reason, ReasonCode, RetainHandling, SubscribeRequest,
    SubscriptionOptions,
};
use tidegate_server::mqtt::message::ApplicationMessage;
use tidegate_server::mqtt::session::{
    DeliveryTag, Disconnection, MqttLogin, SendQuota, Session, SessionEvent, SessionStart, SubscribeError,
    login_revoked,
};
use tidegate_server::mqtt::topics::SYS_PREFIX;
use tidegate_store::StoreError;
use tokio::time::Instant;

use super::commit::pending_writes::QueuedWrite;
use super::commit::receipt::Receipt;
use super::durable_subscribers::Reception;
use super::limits::drops::DropReason;
use super::permissions::reserved_topics::is_reserved;
use super::queue::{ENTRY_MEMORY_BYTES, message_memory_bytes};
use super::service::Broker;
use super::session_state::{ClientSignals, SessionConnection};
use super::state::session_removed;
use super::stored::reading::{read_messages, read_span};
use super::topics::replays::ReplayDetector;
use super::topics::subscriptions::{FilterKind, SessionId};
use super::wakeups::Wakeups;

/// After this many matching subscriptions, a connection lets other tasks run before it handles its next packet.
const MAX_MATCHES_WITHOUT_YIELDING: usize = 16_384;
/// MQTT 3 does not limit a client's open QoS 2 handshakes. While the memory for sessions is nearly
/// overdrawn, this does.
const MAX_OPEN_HANDSHAKES: usize = 1_024;
/// The will of a Mosquitto bridge, which has no other mark with MQTT 5 or without `try_private`.
const BRIDGE_STATE_PREFIX: &str = "$SYS/broker/connection/";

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
}

impl PublicationBatch {
    fn new(broker: &Broker) -> Self {
        Self { arrived_at: Instant::now(), arrived_ms: broker.now_ms(), wakeups: Wakeups::default() }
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

    /// Restores the QoS 2 packet ids and the subscriptions to reserved topics.
    async fn resume(&mut self) {
        let (mut requests, mut is_dispensable) = (Vec::new(), false);
        if let Some(session) = self.broker.state.lock().sessions.get(&self.id) {
            is_dispensable = session.is_dispensable();
            self.start.awaiting_pubrel.extend(&session.awaiting_pubrel);
            for (filter, &options) in &session.subscriptions {
                if matches!(FilterKind::parse(filter), Ok(FilterKind::Reserved)) {
                    let (filter, retain_handling) = (filter.to_string(), RetainHandling::Never);
                    requests.push(SubscribeRequest { filter, options, retain_handling });
                }
            }
        }
        for request in requests {
            self.uses_reserved = true;
            if let Err(SubscribeError::Topic(reason) | SubscribeError::Connection(reason)) =
                self.reserved.subscribe(&request).await
            {
                tracing::warn!(topic = request.filter, %reason, "cannot restore a subscription of an MQTT session");
                // A client that finds no session subscribes again, and so learns of the problem.
                self.start.is_resumed &= !is_dispensable;
            }
        }
    }

    /// A Cumulocity device that mistypes a topic expects an explanation on its error topic.
    fn reports_refusals_as_device(&self) -> bool {
        let state = self.broker.state.lock();
        let session = state.sessions.get(&self.id);
        session.is_some_and(|session| !session.access.may_publish_anything() && !session.subscriptions.is_empty())
    }

    /// Converts a publication, or refuses it if its payload is too large.
    fn to_message(&self, publication: IncomingPublication, time_ms: i64) -> Result<ApplicationMessage, Reason> {
        let IncomingPublication { topic, payload, qos, retained: retain, properties, .. } = publication;
        let payload = payload.filter(|payload| payload.len() <= self.max_payload_bytes);
        let is_oversized = payload.is_none();
        let message = ApplicationMessage {
            topic,
            payload: payload.unwrap_or_default(),
            qos: qos.into(),
            retain,
            time_ms,
            expiry_seconds: properties.expiry_seconds,
            properties: properties.encoded,
        };
        if is_oversized { Err(self.broker.state.lock().refuse_oversized(self.id, &message)) } else { Ok(message) }
    }

    /// Like [`Session::publish`], for a message that may have waited at another broker for `max_delay_ms`.
    pub(super) fn publish_delayed(
        &mut self,
        publication: IncomingPublication,
        max_delay_ms: u32,
    ) -> Result<(), Reason> {
        let pending = if is_reserved(&publication.topic) || (self.uses_reserved && self.reports_refusals_as_device()) {
            self.uses_reserved = true;
            self.reserved.publish(publication).map(|()| PendingCompletion::Reserved)
        } else {
            let mut batch = self.batch.take().unwrap_or_else(|| PublicationBatch::new(&self.broker));
            let pending = self.publish_ordinary(publication, max_delay_ms, &mut batch);
            self.batch = Some(batch);
            pending
        };
        self.pending.push_back(pending?);
        Ok(())
    }

    /// See [`crate::DurableSubscriber::show_refused`].
    pub(super) fn show_refused(&self, publication: IncomingPublication, max_delay_ms: u32) {
        let reception = reception_of(&publication, max_delay_ms);
        if !is_reserved(&publication.topic)
            && let Ok(message) = self.to_message(publication, self.broker.now_ms())
        {
            self.broker.state.lock().show_refused(self.id, &message, reception);
        }
    }

    fn publish_ordinary(
        &mut self,
        publication: IncomingPublication,
        max_delay_ms: u32,
        batch: &mut PublicationBatch,
    ) -> Result<PendingCompletion, Reason> {
        let (qos, packet_id) = (publication.qos, publication.packet_id);
        let reception = reception_of(&publication, max_delay_ms);
        let message = match self.to_message(publication, batch.arrived_ms) {
            Ok(message) => message,
            Err(reason) => return Ok(PendingCompletion::Done(SessionEvent::Refused(reason))),
        };
        let mut state = self.broker.state.lock();
        if qos == 2
            && state.memory.is_nearly_overdrawn()
            && state.sessions.get(&self.id).is_some_and(|session| session.awaiting_pubrel.len() > MAX_OPEN_HANDSHAKES)
        {
            let text = "too many publications await their PUBREL, and the broker's memory is full (mqtt.memory_bytes)";
            return Err(Reason::new(ReasonCode::QuotaExceeded, text));
        }
        let mut routed = match state.route_publication(self.id, message, reception) {
            Ok(routed) => routed,
            // The message may fit later, so an MQTT 3 client should resend it instead of taking it for stored.
            Err(reason)
                if reason.code == ReasonCode::QuotaExceeded && qos > 0 && self.version != ProtocolVersion::V5 =>
            {
                return Err(reason);
            }
            Err(reason) => return Ok(PendingCompletion::Done(SessionEvent::Refused(reason))),
        };
        routed.qos_2_id = packet_id.filter(|_| qos == 2 && self.is_persistent).map(|packet_id| (self.id, packet_id));
        self.match_count += routed.match_count;
        let has_receiver = !routed.receivers.is_empty() || !routed.durable_subscribers.is_empty();
        let receipt =
            state.dispatch(&self.signals, &mut self.waiting_ids, routed, batch.arrived_at, &mut batch.wakeups);
        let Some(receipt) = receipt else {
            return Ok(PendingCompletion::Done(success(has_receiver)));
        };
        self.is_write_memory_full = state.is_write_memory_full();
        Ok(PendingCompletion::Open { receipt, has_receiver })
    }

    fn must_yield(&self) -> bool {
        self.match_count >= MAX_MATCHES_WITHOUT_YIELDING
    }

    fn has_ordinary_subscriptions(&self) -> bool {
        let state = self.broker.state.lock();
        state.sessions.get(&self.id).is_some_and(|session| session.has_ordinary_subscriptions())
    }

    /// A device that reconnects while the store fails must still get its commands, and the write is retried. A crash
    /// then loses no subscription unnoticed: either they are unchanged, or the client finds no session.
    fn may_subscribe_in_memory(&self, error: &WriteError) -> bool {
        let is_new = || self.broker.state.lock().sessions.get(&self.id).is_some_and(|session| !session.has_row);
        matches!(error, WriteError::StoreFull | WriteError::Unwritable | WriteError::Locked)
            && (self.unconfirmed.is_empty() || is_new())
    }

    /// Whether the oldest pending publication has completed or failed.
    fn has_completion(&self) -> bool {
        match self.pending.front() {
            None => false,
            Some(PendingCompletion::Reserved) => !self.reserved_completions.is_empty(),
            Some(PendingCompletion::Done(_)) => true,
            Some(open) => open.receipt_result().is_some(),
        }
    }

    /// Reports completions in the order of the publications, up to the first failure.
    fn take_completions(&mut self, events: &mut Vec<SessionEvent>) -> Result<(), Reason> {
        while self.has_completion() {
            if let Some(Err(error)) = self.pending.front().and_then(PendingCompletion::receipt_result) {
                return Err(write_failure(error));
            }
            events.extend(match self.pending.pop_front() {
                Some(PendingCompletion::Done(event)) => Some(event),
                Some(PendingCompletion::Open { has_receiver, .. }) => Some(success(has_receiver)),
                Some(PendingCompletion::Reserved) | None => self.reserved_completions.pop_front(),
            });
        }
        self.is_write_memory_full &= !self.pending.is_empty();
        Ok(())
    }

    /// Takes the next packets from the session's queue.
    async fn take_deliveries(&mut self, quota: usize) -> Result<Vec<SessionEvent>, Reason> {
        let must_read = {
            let mut state = self.broker.state.lock();
            if !state.can_send(self.id, quota) {
                return Ok(Vec::new());
            }
            let queue = &mut state.sessions.get_mut(&self.id).ok_or_else(session_removed)?.queue;
            queue.span_to_read().is_some() || !queue.ids_to_read().is_empty()
        };
        let mut read_bytes = 0;
        if must_read {
            // Boxed, so that this rare path does not enlarge the future of every call.
            read_bytes = Box::pin(read_queue(&self.broker, self.id)).await.map_err(|error| {
                tracing::error!(%error, cause = ?error, "cannot read the queue of an MQTT session");
                Reason::from("the session's queue cannot be read")
            })?;
        }
        let (mut events, now_ms) = (Vec::new(), self.broker.now_ms());
        {
            let mut state = self.broker.state.lock();
            self.in_flight = state.send(self.id, quota, now_ms, &mut events);
            // Only now, because freeing memory could otherwise undo the read before anything is sent.
            state.add_message_memory(read_bytes);
        }
        let is_qos_2 = |event: &SessionEvent| !matches!(event, SessionEvent::Delivery(sent) if sent.options.qos < 2);
        if self.is_persistent && events.iter().any(is_qos_2) {
            self.flush().await.map_err(|error| write_failure(&error))?;
        }
        Ok(events)
    }

    /// Undoes the changes of a SUBSCRIBE that gets no SUBACK.
    fn revert_unconfirmed(&mut self) {
        while let Some((filter, previous)) = self.unconfirmed.pop() {
            self.broker.state.lock().revert_subscription(self.id, &filter, previous, self.broker.now_ms());
        }
    }

    /// Commits the session's changes.
    fn flush(&self) -> impl Future<Output = Result<(), WriteError>> + use<> {
        self.broker.state.lock().writes.flush(Some(self.id))
    }
}

/// Reads the next messages of a session's queue from the disk. Returns the memory that they use.
async fn read_queue(broker: &Broker, id: SessionId) -> Result<usize, StoreError> {
    let mut bytes = 0;
    let span = broker.state.lock().sessions.get(&id).and_then(|session| session.queue.span_to_read());
    if let Some(span) = span {
        let rows = read_span(&broker.store, id, span).await?;
        let entry_bytes = |ids: &[u32]| ENTRY_MEMORY_BYTES + size_of_val(ids);
        bytes += rows.iter().map(|(_, options)| entry_bytes(&options.subscription_ids)).sum::<usize>();
        let mut state = broker.state.lock();
        let missing = state.sessions.get_mut(&id).map_or(0, |session| session.queue.expand(span, rows));
        state.count_drops(id, DropReason::Unreadable, missing);
    }
    let ids = broker.state.lock().sessions.get_mut(&id).map(|session| session.queue.ids_to_read());
    if let Some(ids) = ids.filter(|ids| !ids.is_empty()) {
        let read = read_messages(&broker.store, &ids).await?;
        bytes += read.values().flatten().map(|message| message_memory_bytes(message)).sum::<usize>();
        let mut state = broker.state.lock();
        let unreadable = state.sessions.get_mut(&id).map_or(0, |session| session.queue.cache(&read));
        state.count_drops(id, DropReason::Unreadable, unreadable);
    }
    Ok(bytes)
}

fn reception_of(publication: &IncomingPublication, max_delay_ms: u32) -> Reception {
    Reception { packet_id: publication.packet_id.unwrap_or(0), is_duplicate: publication.is_duplicate, max_delay_ms }
}

fn success(has_receiver: bool) -> SessionEvent {
    if has_receiver { SessionEvent::Published } else { SessionEvent::Unmatched }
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

    fn end_batch(&mut self) {
        self.batch = None;
    }

    fn release(&mut self, packet_id: u16) -> bool {
        let mut state = self.broker.state.lock();
        let is_stored =
            state.sessions.get(&self.id).is_some_and(|session| session.awaiting_pubrel.contains(&packet_id));
        // A client that does not wait for the PUBREC can release an id whose commit is still running.
        let may_be_stored = self.is_persistent && self.signals.held_deliveries.load(Ordering::Relaxed) > 0;
        if is_stored || may_be_stored {
            let receipt = Receipt::new(&self.signals);
            state.writes.push(QueuedWrite::Release(receipt.clone(), self.id, packet_id));
            self.pending.push_back(PendingCompletion::Open { receipt, has_receiver: true });
        }
        is_stored || may_be_stored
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
        async move {
            let SubscribeRequest { filter, mut options, retain_handling } = request.clone();
            let invalid =
                |error| Reason::new(ReasonCode::TopicFilterInvalid, format!("the filter is invalid: {error}"));
            let kind = FilterKind::parse(&filter).map_err(invalid)?;
            match kind {
                FilterKind::Reserved if filter.starts_with(SYS_PREFIX) => {
                    let text = "the gateway has no $SYS topics; use tidegate status or the metrics instead";
                    return Err(Reason::new(ReasonCode::UnspecifiedError, text).into());
                }
                FilterKind::Reserved => {
                    self.uses_reserved = true;
                    options.qos = self.reserved.subscribe(request).await?;
                }
                // A bridge would send its own messages back and forth, and must pass the retain flag on.
                FilterKind::Ordinary { group: None, .. } if self.is_bridge => {
                    (options.no_local, options.retain_as_published) = (true, true);
                }
                FilterKind::Ordinary { .. } => {}
            }
            let now_ms = self.broker.now_ms();
            let subscribed =
                self.broker.state.lock().subscribe(self.id, (&filter, kind), options, retain_handling, now_ms);
            if subscribed.is_err() {
                self.reserved.unsubscribe(&filter);
            }
            let previous = subscribed?;
            if previous != Some(options) {
                self.unconfirmed.push((filter, previous));
            }
            Ok(options.qos)
        }
        .boxed()
    }

    fn unsubscribe(&mut self, filter: &str) -> bool {
        self.reserved.unsubscribe(filter);
        self.broker.state.lock().unsubscribe(self.id, filter)
    }

    fn store_subscriptions(&mut self) -> BoxFuture<'_, Result<(), Reason>> {
        async move {
            let stored = if self.is_persistent { self.flush().await } else { Ok(()) };
            // A consumer of a reserved topic is stored on its own, and must be able to empty a full store.
            if let Err(error) = stored
                && self.has_ordinary_subscriptions()
                && !self.may_subscribe_in_memory(&error)
            {
                // This closes the connection, which reverts the subscriptions.
                return Err(write_failure(&error));
            }
            self.unconfirmed = Vec::new();
            Ok(())
        }
        .boxed()
    }

    fn acknowledge(&mut self, tags: Vec<DeliveryTag>) -> BoxFuture<'_, ()> {
        self.reserved.acknowledge(tags)
    }

    fn acknowledge_packets(&mut self, acks: &[PacketAck]) -> Result<Vec<u16>, Reason> {
        let unknown;
        (unknown, self.in_flight) = self.broker.state.lock().acknowledge(self.id, acks, Instant::now())?;
        Ok(unknown)
    }

    fn on_too_large(&mut self, topic: &str) {
        if is_reserved(topic) {
            self.reserved.on_too_large(topic);
        } else {
            self.broker.state.lock().count_drops(self.id, DropReason::TooLarge, 1);
        }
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
        poll_fn(|context| {
            self.signals.waker.register(context.waker());
            self.signals.end.get().cloned().map_or(Poll::Pending, Poll::Ready)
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
