//! A client's subscriptions and the delivery of matching messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use tidegate_engine::metrics::MESSAGES_DROPPED;
use tidegate_server::mqtt::topics::{MAX_CLIENT_FILTER_BYTES, TopicTree, estimated_bytes};
use tidegate_store::StoreError;

use crate::live::{InboxItem, MissedRanges, PublicationKey, SubscriberInbox, for_each_match, may_be_dropped};
use crate::log::{LogMark, LogRecord, RecordLocation};
use crate::streams::{Stream, StreamRegistry};

/// The limit on the subscriptions of one client.
const MAX_SUBSCRIPTIONS: usize = 10_000;
/// Packets are returned in batches of about this size.
const MAX_BATCH_BYTES: usize = 64 << 10;
/// Records read from the log per replay step.
const REPLAY_RECORDS: usize = 64;

pub(super) struct ClientSubscriptions {
    streams: Arc<StreamRegistry>,
    inbox: Arc<SubscriberInbox>,
    /// By stream and filter.
    subscriptions: BTreeMap<(Arc<str>, Box<str>), StreamSubscription>,
    /// Estimated memory of the subscribed filters.
    filter_bytes: usize,
    /// Estimated memory of the filters whose latest values are pending in the inbox. A repeated subscription counts
    /// again.
    pending_filter_bytes: usize,
    /// An inbox item that expands to several packets and is only partly sent.
    in_progress: Option<InboxItem>,
}

struct StreamSubscription {
    stream: Arc<Stream>,
    sequence_number: u64,
}

impl ClientSubscriptions {
    pub(super) fn new(streams: Arc<StreamRegistry>) -> Self {
        let (inbox, subscriptions) = (Arc::default(), BTreeMap::new());
        Self { streams, inbox, subscriptions, filter_bytes: 0, pending_filter_bytes: 0, in_progress: None }
    }

    /// Subscribes to `filter`, which is relative to the stream.
    pub(super) fn subscribe(&mut self, stream: Arc<Stream>, filter: &str) -> Result<(), String> {
        let (key, bytes) = ((stream.name.clone(), filter.into()), estimated_bytes(filter));
        if !self.subscriptions.contains_key(&key) {
            if self.subscriptions.len() >= MAX_SUBSCRIPTIONS {
                return Err(format!("a client can have at most {MAX_SUBSCRIPTIONS} subscriptions"));
            }
            if self.filter_bytes + bytes > MAX_CLIENT_FILTER_BYTES {
                return Err(
                    "the client's filters have too many levels in total; use fewer filters, with wildcards".to_owned()
                );
            }
            self.filter_bytes += bytes;
        }
        self.pending_filter_bytes += bytes;
        let sequence_number = stream.live.subscribe(filter, &self.inbox);
        self.subscriptions.entry(key).or_insert(StreamSubscription { stream, sequence_number });
        Ok(())
    }

    /// Whether the client must receive its pending latest values before it may subscribe again.
    pub(super) fn is_backlogged(&self) -> bool {
        self.pending_filter_bytes > MAX_CLIENT_FILTER_BYTES
    }

    /// Returns whether the subscription existed.
    pub(super) fn unsubscribe(&mut self, stream: &str, filter: &str) -> bool {
        let Some(subscription) = self.subscriptions.remove(&(stream.into(), filter.into())) else { return false };
        subscription.stream.live.unsubscribe(filter, &self.inbox);
        self.filter_bytes -= estimated_bytes(filter);
        true
    }

    /// Ready when there is something to send.
    pub(super) fn poll_ready(&self, context: &Context<'_>) -> Poll<()> {
        if self.in_progress.is_some() { Poll::Ready(()) } else { self.inbox.poll_ready(context) }
    }

    /// Whether a subscribed stream was deleted since the last call.
    pub(super) fn take_stream_deleted(&self) -> bool {
        self.inbox.take_stream_deleted()
    }

