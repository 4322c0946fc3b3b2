//! A client's subscriptions and the delivery of matching messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;

use crate::base::telemetry::messages_dropped;
use crate::dsh::live::{Inbox, Item, Key, Missed, Tree, may_be_dropped, most_bytes, reached};
use crate::dsh::log::{Mark, Place, Record};
use crate::dsh::streams::{Stream, Streams};
use crate::store::StoreError;

/// Per-client limits on subscriptions and on the memory of their filters. The memory suffices for the maximum number of
/// five-level filters.
const SUBSCRIPTIONS: usize = 10_000;
const FILTER_BYTES: usize = 32 << 20;
/// Packets are returned in batches of about this size.
const BYTES: usize = 64 << 10;
/// Records read from the log per replay step.
const RECORDS: usize = 64;

pub(super) struct Deliveries {
    streams: Arc<Streams>,
    inbox: Arc<Inbox>,
    /// By stream and filter.
    subscriptions: BTreeMap<(Arc<str>, Box<str>), Subscription>,
    /// Estimated memory of the subscribed filters.
    filter_bytes: usize,
    /// Estimated memory of the filters whose latest values are pending in the inbox. A repeated subscription counts
    /// again.
    unanswered_bytes: usize,
    /// An inbox item that expands to several packets and is only partly sent.
    begun: Option<Item>,
}

struct Subscription {
    stream: Arc<Stream>,
    number: u64,
}

impl Deliveries {
    pub(super) fn new(streams: Arc<Streams>) -> Self {
        let (inbox, subscriptions) = (Arc::default(), BTreeMap::new());
        Self { streams, inbox, subscriptions, filter_bytes: 0, unanswered_bytes: 0, begun: None }
    }

    /// Subscribes to `filter`, which is relative to the stream.
    pub(super) fn subscribe(&mut self, stream: Arc<Stream>, filter: &str) -> Result<(), String> {
        let (key, bytes) = ((stream.name.clone(), filter.into()), most_bytes(filter));
        if !self.subscriptions.contains_key(&key) {
            if self.subscriptions.len() >= SUBSCRIPTIONS {
                return Err(format!("a client can have at most {SUBSCRIPTIONS} subscriptions"));
            }
            if self.filter_bytes + bytes > FILTER_BYTES {
                return Err("the client's filters have too many levels in all; use fewer, with wildcards".to_owned());
            }
            self.filter_bytes += bytes;
        }
        self.unanswered_bytes += bytes;
        let number = stream.live.subscribe(filter, &self.inbox);
        self.subscriptions.entry(key).or_insert(Subscription { stream, number });
        Ok(())
    }

    /// Whether the client must receive its pending latest values before it may subscribe again.
    pub(super) fn is_held_up(&self) -> bool {
        self.unanswered_bytes > FILTER_BYTES
    }

    pub(super) fn unsubscribe(&mut self, stream: &str, filter: &str) {
        if let Some(subscription) = self.subscriptions.remove(&(stream.into(), filter.into())) {
            subscription.stream.live.unsubscribe(filter, &self.inbox);
            self.filter_bytes -= most_bytes(filter);
        }
    }

    /// Ready when there is something to send.
    pub(super) fn poll_filled(&self, context: &Context<'_>) -> Poll<()> {
        if self.begun.is_some() { Poll::Ready(()) } else { self.inbox.poll_filled(context) }
    }

    /// Whether a subscribed stream was deleted since the last call.
    pub(super) fn take_lost_stream(&self) -> bool {
        self.inbox.take_lost_stream()
    }

