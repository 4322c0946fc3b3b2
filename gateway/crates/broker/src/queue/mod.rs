//! The messages of one session: those that wait, and those in flight. This module does no I/O.

mod tail;
mod usage;
mod waiting;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_server::mqtt::codec::{AckType, PacketAck, Reason};
use tidegate_server::mqtt::message::{ApplicationMessage, DeliveryOptions, MAX_SESSION_PACKET_ID, MessageDelivery};
use tidegate_server::mqtt::session::SessionEvent;
use tidegate_server::mqtt::transmission::{Receipt, Ticket};

pub(super) use self::tail::{PENDING_ENTRY_BYTES, RowOutcome};
use self::tail::{QueueTail, position_if_consecutive};
pub(super) use self::usage::{ENTRY_MEMORY_BYTES, message_memory_bytes};
use self::waiting::{QueuedMessage, SPANS_PER_LIMIT, WaitingEntry};
pub(super) use self::waiting::{Span, SpanRow, WaitingMessages};
use super::commit::released_rows::{RowSummary, StoredMessage};

/// Messages are sent in batches of about this size.
const MAX_SEND_BYTES: usize = 64 << 10;
/// Messages are read from the disk in batches of about this size.
const MAX_READ_BYTES: usize = 256 << 10;
/// The capacity that an idle session keeps for messages in flight. Bursts up to this size need no reallocation.
const IDLE_IN_FLIGHT_CAPACITY: usize = 32;

/// A QoS 1 or 2 message whose handshake is not complete.
struct InFlightMessage {
    packet_id: u16,
    qos: u8,
    /// `None` once it will not be sent again: after the PUBREC, or in a clean session that is in no group.
    message: Option<QueuedMessage>,
    /// The id of a message that may still get a row; see `tail.rs`.
    pending_id: Option<i64>,
    step: HandshakeStep,
    /// Whether the PUBLISH was sent on this connection, and so counts towards the client's receive maximum.
    uses_quota: bool,
    /// For a message of the gateway that was sent on this connection.
    receipt: Option<Receipt>,
}

impl InFlightMessage {
    fn message_id(&self) -> Option<i64> {
        self.pending_id.or_else(|| self.message.as_ref()?.row_id())
    }

    /// Whether it was sent on this connection, and only waits for the client.
    fn awaits_client(&self) -> bool {
        self.uses_quota && matches!(self.step, HandshakeStep::AwaitPublishAck | HandshakeStep::AwaitComplete)
    }

    /// Whether a restart would continue its handshake.
    fn outlasts_restart(&self) -> bool {
        self.qos == 2 || self.message.as_ref().is_some_and(|message| message.stored.is_some())
    }
}

/// What an acknowledgement did.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum AckEffect {
    /// It matches no message in flight.
    Unknown,
    Applied,
    /// It ended the handshake of a pending message, which has this id.
    ConfirmedPending(i64, Arc<ApplicationMessage>),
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

pub(super) struct SessionQueue {
    /// Retained messages for new subscriptions. They go first, because a live message may supersede them.
    retained: VecDeque<QueuedMessage>,
    waiting: WaitingMessages,
    tail: QueueTail,
    /// In the order of sending, and so of packet ids, which wrap around.
    in_flight: VecDeque<InFlightMessage>,
    /// Set only if [`InFlightMessage::awaits_client`] holds for all of them. That is the usual case, and saves visiting
    /// them several times for each batch of packets.
    all_await_client: bool,
    last_packet_id: u16,
    /// Whether the client may have messages from before a crash, whose packet ids were never stored.
    has_lost_packet_ids: bool,
    /// Whether [`SessionQueue::progress`] may have changed in a way that matters after a restart.
    has_progressed: bool,
}

