//! The writer's side of the backlog. It stages a batch, and updates memory only after the batch is committed.

mod command_expiry;
mod consumer_lifecycle;
mod expiry;
mod retractions;
mod startup;
mod trimming;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tidegate_base::message::{RecordRef, Tenant};
use tidegate_base::notification_frame::is_command;
use tidegate_store::{MessageRow, Statement, StoreError, Transaction, Value, WriteConnection, WriteEffect};

use super::backlog_clock::BacklogTimeCheckpoint;
use super::bypass_update::BypassUpdate;
use super::held_messages::HeldEntry;
use super::missed_messages::MissReason;
use super::paged_list::PagedList;
use super::quota_enforcement::{ReclaimError, StageError};
use super::shared_quota::SharedQuota;
use super::staged_batch::{AppendedMessage, ConsumerUpdate, StagedBatch};
use super::topic::Topic;
use super::topic_entry::{TopicEntry, Volume, body_len};
use super::topic_log::{NON_PERSISTENT_ID_BITS, TopicLog};
use super::topic_registry::TopicRegistry;
use super::topic_settings::{SettingsScope, TopicSettings};
use super::{BodyCache, HeldMetadata, HeldRelease, QuotaExceeded, TopicMessage, quota_enforcement, topic_settings};
use crate::backlog::staged_batch::{ReclaimPlan, TopicUpdate};
use crate::consumer::Slot;
use crate::losses::LossReason;
use crate::store_admission::StoreAdmission;

/// Limit on unreferenced messages deleted per transaction, for example after a consumer unsubscribes.
const MAX_GARBAGE_PER_COMMIT: usize = 1000;

/// Manages topics, cursors and the sequence of message ids. The writer owns the only instance.
pub struct Ledger {
    topics: TopicRegistry,
    bodies: BodyCache,
    next_id: u64,
    /// The next message id for non-persistent topics. These ids start with a timestamp, because no counter is stored
    /// from which they could resume.
    next_non_persistent_id: u64,
    /// Messages that lost their last reference outside a batch. Their rows are still to be deleted.
    garbage: PagedList<u64>,
    /// Backlog time of the next check for expired messages.
    next_sweep_ms: i64,
    /// Whether there may be messages, which can expire or have to give way to other data.
    may_expire: bool,
    shared_quota: SharedQuota,
    /// Whether the last batch has made a topic give way to other data, so that the next one may have to continue.
    is_shrinking: bool,
    /// The topics that refill and may be above their quota, by row id.
    overfull: BTreeMap<i64, Arc<Topic>>,
    /// The highest id of a record in history.
    newest_record: u64,
}

/// Size and age limits of backlogs.
#[derive(Clone, Copy, Debug, Default)]
pub struct BacklogLimits {
    /// Default quota of Cumulocity's persistent topics.
    pub quota_bytes: u64,
    /// Default time to live in Cumulocity's topics, and wherever else messages must expire.
    pub ttl_seconds: u64,
    /// Size of the body cache, which all topics share.
    pub cache_bytes: usize,
    /// Default quota of a non-persistent topic.
    pub non_persistent_quota_bytes: u64,
    /// Whether Cumulocity's largest backlogs also shrink when history needs their space (`delete-oldest`).
    pub yields_to_history: bool,
}

impl Ledger {
    /// Returns a handle to the topics, for readers.
    #[must_use]
    pub fn topics(&self) -> TopicRegistry {
        self.topics.clone()
    }

    /// Returns a handle to the body cache, for delivery.
    #[must_use]
    pub fn bodies(&self) -> BodyCache {
        self.bodies.clone()
    }

    /// Divides the store's space among the topics again, if that is due. Call this between batches.
    pub(crate) fn update_shared_quota(&mut self, write_connection: &WriteConnection) {
        // Garbage would count as other data, and take space from the remaining topics. If the store cannot be measured,
        // the commit reports the error.
        if self.garbage.is_empty()
            && self.shared_quota.is_due()
            && let Ok(store) = write_connection.measure_fill()
        {
            self.shared_quota.update(&self.topics, store, write_connection.disk_capacity());
        }
    }

