//! What the broker has yet to write to the disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use super::durable_subscribers::{DurableSubscriber, Publisher};
use super::queue::UnreferencedIds;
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
}

impl RoutedMessage {
    pub(super) fn has_durable_receiver(&self) -> bool {
        self.receivers.iter().any(|receiver| receiver.is_durable)
    }

    pub(super) fn is_durably_retained(&self) -> bool {
        self.message.retain && self.message.qos > 0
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
    /// Writes the changes of one session, or all changes.
    Flush(Option<SessionId>, CommitReply),
}

/// Parts of the state that differ from the disk. A commit writes their values at that time.
#[derive(Default)]
pub(super) struct DirtyState {
    /// Sessions, each with the filters of its changed subscriptions.
    pub(super) sessions: BTreeMap<SessionId, BTreeSet<Box<str>>>,
    pub(super) deleted_sessions: Vec<SessionId>,
    pub(super) retained: BTreeSet<(Tenant, String)>,
}

#[derive(Default)]
pub(super) struct PendingWrites {
    pub(super) queue: VecDeque<QueuedWrite>,
    /// The number of wills that are queued or being committed.
    pub(super) will_count: usize,
    pub(super) dirty: DirtyState,
    pub(super) unreferenced: UnreferencedIds,
    /// When to write `dirty`, and delete the unreferenced messages.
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

    /// Marks a session as changed, and with `filter` also that subscription.
    pub(super) fn mark_session(&mut self, id: SessionId, session: &SessionState, filter: Option<&str>) {
        if session.must_be_stored() {
            self.dirty.sessions.entry(id).or_default().extend(filter.map(Box::from));
            self.schedule();
        }
    }

    /// Marks a session as changed if its queue has progressed.
    pub(super) fn mark_progress(&mut self, id: SessionId, session: &mut SessionState) {
        if session.take_has_progressed() {
            self.mark_session(id, session, None);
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
