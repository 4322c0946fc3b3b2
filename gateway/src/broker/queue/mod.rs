//! The messages of one session: those that wait, and those in flight. This module does no I/O.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::base::fast_hash::FastHashMap;
use crate::mqtt::codec::{AckType, PacketAck, Reason};
use crate::mqtt::message::{
    ApplicationMessage, DeliveryOptions, MAX_SESSION_PACKET_ID, MessageDelivery, QUEUE_ENTRY_BYTES,
};
use crate::mqtt::session::SessionEvent;

/// A stored message stays in memory only if the queue before it is shorter than this.
const MAX_CACHED_BYTES: usize = 1 << 20;
/// Messages are sent in batches of about this size.
const MAX_SEND_BYTES: usize = 64 << 10;
/// Messages are read from the disk in batches of about this size.
const MAX_READ_BYTES: usize = 256 << 10;

/// The ids of stored messages that no session needs any more.
pub(super) type UnreferencedIds = Arc<Mutex<Vec<i64>>>;

/// A row of `mqtt_message`, which all its receivers share. Dropping it schedules the row's deletion.
pub(super) struct StoredMessage {
    pub(super) id: i64,
    pub(super) time_ms: i64,
    pub(super) bytes: usize,
    pub(super) unreferenced: UnreferencedIds,
}

impl Drop for StoredMessage {
    fn drop(&mut self) {
        self.unreferenced.lock().push(self.id);
    }
}

/// A message in a queue. It is in memory, on disk, or both.
pub(super) struct QueuedMessage {
    pub(super) cached: Option<Arc<ApplicationMessage>>,
    pub(super) stored: Option<Arc<StoredMessage>>,
    pub(super) options: DeliveryOptions,
}

impl QueuedMessage {
    fn time_and_size(&self) -> (i64, usize) {
        match (&self.stored, &self.cached) {
            (Some(stored), _) => (stored.time_ms, QUEUE_ENTRY_BYTES + stored.bytes),
            (None, Some(message)) => (message.time_ms, QUEUE_ENTRY_BYTES + message.bytes()),
            (None, None) => (0, QUEUE_ENTRY_BYTES),
        }
    }

    fn size(&self) -> usize {
        self.time_and_size().1
    }

    /// Frees the memory if the message can be read from the disk.
    fn uncache(&mut self) {
        if self.stored.is_some() {
            self.cached = None;
        }
    }
}

/// A QoS 1 or 2 message whose handshake is not complete.
struct InFlightMessage {
    packet_id: u16,
    qos: u8,
    /// `None` once it will not be sent again: after the PUBREC, or in a session that ends with its connection.
    message: Option<QueuedMessage>,
    step: HandshakeStep,
    /// Whether the PUBLISH was sent on this connection, and so counts towards the client's receive maximum.
    uses_quota: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum HandshakeStep {
    ResendPublish,
    AwaitPublishAck,
    SendRelease,
    AwaitComplete,
}

/// The stored form of a message in flight.
#[derive(Clone, Copy, prost::Message)]
pub(super) struct InFlightRecord {
    #[prost(uint32, tag = "1")]
    packet_id: u32,
    #[prost(uint32, tag = "2")]
    qos: u32,
    /// 0 if the message will not be sent again.
    #[prost(int64, tag = "3")]
    message_id: i64,
}

/// How many more messages may be in flight.
#[derive(Clone, Copy)]
pub(super) struct SendWindow {
    /// The rest of the client's receive maximum.
    pub(super) quota: usize,
    /// `mqtt.in_flight`
    pub(super) max_in_flight: usize,
    /// Whether retained messages are still being looked up. Live messages must not overtake them.
    pub(super) awaits_retained: bool,
}

#[derive(Default)]
pub(super) struct SessionQueue {
    /// Retained messages for new subscriptions. They go first, because a live message may supersede them.
    retained: VecDeque<QueuedMessage>,
    waiting: VecDeque<QueuedMessage>,
    /// The size of `waiting`.
    bytes: usize,
    /// In the order of sending, and so of packet ids, which wrap around.
    in_flight: VecDeque<InFlightMessage>,
    last_packet_id: u16,
    /// The highest id of a stored message that has left `waiting`.
    sent_through: i64,
    /// Whether [`SessionQueue::progress`] may have changed.
    has_progressed: bool,
}

impl SessionQueue {
    /// Creates the queue of a stored session. Pass its stored messages to [`SessionQueue::restore_message`], then call
    /// [`SessionQueue::disconnect`].
    pub(super) fn restore(sent_through: i64, in_flight: &[InFlightRecord]) -> Self {
        let entry = |record: &InFlightRecord| InFlightMessage {
            packet_id: record.packet_id as u16,
            qos: record.qos as u8,
            message: None,
            step: HandshakeStep::ResendPublish,
            uses_quota: false,
        };
        let in_flight: VecDeque<_> = in_flight.iter().map(entry).collect();
        let last_packet_id = in_flight.back().map_or(0, |last| last.packet_id);
        Self { in_flight, last_packet_id, sent_through, ..Self::default() }
    }