    /// Starts a batch. It deletes some of the garbage and is otherwise empty.
    pub(crate) fn stage(&mut self) -> StagedBatch {
        let now_ms = self.topics.now_ms();
        self.next_non_persistent_id = self.next_non_persistent_id.max(now_ms.cast_unsigned() << NON_PERSISTENT_ID_BITS);
        let garbage: Vec<u64> = self.garbage.drain().take(MAX_GARBAGE_PER_COMMIT).collect();
        // If cursors and deletions are lost, messages are only delivered again.
        let transaction = Transaction {
            effect: WriteEffect::Bookkeeping,
            may_stay_in_memory: true,
            now_ms,
            freed: garbage.clone(),
            ..Transaction::default()
        };
        StagedBatch { transaction, wall_ms: self.topics.wall_ms(), garbage, ..StagedBatch::default() }
    }

    /// How long an idle writer may wait before it commits to delete garbage or expired messages. `None` if there is
    /// nothing to delete.
    #[must_use]
    pub(crate) fn next_cleanup_in(&self) -> Option<Duration> {
        let until_sweep = self.next_sweep_ms.saturating_sub(self.topics.now_ms()).max(0).cast_unsigned();
        match (self.garbage.is_empty() && !self.is_shrinking && self.overfull.is_empty(), self.may_expire) {
            (false, _) => Some(Duration::ZERO),
            (true, true) => Some(Duration::from_millis(until_sweep)),
            (true, false) => None,
        }
    }

    /// Stages all of a request's messages, or none of them if one topic is full. With `skip_full` or
    /// [`TopicMessage::missed`], only the full topics miss them. Any eviction or parking is staged in the same batch.
    ///
    /// Messages are not stored for topics that have no consumer, or only parked ones. Non-persistent topics are never
    /// full.
    pub(crate) fn append(
        &self,
        staged: &mut StagedBatch,
        messages: &[TopicMessage],
        skip_full: bool,
    ) -> Result<(), StageError> {
        // Fast path without allocations: the messages of most requests go to one topic, and fit.
        if let [first, rest @ ..] = messages
            && !first.topic.non_persistent
            && rest.iter().all(|message| message.topic == first.topic)
            && let Some(topic) = self.topics.get(&first.topic)
            && let bytes = messages.iter().map(|message| message.body.len() as u64).sum()
            && quota_enforcement::fits_quota(&topic.log(), staged.topic_updates.get(&topic.id), bytes)
        {
            for TopicMessage { slot, body, held, record, .. } in messages {
                self.stage_message(staged, topic.clone(), *slot, body.clone(), held.as_ref(), *record);
            }
            return Ok(());
        }
        let targets =
            messages.iter().filter_map(|message| Some((self.topics.get_including_idle(&message.topic)?, message)));
        let (non_persistent, targets): (Vec<_>, Vec<_>) = targets.partition(|(topic, _)| topic.key().non_persistent);
        let mut needed_bytes: BTreeMap<i64, (Arc<Topic>, u64)> = BTreeMap::new();
        for (topic, message) in targets.iter().filter(|(topic, _)| staged.has_active_consumers(topic)) {
            needed_bytes.entry(topic.id).or_insert_with(|| (topic.clone(), 0)).1 += message.body.len() as u64;
        }
        let mut plans = Vec::new();
        let mut full_topics = Vec::new();
        let mut reports = Vec::new();
        let missed = messages.first().and_then(|message| message.missed.as_ref());
        for (topic, needed) in needed_bytes.into_values() {
            // Release the log's lock before the match, because `QuotaExceeded::new` takes it again.
            let plan = quota_enforcement::plan_reclaim(&topic.log(), staged.topic_updates.get(&topic.id), needed);
            match plan {
                Ok(plan) if plan == ReclaimPlan::default() => {}
                Ok(plan) => plans.push((topic, plan)),
                Err(ReclaimError::NeedsNewBatch) => return Err(StageError::NeedsNewBatch),
                Err(ReclaimError::Full { .. }) if skip_full || !topic.can_reject() => {
                    full_topics.push(topic.id);
                }
                Err(ReclaimError::Full { used, quota }) => {
                    let rejection = QuotaExceeded::new(&self.topics, topic.key(), used, quota, needed);
                    let Some(missed) = missed else { return Err(StageError::Rejected(rejection)) };
                    reports.push((missed.clone(), rejection));
                    full_topics.push(topic.id);
                }
            }
        }
        for (topic, plan) in plans {
            staged.reclaim(&topic, plan, self.next_id + staged.appended.len() as u64);
        }
        staged.non_persistent.extend(non_persistent.into_iter().map(|(topic, message)| (topic, message.clone())));
        if !self.topics.watchers().is_empty() {
            let has_no_topic = |message: &&TopicMessage| self.topics.get_including_idle(&message.topic).is_none();
            let unconsumed = messages.iter().filter(|message| message.held.is_none()).filter(has_no_topic);
            staged.unconsumed.extend(unconsumed.map(|message| (message.topic.clone(), message.body.clone())));
        }
        staged.reports.append(&mut reports);
        for (topic, TopicMessage { slot, body, held, record, .. }) in targets {
            if full_topics.contains(&topic.id) {
                staged.skipped.entry(topic.id).or_insert((topic, 0)).1 += 1;
            } else {
                self.stage_message(staged, topic, *slot, body.clone(), held.as_ref(), *record);
            }
        }
        Ok(())
    }

