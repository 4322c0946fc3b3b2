//! The writer's side of the backlog. It stages a batch, and updates memory only after the batch is committed.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sqlx::Row as _;

use super::backlog_time::Note;
use super::held_messages::Waiter;
use super::making_room::{NoRoom, Short};
use super::missed_messages::Reason;
use super::settings::{Book, OnFull, Policy, Scope, Settings};
use super::staged_batch::{Appended, Moved, Staged};
use super::topic::Topic;
use super::topic_log::{Entry, Log, VOLATILE_ID_BITS, length};
use super::topics::Topics;
use super::{
    Attached, Bodies, Connecting, Held, Record, Rejected, Release, gap_messages, making_room, missed_messages,
    settings, staged_batch,
};
use crate::base::clock::Clock;
use crate::base::fault_points;
use crate::line::backlog::staged_batch::{Room, Touched};
use crate::line::backlog::topic_key::TopicKey;
use crate::line::consumer::{Busy, Cursor, GroupLimits, Slot};
use crate::store::{CursorRow, MessageRow, Statement, StoreError, Transaction, Value, WriteConnection, WriteEffect};

/// Limit on unreferenced messages deleted per transaction, for example after a consumer unsubscribes.
const GARBAGE_PER_COMMIT: usize = 1000;
/// Limit on expired messages deleted per transaction.
const EXPIRED_PER_COMMIT: usize = 1000;
/// Interval between checks for expired messages.
const SWEEP_MS: i64 = 1_000;
/// Messages per query in the startup scan.
const SCAN_PAGE: i64 = 20_000;

/// Manages topics, cursors and the sequence of message ids. The writer owns the only instance.
pub struct Ledger {
    topics: Topics,
    bodies: Bodies,
    next_id: u64,
    /// The next message id for non-persistent topics. These ids start with a timestamp, because no counter is stored
    /// from which they could resume.
    next_volatile_id: u64,
    /// Messages that lost their last reference outside a batch. Their rows are still to be deleted.
    garbage: Vec<u64>,
    /// Backlog time of the next check for expired messages.
    sweep_ms: i64,
    /// Whether there may be messages that will expire.
    ageing: bool,
}

/// Size and age limits of backlogs.
#[derive(Clone, Copy, Debug)]
pub struct BacklogLimits {
    /// Default quota of a persistent topic.
    pub quota_bytes: u64,
    /// Default time to live of a message.
    pub ttl_seconds: u64,
    /// Size of the body cache, which all topics share.
    pub tail_bytes: usize,
    /// Default quota of a non-persistent topic.
    pub volatile_bytes: u64,
}

impl Ledger {
    /// Loads the topics, the consumers and the ids of all stored messages.
    pub async fn load(
        writing: &mut WriteConnection,
        readers: sqlx::SqlitePool,
        limits: BacklogLimits,
        clock: Clock,
    ) -> Result<Self, StoreError> {
        let BacklogLimits { quota_bytes, ttl_seconds, volatile_bytes, .. } = limits;
        let persistent = Policy { quota_bytes, ttl_seconds, on_full: OnFull::Reject, gap_messages: false };
        let mut book = Book::new(persistent, Policy { quota_bytes: volatile_bytes, ..persistent });
        book.load(writing).await?;
        let topics = Topics::new(book, clock);
        let by_row = load_topics(writing, &topics).await?;
        let mut highest = load_consumers(writing, &by_row).await?;
        let mut garbage = Vec::new();
        highest = highest.max(load_messages(writing, &topics, &by_row, &mut garbage).await?);
        let floor: i64 =
            sqlx::query_scalar("SELECT v FROM meta WHERE k = 'message_id'").fetch_one(writing.connection()).await?;
        let next_id = highest.max(floor.cast_unsigned());
        let bodies = Bodies::new(readers, limits.tail_bytes, next_id);
        let stored = Note::load(writing).await?;
        let reached_ms = stored.reached_ms.max(topics.times().newest_ms());
        topics.go_on(Note { reached_ms, ..stored });
        Ok(Self { bodies, topics, next_id, next_volatile_id: 0, garbage, sweep_ms: 0, ageing: true })
    }

    /// Returns a handle to the topics, for readers.
    #[must_use]
    pub fn topics(&self) -> Topics {
        self.topics.clone()
    }

    /// Returns a handle to the body cache, for delivery.
    #[must_use]
    pub fn bodies(&self) -> Bodies {
        self.bodies.clone()
    }

