//! One connection of a consumer. It claims messages, reads their bodies and acknowledges them. When it is dropped, its
//! unacknowledged messages are reassigned to the other connections.

use std::sync::{Arc, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::Bodies;
use super::consumer::{Connected, Consumer, Consumers, Counts};
use super::gap_messages::{Gaps, is_gap, message_id};
use super::topic::Topic;
use super::topic_log::{Entry, Log, count_lost, position};
use super::topics::Topics;
use crate::base::telemetry::counters;
use crate::line::backlog::topic_key::TopicKey;
use crate::line::consumer::{Acknowledged, Busy, Group, GroupLimits, Kind, MemberId};
use crate::store::StoreError;

/// Identifies the consumer that a client connects to.
pub struct Connecting {
    /// The topic to read.
    pub topic: Arc<TopicKey>,
    /// The name of the consumer.
    pub consumer: Box<str>,
    /// Exclusive or shared, according to the client's token.
    pub kind: Kind,
    /// The name of the connection. It must be unique within the consumer.
    pub member: Box<str>,
}

/// A connection's membership in a consumer. Dropping it returns its unacknowledged messages to the group.
pub struct Attached {
    pub(super) topic: Arc<Topic>,
    pub(super) consumer: Box<str>,
    pub(super) member: MemberId,
    pub(super) kicked: CancellationToken,
    pub(super) topics: Topics,
    pub(super) newest: watch::Receiver<u64>,
    pub(super) moved: watch::Receiver<()>,
}

impl Attached {
    /// Joins the consumer's group. Returns `None` if the consumer does not exist.
    pub(super) fn to(
        topic: &Arc<Topic>,
        who: &Connecting,
        limits: GroupLimits,
        topics: &Topics,
    ) -> Option<Result<Self, Busy>> {
        let mut log = topic.log();
        let Log { entries, consumers, .. } = &mut *log;
        let Consumer { cursor, gaps, connected, .. } = consumers.get_mut(&who.consumer)?;
        let connected = connected.get_or_insert_with(|| {
            let holes = cursor.holes.iter().filter_map(|id| position(entries, *id)).map(|at| entries[at].listed());
            Connected {
                group: Group::new(who.kind, limits, cursor.hi, holes),
                later_gaps: gaps.newest_first().collect(),
                kicked: CancellationToken::new(),
                moved: watch::Sender::new(()),
            }
        });
        Some(connected.group.join(who.kind, &who.member).map(|member| {
            connected.moved.send_replace(());
            Self {
                topic: topic.clone(),
                consumer: who.consumer.clone(),
                member,
                kicked: connected.kicked.clone(),
                topics: topics.clone(),
                newest: topic.newest.subscribe(),
                moved: connected.moved.subscribe(),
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
    pub fn consumer(&self) -> &str {
        &self.consumer
    }

    /// A token that is cancelled when the consumer is unsubscribed.
    #[must_use]
    pub fn kicked(&self) -> &CancellationToken {
        &self.kicked
    }

    /// Claims the next messages for this connection, in ascending order; see [`ConsumerGroup::claim`]. The result
    /// includes gap messages, whose ids are flagged; see [`super::message_id`].
    #[must_use]
    pub fn claim(&self, most: usize, bytes: usize) -> Vec<u64> {
        let mut log = self.topic.log();
        let Log { entries, consumers, delivered, .. } = &mut *log;
        let Some((connected, counts, gaps)) = self.held(consumers) else { return Vec::new() };
        let list = |next| {
            let start = entries.partition_point(|entry| entry.id < next);
            entries.range(start..).map(Entry::listed)
        };
        let mut claimed = connected.claim(self.member, most, bytes, list);
        let again = claimed.iter().filter(|id| counts.returned.remove(id)).count() as u64;
        counts.delivered += claimed.len() as u64;
        counts.redelivered += again;
        delivered.add(claimed.len() as u64, Instant::now());
        counters().messages_delivered.increment(claimed.len() as u64);
        counters().messages_redelivered.increment(again);
        gaps.mark(&mut claimed);
        claimed
    }

    /// Returns the bodies of claimed messages, in order. Messages that have been deleted since are omitted and leave
    /// the window.
    pub async fn read(&self, ids: &[u64], bodies: &Bodies) -> Result<Vec<(u64, Bytes)>, StoreError> {
        if ids.iter().any(|id| is_gap(*id)) {
            return self.read_with_gaps(ids, bodies).await;
        }
        let found = if self.topic.key.non_persistent { self.ring(ids) } else { bodies.read(ids).await? };
        if found.len() < ids.len() {
            let gone = ids.iter().filter(|id| found.binary_search_by_key(*id, |(id, _)| *id).is_err());
            let lost = self.release(gone.copied().collect(), |_, _| ()).len() as u64;
            // For a persistent topic, the commit that deleted the messages has counted the loss.
            if self.topic.key.non_persistent {
                count_lost(lost);
            }
        }
        Ok(found)
    }

    pub(super) async fn read_with_gaps(&self, ids: &[u64], bodies: &Bodies) -> Result<Vec<(u64, Bytes)>, StoreError> {
        let messages: Vec<u64> = ids.iter().copied().filter(|id| !is_gap(*id)).collect();
        let mut found = Box::pin(self.read(&messages, bodies)).await?;
        let mut log = self.topic.log();
        if let Some((_, _, gaps)) = self.held(&mut log.consumers) {
            found.extend(gaps.forms(ids, &self.topic.key.tenant, &self.consumer));
        }
        found.sort_unstable_by_key(|(id, _)| message_id(*id));
        Ok(found)
    }

    pub(super) fn ring(&self, ids: &[u64]) -> Vec<(u64, Bytes)> {
        let log = self.topic.log();
        ids.iter().filter_map(|id| Some((*id, log.ring.get(log.position(*id)?)?.clone()))).collect()
    }

    /// Whether message `id` is in flight on this connection. False once the topic has dropped the message.
    #[must_use]
    pub fn holds(&self, id: u64) -> bool {
        let mut log = self.topic.log();
        self.held(&mut log.consumers).is_some_and(|(connected, _, gaps)| {
            gaps.contains(message_id(id)) == is_gap(id) && connected.group.holds(self.member, message_id(id))
        })
    }

    /// Acknowledges message `id` in memory. Returns false if it was not in flight on this connection.
    pub fn acknowledge(&self, id: u64) -> bool {
        !self.acknowledge_all(vec![id]).is_empty()
    }

    /// Acknowledges messages in memory. Returns those that were in flight on this connection.
    pub fn acknowledge_all(&self, ids: Vec<u64>) -> Vec<u64> {
        self.release(ids, |counts, settled| {
            counts.acknowledged.add(settled, Instant::now());
            counters().messages_acknowledged.increment(settled);
            counts.acknowledged_ms = Some(self.topics.wall_ms());
            counts.refused_bytes = None;
        })
    }

    /// Records that the client closed the connection because a message was too large. `bytes` is the size of the
    /// largest one.
    pub fn refused(&self, bytes: u64) {
        if let Some((_, counts, _)) = self.held(&mut self.topic.log().consumers) {
            counts.refused_bytes = Some(bytes);
        }
    }

    pub(super) fn release(&self, mut ids: Vec<u64>, count: impl FnOnce(&mut Counts, u64)) -> Vec<u64> {
        let mut log = self.topic.log();
        let Some((connected, counts, gaps)) = self.held(&mut log.consumers) else { return Vec::new() };
        let mut moved = false;
        ids.retain(|id| {
            if gaps.contains(message_id(*id)) != is_gap(*id) {
                return false;
            }
            match connected.group.acknowledge(self.member, message_id(*id)) {
                Acknowledged::Unknown => false,
                Acknowledged::Done { others } => {
                    moved |= others;
                    true
                }
            }
        });
        if moved {
            connected.moved.send_replace(());
        }
        if !ids.is_empty() {
            count(counts, ids.len() as u64);
        }
        ids
    }

    /// Waits until there may be new messages to claim. Returns false if there will never be any.
    pub async fn changed(&mut self) -> bool {
        tokio::select! {
            changed = self.newest.changed() => changed.is_ok(),
            changed = self.moved.changed() => changed.is_ok(),
        }
    }

    /// Returns `None` once the consumer is unsubscribed, even if a new consumer has taken its name.
    pub(super) fn held<'a>(
        &self,
        consumers: &'a mut Consumers,
    ) -> Option<(&'a mut Connected, &'a mut Counts, &'a Gaps)> {
        let Consumer { connected, counts, gaps, .. } = consumers.get_mut(&self.consumer)?;
        connected.as_mut().filter(|_| !self.kicked.is_cancelled()).map(|connected| (connected, counts, &*gaps))
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        // Lock the topic list, so that no client connects to a non-persistent topic while its last consumer removes it.
        let mut topics = self.topics.0.list.write().unwrap_or_else(PoisonError::into_inner);
        let mut log = self.topic.log();
        if self.kicked.is_cancelled() {
            return;
        }
        let Some(consumer) = log.consumers.get_mut(&self.consumer) else { return };
        let Some(connected) = &mut consumer.connected else { return };
        consumer.counts.returned.extend(connected.group.leave(self.member));
        consumer.counts.returned.retain(|id| consumer.cursor.needs(*id));
        if !connected.group.is_empty() {
            connected.moved.send_replace(());
            return;
        }
        let open = connected.group.open().map(|listed| listed.id).next().unwrap_or(connected.group.next());
        consumer.connected = None;
        if self.topic.key.non_persistent {
            log.leave(&self.consumer, open);
            let last = log.consumers.is_empty();
            drop(log);
            if last && let Some(topic) = topics.remove(&self.topic.key) {
                self.topics.rest(topic);
            }
        }
    }
}