    /// Keeps the records up to `last_id` out of the tenant's later gaps, because no subscription was to get them.
    pub(crate) fn skip_records(&self, staged: &mut StagedBatch, tenant: &Tenant, last_id: u64) {
        for topic in
            self.topics.all().iter().filter(|topic| topic.key().tenant == *tenant && !topic.key().non_persistent)
        {
            let newest_record = &mut staged.topic_update(topic).records.newest_record;
            *newest_record = last_id.max(*newest_record);
        }
    }

    /// Stages one message without checking the quota.
    fn stage_message(
        &self,
        staged: &mut StagedBatch,
        topic: Arc<Topic>,
        slot: Slot,
        body: Bytes,
        held: Option<&HeldMetadata>,
        record: Option<RecordRef>,
    ) {
        let has_consumers = staged.has_active_consumers(&topic);
        let arrival_ms = staged.wall_ms;
        let id = self.next_id + staged.appended.len() as u64;
        let is_commit_full = staged.appended_bytes > self.shared_quota.commit_limit;
        let update = staged.topic_update(&topic);
        let record = record.filter(|_| held.is_none());
        if let Some(record) = record.filter(|_| is_commit_full) {
            update.records.open_bypasses_if_unread(record, id);
        }
        let record = record.and_then(|record| update.records.add(record, arrival_ms));
        // Parked consumers miss a held message only when it is released.
        update.messages += u64::from(held.is_none() || !has_consumers);
        if has_consumers && !(record.is_some() && update.records.is_bypassed_by_all) {
            update.bytes += body.len() as u64;
            staged.appended_bytes += body.len() as u64;
            let held_json = held.map(HeldMetadata::to_json);
            staged.transaction.messages.push(MessageRow {
                id,
                topic: topic.id,
                slot,
                body: body.clone(),
                held: held_json,
                record,
            });
            let held = held.map(HeldMetadata::state);
            let is_refillable = record.is_some();
            staged.appended.push(AppendedMessage { topic, id, slot, body, held, is_refillable, deferred_since: None });
        } else if held.is_none() && self.topics.watchers().is_watched(topic.key()) {
            staged.unconsumed.push((topic.key().clone(), body));
        }
    }