    /// Starts a batch. It deletes some of the garbage and is otherwise empty.
    pub fn stage(&mut self) -> Staged {
        let now_ms = self.topics.now_ms();
        self.next_volatile_id = self.next_volatile_id.max(now_ms.cast_unsigned() << VOLATILE_ID_BITS);
        let garbage = self.garbage.split_off(self.garbage.len().saturating_sub(GARBAGE_PER_COMMIT));
        let transaction =
            Transaction { effect: WriteEffect::Bookkeeping, now_ms, freed: garbage.clone(), ..Transaction::default() };
        Staged { transaction, garbage, ..Staged::default() }
    }

    /// How long an idle writer may wait before it commits to delete garbage or expired messages. `None` if there is
    /// nothing to delete.
    #[must_use]
    pub fn rest(&self) -> Option<Duration> {
        let until_sweep = self.sweep_ms.saturating_sub(self.topics.now_ms()).max(0).cast_unsigned();
        match (self.garbage.is_empty(), self.ageing) {
            (false, _) => Some(Duration::ZERO),
            (true, true) => Some(Duration::from_millis(until_sweep)),
            (true, false) => None,
        }
    }

    /// Stages all of a request's records, or none of them if one topic is full. With `skip_full` or
    /// [`TopicMessage::missed`], only the full topics miss them. Any eviction or parking is staged in the same batch.
    ///
    /// Records are not stored for topics that have no consumer, or only parked ones. Non-persistent topics are never
    /// full.
    pub fn append(&self, staged: &mut Staged, records: &[Record], skip_full: bool) -> Result<(), NoRoom> {
        // Fast path without allocations: most requests have a single record that fits.
        if let [Record { topic, slot, body, held, .. }] = records
            && !topic.non_persistent
            && let Some(topic) = self.topics.get(topic)
            && making_room::is_free(&topic.log(), staged.touched.get(&topic.id), body.len() as u64)
        {
            self.add(staged, topic, *slot, body.clone(), held.as_ref());
            return Ok(());
        }
        let wanted = records.iter().filter_map(|record| Some((self.topics.expecting(&record.topic)?, record)));
        let (passing, wanted): (Vec<_>, Vec<_>) = wanted.partition(|(topic, _)| topic.key().non_persistent);
        let mut needs: BTreeMap<i64, (Arc<Topic>, u64)> = BTreeMap::new();
        for (topic, record) in wanted.iter().filter(|(topic, _)| staged.is_heard(topic)) {
            needs.entry(topic.id).or_insert_with(|| (topic.clone(), 0)).1 += record.body.len() as u64;
        }
        let mut rooms = Vec::new();
        let mut full = Vec::new();
        let mut reports = Vec::new();
        let missed = records.first().and_then(|record| record.missed.as_ref());
        for (topic, need) in needs.into_values() {
            // Release the log's lock before the match, because `QuotaExceeded::new` takes it again.
            let room = making_room::make(&topic.log(), staged.touched.get(&topic.id), need);
            match room {
                Ok(room) if room == Room::default() => {}
                Ok(room) => rooms.push((topic, room)),
                Err(Short::Later) => return Err(NoRoom::Later),
                Err(Short::Full { .. }) if skip_full || topic.key().is_of_subscription() => full.push(topic.id),
                Err(Short::Full { used, quota }) => {
                    let rejected = Rejected::new(&self.topics, topic.key(), used, quota, need);
                    let Some(missed) = missed else { return Err(NoRoom::Rejected(rejected)) };
                    reports.push((missed.clone(), rejected));
                    full.push(topic.id);
                }
            }
        }
        for (topic, room) in rooms {
            staged.give_up(&topic, room, self.next_id + staged.appended.len() as u64);
        }
        staged.non_persistent.extend(passing.into_iter().map(|(topic, record)| (topic, record.clone())));
        staged.reports.append(&mut reports);
        for (topic, Record { slot, body, held, .. }) in wanted {
            if full.contains(&topic.id) {
                staged.skipped.entry(topic.id).or_insert((topic, 0)).1 += 1;
            } else {
                self.add(staged, topic, *slot, body.clone(), held.as_ref());
            }
        }
        Ok(())
    }

