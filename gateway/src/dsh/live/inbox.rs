//! What waits for one client, in the order in which it gets it. For a client that is too slow, it notes where to read on in the log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::task::AtomicWaker;

use super::latest::Cursor;
use super::tree::Tree;
use crate::dsh::log::{Publication, Qos};

/// Packets that wait for a client, and their bytes.
const PACKETS: usize = 4_096;
const BYTES: usize = 1 << 20;

/// What waits for a client.
#[derive(Default)]
pub struct Inbox {
    queue: Mutex<Queue>,
    filled: AtomicWaker,
}

#[derive(Default)]
struct Queue {
    items: VecDeque<Item>,
    packets: usize,
    bytes: usize,
    /// Subscriptions that were made so far.
    subscriptions: u64,
    /// A stream is gone to which the client has subscribed.
    has_lost_stream: bool,
}

/// A part of what waits.
pub enum Item {
    /// A message as it is sent.
    Packet(Bytes),
    /// The latest values of topics that the client has subscribed to.
    Latest(LatestValues),
    /// Messages that are read from the log.
    Missed(Missed),
}

/// Latest values that a client is to get.
pub struct LatestValues {
    /// The name of the stream.
    pub stream: Arc<str>,
    /// Below the stream. A value that several find is sent once.
    pub(super) filters: Vec<Box<str>>,
    /// The change of the stream that was the last one before; the client gets later ones as they come.
    pub(super) until: u64,
    /// How far the client has got: this filter, from this cursor on.
    pub(super) filter: usize,
    pub(super) cursor: Option<Cursor>,
    /// The filters before that one, and the topics of wildcard publications that they have found.
    pub(super) done: Tree<()>,
    pub(super) expanded: BTreeSet<String>,
}

impl LatestValues {
    /// Those of the subscriptions that ask for them.
    pub fn filters(&self) -> impl Iterator<Item = &str> {
        self.filters.iter().map(|filter| &**filter)
    }
}

/// Stream, origin, and number.
pub type Partition = (Arc<str>, Arc<str>, u32);

/// Messages that found no room.
pub struct Missed {
    /// Where they are: the first offset, and the last.
    pub ranges: BTreeMap<Partition, (u64, u64)>,
    /// Subscriptions that there were at the time.
    pub subscriptions: u64,
}

/// Whether a client that is too slow may go without this message.
pub fn may_be_dropped(publication: &Publication) -> bool {
    publication.qos == Qos::BestEffort && !publication.retained && publication.payload.is_some()
}

impl Inbox {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a message; false if it is dropped.
    pub(super) fn take(&self, stream: &Arc<str>, publication: &Publication, packet: &Bytes) -> bool {
        let mut queue = self.queue();
        let was_empty = queue.items.is_empty();
        // A client that has fallen behind makes some room first, so that the log is not read for single messages.
        let part = if matches!(queue.items.back(), Some(Item::Missed(_))) { 2 } else { 1 };
        let fits = queue.packets < PACKETS / part && queue.bytes + packet.len() <= BYTES / part;
        if fits || queue.packets == 0 {
            queue.packets += 1;
            queue.bytes += packet.len();
            queue.items.push_back(Item::Packet(packet.clone()));
        } else if may_be_dropped(publication) {
            return false;
        } else {
            let place = &publication.place;
            let partition = (stream.clone(), place.origin.clone(), place.partition);
            if !matches!(queue.items.back(), Some(Item::Missed(_))) {
                let subscriptions = queue.subscriptions;
                queue.items.push_back(Item::Missed(Missed { ranges: BTreeMap::new(), subscriptions }));
            }
            if let Some(Item::Missed(missed)) = queue.items.back_mut() {
                missed.ranges.entry(partition).or_insert((place.offset, place.offset)).1 = place.offset;
            }
        }
        drop(queue);
        if was_empty {
            self.filled.wake();
        }
        true
    }