    /// Returns the next batch of encoded packets.
    pub(super) async fn next_packets(&mut self) -> Result<Vec<Bytes>, StoreError> {
        let mut packets = Vec::new();
        loop {
            self.in_progress = match self.in_progress.take() {
                None => match self.inbox.pop_batch(MAX_BATCH_BYTES, &mut packets) {
                    None => return Ok(packets),
                    Some(InboxItem::Latest(latest)) => {
                        self.pending_filter_bytes -= latest.filters().map(estimated_bytes).sum::<usize>();
                        Some(InboxItem::Latest(latest))
                    }
                    in_progress => in_progress,
                },
                Some(InboxItem::Latest(mut latest)) => {
                    let has_more = self
                        .streams
                        .get(&latest.stream)
                        .is_some_and(|stream| stream.live.next_latest(&mut latest, &mut packets));
                    has_more.then_some(InboxItem::Latest(latest))
                }
                Some(InboxItem::Missed(mut missed)) => {
                    // Boxed, so that this rare path does not enlarge the future of every call.
                    Box::pin(self.replay_missed(&mut missed, &mut packets)).await?;
                    (!missed.ranges.is_empty()).then_some(InboxItem::Missed(missed))
                }
                Some(InboxItem::Packet(packet)) => {
                    packets.push(packet);
                    None
                }
            };
            if packets.iter().map(Bytes::len).sum::<usize>() >= MAX_BATCH_BYTES {
                return Ok(packets);
            }
        }
    }

    /// Replays some of the missed messages from the log.
    async fn replay_missed(&self, missed: &mut MissedRanges, packets: &mut Vec<Bytes>) -> Result<(), StoreError> {
        let Some((name, _, partition)) = missed.ranges.keys().next().cloned() else { return Ok(()) };
        let Some(stream) = self.streams.get(&name) else {
            missed.ranges.pop_first();
            return Ok(());
        };
        let records = take_missed(missed, &stream, partition).await?;
        let mut filters = TopicTree::default();
        // Skip later subscriptions, which got the latest values instead.
        for ((stream, filter), subscription) in &self.subscriptions {
            if *stream == name && subscription.sequence_number <= missed.subscription_count {
                *filters.entry(filter) = Some(());
            }
        }
        for publication in records.iter().filter_map(|record| record.publication().ok()) {
            if !may_be_dropped(&publication) {
                let Ok(key) = PublicationKey::parse(&publication.key) else { continue };
                let mut topics = BTreeSet::new();
                for_each_match(&filters, &key, &mut |topic, ()| topics.extend([topic.to_vec()]));
                packets.extend(topics.iter().map(|topic| stream.live.encode_packet(topic, &publication)));
            }
        }
        Ok(())
    }

    /// Counts the pending messages as dropped, when the client is disconnected for not reading.
    pub(super) fn count_undelivered(&self) {
        MESSAGES_DROPPED.of("stalled_client").increment(self.inbox.pending_count() as u64);
    }
}

/// Reads the next missed records with this partition number. Origins are merged in arrival order, since several may
/// write to one topic.
async fn take_missed(missed: &mut MissedRanges, stream: &Stream, partition: u32) -> Result<Vec<LogRecord>, StoreError> {
    let mut records = Vec::new();
    // Past this mark, at least one origin still has unread records.
    let mut end = LogMark(u64::MAX);
    let ranges = missed.ranges.iter_mut().filter(|((name, _, number), _)| *name == stream.name && *number == partition);
    for ((_, origin, _), (first, last)) in ranges {
        let mut origin_records =
            stream.read(&RecordLocation { origin: origin.clone(), partition, offset: *first }, REPLAY_RECORDS).await?;
        origin_records.retain(|record| record.location.offset <= *last);
        match origin_records.last() {
            Some(record) if record.location.offset < *last => end = end.min(record.mark),
            Some(_) => {}
            // Retention has deleted the records.
            None => *first = *last + 1,
        }
        records.append(&mut origin_records);
    }
    records.retain(|record| record.mark <= end);
    records.sort_unstable_by_key(|record| record.mark);
    for LogRecord { location, .. } in &records {
        let key = (stream.name.clone(), location.origin.clone(), partition);
        missed.ranges.entry(key).and_modify(|(first, _)| *first = location.offset + 1);
    }
    missed.ranges.retain(|_, (first, last)| first <= last);
    Ok(records)
}

impl Drop for ClientSubscriptions {
    fn drop(&mut self) {
        for ((_, filter), subscription) in &self.subscriptions {
            subscription.stream.live.unsubscribe(filter, &self.inbox);
        }
    }
}
