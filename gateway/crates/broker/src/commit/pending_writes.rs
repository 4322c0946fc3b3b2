//! What the broker has yet to write to the disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tidegate_base::message::Tenant;
use tidegate_base::telemetry::{RefusalReason, RefusedPublication};
use tidegate_engine::writer::{CommitReply, DEFERRED_LEAD_TIME, WriteError, Writer};
use tidegate_server::mqtt::message::ApplicationMessage;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::ack_waits::{AckOutcome, AckWaits};
use super::receipt::Receipt;
use super::released_rows::SharedReleasedRows;
use crate::durable_subscribers::{DurableSubscriber, Publisher};
use crate::limits::reserved_space::ReservedSpace;
use crate::queue::PENDING_ENTRY_BYTES;
use crate::session_state::{ClientSignals, SessionState};
use crate::topics::subscriptions::{Receiver, SessionId};

pub(crate) const LOST_FOR_INPUT: &str = "the message could not be stored for an input";

/// Counts a QoS 0 message that was accepted, but did not reach all its receivers.
pub(crate) fn record_loss(tenant: &Tenant, client: &str, message: &ApplicationMessage, explanation: &str) {
    let (topic, payload) = (&*message.topic, &*message.payload);
    let reason = RefusalReason::Interrupted;
    RefusedPublication { reason, tenant: Some(tenant), client, topic, payload, explanation }.record(1);
}

/// A message and its receivers.
pub(crate) struct RoutedMessage {
    pub(crate) tenant: Tenant,
    pub(crate) message: Arc<ApplicationMessage>,
    pub(crate) receivers: Vec<Receiver>,
    /// The inputs that do not have it yet.
    pub(crate) durable_subscribers: Vec<Arc<dyn DurableSubscriber>>,
    pub(crate) publisher: Publisher,
    /// The publisher's session and packet id, if they must be stored for QoS 2.
    pub(crate) qos_2_id: Option<(SessionId, u16)>,
    /// The number of subscriptions that matched.
    pub(crate) match_count: usize,
    /// Whether it is a will, or a retained message on the topic of its publisher's will.
    pub(crate) is_status: bool,
    /// Whether it has entered its receivers' queues ahead of any commit.
    pub(crate) is_live: bool,
    /// Its id, if it is live and has persistent receivers.
    pub(crate) live_id: Option<i64>,
}

impl RoutedMessage {
    /// Its memory while it waits for a commit. This also bounds the size of its row.
    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<QueuedWrite>()
            + size_of::<ApplicationMessage>()
            + self.message.bytes()
            + self.receivers.capacity() * size_of::<Receiver>()
            + self.match_count * size_of::<u32>()
    }

    /// Like [`RoutedMessage::memory_bytes`], with the entries that a live message has in its receivers' queues.
    fn charged_bytes(&self) -> usize {
        let entry_bytes = self.receivers.capacity() * PENDING_ENTRY_BYTES + self.match_count * size_of::<u32>();
        self.memory_bytes() + entry_bytes
    }

    pub(crate) fn durable_receivers(&self) -> impl Iterator<Item = &Receiver> {
        self.receivers.iter().filter(|receiver| receiver.is_durable)
    }

    pub(crate) fn has_durable_receiver(&self) -> bool {
        self.durable_receivers().next().is_some()
    }

    pub(crate) fn is_durably_retained(&self) -> bool {
        self.message.retain && self.message.qos > 0
    }

    pub(crate) fn retained_key(&self) -> Option<(Tenant, String)> {
        self.message.retain.then(|| (self.tenant.clone(), self.message.topic.clone()))
    }

    /// Whether it can only be acknowledged if the store accepts more data.
    pub(crate) fn adds_data(&self) -> bool {
        self.qos_2_id.is_some()
            || self.has_durable_receiver()
            || (!self.durable_subscribers.is_empty() && self.message.qos > 0)
            || (self.is_durably_retained() && !self.message.payload.is_empty())
    }

    /// Whether the message needs a commit, unless PUBACKs make that unnecessary.
    pub(crate) fn needs_commit(&self) -> bool {
        self.qos_2_id.is_some()
            || self.is_durably_retained()
            || self.has_durable_receiver()
            || !self.durable_subscribers.is_empty()
    }
}