impl SessionQueue {
    /// Creates a queue. For a stored session, pass its rows to [`SessionQueue::restore_row`], then call
    /// [`SessionQueue::disconnect`].
    pub(super) fn new(waiting: WaitingMessages, in_flight: &[InFlightRecord]) -> Self {
        let entry = |record: &InFlightRecord| InFlightMessage {
            packet_id: record.packet_id as u16,
            qos: record.qos as u8,
            message: None,
            pending_id: None,
            step: HandshakeStep::ResendPublish,
            uses_quota: false,
            receipt: None,
        };
        let in_flight: VecDeque<_> = in_flight.iter().map(entry).collect();
        let last_packet_id = in_flight.back().map_or(0, |last| last.packet_id);
        Self {
            retained: VecDeque::new(),
            waiting,
            tail: QueueTail::default(),
            in_flight,
            all_await_client: false,
            last_packet_id,
            has_lost_packet_ids: false,
            has_progressed: false,
        }
    }

    pub(super) fn last_packet_id(&self) -> u16 {
        self.last_packet_id
    }

    /// Continues after the stored packet id, which is 0 if it is unknown.
    ///
    /// After a crash, the ids that follow it may have been used, and a client can still acknowledge those. Half of the
    /// free ids are then skipped, so that such a PUBACK is unlikely to match a new message.
    pub(super) fn restore_packet_id(&mut self, last_packet_id: u32, has_crashed: bool) {
        if (1..=MAX_SESSION_PACKET_ID.into()).contains(&last_packet_id) {
            self.last_packet_id = last_packet_id as u16;
        }
        self.has_lost_packet_ids = has_crashed;
        if has_crashed {
            let next = self.next_packet_id();
            let distance = |oldest: &InFlightMessage| oldest.packet_id.wrapping_sub(next) % MAX_SESSION_PACKET_ID;
            let free_ids = self.in_flight.front().map_or(MAX_SESSION_PACKET_ID, distance);
            self.last_packet_id = (next - 1 + free_ids / 2) % MAX_SESSION_PACKET_ID;
        }
    }

    /// Restores a stored message, unless the session has finished with it. Call it in the order of the ids. Returns
    /// whether the session needs the row.
    pub(super) fn restore_row(
        &mut self,
        in_flight: &[InFlightRecord],
        row: &RowSummary,
        options: DeliveryOptions,
    ) -> bool {
        if row.id > self.waiting.sent_through() {
            self.waiting.push_row(row, &options);
            return true;
        }
        let Some(index) = in_flight.iter().position(|record| record.message_id == row.id) else { return false };
        let stored = StoredMessage::loaded(*row, self.waiting.released().clone());
        self.in_flight[index].message = Some(QueuedMessage { cached: None, stored: Some(stored), options });
        true
    }

    /// Whether the session still needs a row that names it as a receiver.
    pub(super) fn needs_row(&self, id: i64) -> bool {
        let mut in_flight_ids = self.in_flight.iter().filter_map(|entry| entry.message.as_ref()?.row_id());
        id > self.waiting.sent_through() || in_flight_ids.find(|in_flight_id| *in_flight_id >= id) == Some(id)
    }

    /// The session has finished with all messages before this id.
    pub(super) fn first_needed_id(&self) -> i64 {
        self.in_flight.iter().find_map(InFlightMessage::message_id).unwrap_or(self.waiting.sent_through() + 1)
    }

    /// The highest id that has left the waiting messages, and the messages in flight.
    pub(super) fn progress(&self) -> (i64, Vec<InFlightRecord>) {
        let record = |entry: &InFlightMessage| InFlightRecord {
            packet_id: entry.packet_id.into(),
            qos: entry.qos.into(),
            message_id: entry.message_id().unwrap_or(0),
        };
        (self.waiting.sent_through(), self.in_flight.iter().map(record).collect())
    }

    /// Whether the progress may have changed since the last call.
    pub(super) fn take_has_progressed(&mut self) -> bool {
        std::mem::take(&mut self.has_progressed)
    }

