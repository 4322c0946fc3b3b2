//! The messages of a session that have not been sent yet.
//!
//! While a client keeps up, each message has an entry in memory. Otherwise its stored messages are summarized in
//! [`Span`]s of up to a thousand, and a span is read back when it reaches the front. The limits drop whole spans, so
//! they need no I/O.

use std::collections::VecDeque;
use std::sync::Arc;

use tidegate_server::mqtt::message::{ApplicationMessage, DeliveryOptions, QUEUE_ENTRY_BYTES};
use tidegate_server::mqtt::transmission::{Receipt, Ticket};

use crate::commit::released_rows::{RowSummary, SharedReleasedRows, StoredMessage};
use crate::topics::subscriptions::SessionId;

/// A stored message stays in memory only if the queue before it is shorter than this.
const MAX_CACHED_BYTES: usize = 1 << 20;
/// Limits the entries that reading a span adds.
const MAX_SPAN_MESSAGES: u32 = 1_024;
/// A span with several messages is at most this fraction of `mqtt.queue_bytes`, and of the present queue. That limits
/// how much more than necessary is dropped.
pub(super) const SPANS_PER_LIMIT: usize = 32;
const SPANS_PER_QUEUE: usize = 4;

/// A message in a queue. It is in memory, on disk, or both.
pub(crate) struct QueuedMessage {
    pub(crate) cached: Option<Arc<ApplicationMessage>>,
    pub(crate) stored: Option<Arc<StoredMessage>>,
    pub(crate) options: DeliveryOptions,
}

impl QueuedMessage {
    pub(super) fn row_id(&self) -> Option<i64> {
        self.stored.as_ref().map(|stored| stored.row.id)
    }

    /// Call this when the message is written.
    pub(super) fn receipt(&self) -> Option<Receipt> {
        let ticket = self.options.ticket.as_ref()?;
        self.options.needs_receipt.then(|| ticket.receipt())
    }

    pub(super) fn has_ticket(&self, ticket: &Arc<Ticket>) -> bool {
        self.options.ticket.as_ref().is_some_and(|own| Arc::ptr_eq(own, ticket))
    }

    /// Whether the gateway has published it, and its deadline has passed.
    pub(super) fn is_overdue(&self) -> bool {
        self.options.ticket.as_ref().is_some_and(|ticket| ticket.is_expired())
    }

    fn time_and_bytes(&self) -> (i64, usize) {
        match (&self.stored, &self.cached) {
            (Some(stored), _) => (stored.row.time_ms, stored.row.message_bytes as usize),
            (None, Some(message)) => (message.time_ms, message.bytes()),
            (None, None) => (0, 0),
        }
    }

    /// The size with which it counts towards `mqtt.queue_bytes`.
    pub(super) fn size(&self) -> usize {
        queued_size(self.time_and_bytes().1, &self.options)
    }

    pub(super) fn disk_share(&self) -> usize {
        self.stored.as_ref().map_or(0, |stored| stored.row.disk_share() as usize)
    }

    /// Frees the memory if the message can be read from the disk.
    pub(super) fn uncache(&mut self) {
        if self.stored.is_some() {
            self.cached = None;
        }
    }
}

fn queued_size(message_bytes: usize, options: &DeliveryOptions) -> usize {
    QUEUE_ENTRY_BYTES + message_bytes + size_of_val(&*options.subscription_ids)
}

/// All rows in a range of ids that name the session as a receiver.
#[derive(Clone, Copy)]
pub(crate) struct Span {
    pub(crate) first_id: i64,
    pub(crate) last_id: i64,
    pub(crate) count: u32,
    newest_ms: i64,
    /// The sums of [`QueuedMessage::size`] and [`QueuedMessage::disk_share`].
    size: u32,
    disk_share: u32,
}

impl Span {
    fn of_row(row: &RowSummary, options: &DeliveryOptions) -> Self {
        let size = queued_size(row.message_bytes as usize, options) as u32;
        Self { first_id: row.id, last_id: row.id, count: 1, newest_ms: row.time_ms, size, disk_share: row.disk_share() }
    }
}

/// A row of a span, as the session receives it.
pub(crate) type SpanRow = (RowSummary, DeliveryOptions);

pub(super) enum WaitingEntry {
    Message(QueuedMessage),
    Span(Span),
}

impl WaitingEntry {
    pub(super) fn as_message(&self) -> Option<&QueuedMessage> {
        match self {
            Self::Message(message) => Some(message),
            Self::Span(_) => None,
        }
    }

