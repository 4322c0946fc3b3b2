//! One connection of a consumer. It claims messages, reads their bodies and acknowledges them. When it is dropped, its
//! unacknowledged messages are reassigned to the other connections.
//!
//! The token decides whether a consumer is shared or exclusive. While a client is connected, a token for the other mode
//! is refused. Otherwise it switches the mode and keeps the cursor, so scaling a consumer out loses no messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tidegate_store::StoreError;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::BodyCache;
use super::consumer_state::{ConnectedGroup, ConsumerState, Consumers, DeliveryStats, Demand};
use super::dropped_deliveries::DroppedDeliveries;
use super::gap_messages::{Gaps, is_gap, message_id};
use super::topic::Topic;
use super::topic_entry::position;
use super::topic_log::{TopicLog, count_lost, needed_below};
use super::topic_registry::TopicRegistry;
use crate::backlog::topic_key::TopicKey;
use crate::consumer::{AckOutcome, ConsumerGroup, ConsumerKind, GroupLimits, JoinError, MemberId};
use crate::losses::{Loss, LossReason};
use crate::metrics;

/// Identifies the consumer that a client connects to.
pub struct AttachRequest {
    /// The topic to read.
    pub topic: Arc<TopicKey>,
    /// The name of the consumer.
    pub consumer: Box<str>,
    /// Exclusive or shared, according to the client's token.
    pub kind: ConsumerKind,
    /// The name of the connection. It must be unique within the consumer.
    pub member: Box<str>,
    /// Whether several messages of a source may be in flight. Only without that can a message be retried in order.
    pub is_pipelined: bool,
}

/// A connection's membership in a consumer. Dropping it returns its unacknowledged messages to the group.
pub struct ConsumerConnection {
    pub(super) topic: Arc<Topic>,
    pub(super) consumer: Box<str>,
    pub(super) member: MemberId,
    /// Whether every message that is read goes to a client. An output also reads messages that it then fails to send.
    pub(crate) sends_what_it_reads: bool,
    pub(super) unsubscribed: CancellationToken,
    pub(super) topics: TopicRegistry,
    pub(super) newest_id: watch::Receiver<u64>,
    pub(super) group_changed: watch::Receiver<()>,
    /// Replaces `newest_id` for a member of a shared consumer.
    member_waker: Option<Arc<Notify>>,
    contested: watch::Receiver<()>,
    /// Whether the client gets suspects one at a time; see `redeliveries.rs`.
    isolates_suspects: bool,
    /// When the last claim could have returned more, even if nothing else changes.
    next_claim_at: Mutex<Option<tokio::time::Instant>>,
}

impl ConsumerConnection {
    /// Joins the consumer's group. Returns `None` if the consumer does not exist.
    pub(super) fn attach(
        topic: &Arc<Topic>,
        request: &AttachRequest,
        limits: GroupLimits,
        topics: &TopicRegistry,
    ) -> Option<Result<Self, JoinError>> {
        let mut log = topic.log();
        let TopicLog { entries, consumers, .. } = &mut *log;
        let ConsumerState { cursor, gaps, replayed, connected, stats, wants_refill, bypass, .. } =
            consumers.get_mut(&request.consumer)?;
        if *wants_refill {
            topics.0.refill_requested.notify_one();
        }
        let connected = connected.get_or_insert_with(|| {
            let mut group = ConsumerGroup::new(request.kind, limits, cursor.hi);
            if !request.is_pipelined {
                group.disable_pipelining(stats.redeliveries.delayed());
            }
            for entry in needed_below(entries, cursor, bypass, cursor.hi) {
                group.offer(entry.message_ref(topic.message_origin()));
            }
            ConnectedGroup {
                group,
                resent: None,
                dropped: DroppedDeliveries::default(),
                demand: Demand::Prompt,
                deferred_since: None,
                pending_gaps: gaps.newest_first().collect(),
                pending_replayed: replayed.message_refs().collect(),
                unsubscribed: CancellationToken::new(),
                group_changed: watch::Sender::new(()),
                member_wakers: BTreeMap::new(),
                contested: watch::Sender::new(()),
                silent_since: BTreeMap::new(),
            }
        });
        let joined = if request.kind == ConsumerKind::Shared && connected.group.is_pipelined() != request.is_pipelined {
            Err(JoinError::PipeliningMismatch)
        } else {
            connected.group.join(request.kind, &request.member)
        };
        if joined.is_err() {
            connected.contested.send_replace(());
        }
        Some(joined.map(|member| {
            stats.redeliveries.start_isolation();
            connected.group_changed.send_replace(());
            let is_shared = request.kind == ConsumerKind::Shared;
            let member_waker = is_shared.then(|| connected.member_wakers.entry(member).or_default().clone());
            Self {
                topic: topic.clone(),
                consumer: request.consumer.clone(),
                member,
                sends_what_it_reads: false,
                unsubscribed: connected.unsubscribed.clone(),
                topics: topics.clone(),
                newest_id: topic.newest_id.subscribe(),
                group_changed: connected.group_changed.subscribe(),
                member_waker,
                contested: connected.contested.subscribe(),
                isolates_suspects: false,
                next_claim_at: Mutex::new(None),
            }
        }))
    }