    pub(super) fn waiting_count(&self) -> usize {
        self.waiting.count() + self.tail.entries().len()
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.waiting.bytes() + self.tail.entries().iter().map(|entry| entry.message.size()).sum::<usize>()
    }

    pub(super) fn in_flight_count(&self) -> usize {
        self.in_flight.len()
    }

    /// The number of messages that are waiting or in flight.
    pub(super) fn message_count(&self) -> usize {
        self.waiting_count() + self.in_flight_count()
    }

    /// The number of messages that count towards the client's receive maximum.
    pub(super) fn used_quota(&self) -> usize {
        self.in_flight.len() - self.in_flight.range(self.range_to_check()).filter(|entry| !entry.uses_quota).count()
    }

    /// The messages in flight that may need a packet from us, or date from an earlier connection.
    fn range_to_check(&self) -> Range<usize> {
        if self.all_await_client { 0..0 } else { 0..self.in_flight.len() }
    }

    /// Replaces `mqtt.queue_bytes` and `mqtt.queue_seconds`.
    pub(super) fn limit_only_by_size(&mut self, max_bytes: usize) {
        self.waiting.limit_only_by_size(max_bytes);
    }

    /// Whether messages of an earlier connection have yet to be sent again.
    pub(super) fn has_resends(&self) -> bool {
        self.in_flight.iter().any(|entry| entry.step == HandshakeStep::ResendPublish)
    }

    pub(super) fn has_retained(&self) -> bool {
        !self.retained.is_empty()
    }

    /// Whether a restart would lose a message that the client has yet to acknowledge.
    pub(super) fn has_unstored_to_confirm(&self) -> bool {
        self.has_retained()
            || self.in_flight.iter().any(|entry| entry.message.is_some() && entry.message_id().is_none())
    }

    pub(super) fn push_retained(&mut self, message: Arc<ApplicationMessage>, options: DeliveryOptions) {
        self.retained.push_back(QueuedMessage { cached: Some(message), stored: None, options });
    }

    /// Appends a message. `stored` is its row, if that row lists the queue's MQTT session as a receiver. A stored
    /// message stays in memory only if the client is connected and has no long backlog.
    pub(super) fn push(
        &mut self,
        message: &Arc<ApplicationMessage>,
        stored: Option<&Arc<StoredMessage>>,
        options: DeliveryOptions,
        is_connected: bool,
    ) {
        let queued = QueuedMessage { cached: Some(message.clone()), stored: stored.cloned(), options };
        if self.tail.entries().is_empty() {
            self.push_waiting(queued, is_connected);
        } else {
            self.tail.push(None, queued);
        }
    }

    fn push_waiting(&mut self, queued: QueuedMessage, is_connected: bool) {
        match &queued.stored {
            Some(stored) if !is_connected || self.waiting.has_long_backlog() => {
                self.waiting.push_on_disk(stored, &queued.options);
            }
            _ => self.waiting.push_message(queued),
        }
    }

    /// Appends a QoS 1 message that has no row yet. It is pending until its PUBACK or [`SessionQueue::resolve`].
    pub(super) fn push_pending(&mut self, id: i64, message: &Arc<ApplicationMessage>, options: DeliveryOptions) {
        self.tail.push(Some(id), QueuedMessage { cached: Some(message.clone()), stored: None, options });
    }

    fn pending_in_flight(&self, id: i64) -> Option<usize> {
        if let Some(index) = position_if_consecutive(&self.in_flight, id, |entry| entry.pending_id) {
            return Some(index);
        }
        let index = self.in_flight.iter().position(|entry| entry.pending_id >= Some(id))?;
        (self.in_flight[index].pending_id == Some(id)).then_some(index)
    }

    pub(super) fn has_pending(&self, id: i64) -> bool {
        self.tail.position(id).is_some() || self.pending_in_flight(id).is_some()
    }