    /// Stages one message without checking the quota.
    fn add(&self, staged: &mut Staged, topic: Arc<Topic>, slot: Slot, body: Bytes, held: Option<&Held>) {
        let heard = staged.is_heard(&topic);
        let touched = staged.touched(&topic);
        // Parked consumers miss a held message only when it is released.
        touched.messages += u64::from(held.is_none() || !heard);
        if heard {
            touched.bytes += body.len() as u64;
            let id = self.next_id + staged.appended.len() as u64;
            let row = held.map(|held| serde_json::to_string(held).expect("invariant: strings always serialize"));
            staged.transaction.messages.push(MessageRow { id, topic: topic.id, slot, body: body.clone(), held: row });
            let held = held.map(|held| held.subscription);
            staged.appended.push(Appended { topic, id, slot, body, held });
        }
    }

    /// Returns a sealed batch that releases held messages of a topic, ignoring the quota. Messages that were deleted in
    /// the meantime are skipped. The batch does nothing else, so it cannot also expire or evict these messages.
    pub fn release(&mut self, topic: &Arc<Topic>, releases: Vec<Release>) -> Staged {
        let mut staged = self.stage();
        let mut released = Vec::with_capacity(releases.len());
        for Release { id, body } in releases {
            let Some(slot) = topic.log().held.get(id).map(|waiter| waiter.slot) else { continue };
            released.push(id);
            if let Some(body) = body {
                self.add(&mut staged, topic.clone(), slot, body, None);
            }
        }
        if !released.is_empty() {
            staged.transaction.effect = WriteEffect::Frees;
            let ids = serde_json::to_string(&released).expect("invariant: numbers always serialize");
            staged.transaction.statements.push(Statement {
                sql: "DELETE FROM msg WHERE id IN (SELECT value FROM json_each(?))",
                values: vec![Value::Text(ids)],
            });
            staged.transaction.statements.push(floor(self.next_id + staged.appended.len() as u64));
        }
        staged.released = Some((topic.clone(), released));
        self.close(&mut staged);
        staged
    }

    /// Completes a batch: stages expiry if it is due, and adds the rows for cursors, gaps and the clock.
    pub fn seal(&mut self, staged: &mut Staged) {
        if staged.transaction.now_ms >= self.sweep_ms {
            self.expire(staged);
        }
        self.close(staged);
    }

    fn close(&self, staged: &mut Staged) {
        let now_ms = staged.transaction.now_ms;
        staged.seal(&self.topics, self.next_id + staged.appended.len() as u64);
        staged.transaction.statements.extend(staged.gap_id.map(|id| floor(id + 1)));
        let note = self.topics.steady().1.to_note(now_ms, !staged.appended.is_empty() || !self.ageing);
        staged.transaction.statements.extend(note.map(Note::statement));
        staged.note = note;
    }

    /// Stages the deletion of expired messages, oldest first and at most `EXPIRED_PER_COMMIT`.
    fn expire(&mut self, staged: &mut Staged) {
        let now_ms = staged.transaction.now_ms;
        let mut room = EXPIRED_PER_COMMIT;
        let mut oldest = u64::MAX;
        self.ageing = false;
        for topic in self.topics.all().into_iter().chain(self.topics.rested(now_ms)) {
            let log = topic.log();
            let Some(first) = log.oldest_id() else { continue };
            self.ageing = true;
            let end_ms = now_ms.saturating_sub_unsigned(log.policy.ttl_ms());
            if topic.key().non_persistent {
                drop(log);
                topic.expire_volatile(end_ms.max(0).cast_unsigned() << VOLATILE_ID_BITS);
                continue;
            }
            oldest = oldest.min(first);
            let end = self.topics.times().until(end_ms);
            let expired = log.waiting().map(|(id, _)| id).take_while(|id| *id < end).take(room);
            if let Some((count, last)) = (1..).zip(expired).last() {
                room -= count;
                fault_points::point("sweep");
                let touched = staged.touched(&topic);
                (touched.expired, touched.gives_up) = (last + 1, true);
            }
        }
        // If the budget ran out, the next commit continues the sweep.
        if room > 0 {
            self.sweep_ms = now_ms + SWEEP_MS;
        }
        self.topics.times().forget_below(oldest);
    }