    /// Restores a stored message, unless the session has finished with it. Call it in the order of the ids.
    pub(super) fn restore_message(&mut self, in_flight: &[InFlightRecord], id: i64, message: QueuedMessage) {
        if id > self.sent_through {
            self.push(message, false);
        } else if let Some(index) = in_flight.iter().position(|record| record.message_id == id) {
            self.in_flight[index].message = Some(message);
        }
    }

    /// The arguments for [`SessionQueue::restore`].
    pub(super) fn progress(&self) -> (i64, Vec<InFlightRecord>) {
        let record = |entry: &InFlightMessage| InFlightRecord {
            packet_id: entry.packet_id.into(),
            qos: entry.qos.into(),
            message_id: entry.message.as_ref().and_then(|message| message.stored.as_ref()).map_or(0, |row| row.id),
        };
        (self.sent_through, self.in_flight.iter().map(record).collect())
    }

    /// Whether the progress may have changed since the last call.
    pub(super) fn take_has_progressed(&mut self) -> bool {
        std::mem::take(&mut self.has_progressed)
    }

    pub(super) fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn in_flight_count(&self) -> usize {
        self.in_flight.len()
    }

    /// The number of messages that count towards the client's receive maximum.
    pub(super) fn used_quota(&self) -> usize {
        self.in_flight.iter().filter(|entry| entry.uses_quota).count()
    }

    pub(super) fn has_retained(&self) -> bool {
        !self.retained.is_empty()
    }

    /// Whether a restart would lose a message that the client has yet to acknowledge.
    pub(super) fn has_unstored_to_confirm(&self) -> bool {
        let mut in_flight = self.in_flight.iter().filter_map(|entry| entry.message.as_ref());
        self.has_retained() || in_flight.any(|message| message.stored.is_none())
    }

    pub(super) fn push_retained(&mut self, message: Arc<ApplicationMessage>, options: DeliveryOptions) {
        self.retained.push_back(QueuedMessage { cached: Some(message), stored: None, options });
    }

    pub(super) fn push(&mut self, mut message: QueuedMessage, is_connected: bool) {
        if !is_connected || self.bytes >= MAX_CACHED_BYTES {
            message.uncache();
        }
        self.bytes += message.size();
        self.waiting.push_back(message);
    }

    fn pop_waiting(&mut self) -> Option<QueuedMessage> {
        let message = self.waiting.pop_front()?;
        self.bytes -= message.size();
        if let Some(stored) = &message.stored {
            (self.sent_through, self.has_progressed) = (stored.id, true);
        }
        Some(message)
    }

    /// Drops the oldest messages until the queue fits `max_bytes` or has only one. Returns their number.
    pub(super) fn drop_excess(&mut self, max_bytes: usize) -> usize {
        self.drop_while(|queue| queue.bytes > max_bytes && queue.waiting.len() > 1)
    }

    /// Drops the messages that were published before `cutoff_ms`. Returns their number.
    pub(super) fn drop_older_than(&mut self, cutoff_ms: i64) -> usize {
        self.drop_while(|queue| queue.waiting.front().is_some_and(|oldest| oldest.time_and_size().0 < cutoff_ms))
    }