    /// Applies the end of a pending message's commit. The session may have finished with the message meanwhile.
    pub(super) fn resolve(&mut self, id: i64, outcome: RowOutcome<'_>, is_connected: bool) {
        if let Some(index) = self.tail.position(id) {
            // A connected client may get the publisher's next messages, and must not miss this one before them.
            let outcome = match outcome {
                RowOutcome::Withdrawn if is_connected => RowOutcome::InMemoryOnly,
                other => other,
            };
            self.tail.resolve(index, outcome);
            return self.settle_tail(is_connected);
        }
        // Without the progress, a restart would take the new row for one that was never sent.
        self.has_progressed |= matches!(outcome, RowOutcome::Stored(_));
        let Some(index) = self.pending_in_flight(id) else { return };
        let entry = &mut self.in_flight[index];
        entry.pending_id = None;
        if let (Some(message), RowOutcome::Stored(stored)) = (&mut entry.message, outcome) {
            message.stored = Some(stored.clone());
            message.uncache();
        }
    }

    /// Moves the messages before the first pending one out of the tail.
    fn settle_tail(&mut self, is_connected: bool) {
        while let Some(queued) = self.tail.pop_settled() {
            self.push_waiting(queued, is_connected);
        }
        self.tail.shrink();
    }

    /// Drops the oldest messages until the queue fits `mqtt.queue_bytes` or has only one. Returns their number.
    pub(super) fn drop_excess(&mut self) -> usize {
        let dropped = self.waiting.drop_excess();
        self.has_progressed |= dropped > 0;
        let max_bytes = self.waiting.max_bytes();
        let newest_bytes = self.tail.entries().back().map_or(0, |newest| newest.message.size());
        if self.tail.volatile_bytes() <= max_bytes.max(newest_bytes) {
            return dropped;
        }
        // This visits the whole tail, so it drops a little more than necessary.
        let kept_bytes = (max_bytes - max_bytes / SPANS_PER_LIMIT).max(newest_bytes);
        dropped + self.tail.drop_volatile(kept_bytes, |_| true)
    }

    /// Drops the messages that were published before `cutoff_ms`. Returns their number.
    pub(super) fn drop_older_than(&mut self, cutoff_ms: i64) -> usize {
        let dropped = self.waiting.drop_older_than(cutoff_ms);
        self.has_progressed |= dropped > 0;
        dropped
    }

    /// Keeps the message with this ticket from being sent or sent again. Returns whether it was never sent.
    pub(super) fn withdraw(&mut self, ticket: &Arc<Ticket>) -> bool {
        self.cancel_resends(|message| message.has_ticket(ticket));
        self.waiting.withdraw(ticket) || self.tail.drop_volatile(0, |message| message.has_ticket(ticket)) > 0
    }

    fn cancel_resends(&mut self, is_cancelled: impl Fn(&QueuedMessage) -> bool) {
        for entry in &mut self.in_flight {
            entry.message.take_if(|message| is_cancelled(message));
        }
        self.skip_impossible_resends();
    }

    /// Prepares for the next connection, which repeats the last step of each handshake. QoS 0 messages are discarded.
    /// Returns their number, without the copies of retained messages.
    pub(super) fn disconnect(&mut self) -> usize {
        self.retained.retain(|message| message.options.qos > 0);
        self.retained.shrink_to_fit();
        let mut discarded = self.waiting.compact(|message| message.options.qos > 0);
        discarded += self.tail.drop_volatile(0, |message| message.options.qos == 0);
        self.all_await_client = false;
        for entry in &mut self.in_flight {
            (entry.step, entry.uses_quota) = (HandshakeStep::ResendPublish, false);
            entry.receipt = None;
            if let Some(message) = &mut entry.message {
                message.uncache();
            }
        }
        self.skip_impossible_resends();
        self.in_flight.shrink_to_fit();
        discarded
    }