    fn count_and_size(&self) -> (usize, usize) {
        match self {
            Self::Message(message) => (1, message.size()),
            Self::Span(span) => (span.count as usize, span.size as usize),
        }
    }

    fn newest_ms(&self) -> i64 {
        match self {
            Self::Message(message) => message.time_and_bytes().0,
            Self::Span(span) => span.newest_ms,
        }
    }

    pub(super) fn disk_share(&self) -> usize {
        match self {
            Self::Message(message) => message.disk_share(),
            Self::Span(span) => span.disk_share as usize,
        }
    }
}

pub(crate) struct WaitingMessages {
    session: SessionId,
    released: SharedReleasedRows,
    /// `mqtt.queue_bytes`, or a bridge's own limit.
    max_bytes: usize,
    has_age_limit: bool,
    entries: VecDeque<WaitingEntry>,
    count: usize,
    bytes: usize,
    /// The highest id of a stored or pending message that has left the queue.
    sent_through: i64,
}

impl WaitingMessages {
    pub(crate) fn new(session: SessionId, released: SharedReleasedRows, max_bytes: usize, sent_through: i64) -> Self {
        Self {
            session,
            released,
            max_bytes,
            has_age_limit: true,
            entries: VecDeque::new(),
            count: 0,
            bytes: 0,
            sent_through,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn sent_through(&self) -> i64 {
        self.sent_through
    }

    /// Records that a message was sent from the tail, while none was waiting here.
    pub(super) fn skip_through(&mut self, id: i64) {
        self.sent_through = id;
    }

    pub(super) fn max_bytes(&self) -> usize {
        self.max_bytes
    }

    pub(super) fn limit_only_by_size(&mut self, max_bytes: usize) {
        self.max_bytes = max_bytes;
        self.has_age_limit = false;
    }

    pub(super) fn entries(&self) -> &VecDeque<WaitingEntry> {
        &self.entries
    }

    /// The messages before the first span.
    pub(super) fn next_messages(&mut self) -> impl Iterator<Item = &mut QueuedMessage> {
        self.entries.iter_mut().map_while(|entry| match entry {
            WaitingEntry::Message(message) => Some(message),
            WaitingEntry::Span(_) => None,
        })
    }

    /// Whether the queue is so long that further stored messages must wait on disk.
    pub(super) fn has_long_backlog(&self) -> bool {
        self.bytes >= MAX_CACHED_BYTES
    }

    pub(super) fn push_message(&mut self, message: QueuedMessage) {
        self.count += 1;
        self.bytes += message.size();
        self.entries.push_back(WaitingEntry::Message(message));
    }

    /// Appends a stored message without keeping it in memory.
    pub(super) fn push_on_disk(&mut self, stored: &StoredMessage, options: &DeliveryOptions) {
        stored.hand_over(self.session);
        self.push_row(&stored.row, options);
    }

    pub(super) fn push_row(&mut self, row: &RowSummary, options: &DeliveryOptions) {
        self.push_span(Span::of_row(row, options));
    }

    fn push_span(&mut self, span: Span) {
        self.count += span.count as usize;
        self.bytes += span.size as usize;
        let max_size = (self.max_bytes / SPANS_PER_LIMIT).min(self.bytes / SPANS_PER_QUEUE);
        if let Some(WaitingEntry::Span(last)) = self.entries.back_mut()
            && last.count + span.count <= MAX_SPAN_MESSAGES
            && last.size as usize + span.size as usize <= max_size
        {
            last.last_id = span.last_id;
            last.count += span.count;
            last.newest_ms = last.newest_ms.max(span.newest_ms);
            last.size += span.size;
            last.disk_share += span.disk_share;
        } else {
            self.entries.push_back(WaitingEntry::Span(span));
        }
    }

    /// Removes the oldest entry.
    pub(super) fn pop(&mut self) -> Option<WaitingEntry> {
        let entry = self.entries.pop_front()?;
        let (count, size) = entry.count_and_size();
        self.count -= count;
        self.bytes -= size;
        match &entry {
            WaitingEntry::Message(message) => self.sent_through = message.row_id().unwrap_or(self.sent_through),
            WaitingEntry::Span(span) => {
                self.sent_through = span.last_id;
                self.released.lock().to_sweep.insert(span.first_id..=span.last_id);
            }
        }
        Some(entry)
    }

    /// Removes the message with this ticket, and returns whether it was waiting.
    pub(super) fn withdraw(&mut self, ticket: &Arc<Ticket>) -> bool {
        let has_ticket = |entry: &WaitingEntry| entry.as_message().is_some_and(|message| message.has_ticket(ticket));
        let index = self.entries.iter().position(has_ticket);
        let Some(entry) = index.and_then(|index| self.entries.remove(index)) else { return false };
        let (count, size) = entry.count_and_size();
        self.count -= count;
        self.bytes -= size;
        self.shrink();
        true
    }

    /// Frees most of the buffer after a burst.
    pub(super) fn shrink(&mut self) {
        let needed = self.entries.len().max(2);
        if self.entries.capacity() > 4 * needed {
            self.entries.shrink_to(2 * needed);
        }
    }

    /// Drops the oldest entry as long as `condition` holds for the queue and that entry. Returns the number of
    /// messages.
    pub(super) fn drop_while(&mut self, condition: impl Fn(&Self, &WaitingEntry) -> bool) -> usize {
        let count_before = self.count;
        while self.entries.front().is_some_and(|oldest| condition(self, oldest)) {
            self.pop();
        }
        self.shrink();
        count_before - self.count
    }

    /// Drops the oldest messages until the queue fits its limit or has only one entry. Returns their number.
    pub(super) fn drop_excess(&mut self) -> usize {
        if self.bytes <= self.max_bytes {
            return 0;
        }
        self.drop_while(|queue, _| queue.bytes > queue.max_bytes && queue.entries.len() > 1)
    }

    /// Drops the messages that were published before `cutoff_ms`. Returns their number. A span that also has newer
    /// messages stays until it is read.
    pub(super) fn drop_older_than(&mut self, cutoff_ms: i64) -> usize {
        self.drop_while(|queue, oldest| queue.has_age_limit && oldest.newest_ms() < cutoff_ms)
    }

    /// Moves all stored messages into spans. Of the others, only those that `keep` accepts remain. Returns how many
    /// were dropped.
    pub(super) fn compact(&mut self, mut keep: impl FnMut(&QueuedMessage) -> bool) -> usize {
        let count_before = std::mem::take(&mut self.count);
        self.bytes = 0;
        for entry in std::mem::take(&mut self.entries) {
            match entry {
                WaitingEntry::Span(span) => self.push_span(span),
                WaitingEntry::Message(QueuedMessage { stored: Some(stored), options, .. }) => {
                    self.push_on_disk(&stored, &options);
                }
                WaitingEntry::Message(message) if keep(&message) => self.push_message(message),
                WaitingEntry::Message(_) => {}
            }
        }
        count_before - self.count
    }

    /// Replaces the span at the front with its `rows`, which are in the order of their ids. Returns how many of its
    /// messages are missing.
    ///
    /// `read` is the span as it was before the rows were read. It may have grown or been dropped since.
    pub(super) fn expand(&mut self, read: Span, rows: Vec<SpanRow>) -> usize {
        let Some(WaitingEntry::Span(front)) = self.entries.front_mut() else { return 0 };
        if front.first_id != read.first_id {
            return 0;
        }
        if front.last_id == read.last_id {
            self.entries.pop_front();
        } else {
            front.first_id = read.last_id + 1;
            front.count -= read.count;
            front.size -= read.size;
            front.disk_share -= read.disk_share;
        }
        self.count -= read.count as usize;
        self.bytes -= read.size as usize;
        let missing = (read.count as usize).saturating_sub(rows.len());
        if missing > 0 {
            // A row whose list of receivers is damaged is still on the disk.
            self.released.lock().to_sweep.insert(read.first_id..=read.last_id);
        }
        for (row, options) in rows.into_iter().rev() {
            // Startup corrects times that lie in the future, but only in the span and not on disk.
            let row = RowSummary { time_ms: row.time_ms.min(read.newest_ms), ..row };
            let stored = StoredMessage::loaded(row, self.released.clone());
            let message = QueuedMessage { cached: None, stored: Some(stored), options };
            self.count += 1;
            self.bytes += message.size();
            self.entries.push_front(WaitingEntry::Message(message));
        }
        missing
    }

    pub(super) fn released(&self) -> &SharedReleasedRows {
        &self.released
    }
}

impl Drop for WaitingMessages {
    /// Releases the rows of the spans.
    fn drop(&mut self) {
        while self.pop().is_some() {}
    }
}