    fn drop_while(&mut self, condition: impl Fn(&Self) -> bool) -> usize {
        let mut count = 0;
        while condition(self) && self.pop_waiting().is_some() {
            count += 1;
        }
        count
    }

    /// Prepares for the next connection, which repeats the last step of each handshake. QoS 0 messages are discarded.
    pub(super) fn disconnect(&mut self) {
        self.retained.retain(|message| message.options.qos > 0);
        self.waiting.retain(|message| message.options.qos > 0);
        self.waiting.iter_mut().for_each(QueuedMessage::uncache);
        self.waiting.shrink_to_fit();
        self.bytes = self.waiting.iter().map(QueuedMessage::size).sum();
        for entry in &mut self.in_flight {
            (entry.step, entry.uses_quota) = (HandshakeStep::ResendPublish, false);
        }
        self.skip_impossible_resends();
    }

    /// Without its message, a QoS 1 handshake is over. A QoS 2 client still needs the PUBREL to free the packet id.
    fn skip_impossible_resends(&mut self) {
        self.in_flight.retain_mut(|entry| {
            if entry.step != HandshakeStep::ResendPublish || entry.message.is_some() {
                return true;
            }
            entry.step = HandshakeStep::SendRelease;
            entry.qos == 2
        });
    }

    /// The messages that will be sent next, in order.
    fn upcoming(&mut self) -> impl Iterator<Item = &mut QueuedMessage> {
        let resends = self.in_flight.iter_mut().filter(|entry| entry.step == HandshakeStep::ResendPublish);
        resends.filter_map(|entry| entry.message.as_mut()).chain(&mut self.waiting)
    }

    /// The ids to read from the disk, if the next message is not in memory.
    pub(super) fn ids_to_read(&mut self) -> Vec<i64> {
        let mut bytes = 0;
        let uncached = self.upcoming().take_while(|message| {
            let fits = bytes < MAX_READ_BYTES;
            bytes += message.size();
            fits && message.cached.is_none()
        });
        uncached.filter_map(|message| Some(message.stored.as_ref()?.id)).collect()
    }

    /// Takes the result of reading [`SessionQueue::ids_to_read`], with `None` for unreadable messages. Returns how many
    /// of those were dropped.
    pub(super) fn cache(&mut self, read: &FastHashMap<i64, Option<Arc<ApplicationMessage>>>) -> usize {
        let result = |message: &QueuedMessage| read.get(&message.stored.as_ref()?.id);
        for message in self.upcoming().take(read.len()) {
            if let Some(contents) = result(message) {
                message.cached.clone_from(contents);
            }
        }
        let is_unreadable = |message: &QueuedMessage| matches!(result(message), Some(None));
        let resends = self.in_flight.iter_mut().filter_map(|entry| entry.message.take_if(|next| is_unreadable(next)));
        let dropped = resends.count();
        self.has_progressed |= dropped > 0;
        self.skip_impossible_resends();
        // An unreadable message further back is dropped when it reaches the front.
        dropped + self.drop_while(|queue| queue.waiting.front().is_some_and(is_unreadable))
    }

    fn next_packet_id(&self) -> u16 {
        self.last_packet_id % MAX_SESSION_PACKET_ID + 1
    }

    fn can_send_new(&self, window: SendWindow) -> bool {
        // Ids are assigned in a cycle, so only the oldest one can be in the way.
        let is_id_free = self.in_flight.front().is_none_or(|oldest| oldest.packet_id != self.next_packet_id());
        let has_capacity = window.quota > 0 && self.in_flight.len() < window.max_in_flight && is_id_free;
        let next = self.retained.front().or(self.waiting.front().filter(|_| !window.awaits_retained));
        next.is_some_and(|next| next.options.qos == 0 || has_capacity)
    }

    fn has_step(&self, step: HandshakeStep) -> bool {
        self.in_flight.iter().any(|entry| entry.step == step)
    }