    /// Keeps only the QoS 1 and 2 messages that clients have published, and that another client may get. Returns the
    /// number of unconfirmed QoS 2 messages, which MQTT forbids sending to a second member.
    pub(super) fn prepare_reassignment(&mut self) -> usize {
        let is_own = |message: &QueuedMessage| message.options.ticket.is_some();
        self.retained.clear();
        self.waiting.compact(|message| !is_own(message));
        self.tail.drop_volatile(0, is_own);
        self.cancel_resends(is_own);
        let unconfirmed = self.in_flight.iter().filter(|entry| entry.qos == 2 && entry.message.is_some()).count();
        self.in_flight.retain(|entry| entry.qos < 2);
        self.disconnect();
        unconfirmed
    }

    /// Gives the messages in flight the handshake of QoS 1. Otherwise, after a crash, a QoS 2 message that was being
    /// reassigned would look like one that the client has received.
    pub(super) fn downgrade_in_flight(&mut self) {
        for entry in &mut self.in_flight {
            entry.qos = 1;
        }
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
        let resends =
            self.in_flight.range_mut(self.range_to_check()).filter(|entry| entry.step == HandshakeStep::ResendPublish);
        resends.filter_map(|entry| entry.message.as_mut()).chain(self.waiting.next_messages())
    }

    /// The span to read from the disk, if the next waiting message is in one.
    pub(super) fn span_to_read(&self) -> Option<Span> {
        match self.waiting.entries().front()? {
            WaitingEntry::Span(span) => Some(*span),
            WaitingEntry::Message(_) => None,
        }
    }

    /// Takes the result of reading [`SessionQueue::span_to_read`]. Returns how many of its messages are missing.
    pub(super) fn expand(&mut self, span: Span, rows: Vec<SpanRow>) -> usize {
        self.waiting.expand(span, rows)
    }

    /// The ids to read from the disk, if the next message is not in memory.
    pub(super) fn ids_to_read(&mut self) -> Vec<i64> {
        let mut bytes = 0;
        let uncached = self.upcoming().take_while(|message| {
            let fits = bytes < MAX_READ_BYTES;
            bytes += message.size();
            fits && message.cached.is_none()
        });
        uncached.filter_map(|message| message.row_id()).collect()
    }

    /// Takes the result of reading [`SessionQueue::ids_to_read`], with `None` for unreadable messages. Returns how many
    /// of those were dropped.
    pub(super) fn cache(&mut self, read: &FastHashMap<i64, Option<Arc<ApplicationMessage>>>) -> usize {
        let result = |message: &QueuedMessage| read.get(&message.row_id()?);
        for message in self.upcoming().take(read.len()) {
            if let Some(contents) = result(message) {
                message.cached.clone_from(contents);
            }
        }
        let is_unreadable = |message: &QueuedMessage| matches!(result(message), Some(None));
        let resends = self.in_flight.iter_mut().filter_map(|entry| entry.message.take_if(|next| is_unreadable(next)));
        let mut dropped = resends.count();
        self.skip_impossible_resends();
        // An unreadable message further back is dropped when it reaches the front.
        dropped += self.waiting.drop_while(|_, oldest| oldest.as_message().is_some_and(is_unreadable));
        self.has_progressed |= dropped > 0;
        dropped
    }

    fn next_packet_id(&self) -> u16 {
        self.last_packet_id % MAX_SESSION_PACKET_ID + 1
    }

    #[inline]
    fn can_send_new(&self, window: SendWindow) -> bool {
        // Ids are assigned in a cycle, so only the oldest one can be in the way.
        let is_id_free = self.in_flight.front().is_none_or(|oldest| oldest.packet_id != self.next_packet_id());
        let has_capacity = window.quota > 0 && self.in_flight.len() < window.max_in_flight && is_id_free;
        let is_qos_0 = match (self.retained.front(), self.waiting.entries().front()) {
            (Some(next), _) => next.options.qos == 0,
            _ if window.awaits_retained => return false,
            (None, Some(next)) => next.as_message().is_some_and(|next| next.options.qos == 0),
            (None, None) => match self.tail.entries().front() {
                Some(next) => next.message.options.qos == 0,
                None => return false,
            },
        };
        is_qos_0 || has_capacity
    }