    /// Returns a sealed batch that releases held messages of a topic, ignoring the quota. Messages that were deleted in
    /// the meantime are skipped. The batch does nothing else, so it cannot also expire or evict these messages.
    pub(crate) fn release(&mut self, topic: &Arc<Topic>, releases: Vec<HeldRelease>) -> StagedBatch {
        let mut staged = self.stage();
        let mut released = Vec::with_capacity(releases.len());
        for HeldRelease { id, body, held, record } in releases {
            let Some(slot) = topic.log().held.get(id).map(|entry| entry.slot) else { continue };
            if released.last() != Some(&id) {
                released.push(id);
            }
            if let Some(body) = body {
                self.stage_message(&mut staged, topic.clone(), slot, body, held.as_ref(), record);
            }
        }
        if !released.is_empty() {
            staged.transaction.effect = WriteEffect::Frees;
            let ids = serde_json::to_string(&released).expect("invariant: numbers always serialize");
            staged.transaction.statements.push(Statement {
                sql: "DELETE FROM msg WHERE id IN (SELECT value FROM json_each(?))",
                values: vec![Value::Text(ids)],
            });
            staged.transaction.statements.push(id_watermark_statement(self.next_id + staged.appended.len() as u64));
        }
        staged.released = Some((topic.clone(), released));
        self.finish_batch(&mut staged);
        staged
    }

    /// Completes a batch: stages shrinking and expiry if due, and adds the rows for cursors, gaps and the clock.
    pub(crate) fn seal(&mut self, staged: &mut StagedBatch) {
        self.shrink_oversized(staged);
        if staged.transaction.now_ms >= self.next_sweep_ms {
            self.expire(staged);
        }
        self.finish_batch(staged);
    }

    /// Frees space in the topics that are above their share, as if they had got a message.
    fn shrink_oversized(&mut self, staged: &mut StagedBatch) {
        self.is_shrinking = false;
        for topic in std::mem::take(&mut self.shared_quota.oversized) {
            self.check_fill(&topic);
            let plan = quota_enforcement::plan_reclaim(&topic.log(), staged.topic_updates.get(&topic.id), 0);
            let Some(plan) = plan.ok().filter(|plan| *plan != ReclaimPlan::default()) else { continue };
            staged.reclaim(&topic, plan, self.next_id + staged.appended.len() as u64);
            self.is_shrinking = true;
            self.shared_quota.make_due();
        }
    }

    fn finish_batch(&self, staged: &mut StagedBatch) {
        let now_ms = staged.transaction.now_ms;
        let after_appended = self.next_id + staged.appended.len() as u64;
        staged.seal_bypasses(&self.topics, after_appended, self.newest_record_after(staged));
        staged.seal(&self.topics, after_appended);
        staged.transaction.statements.extend(staged.must_store_next_id.then(|| id_watermark_statement(after_appended)));
        staged.transaction.statements.extend(staged.gap_id.map(|id| id_watermark_statement(id + 1)));
        let mut next_id = self.next_id + staged.id_count();
        for batch in &staged.replay_batches {
            staged.transaction.statements.push(batch.first_id_statement(next_id));
            next_id += batch.id_count();
            staged.transaction.statements.push(id_watermark_statement(next_id));
        }
        // Any commit may store something that expires by this clock, such as an MQTT session.
        let is_idle = staged.transaction.is_empty() && !self.may_expire;
        let checkpoint = self.topics.backlog_clock().1.checkpoint_due(now_ms, is_idle);
        staged.transaction.statements.extend(checkpoint.map(BacklogTimeCheckpoint::to_statement));
        staged.clock_checkpoint = checkpoint;
    }

