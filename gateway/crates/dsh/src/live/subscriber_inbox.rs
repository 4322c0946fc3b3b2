//! A subscriber's outgoing queue. When the queue is full, it records offset ranges to replay from the log instead of
//! packets.
//!
//! The queue is therefore bounded, and no QoS 1 message is lost. QoS 0 messages that are not retained are dropped
//! first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use tidegate_server::mqtt::topics::TopicTree;

use super::latest_values::ScanCursor;
use crate::log::{Qos, StreamPublication};

/// Limits on the number and total size of queued packets.
const MAX_PACKETS: usize = 4_096;
const MAX_BYTES: usize = 1 << 20;

/// The ordered queue of everything still to be sent to one client.
#[derive(Default)]
pub(crate) struct SubscriberInbox {
    queue: Mutex<InboxQueue>,
    waker: AtomicWaker,
}

#[derive(Default)]
struct InboxQueue {
    items: VecDeque<InboxItem>,
    packet_count: usize,
    bytes: usize,
    /// The number of subscriptions made so far.
    subscription_count: u64,
    /// Set when a stream that the client subscribes to is deleted.
    stream_deleted: bool,
}

/// An entry in the queue.
pub(crate) enum InboxItem {
    /// An encoded PUBLISH packet.
    Packet(Bytes),
    /// The latest values for new subscriptions.
    Latest(PendingLatestValues),
    /// Messages to replay from the log.
    Missed(MissedRanges),
}

/// The state of sending latest values for one or more new subscriptions.
pub(crate) struct PendingLatestValues {
    /// The name of the stream.
    pub(crate) stream: Arc<str>,
    /// Filters relative to the stream. A value that matches several of them is sent once.
    pub(super) filters: Vec<Box<str>>,
    /// The stream's change number when the client subscribed. Later changes are delivered live.
    pub(super) until: u64,
    /// Progress so far: the index of the current filter and the cursor within its scan.
    pub(super) filter_index: usize,
    pub(super) cursor: Option<ScanCursor>,
    /// For deduplication: the filters already scanned, and the topics already sent for wildcard publications.
    pub(super) finished_filters: TopicTree<()>,
    pub(super) expanded: BTreeSet<String>,
}

impl PendingLatestValues {
    /// Returns the filters of the new subscriptions.
    pub(crate) fn filters(&self) -> impl Iterator<Item = &str> {
        self.filters.iter().map(|filter| &**filter)
    }
}

/// Stream name, origin and partition number.
pub(crate) type PartitionKey = (Arc<str>, Arc<str>, u32);

/// Messages that did not fit into the queue and must be replayed from the log.
pub(crate) struct MissedRanges {
    /// The first and last missed offset in each partition.
    pub(crate) ranges: BTreeMap<PartitionKey, (u64, u64)>,
    /// The client's subscription count at the time. Later subscriptions do not get these messages.
    pub(crate) subscription_count: u64,
}

/// Whether this message may be dropped for a slow client.
pub(crate) fn may_be_dropped(publication: &StreamPublication) -> bool {
    publication.qos == Qos::BestEffort && !publication.retained && publication.payload.is_some()
}