    /// Removes the next new message, unless it must first be read from the disk. Also returns its id if it is pending.
    fn pop_cached(&mut self) -> Option<(Arc<ApplicationMessage>, QueuedMessage, Option<i64>)> {
        if let Some(queued) = self.retained.pop_front() {
            return Some((queued.cached.clone()?, queued, None));
        }
        if self.waiting.entries().is_empty() {
            let entry = self.tail.pop()?;
            let pending_id = entry.pending_id();
            if let Some(id) = pending_id.or(entry.message.row_id()) {
                self.waiting.skip_through(id);
            }
            return Some((entry.message.cached.clone()?, entry.message, pending_id));
        }
        let message = self.waiting.entries().front()?.as_message()?.cached.clone()?;
        let WaitingEntry::Message(queued) = self.waiting.pop()? else { return None };
        Some((message, queued, None))
    }

    /// Whether [`SessionQueue::send`] would make progress, after reading from the disk if necessary.
    pub(super) fn can_send(&self, window: SendWindow) -> bool {
        let mut must_resend = false;
        for entry in self.in_flight.range(self.range_to_check()) {
            if entry.step == HandshakeStep::SendRelease {
                return true;
            }
            must_resend |= entry.step == HandshakeStep::ResendPublish;
        }
        if must_resend { window.quota > 0 } else { self.can_send_new(window) }
    }

    /// Appends the next packets to `events`. `admit` decides whether a message that was never sent is still wanted.
    /// Without `may_resend`, messages are not kept for a later connection. Returns how many waiting messages of the
    /// gateway were dropped at their deadline.
    pub(super) fn send(
        &mut self,
        mut window: SendWindow,
        may_resend: bool,
        now_ms: i64,
        mut admit: impl FnMut(&ApplicationMessage) -> bool,
        events: &mut Vec<SessionEvent>,
    ) -> usize {
        let delivery = |message: Arc<ApplicationMessage>, options: &DeliveryOptions, packet_id, is_duplicate| {
            let (options, expiry_seconds) = (options.clone(), message.remaining_seconds(now_ms));
            SessionEvent::Delivery(MessageDelivery { message, options, packet_id, is_duplicate, expiry_seconds })
        };
        let (mut bytes, mut is_blocked) = (0, false);
        let mut has_overdue_resends = false;
        for entry in self.in_flight.range_mut(self.range_to_check()) {
            match (entry.step, &mut entry.message) {
                (HandshakeStep::SendRelease, _) => {
                    entry.step = HandshakeStep::AwaitComplete;
                    events.push(SessionEvent::Release(entry.packet_id));
                }
                (HandshakeStep::ResendPublish, Some(queued)) if queued.is_overdue() => has_overdue_resends = true,
                (HandshakeStep::ResendPublish, Some(queued)) => {
                    is_blocked |= window.quota == 0 || bytes >= MAX_SEND_BYTES || queued.cached.is_none();
                    let Some(message) = queued.cached.clone().filter(|_| !is_blocked) else { continue };
                    (entry.step, entry.uses_quota) = (HandshakeStep::AwaitPublishAck, true);
                    entry.receipt = queued.receipt();
                    (window.quota, bytes) = (window.quota - 1, bytes + queued.size());
                    events.push(delivery(message, &queued.options, entry.packet_id, true));
                    queued.uncache();
                }
                _ => {}
            }
        }
        if has_overdue_resends {
            self.cancel_resends(QueuedMessage::is_overdue);
        }
        self.all_await_client = self.in_flight.range(self.range_to_check()).all(InFlightMessage::awaits_client);
        let mut overdue_count = 0;
        events.reserve(self.waiting_count().min(window.quota).min(window.max_in_flight));
        while !is_blocked && bytes < MAX_SEND_BYTES && self.can_send_new(window) {
            let Some((message, mut queued, pending_id)) = self.pop_cached() else { break };
            self.has_progressed |= queued.stored.is_some();
            bytes += queued.size();
            if !admit(&message) {
                continue;
            }
            let mut may_resend = may_resend;
            if let Some(ticket) = &queued.options.ticket {
                if ticket.is_expired() {
                    overdue_count += 1;
                    continue;
                }
                ticket.record_sending();
                may_resend &= !ticket.at_most_once;
            }
            let (qos, packet_id) = (queued.options.qos, self.next_packet_id());
            events.push(delivery(message, &queued.options, packet_id, false));
            let receipt = queued.receipt();
            if qos > 0 {
                queued.uncache();
                let (message, step) = (may_resend.then_some(queued), HandshakeStep::AwaitPublishAck);
                if pending_id.is_some() && self.in_flight.len() == self.in_flight.capacity() {
                    self.grow_in_flight(window);
                }
                self.in_flight.push_back(InFlightMessage {
                    packet_id,
                    qos,
                    message,
                    pending_id,
                    step,
                    uses_quota: true,
                    receipt,
                });
                window.quota -= 1;
                self.last_packet_id = packet_id;
                self.has_progressed |= qos == 2;
            } else if let Some(receipt) = receipt {
                receipt.confirm();
            }
        }
        self.settle_tail(true);
        // A burst must not leave each idle session with large buffers.
        self.waiting.shrink();
        if self.retained.is_empty() {
            self.retained.shrink_to_fit();
        }
        overdue_count
    }

