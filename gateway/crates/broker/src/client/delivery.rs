//! Takes the packets for a client from its session's queue, part of which may be on disk.

use tidegate_server::mqtt::codec::Reason;
use tidegate_server::mqtt::session::SessionEvent;
use tidegate_store::StoreError;

use super::{BrokerSession, write_failure};
use crate::limits::drops::DropReason;
use crate::queue::{ENTRY_MEMORY_BYTES, message_memory_bytes};
use crate::service::Broker;
use crate::state::session_removed;
use crate::stored::reading::{read_messages, read_span};
use crate::topics::subscriptions::SessionId;

impl BrokerSession {
    /// Takes the next packets from the session's queue.
    pub(super) async fn take_deliveries(&mut self, quota: usize) -> Result<Vec<SessionEvent>, Reason> {
        let mut events = Vec::new();
        let must_read = {
            let mut state = self.broker.state.lock();
            if !state.can_send(self.id, quota) {
                return Ok(events);
            }
            let queue = &mut state.sessions.get_mut(&self.id).ok_or_else(session_removed)?.queue;
            let must_read = queue.span_to_read().is_some() || !queue.ids_to_read().is_empty();
            if !must_read {
                self.in_flight = state.send(self.id, quota, self.broker.now_ms(), &mut events);
                // Replaced retained messages are counted without enforcing the limit.
                state.add_message_memory(0);
            }
            must_read
        };
        if must_read {
            // Boxed, so that this rare path does not enlarge the future of every call.
            let read_bytes = Box::pin(read_queue(&self.broker, self.id)).await.map_err(|error| {
                tracing::error!(%error, cause = ?error, "cannot read the queue of an MQTT session");
                Reason::from("the session's queue cannot be read")
            })?;
            let mut state = self.broker.state.lock();
            self.in_flight = state.send(self.id, quota, self.broker.now_ms(), &mut events);
            // Only now, because freeing memory could otherwise undo the read before anything is sent.
            state.add_message_memory(read_bytes);
        }
        let is_qos_2 = |event: &SessionEvent| !matches!(event, SessionEvent::Delivery(sent) if sent.options.qos < 2);
        if self.is_persistent && events.iter().any(is_qos_2) {
            self.flush().await.map_err(|error| write_failure(&error))?;
        }
        Ok(events)
    }
}

/// Reads the next messages of a session's queue from the disk. Returns the memory that they use.
pub(crate) async fn read_queue(broker: &Broker, id: SessionId) -> Result<usize, StoreError> {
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