impl SubscriberInbox {
    fn queue(&self) -> MutexGuard<'_, InboxQueue> {
        self.queue.lock()
    }

    /// Queues a message. Returns `false` if it is dropped.
    pub(super) fn push(&self, stream: &Arc<str>, publication: &StreamPublication, packet: &Bytes) -> bool {
        let mut queue = self.queue();
        let was_empty = queue.items.is_empty();
        // After an overflow, wait until the queue is half empty, so that we do not read the log for single messages.
        let divisor = if matches!(queue.items.back(), Some(InboxItem::Missed(_))) { 2 } else { 1 };
        let fits = queue.packet_count < MAX_PACKETS / divisor && queue.bytes + packet.len() <= MAX_BYTES / divisor;
        if fits || queue.packet_count == 0 {
            queue.packet_count += 1;
            queue.bytes += packet.len();
            queue.items.push_back(InboxItem::Packet(packet.clone()));
        } else if may_be_dropped(publication) {
            return false;
        } else {
            let location = &publication.location;
            let partition = (stream.clone(), location.origin.clone(), location.partition);
            if !matches!(queue.items.back(), Some(InboxItem::Missed(_))) {
                let subscription_count = queue.subscription_count;
                queue.items.push_back(InboxItem::Missed(MissedRanges { ranges: BTreeMap::new(), subscription_count }));
            }
            if let Some(InboxItem::Missed(missed)) = queue.items.back_mut() {
                missed.ranges.entry(partition).or_insert((location.offset, location.offset)).1 = location.offset;
            }
        }
        drop(queue);
        if was_empty {
            self.waker.wake();
        }
        true
    }

    /// Queues the latest values for a new subscription, up to change number `until`. Returns the subscription's
    /// sequence number.
    pub(super) fn push_subscription(&self, stream: &Arc<str>, filter: &str, until: u64) -> u64 {
        let mut queue = self.queue();
        queue.subscription_count += 1;
        match queue.items.back_mut() {
            // Nothing was queued since the previous subscription, so merge the two.
            Some(InboxItem::Latest(latest)) if latest.stream == *stream => {
                latest.filters.push(filter.into());
                latest.until = until;
            }
            _ => {
                let filters = vec![filter.into()];
                queue.items.push_back(InboxItem::Latest(PendingLatestValues {
                    stream: stream.clone(),
                    filters,
                    until,
                    filter_index: 0,
                    cursor: None,
                    finished_filters: TopicTree::default(),
                    expanded: BTreeSet::new(),
                }));
            }
        }
        self.waker.wake();
        queue.subscription_count
    }

    /// Signals that a subscribed stream was deleted.
    pub(super) fn notify_stream_deleted(&self) {
        self.queue().stream_deleted = true;
        self.waker.wake();
    }

    /// Whether a subscribed stream was deleted since the last call.
    pub(crate) fn take_stream_deleted(&self) -> bool {
        std::mem::take(&mut self.queue().stream_deleted)
    }

    /// Ready when the queue is non-empty or a stream was deleted. Only one task may poll this.
    pub(crate) fn poll_ready(&self, context: &Context<'_>) -> Poll<()> {
        self.waker.register(context.waker());
        let queue = self.queue();
        if queue.items.is_empty() && !queue.stream_deleted { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Moves packets into `packets` until they reach `max_bytes`. Stops at the first item that is not a packet and
    /// returns it.
    pub(crate) fn pop_batch(&self, max_bytes: usize, packets: &mut Vec<Bytes>) -> Option<InboxItem> {
        let (mut queue, mut taken_bytes) = (self.queue(), 0);
        while taken_bytes < max_bytes {
            match queue.items.pop_front()? {
                InboxItem::Packet(packet) => {
                    queue.packet_count -= 1;
                    queue.bytes -= packet.len();
                    taken_bytes += packet.len();
                    packets.push(packet);
                }
                other => return Some(other),
            }
        }
        None
    }

    /// A lower bound on the undelivered messages: the queued packets, plus one for each missed range.
    pub(crate) fn pending_count(&self) -> usize {
        let missed = |item: &InboxItem| if let InboxItem::Missed(missed) = item { missed.ranges.len() } else { 0 };
        let queue = self.queue();
        queue.packet_count + queue.items.iter().map(missed).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::log::RecordLocation;

    fn push(inbox: &SubscriberInbox, partition: u32, offset: u64, qos: Qos) -> bool {
        let location = RecordLocation { origin: "dsh".into(), partition, offset };
        let publication = StreamPublication {
            key: "a".into(),
            payload: Some(Bytes::new()),
            retained: false,
            qos,
            location,
            time_ms: 0,
        };
        inbox.push(&"s".into(), &publication, &Bytes::from(offset.to_string()))
    }

    #[test]
    fn overflow_is_dropped_or_replayed_in_order() {
        let inbox = SubscriberInbox::default();
        let packets = MAX_PACKETS as u64;
        assert!((0..packets).all(|offset| push(&inbox, 1, offset, Qos::BestEffort)));
        assert!(!push(&inbox, 1, packets, Qos::BestEffort));
        assert!(push(&inbox, 1, packets + 1, Qos::Reliable));
        assert!(push(&inbox, 2, 7, Qos::Reliable));
        assert!(push(&inbox, 1, packets + 5, Qos::Reliable));
        assert_eq!(inbox.pending_count(), MAX_PACKETS + 2);

        let mut taken = Vec::new();
        assert!(inbox.pop_batch(1, &mut taken).is_none());
        assert_eq!(taken, [Bytes::from_static(b"0")]);
        assert!(
            push(&inbox, 1, packets + 6, Qos::Reliable),
            "the queue is still over half full, so the message is replayed from the log"
        );
        taken.clear();
        let Some(InboxItem::Missed(missed)) = inbox.pop_batch(usize::MAX, &mut taken) else {
            panic!("expected missed ranges")
        };
        assert_eq!(taken.len(), MAX_PACKETS - 1);
        let ranges: Vec<_> = missed.ranges.iter().map(|((_, _, partition), range)| (*partition, *range)).collect();
        assert_eq!(ranges, [(1, (packets + 1, packets + 6)), (2, (7, 7))]);
        assert!(push(&inbox, 1, packets + 7, Qos::BestEffort), "the client has caught up");
        assert!(inbox.pop_batch(usize::MAX, &mut taken).is_none());
        assert_eq!(taken.last(), Some(&Bytes::from((packets + 7).to_string())));
    }
}