/// A client's publication.
pub(crate) struct Publication {
    pub(crate) client: Arc<ClientSignals>,
    /// `None` if it is in [`PendingWrites::ack_waits`], or if nobody waits for the write.
    pub(crate) receipt: Option<Arc<Receipt>>,
    pub(crate) routed: RoutedMessage,
}

/// Publications that all their receivers have acknowledged, each with its message unless a commit has taken that.
#[derive(Default)]
pub(crate) struct Confirmations(Vec<(Option<Box<Publication>>, Arc<Receipt>)>);

impl Confirmations {
    /// Lets the publishers send their PUBACKs. Call it without the broker's lock, which they need as soon as they wake.
    pub(crate) fn complete(self) {
        // The messages are freed only afterwards, so that a publisher finds all its receipts complete and writes once.
        for (_, receipt) in &self.0 {
            receipt.complete_part(Ok(()));
        }
    }
}

/// A write that someone waits for. Writes complete in the order of the queue.
pub(crate) enum QueuedWrite {
    Publication(Publication),
    /// A will. It has no publisher to resend it, so it is delivered even if it cannot be stored.
    Will(RoutedMessage),
    /// Forgets a QoS 2 packet id.
    Release(Arc<Receipt>, SessionId, u16),
    /// Removes the stored will of a connection that has ended. It is queued, so that no later write is acknowledged
    /// while a crash could still publish that will.
    ForgetWill(SessionId),
    /// Removes the stored subscriptions and QoS 2 packet ids of a session that CONNACK reports as absent.
    ForgetClientState(SessionId),
    /// Writes the changes of one session, or all changes.
    Flush(Option<SessionId>, CommitReply),
}

impl QueuedWrite {
    pub(crate) fn is_awaited_message(&self) -> bool {
        matches!(self, Self::Publication(publication) if publication.routed.message.qos > 0)
    }

    pub(crate) fn routed(&self) -> Option<&RoutedMessage> {
        match self {
            Self::Publication(Publication { routed, .. }) | Self::Will(routed) => Some(routed),
            Self::Release(..) | Self::ForgetWill(_) | Self::ForgetClientState(_) | Self::Flush(..) => None,
        }
    }

    pub(crate) fn routed_mut(&mut self) -> Option<&mut RoutedMessage> {
        match self {
            Self::Publication(Publication { routed, .. }) | Self::Will(routed) => Some(routed),
            Self::Release(..) | Self::ForgetWill(_) | Self::ForgetClientState(_) | Self::Flush(..) => None,
        }
    }
}

/// The changed subscriptions of a session, each with whether it may need a new row.
pub(crate) type DirtyFilters = BTreeMap<Box<str>, bool>;

/// Parts of the state that differ from the disk. A commit writes their values at that time.
#[derive(Default)]
pub(crate) struct DirtyState {
    pub(crate) sessions: BTreeMap<SessionId, DirtyFilters>,
    pub(crate) deleted_sessions: Vec<SessionId>,
    pub(crate) retained: BTreeSet<(Tenant, String)>,
}