    /// Applies a committed batch to memory and wakes the consumers.
    pub fn committed(&mut self, staged: Staged) {
        self.next_id += staged.appended.len() as u64 + u64::from(staged.gap_id.is_some());
        for (missed, rejected) in staged.reports {
            missed.push(rejected);
        }
        let judged = staged.appended.iter().filter(|appended| appended.held.is_none());
        self.bodies.push(judged.map(|appended| (appended.id, appended.body.clone())));
        self.ageing |= !staged.appended.is_empty() || !staged.non_persistent.is_empty();
        if let Some(newest) = staged.appended.last() {
            self.topics.times().push(newest.id, staged.transaction.now_ms);
            self.topics.steady().1.told(staged.transaction.now_ms);
        }
        if let Some(note) = staged.note {
            self.topics.steady().1.noted(note);
        }
        for moved in staged.moved.into_values() {
            moved.missed.iter().for_each(|missed| missed_messages::count(missed.reason, missed.messages));
            let topic = moved.topic.clone();
            let below = staged.touched.get(&topic.id).map_or(0, Touched::cut);
            self.garbage.extend(moved.apply(&mut topic.log(), below));
        }
        for touched in staged.touched.into_values() {
            touched.topic.cut(touched.cut());
            missed_messages::count(Reason::Parked, touched.messages * touched.topic.log().parked as u64);
            if touched.skipped > 0 {
                missed_messages::count(Reason::Full, touched.skipped * touched.topic.consumers() as u64);
            }
        }
        if let Some((topic, released)) = staged.released {
            topic.log().unhold(released);
        }
        let now = Instant::now();
        let mut woken: Vec<(Arc<Topic>, u64)> = Vec::new();
        for Appended { topic, id, slot, body, held } in staged.appended {
            let mut log = topic.log();
            let len = length(&body);
            if let Some(subscription) = held {
                log.hold(Waiter { id, subscription, len, slot });
                continue;
            }
            let refs = u16::try_from(log.consumers.len() - log.parked).unwrap_or(u16::MAX);
            log.push(Entry { id, len, refs, slot });
            log.appended.add(1, now);
            drop(log);
            match woken.iter_mut().find(|(other, _)| Arc::ptr_eq(other, &topic)) {
                Some((_, newest)) => *newest = id,
                None => woken.push((topic, id)),
            }
        }
        for (topic, newest) in woken {
            topic.announce(newest);
        }
        for (topic, Record { slot, body, .. }) in staged.non_persistent {
            topic.push_volatile(self.next_volatile_id, slot, body);
            self.next_volatile_id += 1;
        }
        self.bodies.forget(&staged.transaction.freed);
    }

    /// Discards a batch whose commit failed. Its garbage and withdrawn gaps are put back.
    pub fn failed(&mut self, staged: Staged) {
        self.garbage.extend(staged.garbage);
        staged.moved.into_values().for_each(Moved::undo);
    }

    /// Unparks a consumer that connects, so that it gets every message from now on.
    pub async fn resume(&self, writing: &mut WriteConnection, who: &Connecting) -> Result<(), StoreError> {
        let Some(topic) = self.topics.get(&who.topic) else { return Ok(()) };
        let parked = |log: &Log| log.consumers.get(&who.consumer).filter(|consumer| consumer.parked).map(|c| c.id);
        let Some(consumer) = parked(&topic.log()) else { return Ok(()) };
        let cursor = CursorRow { consumer, hi: self.next_id, holes: Vec::new(), acknowledged_ms: None };
        let statements = vec![staged_batch::park(consumer, false)];
        writing
            .commit(&Transaction {
                effect: WriteEffect::Bookkeeping,
                statements,
                cursors: vec![cursor],
                ..Transaction::default()
            })
            .await?;
        topic.log().resume(&who.consumer, self.next_id);
        Ok(())
    }

    /// Attaches to a consumer. Returns `None` if it does not exist; see [`Ledger::create_consumer`].
    #[must_use]
    pub fn attach(&self, who: &Connecting, limits: GroupLimits) -> Option<Result<Attached, Busy>> {
        Attached::to(&self.topics.get(&who.topic)?, who, limits, &self.topics)
    }