    /// The topic that this connection reads.
    #[must_use]
    pub fn topic(&self) -> &Arc<Topic> {
        &self.topic
    }

    /// The consumer's name.
    #[must_use]
    pub fn consumer_name(&self) -> &str {
        &self.consumer
    }

    /// A token that is cancelled when the consumer is unsubscribed.
    #[must_use]
    pub fn unsubscribed(&self) -> &CancellationToken {
        &self.unsubscribed
    }

    /// Changes whenever another client is refused because of the consumer's present connections.
    #[must_use]
    pub fn contested(&self) -> watch::Receiver<()> {
        self.contested.clone()
    }

    /// Declares that the client sees delivery counts. It then gets the messages that may have crashed it one at a time.
    pub fn isolate_suspects(&mut self) {
        self.isolates_suspects = true;
    }

    /// Declares how soon the consumer needs new messages. It starts with [`Demand::Prompt`].
    pub(crate) fn set_demand(&self, demand: Demand) {
        if let Some((connected, ..)) = self.connected_state(&mut self.topic.log().consumers) {
            connected.demand = demand;
        }
    }

    /// If deferred messages were committed since the last call, returns when they may have begun to wait.
    pub(crate) fn take_deferred_since(&self) -> Option<Instant> {
        let mut log = self.topic.log();
        let (connected, ..) = self.connected_state(&mut log.consumers)?;
        connected.deferred_since.take()
    }

    /// Claims the next messages for this connection, in ascending order; see [`ConsumerGroup::claim`]. The result
    /// includes gap messages, whose ids are flagged; see [`super::message_id`].
    #[must_use]
    pub(crate) fn claim(&self, mut max_messages: usize, max_bytes: usize) -> Vec<u64> {
        let mut log = self.topic.log();
        let TopicLog { entries, consumers, delivered, .. } = &mut *log;
        let Some(consumer) = self.state(consumers) else { return Vec::new() };
        let ConsumerState { connected: Some(connected), stats, .. } = &mut *consumer else { return Vec::new() };
        while let Some(id) = stats.redeliveries.pop_due() {
            connected.group.resume(id);
            connected.group_changed.send_replace(());
        }
        let is_idle = connected.group.in_flight_count(self.member) == 0;
        let isolation_end = stats.redeliveries.isolation_end().filter(|_| self.isolates_suspects);
        if isolation_end.is_some() {
            max_messages = max_messages.min(is_idle.into());
        }
        *self.next_claim_at.lock() = stats.redeliveries.next_due().into_iter().chain(isolation_end).min();
        let claimed = consumer.read_topic(entries, self.topic.message_origin(), |group, messages| {
            group.claim(self.member, max_messages, max_bytes, |_| messages)
        });
        let (Some(mut claimed), ConsumerState { connected: Some(connected), stats, gaps, .. }) = (claimed, consumer)
        else {
            return Vec::new();
        };
        if is_idle && !claimed.is_empty() {
            connected.silent_since.insert(self.member, tokio::time::Instant::now());
        }
        let redelivered = claimed.iter().filter(|id| stats.redeliveries.contains(**id)).count() as u64;
        stats.delivered += claimed.len() as u64;
        stats.redelivered += redelivered;
        delivered.add(claimed.len() as u64, Instant::now());
        metrics::MESSAGES_DELIVERED.increment(claimed.len() as u64);
        metrics::MESSAGES_REDELIVERED.increment(redelivered);
        gaps.flag_gaps(&mut claimed);
        claimed
    }

    /// The number and total size of the consumer's unacknowledged messages, counting at most `max_messages`.
    #[must_use]
    pub(crate) fn unacknowledged(&self, max_messages: usize) -> (usize, usize) {
        let mut log = self.topic.log();
        let TopicLog { entries, consumers, .. } = &mut *log;
        let Some(ConsumerState { connected: Some(connected), bypass, .. }) = self.state(consumers) else {
            return (0, 0);
        };
        let open = connected.group.open_messages().map(|(_, len)| len);
        let unread = bypass.queued(entries, connected.group.next_id(), u64::MAX).map(|entry| entry.len);
        let replayed = connected.pending_replayed.iter().map(|message| message.len);
        let gaps = connected.pending_gaps.iter().map(|_| 0);
        let sizes = open.chain(unread).chain(replayed).chain(gaps).map(|len| len as usize);
        sizes.take(max_messages).fold((0, 0), |(count, bytes), size| (count + 1, bytes + size))
    }