pub(crate) struct PendingWrites {
    writer: Writer,
    /// The messages are boxed, so that the table that each PUBACK searches stays small.
    pub(crate) ack_waits: AckWaits<Box<Publication>, Arc<Receipt>>,
    pub(crate) queue: VecDeque<QueuedWrite>,
    /// QoS 0 messages that a bridge queues. Nobody waits for them, so they join the next commit.
    deferred: Vec<Publication>,
    /// The memory of the messages that wait for PUBACKs, are queued, or are being committed.
    pub(crate) message_bytes: usize,
    /// How many of them are not live.
    pub(crate) held_count: usize,
    /// How many of those are retained, by topic.
    held_retained: BTreeMap<(Tenant, String), usize>,
    /// The size of the smallest message that could not be stored, until one of at least that size has been.
    refused_bytes: Option<usize>,
    /// The number of wills that are queued or being committed.
    pub(crate) will_count: usize,
    /// The same for [`QueuedWrite::ForgetWill`].
    pub(crate) will_removal_count: usize,
    pub(crate) dirty: DirtyState,
    pub(crate) released: SharedReleasedRows,
    pub(crate) reserved_space: ReservedSpace,
    /// When to write `dirty`, and delete the unneeded messages.
    pub(crate) due_at: Option<Instant>,
    /// Set at shutdown, once no client waits for an acknowledgement any more.
    pub(crate) is_closing: bool,
    /// Wakes the commit task.
    pub(crate) wakeup: Arc<Notify>,
}

impl PendingWrites {
    pub(crate) fn new(writer: Writer) -> Self {
        Self {
            writer,
            ack_waits: AckWaits::default(),
            queue: VecDeque::new(),
            deferred: Vec::new(),
            message_bytes: 0,
            held_count: 0,
            held_retained: BTreeMap::new(),
            refused_bytes: None,
            will_count: 0,
            will_removal_count: 0,
            dirty: DirtyState::default(),
            released: SharedReleasedRows::default(),
            reserved_space: ReservedSpace::default(),
            is_closing: false,
            due_at: None,
            wakeup: Arc::default(),
        }
    }

    /// Whether the store is likely to accept a message. A nearly full store can accept small writes, and still refuse
    /// each retry of a large one.
    pub(crate) fn expects_to_store(&self, message: &ApplicationMessage) -> bool {
        self.writer.accepts_growth() && self.refused_bytes.is_none_or(|refused| message.bytes() < refused)
    }

    /// Whether a message replaces a retained one that is held. If it went first, subscribers would keep the older one.
    pub(crate) fn replaces_held(&self, routed: &RoutedMessage) -> bool {
        !self.held_retained.is_empty() && routed.retained_key().is_some_and(|key| self.held_retained.contains_key(&key))
    }

    pub(crate) fn record_attempt(&mut self, message: &ApplicationMessage, is_stored: bool) {
        let bytes = message.bytes();
        if is_stored {
            self.refused_bytes.take_if(|refused| bytes >= *refused);
        } else {
            self.refused_bytes = Some(self.refused_bytes.map_or(bytes, |refused| refused.min(bytes)));
        }
    }

    /// Counts a message's memory, and what it makes its client's later messages wait for.
    pub(crate) fn admit(&mut self, client: Option<&ClientSignals>, routed: &RoutedMessage) {
        self.count_message(client, routed, |total, amount| total + amount);
    }

    /// Undoes [`PendingWrites::admit`].
    pub(crate) fn discharge(&mut self, client: Option<&ClientSignals>, routed: &RoutedMessage) {
        self.count_message(client, routed, |total, amount| total - amount);
    }

    fn count_message(
        &mut self,
        client: Option<&ClientSignals>,
        routed: &RoutedMessage,
        apply: impl Fn(usize, usize) -> usize,
    ) {
        self.message_bytes = apply(self.message_bytes, routed.charged_bytes());
        self.held_count = apply(self.held_count, usize::from(!routed.is_live));
        if !routed.is_live
            && let Some(key) = routed.retained_key()
        {
            let count = apply(self.held_retained.remove(&key).unwrap_or(0), 1);
            if count > 0 {
                self.held_retained.insert(key, count);
            }
        }
        let Some(client) = client else { return };
        let has_inputs = !routed.durable_subscribers.is_empty();
        for (count, is_held) in [(&client.held_deliveries, !routed.is_live), (&client.held_handovers, has_inputs)] {
            if is_held {
                count.store(apply(count.load(Ordering::Relaxed), 1), Ordering::Relaxed);
            }
        }
    }