    /// Creates a consumer, and its topic if necessary. A consumer is created when it first connects, and gets every
    /// message from then on.
    pub async fn create_consumer(
        &mut self,
        writing: &mut WriteConnection,
        key: &Arc<TopicKey>,
        name: &str,
        now_ms: i64,
    ) -> Result<(), StoreError> {
        if key.non_persistent {
            self.topics.add_volatile(key, name, self.next_volatile_id);
            return Ok(());
        }
        let next_id = self.next_id.cast_signed();
        let text = |text: &str| Value::Text(text.to_owned());
        let topic_values = vec![text(key.tenant.as_str()), text(&key.name)];
        let mut consumer_values = vec![text(name), Value::Int(now_ms)];
        consumer_values.extend(topic_values.clone());
        let transaction = Transaction {
            statements: vec![
                Statement { sql: "INSERT OR IGNORE INTO topic(tenant, name) VALUES (?, ?)", values: topic_values },
                Statement {
                    sql: "INSERT INTO consumer(topic, name, created)
                          SELECT id, ?, ? FROM topic WHERE tenant = ? AND name = ?",
                    values: consumer_values,
                },
                Statement {
                    sql: "INSERT INTO cursor(consumer, hi, holes) VALUES (last_insert_rowid(), ?, '[]')",
                    values: vec![Value::Int(next_id)],
                },
                floor(self.next_id),
            ],
            ..Transaction::default()
        };
        writing.commit(&transaction).await?;
        fault_points::point("consumer-create");
        let row = sqlx::query("SELECT topic, id FROM consumer WHERE id = (SELECT max(id) FROM consumer)")
            .fetch_one(writing.connection())
            .await?;
        let topic = self.topics.get(key).unwrap_or_else(|| {
            let topic = Arc::new(Topic::new(row.get(0), key.clone(), self.topics.policy_set(key)));
            self.topics.insert(topic.clone());
            topic
        });
        topic.log().add_consumer(name, row.get(1), Cursor::starting_at(self.next_id));
        Ok(())
    }

    /// Stores and activates settings. Lowering a quota does not delete messages.
    pub async fn set(&self, writing: &mut WriteConnection, scope: Scope, settings: Settings) -> Result<(), StoreError> {
        let statements = vec![settings::statement(&scope, settings)];
        let effect = if settings == Settings::default() { WriteEffect::Frees } else { WriteEffect::Grows };
        writing.commit(&Transaction { effect, statements, ..Transaction::default() }).await?;
        self.topics.set(scope, settings);
        Ok(())
    }

    /// Removes a consumer and the messages that only it needs. Removing the last consumer also removes the topic.
    /// Returns false if the consumer does not exist.
    pub async fn remove_consumer(
        &mut self,
        writing: &mut WriteConnection,
        key: &TopicKey,
        name: &str,
    ) -> Result<bool, StoreError> {
        if key.non_persistent {
            return Ok(self.topics.remove_volatile(key, name));
        }
        let Some(topic) = self.topics.get(key) else { return Ok(false) };
        let Some((row, last)) = ({
            let log = topic.log();
            log.consumers.get(name).map(|consumer| (consumer.id, log.consumers.len() == 1))
        }) else {
            return Ok(false);
        };
        let mut statements = vec![
            Statement { sql: "DELETE FROM cursor WHERE consumer = ?", values: vec![Value::Int(row)] },
            Statement { sql: "DELETE FROM consumer WHERE id = ?", values: vec![Value::Int(row)] },
            Statement { sql: "DELETE FROM gap WHERE consumer = ?", values: vec![Value::Int(row)] },
            floor(self.next_id),
        ];
        if last {
            statements.push(Statement { sql: "DELETE FROM topic WHERE id = ?", values: vec![Value::Int(topic.id)] });
        }
        writing.commit(&Transaction { effect: WriteEffect::Frees, statements, ..Transaction::default() }).await?;
        fault_points::point("unsubscribe");
        let mut log = topic.log();
        self.garbage.extend(log.give_up(name));
        if last {
            let held = log.held.below(u64::MAX);
            self.garbage.extend(&held);
            log.unhold(held);
        }
        if let Some(consumer) = log.consumers.remove(name) {
            log.parked -= usize::from(consumer.parked);
            consumer.kick();
        }
        // Lock order: the topic list comes before a topic's log.
        drop(log);
        if last {
            self.topics.remove(key);
        }
        Ok(true)
    }
}

/// Records that all ids below `next_id` are used, since there may be no row left to show it.
fn floor(next_id: u64) -> Statement {
    Statement { sql: "UPDATE meta SET v = ? WHERE k = 'message_id'", values: vec![Value::Int(next_id.cast_signed())] }
}

async fn load_topics(writing: &mut WriteConnection, topics: &Topics) -> Result<HashMap<i64, Arc<Topic>>, StoreError> {
    let rows = sqlx::query("SELECT id, tenant, name FROM topic").fetch_all(writing.connection()).await?;
    let mut by_row = HashMap::new();
    for row in rows {
        let (tenant, name) = (row.try_get::<&str, _>(1)?.into(), row.try_get::<&str, _>(2)?.into());
        let key = TopicKey { tenant, name, non_persistent: false };
        let policy = topics.policy_set(&key);
        let topic = Arc::new(Topic::new(row.try_get(0)?, Arc::new(key), policy));
        by_row.insert(topic.id, topic.clone());
        topics.insert(topic);
    }
    Ok(by_row)
}