    fn newest_record_after(&self, staged: &StagedBatch) -> u64 {
        let Transaction { measurements, events, .. } = &staged.transaction;
        let queued = staged.topic_updates.values().map(|update| update.records.newest_record);
        measurements.iter().chain(events).map(|row| row.id).chain(queued).fold(self.newest_record, u64::max)
    }

    /// Applies a committed batch to memory and wakes the consumers.
    pub(crate) fn apply(&mut self, staged: StagedBatch) {
        self.notify_watchers(&staged);
        self.next_id += staged.id_count();
        self.newest_record = self.newest_record_after(&staged);
        self.shared_quota.record_growth(staged.transaction.row_bytes());
        for (missed, rejection) in staged.reports {
            missed.push(rejection);
        }
        let deliverable = staged.appended.iter().filter(|appended| appended.held.is_none());
        self.bodies.push(deliverable.map(|appended| (appended.id, appended.body.clone())));
        self.may_expire |= !staged.appended.is_empty() || !staged.non_persistent.is_empty();
        if let Some(newest) = staged.appended.last() {
            self.topics.times().push(newest.id, staged.transaction.now_ms);
        }
        if let Some(checkpoint) = staged.clock_checkpoint {
            self.topics.backlog_clock().1.record_checkpoint(checkpoint);
        }
        for consumer_update in staged.consumer_updates.into_values() {
            let topic = consumer_update.topic.clone();
            for missed in &consumer_update.missed {
                topic.log().drops.record(missed.reason, missed.messages);
            }
            let below = staged.topic_updates.get(&topic.id).map_or(0, TopicUpdate::deleted_below);
            let mut log = topic.log();
            self.record_dropped_deliveries(&consumer_update, &mut log);
            self.garbage.extend(consumer_update.apply(&mut log, below).drain());
        }
        for update in staged.topic_updates.values() {
            update.topic.delete_below(update.deleted_below(), update.held_deleted_below());
            let mut log = update.topic.log();
            log.withdraw_commands(&update.expired_commands);
            log.newest_record = update.records.newest_record;
            let consumers = log.consumers.len() as u64;
            let parked = log.parked_count as u64;
            log.drops.record(MissReason::Parked, update.messages * parked);
            log.drops.record(MissReason::Full, update.skipped * consumers);
        }
        if let Some((topic, released)) = staged.released {
            topic.log().remove_held(released);
        }
        append_to_topics(&staged.appended);
        for batch in staged.replay_batches {
            batch.receiver.offer((self.next_id..).zip(batch.messages.iter().cloned()));
            self.next_id += batch.id_count();
        }
        for update in staged.bypass_updates.into_values() {
            let trimmed = (!update.moved.is_empty()).then(|| update.topic.clone());
            update.apply(&self.topics);
            trimmed.inspect(|topic| self.check_fill(topic));
        }
        for update in staged.topic_updates.values().filter(|update| update.bytes > 0) {
            self.check_fill(&update.topic);
        }
        for (topic, name) in staged.dropping_consumers {
            if let Some(consumer) = topic.log().consumers.get_mut(&name) {
                consumer.request_refill(&self.topics);
            }
        }
        for (topic, TopicMessage { slot, body, .. }) in staged.non_persistent {
            topic.push_non_persistent(self.next_non_persistent_id, slot, body, |consumer, id| {
                self.topics.record_non_persistent_loss(topic.key(), consumer, id, LossReason::Lag);
            });
            self.next_non_persistent_id += 1;
        }
        self.bodies.remove(&staged.transaction.freed);
    }

    fn notify_watchers(&self, staged: &StagedBatch) {
        let deliverable = staged.appended.iter().filter(|appended| appended.held.is_none());
        let stored = deliverable.map(|appended| (&**appended.topic.key(), Some(appended.id), &appended.body));
        let non_persistent = (self.next_non_persistent_id..).zip(&staged.non_persistent);
        let non_persistent = non_persistent.map(|(id, (_, message))| (&*message.topic, Some(id), &message.body));
        let unconsumed = staged.unconsumed.iter().map(|(topic, body)| (&**topic, None, body));
        self.topics.watchers().offer(&stored.chain(non_persistent).chain(unconsumed));
    }