    /// Takes note of a subscription, whose latest values are those until a change. Returns its number.
    pub(super) fn subscribed(&self, stream: &Arc<str>, filter: &str, until: u64) -> u64 {
        let mut queue = self.queue();
        queue.subscriptions += 1;
        match queue.items.back_mut() {
            // Nothing came between, so they belong together.
            Some(Item::Latest(latest)) if latest.stream == *stream => {
                latest.filters.push(filter.into());
                latest.until = until;
            }
            _ => {
                let filters = vec![filter.into()];
                queue.items.push_back(Item::Latest(LatestValues {
                    stream: stream.clone(),
                    filters,
                    until,
                    filter: 0,
                    cursor: None,
                    done: Tree::default(),
                    expanded: BTreeSet::new(),
                }));
            }
        }
        self.filled.wake();
        queue.subscriptions
    }

    /// Takes note that a stream was deleted.
    pub(super) fn lose_stream(&self) {
        self.queue().has_lost_stream = true;
        self.filled.wake();
    }

    /// Whether a stream was deleted since the last call.
    pub fn take_lost_stream(&self) -> bool {
        std::mem::take(&mut self.queue().has_lost_stream)
    }

    /// Ready once something waits, or a stream was deleted. For one task.
    pub fn poll_filled(&self, context: &Context<'_>) -> Poll<()> {
        self.filled.register(context.waker());
        let queue = self.queue();
        if queue.items.is_empty() && !queue.has_lost_stream { Poll::Pending } else { Poll::Ready(()) }
    }

    /// The next packets, up to so many bytes and one more, and what follows them if that is no packet.
    pub fn next(&self, bytes: usize, packets: &mut Vec<Bytes>) -> Option<Item> {
        let (mut queue, mut taken) = (self.queue(), 0);
        while taken < bytes {
            match queue.items.pop_front()? {
                Item::Packet(packet) => {
                    queue.packets -= 1;
                    queue.bytes -= packet.len();
                    taken += packet.len();
                    packets.push(packet);
                }
                other => return Some(other),
            }
        }
        None
    }

    /// Messages that have not been taken: for sure, and at least one for each partition that was to be read from the log.
    pub fn waiting(&self) -> usize {
        let missed = |item: &Item| if let Item::Missed(missed) = item { missed.ranges.len() } else { 0 };
        let queue = self.queue();
        queue.packets + queue.items.iter().map(missed).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::dsh::log::Place;

    fn take(inbox: &Inbox, partition: u32, offset: u64, qos: Qos) -> bool {
        let place = Place { origin: "dsh".into(), partition, offset };
        let publication =
            Publication { key: "a".into(), payload: Some(Bytes::new()), retained: false, qos, place, time_ms: 0 };
        inbox.take(&"s".into(), &publication, &Bytes::from(offset.to_string()))
    }

    #[test]
    fn what_finds_no_room_is_dropped_or_read_later_and_order_stays() {
        let inbox = Inbox::default();
        let packets = PACKETS as u64;
        assert!((0..packets).all(|offset| take(&inbox, 1, offset, Qos::BestEffort)));
        assert!(!take(&inbox, 1, packets, Qos::BestEffort));
        assert!(take(&inbox, 1, packets + 1, Qos::Reliable));
        assert!(take(&inbox, 2, 7, Qos::Reliable));
        assert!(take(&inbox, 1, packets + 5, Qos::Reliable));
        assert_eq!(inbox.waiting(), PACKETS + 2);

        let mut taken = Vec::new();
        assert!(inbox.next(1, &mut taken).is_none());
        assert_eq!(taken, [Bytes::from_static(b"0")]);
        assert!(take(&inbox, 1, packets + 6, Qos::Reliable), "with so little room, it goes to the log as well");
        taken.clear();
        let Some(Item::Missed(missed)) = inbox.next(usize::MAX, &mut taken) else { panic!("it is missing") };
        assert_eq!(taken.len(), PACKETS - 1);
        let ranges: Vec<_> = missed.ranges.iter().map(|((_, _, partition), range)| (*partition, *range)).collect();
        assert_eq!(ranges, [(1, (packets + 1, packets + 6)), (2, (7, 7))]);
        assert!(take(&inbox, 1, packets + 7, Qos::BestEffort), "the client is quick again");
        assert!(inbox.next(usize::MAX, &mut taken).is_none());
        assert_eq!(taken.last(), Some(&Bytes::from((packets + 7).to_string())));
    }
}