    /// Whether [`SessionQueue::send`] would make progress, after reading from the disk if necessary.
    pub(super) fn can_send(&self, window: SendWindow) -> bool {
        self.has_step(HandshakeStep::SendRelease)
            || if self.has_step(HandshakeStep::ResendPublish) { window.quota > 0 } else { self.can_send_new(window) }
    }

    /// Appends the next packets to `events`. `admit` decides whether a message that was never sent is still wanted.
    /// Without `may_resend`, messages are not kept for a later connection.
    pub(super) fn send(
        &mut self,
        mut window: SendWindow,
        may_resend: bool,
        now_ms: i64,
        mut admit: impl FnMut(&ApplicationMessage) -> bool,
        events: &mut Vec<SessionEvent>,
    ) {
        let delivery = |message: Arc<ApplicationMessage>, options: &DeliveryOptions, packet_id, is_duplicate| {
            let (options, expiry_seconds) = (options.clone(), message.remaining_seconds(now_ms));
            SessionEvent::Delivery(MessageDelivery { message, options, packet_id, is_duplicate, expiry_seconds })
        };
        let (mut bytes, mut is_blocked) = (0, false);
        for entry in &mut self.in_flight {
            match (entry.step, &mut entry.message) {
                (HandshakeStep::SendRelease, _) => {
                    entry.step = HandshakeStep::AwaitComplete;
                    events.push(SessionEvent::Release(entry.packet_id));
                }
                (HandshakeStep::ResendPublish, Some(queued)) => {
                    is_blocked |= window.quota == 0 || bytes >= MAX_SEND_BYTES || queued.cached.is_none();
                    let Some(message) = queued.cached.clone().filter(|_| !is_blocked) else { continue };
                    (entry.step, entry.uses_quota) = (HandshakeStep::AwaitPublishAck, true);
                    (window.quota, bytes) = (window.quota - 1, bytes + queued.size());
                    events.push(delivery(message, &queued.options, entry.packet_id, true));
                    queued.uncache();
                }
                _ => {}
            }
        }
        while !is_blocked && bytes < MAX_SEND_BYTES && self.can_send_new(window) {
            let Some(message) = self.retained.front().or(self.waiting.front()).and_then(|next| next.cached.clone())
            else {
                break;
            };
            let Some(mut queued) = self.retained.pop_front().or_else(|| self.pop_waiting()) else { break };
            bytes += queued.size();
            if !admit(&message) {
                continue;
            }
            let (qos, packet_id) = (queued.options.qos, self.next_packet_id());
            events.push(delivery(message, &queued.options, packet_id, false));
            if qos > 0 {
                queued.uncache();
                let (message, step) = (may_resend.then_some(queued), HandshakeStep::AwaitPublishAck);
                self.in_flight.push_back(InFlightMessage { packet_id, qos, message, step, uses_quota: true });
                (window.quota, self.last_packet_id, self.has_progressed) = (window.quota - 1, packet_id, true);
            }
        }
        if self.waiting.is_empty() {
            // A burst must not leave each idle session with a large buffer.
            self.waiting.shrink_to(4);
        }
    }

    /// Applies a PUBACK, PUBREC or PUBCOMP. Returns `false` if no message in flight has its packet id.
    pub(super) fn acknowledge(&mut self, PacketAck { kind, packet_id, is_error }: PacketAck) -> Result<bool, Reason> {
        let Some(index) = self.in_flight.iter().position(|entry| entry.packet_id == packet_id) else {
            return Ok(false);
        };
        let entry = &mut self.in_flight[index];
        let is_released = matches!(entry.step, HandshakeStep::SendRelease | HandshakeStep::AwaitComplete);
        match (kind, entry.qos) {
            (AckType::PubRec, 2) if !is_error => (entry.message, entry.step) = (None, HandshakeStep::SendRelease),
            (AckType::PubAck, 1) | (AckType::PubRec, 2) => drop(self.in_flight.remove(index)),
            (AckType::PubComp, 2) if is_released => drop(self.in_flight.remove(index)),
            (_, qos) => {
                let text = format_args!("unexpected {kind:?} packet for the QoS {qos} message {packet_id}");
                return Err(Reason::protocol_error(text));
            }
        }
        self.has_progressed = true;
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