/// Loads consumers, cursors and gaps. Returns the highest `hi` of all cursors.
async fn load_consumers(writing: &mut WriteConnection, topics: &HashMap<i64, Arc<Topic>>) -> Result<u64, StoreError> {
    let rows =
        sqlx::query("SELECT id, topic, name, hi, holes, settled, parked FROM consumer JOIN cursor ON consumer = id")
            .fetch_all(writing.connection())
            .await?;
    let mut highest = 0;
    for row in rows {
        let Some(topic) = topics.get(&row.try_get(1)?) else { continue };
        let holes = serde_json::from_str(row.try_get(4)?).map_err(|error| StoreError::Database(error.into()))?;
        let cursor = Cursor { hi: row.try_get::<i64, _>(3)?.cast_unsigned(), holes };
        highest = highest.max(cursor.hi);
        let mut log = topic.log();
        let consumer = log.add_consumer(row.try_get(2)?, row.try_get(0)?, cursor);
        consumer.counts.acknowledged_ms = row.try_get(5)?;
        consumer.parked = row.try_get(6)?;
        log.parked += usize::from(consumer.parked);
    }
    for (topic, name, id, gap) in gap_messages::load(writing).await? {
        let Some(topic) = topics.get(&topic) else { continue };
        if let Some(consumer) = topic.log().consumers.get_mut(&*name) {
            consumer.gaps.insert(id, gap);
        }
    }
    Ok(highest)
}

/// Loads the message ids and counts their references. Unreferenced messages become garbage. Returns the highest id plus
/// one.
///
/// Each query concatenates thousands of rows, because fetching a million rows one by one would take seconds.
async fn load_messages(
    writing: &mut WriteConnection,
    topics: &Topics,
    by_row: &HashMap<i64, Arc<Topic>>,
    garbage: &mut Vec<u64>,
) -> Result<u64, StoreError> {
    let held = load_held(writing).await?;
    let mut last = 0u64;
    loop {
        let columns: (Option<String>, Option<String>, Option<String>, Option<String>) = sqlx::query_as(
            "SELECT group_concat(id, ' '), group_concat(topic, ' '), group_concat((length(body) << 16) | slot, ' '),
             group_concat(ts, ' ')
             FROM (SELECT id, topic, slot, ts, body FROM msg WHERE id > ? ORDER BY id LIMIT ?)",
        )
        .bind(last.cast_signed())
        .bind(SCAN_PAGE)
        .fetch_one(writing.connection())
        .await?;
        let (Some(ids), Some(rows), Some(packed), Some(times)) = columns else { return Ok(last + 1) };
        let ids = numbers(&ids).map(i64::cast_unsigned);
        for (((id, row), packed), ms) in ids.zip(numbers(&rows)).zip(numbers(&packed)).zip(numbers(&times)) {
            last = id;
            let (len, slot) = (u32::try_from(packed >> 16).unwrap_or(u32::MAX), (packed & 0xffff) as Slot);
            let Some(topic) = by_row.get(&row) else {
                garbage.push(id);
                continue;
            };
            let mut refs = 0;
            let mut log = topic.log();
            if let Some(subscription) = held.get(&id) {
                log.hold(Waiter { id, subscription: *subscription, len, slot });
                topics.times().push(id, ms);
                continue;
            }
            for consumer in log.consumers.values_mut() {
                if consumer.needs(id) {
                    refs += 1;
                } else {
                    consumer.done_bytes += u64::from(len);
                }
            }
            if refs == 0 {
                garbage.push(id);
                continue;
            }
            log.push(Entry { id, len, refs, slot });
            topics.times().push(id, ms);
        }
    }
}

/// Maps the id of each held message to its subscription.
async fn load_held(writing: &mut WriteConnection) -> Result<HashMap<u64, u64>, StoreError> {
    let sql = "SELECT id, held ->> '$.subscription' FROM msg WHERE held IS NOT NULL";
    let rows: Vec<(i64, i64)> = sqlx::query_as(sql).fetch_all(writing.connection()).await?;
    Ok(rows.into_iter().map(|(id, subscription)| (id.cast_unsigned(), subscription.cast_unsigned())).collect())
}

fn numbers(text: &str) -> impl Iterator<Item = i64> + '_ {
    text.split(' ').filter_map(|number| number.parse().ok())
}