    /// Whether a replay waits for this consumer's acknowledgements.
    pub(crate) fn has_replayed_messages(&self) -> bool {
        self.topic.log().consumers.get(&self.consumer).is_some_and(|consumer| !consumer.replayed.is_empty())
    }

    /// Returns the bodies of claimed messages, in order. Messages that have been deleted since are omitted and leave
    /// the window.
    pub(crate) async fn read(&self, ids: &[u64], bodies: &BodyCache) -> Result<Vec<(u64, Bytes)>, StoreError> {
        if !ids.iter().any(|id| is_gap(*id)) && !self.has_replayed_messages() {
            return self.read_from_topic(ids, bodies).await;
        }
        let mut found = Vec::new();
        let mut remaining = Vec::new();
        if let Some(consumer) = self.topic.log().consumers.get(&self.consumer) {
            let count_received = |ids| {
                let Some(ConnectedGroup { group, dropped, .. }) = &consumer.connected else { return 0 };
                // Without pipelining, the client may have rejected its message.
                dropped.count_received(ids, (self.sends_what_it_reads && group.is_pipelined()).then_some(self.member))
            };
            found = consumer.gaps.encode_all(ids, &self.topic.key.tenant, &self.consumer, count_received);
            for &id in ids.iter().filter(|id| !is_gap(**id)) {
                match consumer.replayed.frame(id) {
                    Some(replayed) => found.push(replayed),
                    None => remaining.push(id),
                }
            }
        }
        found.extend(self.read_from_topic(&remaining, bodies).await?);
        found.sort_unstable_by_key(|(id, _)| message_id(*id));
        Ok(found)
    }

    async fn read_from_topic(&self, ids: &[u64], bodies: &BodyCache) -> Result<Vec<(u64, Bytes)>, StoreError> {
        let mut found =
            if self.topic.key.non_persistent { self.read_non_persistent(ids) } else { bodies.read(ids).await? };
        if found.len() < ids.len() {
            self.add_resent(ids, &mut found);
            let deleted = ids.iter().filter(|id| found.binary_search_by_key(*id, |(id, _)| *id).is_err());
            self.remove_unreadable(deleted.copied().collect());
        }
        Ok(found)
    }

    /// Removes claimed messages whose bodies are deleted.
    fn remove_unreadable(&self, ids: Vec<u64>) {
        if self.topic.key.non_persistent {
            let lost = self.remove_in_flight(ids, |_, _, _| ());
            count_lost(lost.len() as u64);
            for id in lost {
                self.topics.record_non_persistent_loss(&self.topic.key, &self.consumer, id, LossReason::Lag);
            }
            return;
        }
        // The commit that deleted the messages counts the loss, and must not take them for acknowledged.
        if let Some((connected, ..)) = self.connected_state(&mut self.topic.log().consumers) {
            ids.iter().for_each(|id| connected.dropped.mark_unsent(*id));
        }
        self.remove_in_flight(ids, |_, _, _| ());
    }

    /// Adds the dead letter that is being sent again, whose message the topic may no longer have.
    fn add_resent(&self, ids: &[u64], found: &mut Vec<(u64, Bytes)>) {
        if let Some((ConnectedGroup { resent: Some(resent), .. }, ..)) =
            self.connected_state(&mut self.topic.log().consumers)
            && ids.contains(&resent.id)
            && let Err(index) = found.binary_search_by_key(&resent.id, |(id, _)| *id)
        {
            found.insert(index, (resent.id, resent.frame.clone()));
        }
    }

    pub(super) fn read_non_persistent(&self, ids: &[u64]) -> Vec<(u64, Bytes)> {
        let log = self.topic.log();
        ids.iter().filter_map(|id| Some((*id, log.non_persistent_bodies.get(log.position(*id)?)?.clone()))).collect()
    }

    /// Whether message `id` is in flight on this connection. False once the topic has dropped the message.
    #[must_use]
    pub fn is_in_flight(&self, id: u64) -> bool {
        let mut log = self.topic.log();
        self.connected_state(&mut log.consumers).is_some_and(|(connected, _, gaps)| {
            gaps.contains(message_id(id)) == is_gap(id) && connected.group.is_in_flight(self.member, message_id(id))
        })
    }