    /// Counts a receiver's PUBACK for a message without a row. Returns whether it was in time.
    pub(crate) fn acknowledge_pending(
        &mut self,
        id: i64,
        needs_commit: bool,
        now: Instant,
        confirmations: &mut Confirmations,
    ) -> bool {
        let (outcome, is_in_time) = self.ack_waits.acknowledge(id, needs_commit, now);
        match outcome {
            AckOutcome::Waiting => {}
            AckOutcome::NeedsCommit(publication) => self.push(QueuedWrite::Publication(*publication)),
            AckOutcome::Confirmed(unstored, receipt) => {
                if let Some(publication) = &unstored {
                    self.discharge(Some(&publication.client), &publication.routed);
                }
                confirmations.0.push((unstored, receipt));
            }
        }
        is_in_time
    }

    /// Queues a write. Its message, if it has one, must have been admitted.
    pub(crate) fn push(&mut self, write: QueuedWrite) {
        if self.queue.is_empty() {
            self.wakeup.notify_one();
        }
        if write.is_awaited_message() {
            self.writer.gathering().record_arrivals(1, Instant::now());
        }
        self.will_count += usize::from(matches!(write, QueuedWrite::Will(_)));
        self.will_removal_count += usize::from(matches!(write, QueuedWrite::ForgetWill(_)));
        self.queue_deferred();
        self.queue.push_back(write);
    }

    /// Like [`PendingWrites::push`], but the write may wait for up to a second.
    pub(crate) fn defer(&mut self, publication: Publication) {
        self.deferred.push(publication);
        self.schedule();
    }

    pub(crate) fn queue_deferred(&mut self) {
        self.queue.extend(std::mem::take(&mut self.deferred).into_iter().map(QueuedWrite::Publication));
    }

    /// Queues a [`QueuedWrite::Flush`]. The future does not borrow the state.
    pub(crate) fn flush(&mut self, session: Option<SessionId>) -> impl Future<Output = Result<(), WriteError>> + use<> {
        let (reply, outcome) = oneshot::channel();
        self.push(QueuedWrite::Flush(session, reply));
        async { outcome.await.unwrap_or(Err(WriteError::Stopping)) }
    }

    /// Makes sure that the dirty state is written with the writer's next deferred commit.
    pub(crate) fn schedule(&mut self) {
        if self.due_at.is_none() {
            self.due_at = Some(self.writer.deferred_commit_at() - DEFERRED_LEAD_TIME);
            self.wakeup.notify_one();
        }
    }

    /// Marks a session as changed.
    pub(crate) fn mark_session(&mut self, id: SessionId, session: &SessionState) {
        if session.must_be_stored() {
            self.mark_row(id);
        }
    }

    /// Marks a session's row as changed, even if the session is not persistent.
    pub(crate) fn mark_row(&mut self, id: SessionId) -> &mut DirtyFilters {
        self.schedule();
        self.dirty.sessions.entry(id).or_default()
    }

    /// Marks a subscription as changed. A full store refuses only a new one.
    pub(crate) fn mark_subscription(&mut self, id: SessionId, session: &SessionState, filter: &str, is_new: bool) {
        if session.must_be_stored() {
            *self.mark_row(id).entry(filter.into()).or_default() |= is_new;
        }
    }

    /// Marks a session as changed if its queue has progressed.
    pub(crate) fn mark_progress(&mut self, id: SessionId, session: &mut SessionState) {
        if session.take_has_progressed() {
            self.mark_session(id, session);
        }
    }

    pub(crate) fn mark_session_deleted(&mut self, id: SessionId) {
        self.dirty.sessions.remove(&id);
        self.dirty.deleted_sessions.push(id);
        self.schedule();
    }

    pub(crate) fn mark_retained(&mut self, tenant: &Tenant, topic: String) {
        self.dirty.retained.insert((tenant.clone(), topic));
        self.schedule();
    }
}
