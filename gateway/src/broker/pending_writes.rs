//! What the broker has yet to write to the disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::durable_subscribers::{DurableSubscriber, Publisher};
use super::released_rows::SharedReleasedRows;
use super::reserved_space::ReservedSpace;
use super::session_state::{ClientSignals, SessionState};
use super::subscriptions::{Receiver, SessionId};
use crate::base::message::Tenant;
use crate::engine::writer::{CommitReply, WriteError};
use crate::mqtt::message::ApplicationMessage;

/// How long changes that nobody waits for are collected. It leaves time to commit them within a second.
const WRITE_DELAY: Duration = Duration::from_millis(800);

/// A message and its receivers.
pub(super) struct RoutedMessage {
    pub(super) tenant: Tenant,
    pub(super) message: Arc<ApplicationMessage>,
    pub(super) receivers: Vec<Receiver>,
    pub(super) durable_subscribers: Vec<Arc<dyn DurableSubscriber>>,
    pub(super) publisher: Publisher,
    /// The publisher's session and packet id, if they must be stored for QoS 2.
    pub(super) qos_2_id: Option<(SessionId, u16)>,
    /// The number of subscriptions that matched.
    pub(super) match_count: usize,
    /// Whether it is a will, or a retained message on the topic of its publisher's will.
    pub(super) is_status: bool,
}

impl RoutedMessage {
    /// Its memory while it waits for a commit. This also bounds the size of its row.
    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<QueuedWrite>()
            + size_of::<ApplicationMessage>()
            + self.message.bytes()
            + self.receivers.capacity() * size_of::<Receiver>()
            + self.match_count * size_of::<u32>()
    }

    pub(super) fn has_durable_receiver(&self) -> bool {
        self.receivers.iter().any(|receiver| receiver.is_durable)
    }

    pub(super) fn is_durably_retained(&self) -> bool {
        self.message.retain && self.message.qos > 0
    }

    /// Whether it can only be acknowledged if the store accepts more data.
    pub(super) fn adds_data(&self) -> bool {
        self.qos_2_id.is_some()
            || self.has_durable_receiver()
            || (!self.durable_subscribers.is_empty() && self.message.qos > 0)
            || (self.is_durably_retained() && !self.message.payload.is_empty())
    }

    /// Whether the message must wait for a commit.
    pub(super) fn needs_commit(&self) -> bool {
        self.qos_2_id.is_some()
            || self.is_durably_retained()
            || self.has_durable_receiver()
            || !self.durable_subscribers.is_empty()
    }
}

/// A write that someone waits for. Writes complete in the order of the queue.
pub(super) enum QueuedWrite {
    /// A client's publication.
    Publication(Arc<ClientSignals>, RoutedMessage),
    /// A will. It has no publisher to resend it, so it is delivered even if it cannot be stored.
    Will(RoutedMessage),
    /// Forgets a QoS 2 packet id.
    Release(Arc<ClientSignals>, SessionId, u16),
    /// Removes the stored will of a connection that has ended. It is queued, so that no later write is acknowledged
    /// while a crash could still publish that will.
    ForgetWill(SessionId),
    /// Removes the stored subscriptions and QoS 2 packet ids of a session that CONNACK reports as absent.
    ForgetClientState(SessionId),
    /// Writes the changes of one session, or all changes.
    Flush(Option<SessionId>, CommitReply),
}

impl QueuedWrite {
    pub(super) fn routed(&self) -> Option<&RoutedMessage> {
        match self {
            Self::Publication(_, routed) | Self::Will(routed) => Some(routed),
            Self::Release(..) | Self::ForgetWill(_) | Self::ForgetClientState(_) | Self::Flush(..) => None,
        }
    }
}

/// The changed subscriptions of a session, each with whether it may need a new row.
pub(super) type DirtyFilters = BTreeMap<Box<str>, bool>;

/// Parts of the state that differ from the disk. A commit writes their values at that time.
#[derive(Default)]
pub(super) struct DirtyState {
    pub(super) sessions: BTreeMap<SessionId, DirtyFilters>,
    pub(super) deleted_sessions: Vec<SessionId>,
    pub(super) retained: BTreeSet<(Tenant, String)>,
}

#[derive(Default)]
pub(super) struct PendingWrites {
    pub(super) queue: VecDeque<QueuedWrite>,
    /// The memory of the messages that are queued or being committed.
    pub(super) message_bytes: usize,
    /// The number of wills that are queued or being committed.
    pub(super) will_count: usize,
    pub(super) dirty: DirtyState,
    pub(super) released: SharedReleasedRows,
    pub(super) reserved_space: ReservedSpace,
    /// When to write `dirty`, and delete the unneeded messages.
    pub(super) due_at: Option<Instant>,
    /// Wakes the commit task.
    pub(super) wakeup: Arc<Notify>,
}

impl PendingWrites {
    pub(super) fn push(&mut self, write: QueuedWrite) {
        if self.queue.is_empty() {
            self.wakeup.notify_one();
        }
        self.will_count += usize::from(matches!(write, QueuedWrite::Will(_)));
        self.message_bytes += write.routed().map_or(0, RoutedMessage::memory_bytes);
        self.queue.push_back(write);
    }

    /// Queues a [`QueuedWrite::Flush`]. The future does not borrow the state.
    pub(super) fn flush(&mut self, session: Option<SessionId>) -> impl Future<Output = Result<(), WriteError>> + use<> {
        let (reply, outcome) = oneshot::channel();
        self.push(QueuedWrite::Flush(session, reply));
        async { outcome.await.unwrap_or(Err(WriteError::Stopping)) }
    }

    /// Makes sure that the dirty state is written soon.
    pub(super) fn schedule(&mut self) {
        if self.due_at.is_none() {
            self.due_at = Some(Instant::now() + WRITE_DELAY);
            self.wakeup.notify_one();
        }
    }

    /// Marks a session as changed.
    pub(super) fn mark_session(&mut self, id: SessionId, session: &SessionState) {
        if session.must_be_stored() {
            self.mark_row(id);
        }
    }

    /// Marks a session's row as changed, even if the session is not persistent.
    pub(super) fn mark_row(&mut self, id: SessionId) -> &mut DirtyFilters {
        self.schedule();
        self.dirty.sessions.entry(id).or_default()
    }

    /// Marks a subscription as changed. A full store refuses only a new one.
    pub(super) fn mark_subscription(&mut self, id: SessionId, session: &SessionState, filter: &str, is_new: bool) {
        if session.must_be_stored() {
            *self.mark_row(id).entry(filter.into()).or_default() |= is_new;
        }
    }

    /// Marks a session as changed if its queue has progressed.
    pub(super) fn mark_progress(&mut self, id: SessionId, session: &mut SessionState) {
        if session.take_has_progressed() {
            self.mark_session(id, session);
        }
    }

    pub(super) fn mark_session_deleted(&mut self, id: SessionId) {
        self.dirty.sessions.remove(&id);
        self.dirty.deleted_sessions.push(id);
        self.schedule();
    }

    pub(super) fn mark_retained(&mut self, tenant: &Tenant, topic: String) {
        self.dirty.retained.insert((tenant.clone(), topic));
        self.schedule();
    }
}