    /// Returns the next batch of encoded packets.
    pub(super) async fn take(&mut self) -> Result<Vec<Bytes>, StoreError> {
        let mut packets = Vec::new();
        loop {
            self.begun = match self.begun.take() {
                None => match self.inbox.next(BYTES, &mut packets) {
                    None => return Ok(packets),
                    Some(Item::Latest(latest)) => {
                        self.unanswered_bytes -= latest.filters().map(most_bytes).sum::<usize>();
                        Some(Item::Latest(latest))
                    }
                    begun => begun,
                },
                Some(Item::Latest(mut latest)) => {
                    let more = self
                        .streams
                        .get(&latest.stream)
                        .is_some_and(|stream| stream.live.next_latest(&mut latest, &mut packets));
                    more.then_some(Item::Latest(latest))
                }
                Some(Item::Missed(mut missed)) => {
                    // Boxed, so that this rare path does not enlarge the future of every call.
                    Box::pin(self.read(&mut missed, &mut packets)).await?;
                    (!missed.ranges.is_empty()).then_some(Item::Missed(missed))
                }
                Some(Item::Packet(packet)) => {
                    packets.push(packet);
                    None
                }
            };
            if packets.iter().map(Bytes::len).sum::<usize>() >= BYTES {
                return Ok(packets);
            }
        }
    }

    /// Replays some of the missed messages from the log.
    async fn read(&self, missed: &mut Missed, packets: &mut Vec<Bytes>) -> Result<(), StoreError> {
        let Some((name, _, partition)) = missed.ranges.keys().next().cloned() else { return Ok(()) };
        let Some(stream) = self.streams.get(&name) else {
            missed.ranges.pop_first();
            return Ok(());
        };
        let records = take_missed(missed, &stream, partition).await?;
        let mut filters = Tree::default();
        // Skip later subscriptions, which got the latest values instead.
        for ((stream, filter), subscription) in &self.subscriptions {
            if *stream == name && subscription.number <= missed.subscriptions {
                *filters.place(filter) = Some(());
            }
        }
        for publication in records.iter().filter_map(|record| record.publication().ok()) {
            if !may_be_dropped(&publication) {
                let Ok(key) = Key::parse(&publication.key) else { continue };
                let mut topics = BTreeSet::new();
                reached(&filters, &key, &mut |topic, ()| topics.extend([topic.to_vec()]));
                packets.extend(topics.iter().map(|topic| stream.live.packet(topic, &publication)));
            }
        }
        Ok(())
    }

    /// Counts the pending messages as dropped, when the client is disconnected for not reading.
    pub(super) fn give_up(&self) {
        messages_dropped("stalled_client").increment(self.inbox.waiting() as u64);
    }
}

/// Reads the next missed records with this partition number. Origins are merged in arrival order, since several may
/// write to one topic.
async fn take_missed(missed: &mut Missed, stream: &Stream, partition: u32) -> Result<Vec<Record>, StoreError> {
    let mut records = Vec::new();
    // Past this mark, at least one origin still has unread records.
    let mut end = Mark(u64::MAX);
    let ranges = missed.ranges.iter_mut().filter(|((name, _, number), _)| *name == stream.name && *number == partition);
    for ((_, origin, _), (first, last)) in ranges {
        let mut found = stream.read(&Place { origin: origin.clone(), partition, offset: *first }, RECORDS).await?;
        found.retain(|record| record.place.offset <= *last);
        match found.last() {
            Some(record) if record.place.offset < *last => end = end.min(record.mark),
            Some(_) => {}
            // Retention has deleted the records.
            None => *first = *last + 1,
        }
        records.append(&mut found);
    }
    records.retain(|record| record.mark <= end);
    records.sort_unstable_by_key(|record| record.mark);
    for Record { place, .. } in &records {
        let of = (stream.name.clone(), place.origin.clone(), partition);
        missed.ranges.entry(of).and_modify(|(first, _)| *first = place.offset + 1);
    }
    missed.ranges.retain(|_, (first, last)| first <= last);
    Ok(records)
}

impl Drop for Deliveries {
    fn drop(&mut self) {
        for ((_, filter), subscription) in &self.subscriptions {
            subscription.stream.live.unsubscribe(filter, &self.inbox);
        }
    }
}