    /// Acknowledges message `id` in memory. Returns false if it was not in flight on this connection.
    #[cfg(test)]
    pub(crate) fn acknowledge(&self, id: u64) -> bool {
        !self.acknowledge_all(vec![id]).is_empty()
    }

    /// Acknowledges messages in memory. Returns those that were in flight on this connection.
    pub(crate) fn acknowledge_all(&self, ids: Vec<u64>) -> Vec<u64> {
        self.remove_in_flight(ids, |connected, stats, ids| {
            if let Some(resent) = connected.resent.take_if(|resent| ids.contains(&resent.id)) {
                let _ = resent.reply.send(Ok(()));
            }
            connected.record_answer(self.member, stats);
            stats.newest_acknowledged = ids.iter().map(|id| message_id(*id)).fold(stats.newest_acknowledged, u64::max);
            stats.acknowledged.add(ids.len() as u64, Instant::now());
            metrics::MESSAGES_ACKNOWLEDGED.increment(ids.len() as u64);
            stats.last_ack_ms = Some(self.topics.wall_ms());
            stats.oversized_bytes = None;
        })
    }

    /// Records that the consumer has just lost one message, which no commit drops or keeps.
    pub fn record_loss(&self, reason: LossReason) {
        let now_ms = self.topics.wall_ms();
        self.topics.losses().record(Loss::of_consumer(&self.topic.key, &self.consumer, reason, 1, now_ms..=now_ms));
    }

    /// Removes a message that has become a dead letter.
    pub(crate) fn give_up(&self, id: u64) {
        self.remove_in_flight(vec![id], |_, _, _| ());
    }

    /// If `id` is the dead letter that is being sent again, ends that attempt with `reason`, and returns true.
    pub(crate) fn refuse_resent(&self, id: u64, reason: &str) -> bool {
        let mut log = self.topic.log();
        let Some((connected, ..)) = self.connected_state(&mut log.consumers) else { return false };
        let Some(resent) = connected.resent.take_if(|resent| resent.id == id) else { return false };
        connected.group.remove(id);
        connected.group_changed.send_replace(());
        let _ = resent.reply.send(Err(reason.to_owned()));
        true
    }

    /// Counts a failed delivery, and sends the message again after `delay`.
    pub(crate) fn retry_later(&self, id: u64, delay: Duration) {
        if let Some((connected, stats, _)) = self.connected_state(&mut self.topic.log().consumers)
            && connected.group.delay(self.member, message_id(id))
        {
            stats.redeliveries.record_failure(message_id(id), tokio::time::Instant::now() + delay);
            // The other members must learn the time, because this one may leave before it.
            connected.group_changed.send_replace(());
        }
    }

    /// Gives a message that is too large for the client to another one. Returns false if none could take it.
    #[must_use]
    pub(crate) fn decline(&self, id: u64) -> bool {
        let decline = |connected: &mut ConnectedGroup, _: &mut DeliveryStats| {
            connected.group_changed.send_replace(());
            connected.group.decline(self.member, message_id(id))
        };
        self.with_group(decline).unwrap_or_default()
    }

    /// How often the clients have failed to process this message.
    pub(crate) fn failures(&self, id: u64) -> u32 {
        self.with_group(|_, stats| stats.redeliveries.attempts(message_id(id)).failures).unwrap_or_default()
    }

    /// For each of these claimed messages, this delivery and the earlier ones that count against it.
    pub(crate) fn delivery_counts(&self, ids: impl Iterator<Item = u64>) -> Vec<u32> {
        let mut log = self.topic.log();
        let redeliveries = self.connected_state(&mut log.consumers).map(|(_, stats, _)| &stats.redeliveries);
        let earlier = |id| redeliveries.map_or(0, |redeliveries| redeliveries.attempts(message_id(id)).deliveries);
        ids.map(|id| earlier(id).saturating_add(1)).collect()
    }

    /// Records that the client closed the connection because a message was too large. `bytes` is the size of the
    /// largest one.
    pub fn report_oversized(&self, bytes: u64) {
        if let Some((_, stats, _)) = self.connected_state(&mut self.topic.log().consumers) {
            stats.oversized_bytes = Some(bytes);
        }
    }