    /// Discards a batch whose commit failed. Its garbage and withdrawn gaps are put back.
    pub(crate) fn roll_back(&mut self, staged: StagedBatch) {
        self.garbage.extend(staged.garbage);
        staged.consumer_updates.into_values().for_each(ConsumerUpdate::roll_back);
        staged.bypass_updates.into_values().for_each(BypassUpdate::roll_back);
    }

    /// Stores and activates settings. Lowering a quota does not delete messages.
    pub(crate) async fn store_settings(
        &self,
        write_connection: &mut WriteConnection,
        scope: SettingsScope,
        settings: TopicSettings,
        mut statements: Vec<Statement>,
        admission: StoreAdmission,
    ) -> Result<(), StoreError> {
        statements.push(topic_settings::save_statement(&scope, settings));
        let effect = if settings == TopicSettings::default() { WriteEffect::Frees } else { WriteEffect::Grows };
        write_connection.commit(&Transaction { statements, ..admission.transaction(effect) }).await?;
        self.topics.apply_settings(scope, settings);
        Ok(())
    }
}

/// Adds committed messages to their topics, and then wakes the consumers.
fn append_to_topics(appended: &[AppendedMessage]) {
    let now = Instant::now();
    let mut to_notify: Vec<(&Arc<Topic>, u64)> = Vec::new();
    for run in appended.chunk_by(|message, next| Arc::ptr_eq(&message.topic, &next.topic)) {
        let topic = &run[0].topic;
        let Some(id) = append_to_log(&mut topic.log(), run, now) else { continue };
        match to_notify.iter_mut().find(|(other, _)| Arc::ptr_eq(other, topic)) {
            Some((_, newest)) => *newest = id,
            None => to_notify.push((topic, id)),
        }
    }
    for (topic, newest) in to_notify {
        topic.notify_consumers(newest);
    }
}

/// Returns the id of the newest message that is not held.
fn append_to_log(log: &mut TopicLog, messages: &[AppendedMessage], now: Instant) -> Option<u64> {
    let active = log.consumers.len() - log.parked_count;
    let refillable = messages.iter().filter(|message| message.is_refillable);
    let refillable = Volume::of(refillable.map(|message| body_len(&message.body)));
    let mut bypassing = 0;
    if refillable.messages > 0 {
        for consumer in log.consumers.values_mut().filter(|consumer| !consumer.parked && consumer.bypass.is_open()) {
            consumer.done += refillable;
            bypassing += 1;
        }
    }
    for message in messages {
        let AppendedMessage { id, slot, held, is_refillable, .. } = *message;
        let refs = if is_refillable { active - bypassing } else { active };
        let len = body_len(&message.body);
        if !is_refillable && is_command(&message.body) {
            log.commands.push_back(id);
        }
        match held {
            Some(state) => log.push_held(HeldEntry { id, len, slot, state }),
            None => log.push(TopicEntry::new(id, len, slot, is_refillable).with_refs(refs)),
        }
    }
    let deliverable = || messages.iter().filter(|message| message.held.is_none());
    log.appended.add(deliverable().count() as u64, now);
    if let Some(since) = deliverable().find_map(|message| message.deferred_since) {
        for connected in log.consumers.values_mut().filter_map(|consumer| consumer.connected.as_mut()) {
            connected.deferred_since.get_or_insert(since);
        }
    }
    deliverable().next_back().map(|message| message.id)
}

/// Records that all ids below `next_id` are used, because the rows that had those ids may all be deleted.
fn id_watermark_statement(next_id: u64) -> Statement {
    Statement { sql: "UPDATE meta SET v = ? WHERE k = 'message_id'", values: vec![Value::Int(next_id.cast_signed())] }
}