    /// Makes space for one message and the rest of its burst in one step. Doubling would reach the same capacity.
    fn grow_in_flight(&mut self, window: SendWindow) {
        let burst = self.tail.entries().iter().take_while(|entry| entry.pending_id().is_some());
        let free_slots = window.quota.min(window.max_in_flight - self.in_flight.len());
        let needed = self.in_flight.len() + 1 + burst.take(free_slots - 1).count();
        self.in_flight.reserve_exact(needed.next_power_of_two() - self.in_flight.len());
    }

    /// Applies a PUBACK, PUBREC or PUBCOMP.
    pub(super) fn acknowledge(
        &mut self,
        PacketAck { kind, packet_id, is_error }: PacketAck,
    ) -> Result<AckEffect, Reason> {
        let Some(index) = self.in_flight.iter().position(|entry| entry.packet_id == packet_id) else {
            return Ok(AckEffect::Unknown);
        };
        let entry = &mut self.in_flight[index];
        let mut effect = AckEffect::Applied;
        self.has_progressed |= entry.outlasts_restart();
        let is_released = matches!(entry.step, HandshakeStep::SendRelease | HandshakeStep::AwaitComplete);
        match (kind, entry.qos) {
            (AckType::PubRec, 2) if !is_error => {
                (entry.message, entry.step) = (None, HandshakeStep::SendRelease);
                self.all_await_client = false;
            }
            (AckType::PubAck, 1) | (AckType::PubRec, 2) => {
                if let Some(receipt) = entry.receipt.take().filter(|_| !is_error) {
                    receipt.confirm();
                }
                if let Some(id) = entry.pending_id
                    && let Some(message) = entry.message.take().and_then(|queued| queued.cached)
                {
                    effect = AckEffect::ConfirmedPending(id, message);
                }
                self.in_flight.remove(index);
            }
            (AckType::PubComp, 2) if is_released => {
                self.in_flight.remove(index);
            }
            (AckType::PubAck, 2) if self.has_lost_packet_ids => return Ok(AckEffect::Unknown),
            (_, qos) => {
                let text = format_args!("unexpected {kind:?} packet for the QoS {qos} message {packet_id}");
                return Err(Reason::protocol_error(text));
            }
        }
        if self.in_flight.is_empty() && self.waiting_count() == 0 {
            self.in_flight.shrink_to(IDLE_IN_FLIGHT_CAPACITY);
        }
        Ok(effect)
    }
}

#[cfg(test)]
mod tests;