    pub(super) fn remove_in_flight(
        &self,
        mut ids: Vec<u64>,
        on_removed: impl FnOnce(&mut ConnectedGroup, &mut DeliveryStats, &[u64]),
    ) -> Vec<u64> {
        let mut log = self.topic.log();
        let Some((connected, stats, gaps)) = self.connected_state(&mut log.consumers) else { return Vec::new() };
        let mut group_changed = false;
        ids.retain(|id| {
            if is_gap(*id) {
                connected.dropped.acknowledge_gap(message_id(*id));
            } else if let Some(reason) = connected.dropped.acknowledge(self.member, *id) {
                self.topics.losses().retract(&self.topic.key, &self.consumer, reason.into(), 1);
            }
            if gaps.contains(message_id(*id)) != is_gap(*id) {
                return false;
            }
            match connected.group.acknowledge(self.member, message_id(*id)) {
                AckOutcome::Unknown => false,
                AckOutcome::Done { wake_others } => {
                    group_changed |= wake_others;
                    stats.redeliveries.remove(message_id(*id));
                    true
                }
            }
        });
        if group_changed && self.member_waker.is_none() {
            connected.group_changed.send_replace(());
        }
        if !ids.is_empty() {
            on_removed(connected, stats, &ids);
        }
        if let Some(consumer) = log.consumers.get_mut(&self.consumer).filter(|consumer| !consumer.replayed.is_empty()) {
            for id in &ids {
                consumer.replayed.remove(*id);
            }
        }
        let TopicLog { entries, consumers, .. } = &mut *log;
        if group_changed && let Some(consumer) = consumers.get_mut(&self.consumer) {
            consumer.serve_idle_members(entries, self.topic.message_origin());
        }
        ids
    }

    /// Waits until there may be new messages to claim. Returns false if there will never be any. Cancel safe.
    pub async fn changed(&mut self) -> bool {
        let next_claim_at = self.next_claim_at.get_mut();
        let claim_is_due = async {
            tokio::time::sleep_until((*next_claim_at)?).await;
            next_claim_at.take()
        };
        let has_new_messages = async {
            match &self.member_waker {
                Some(waker) => {
                    waker.notified().await;
                    true
                }
                None => self.newest_id.changed().await.is_ok(),
            }
        };
        tokio::select! {
            is_open = has_new_messages => is_open,
            changed = self.group_changed.changed() => changed.is_ok(),
            Some(_) = claim_is_due => true,
        }
    }

    /// Returns `None` once the consumer is unsubscribed.
    pub(super) fn with_group<T>(&self, access: impl FnOnce(&mut ConnectedGroup, &mut DeliveryStats) -> T) -> Option<T> {
        let mut log = self.topic.log();
        self.connected_state(&mut log.consumers).map(|(connected, stats, _)| access(connected, stats))
    }

    /// Returns `None` once the consumer is unsubscribed, even if a new consumer has taken its name.
    fn state<'a>(&self, consumers: &'a mut Consumers) -> Option<&'a mut ConsumerState> {
        consumers.get_mut(&self.consumer).filter(|_| !self.unsubscribed.is_cancelled())
    }

    pub(super) fn connected_state<'a>(
        &self,
        consumers: &'a mut Consumers,
    ) -> Option<(&'a mut ConnectedGroup, &'a mut DeliveryStats, &'a Gaps)> {
        let ConsumerState { connected, stats, gaps, .. } = self.state(consumers)?;
        connected.as_mut().map(|connected| (connected, stats, &*gaps))
    }
}

impl Drop for ConsumerConnection {
    fn drop(&mut self) {
        // Lock the topic map, so that no client connects to a non-persistent topic while its last consumer removes it.
        let mut topics = self.topics.0.topics.write();
        let mut log = self.topic.log();
        if self.unsubscribed.is_cancelled() {
            return;
        }
        let TopicLog { entries, consumers, .. } = &mut *log;
        let Some(consumer) = consumers.get_mut(&self.consumer) else { return };
        let Some(connected) = &mut consumer.connected else { return };
        connected.silent_since.remove(&self.member);
        connected.member_wakers.remove(&self.member);
        consumer.stats.redeliveries.start_isolation();
        consumer.stats.redeliveries.record_returned(connected.group.leave(self.member));
        let is_queued =
            |id| position(entries, id).is_some_and(|index| consumer.cursor.needs(id, entries.at(index).slot));
        consumer.stats.redeliveries.retain(|id| is_queued(id) || consumer.replayed.contains(id));
        if !connected.group.is_empty() {
            connected.group_changed.send_replace(());
            return;
        }
        let first_unacknowledged =
            connected.group.open_messages().map(|(id, _)| id).next().unwrap_or(connected.group.next_id());
        consumer.connected = None;
        if self.topic.key.non_persistent {
            log.leave(&self.consumer, first_unacknowledged);
            let is_last = log.consumers.is_empty();
            drop(log);
            if is_last && let Some(topic) = topics.remove(&self.topic.key) {
                self.topics.make_idle(topic);
            }
        }
    }
}
