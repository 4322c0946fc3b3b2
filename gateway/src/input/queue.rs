//! An input's messages. Sources append to the queue, the worker claims from it, and eviction removes from it.
//!
//! The engine's backlog is not used, because it stores notification frames, commits cursors apart from other changes,
//! and holds messages only for subscriptions.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::TryStreamExt as _;
use parking_lot::{Mutex, RwLock};
use prost::Message as _;
use sqlx::SqlitePool;
use tokio::sync::{Notify, mpsc, oneshot};

use super::batch::{Batch, BatchKind, BatchMessage};
use super::budget::{InputBudget, InputUsage, excess_over};
use super::discovery::shared::Discovery;
use super::driver::link::DriverLink;
use super::fair_share::{Amount, MessageSummary, Origin, describe_sender, source_hash};
use super::held::{HeldEntry, HeldIndex, failure_time};
use super::notices::InputNotices;
use super::queue_state::{FallbackTimer, QueueState, Storage, WaitingEntry, summarize};
use super::rows::{InputRows, MAX_BATCH_BYTES, quota_size};
use super::samples::{MAX_SAMPLES, Sample};
use super::spec::{ActiveInput, InputOnFault};
use super::statistics::InputStatistics;
use crate::base::clock::Clock;
use crate::base::message::{SourceId, Tenant};
use crate::base::raw_message::{RawMessage, RawProperty};
use crate::broker::{DurableSubscriber, Handover, Publisher};
use crate::engine::writer::{WriteError, Writer};
use crate::http::shared_state::SharedState;
use crate::mqtt::codec::readable_properties;
use crate::mqtt::message::ApplicationMessage;
use crate::plugin::{SourceKey, StatefulEvent};
use crate::store::{Statement, StoreError};

/// An append of this many messages skips `store.max_commit_delay_ms`. A stream or another broker sends the next ones
/// only after the commit, so the delay would limit their rate.
const URGENT_APPEND_MESSAGES: usize = 10;
/// An input is behind once a message has waited this long, plus two commit delays.
const BEHIND_AFTER: Duration = Duration::from_secs(5);
/// A source that keeps failing and recovering is logged only this often.
const OUTAGE_LOG_INTERVAL_MS: i64 = 600_000;

const DAMAGED_SAMPLE: &str = "a stored message is damaged, and is missing from the samples; check the gateway's disk";

const SELECT_WAITING: &str =
    "SELECT seq, NULL, message FROM input_message WHERE input = ? AND seq IN (SELECT value FROM json_each(?))";
const SELECT_HELD: &str =
    "SELECT seq, source, message FROM input_held WHERE input = ? AND seq IN (SELECT value FROM json_each(?))";

/// Why messages were not added to an input.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AppendError {
    /// The input is full, and its `onFull` is `reject`.
    #[error("{0}")]
    Full(String),
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// A row of `input_message` or `input_held`.
struct StoredMessage {
    message: RawMessage,
    /// Only a held message has these.
    source: Option<String>,
    failed_ms: Option<i64>,
}

/// The queue of one input.
pub(crate) struct InputQueue {
    pub(crate) id: u64,
    pub(crate) tenant: Tenant,
    pub(crate) name: Arc<str>,
    pub(crate) notices: InputNotices,
    pub(crate) discovery: Option<Arc<Discovery>>,
    pub(crate) driver: DriverLink,
    /// Wakes the worker.
    pub(super) wakeup: Notify,
    /// Gives the queue to the fallback's task, which keeps it alive until all handovers have their replies.
    fallback: mpsc::Sender<Arc<Self>>,
    this: Weak<Self>,
    /// Wakes that task.
    pub(super) fallback_wakeup: Notify,
    /// Wakes the commit of a batch that waits for the fallback.
    pub(super) raw_write_ended: Notify,
    /// Change it only through [`InputQueue::update`].
    state: Mutex<QueueState>,
    /// The source key, and the filter that it refers to.
    source_key: RwLock<(Arc<SourceKey>, Arc<str>)>,
    behind_after: Duration,
    pub(super) budget: Arc<InputBudget>,
    store: SqlitePool,
    writer: Writer,
    pub(super) clock: Clock,
}

impl InputQueue {
    pub(super) fn rows(&self) -> InputRows {
        InputRows(self.id)
    }

    /// Reads the sizes of the input's stored messages. Those up to `position` are samples.
    pub(super) async fn load(
        shared: &SharedState,
        budget: &Arc<InputBudget>,
        (id, tenant, name): (u64, Tenant, Arc<str>),
        position: u64,
        discovery: Option<Arc<Discovery>>,
        fallback: mpsc::Sender<Arc<Self>>,
    ) -> Result<Arc<Self>, StoreError> {
        let mut state = QueueState::new(HeldIndex::load(&shared.store, id).await?, position);
        let query = sqlx::query_as("SELECT seq, length(message) FROM input_message WHERE input = ? ORDER BY seq");
        let mut rows = query.bind(id.cast_signed()).fetch(&shared.store);
        let since_ms = shared.clock.monotonic_ms();
        while let Some(row) = rows.try_next().await? {
            let (seq, length): (u64, u32) = row;
            let bytes = quota_size(length as usize);
            if seq <= position {
                state.samples = state.samples.with(std::iter::once(Sample { seq, bytes, message: None }));
            } else {
                state.insert_waiting(
                    seq,
                    WaitingEntry {
                        origin: Origin::default(),
                        bytes,
                        storage: Storage::Stored,
                        since_ms,
                        message: None,
                    },
                );
            }
        }
        budget.update(InputUsage::default(), state.usage());
        Ok(Arc::new_cyclic(|this| Self {
            id,
            tenant,
            name,
            notices: InputNotices::default(),
            discovery,
            driver: DriverLink::default(),
            wakeup: Notify::new(),
            fallback,
            this: this.clone(),
            fallback_wakeup: Notify::new(),
            raw_write_ended: Notify::new(),
            state: Mutex::new(state),
            source_key: RwLock::new((Arc::default(), "#".into())),
            behind_after: BEHIND_AFTER + 2 * Duration::from_millis(shared.config.store.max_commit_delay_ms),
            budget: budget.clone(),
            store: shared.store.clone(),
            writer: shared.writer.clone(),
            clock: shared.clock.clone(),
        }))
    }

    /// Applies a definition. [`InputQueue::identify_senders`] applies its source key to the waiting messages.
    pub(super) fn configure(&self, active: &ActiveInput, quota_bytes: u64) {
        *self.source_key.write() = (active.source_key().clone(), active.filter.clone());
        if let Some(discovery) = &self.discovery {
            discovery.configure(active.decoder.announcement_filters());
        }
        self.driver.configure(active.spec.source.has_driver().then(|| active.decoder.clone()));
        self.update(|state| {
            state.quota_bytes = quota_bytes;
            state.sets_aside = active.spec.on_fault == InputOnFault::SetAside;
            state.set_rejects_when_full(active.spec.rejects_when_full());
        });
    }

    /// What the decoder gets for a message.
    pub(super) fn event_for(&self, message: Arc<RawMessage>, active: &ActiveInput) -> StatefulEvent {
        match &self.discovery {
            Some(discovery) => discovery.bind(message),
            None => StatefulEvent::Raw(message, active.filter.clone()),
        }
    }

    /// Reads the waiting messages to find their users, clients and sources.
    pub(super) async fn identify_senders(&self) -> Result<(), StoreError> {
        if self.inspect(|state| state.waiting().is_empty()) {
            return Ok(());
        }
        let unstored: Vec<_> = self.inspect(|state| {
            let unstored = state.waiting().iter().filter(|(_, entry)| entry.storage != Storage::Stored);
            unstored.filter_map(|(seq, entry)| Some((*seq, entry.message.clone()?))).collect()
        });
        for (seq, message) in unstored {
            self.identify_sender(seq, &message);
        }
        let query = sqlx::query_as("SELECT seq, message FROM input_message WHERE input = ?");
        let mut rows = query.bind(self.id.cast_signed()).fetch(&self.store);
        while let Some(row) = rows.try_next().await? {
            let (seq, encoded): (u64, Vec<u8>) = row;
            self.identify_sender(seq, &RawMessage::decode(&*encoded).unwrap_or_default());
        }
        Ok(())
    }

    fn identify_sender(&self, seq: u64, message: &RawMessage) {
        let origin = Origin::new(message, &self.source_of(message));
        self.update(|state| {
            if let Some(entry) = state.remove_waiting(seq) {
                state.insert_waiting(seq, WaitingEntry { origin, ..entry });
            }
        });
    }

    pub(super) fn inspect<T>(&self, read: impl FnOnce(&QueueState) -> T) -> T {
        read(&self.state.lock())
    }

    /// Changes the state, and wakes the eviction or the fallback if they are then needed.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut QueueState) -> T) -> T {
        let mut state = self.state.lock();
        let before = state.usage();
        let result = change(&mut state);
        self.budget.update(before, state.usage());
        if !excess_of(&state).is_zero() {
            self.budget.overflow.notify_one();
        }
        self.schedule_fallback(&mut state);
        result
    }

    /// Wakes the fallback's task if it would otherwise be late, or keep an idle queue alive.
    fn schedule_fallback(&self, state: &mut QueueState) {
        let is_idle = state.handovers.is_idle();
        match state.fallback_timer {
            FallbackTimer::Inactive if !is_idle => {
                let this = self.this.upgrade().expect("invariant: the caller has the queue");
                // An inactive task has emptied its channel.
                let _ = self.fallback.try_send(this);
            }
            FallbackTimer::Unset if is_idle || state.fallback_due_ms().is_some() => self.fallback_wakeup.notify_one(),
            FallbackTimer::At(time_ms) if state.fallback_due_ms().is_some_and(|due_ms| due_ms < time_ms) => {
                self.fallback_wakeup.notify_one();
            }
            _ => return,
        }
        state.fallback_timer = FallbackTimer::At(i64::MIN);
    }

    /// Call this when the worker ends. Pending and further messages are then stored raw at once.
    pub(super) fn close(&self) {
        self.update(|state| state.handovers.close());
    }

    fn source_of(&self, message: &RawMessage) -> SourceId {
        let (key, filter) = &*self.source_key.read();
        key.source_of(message, filter)
    }

    /// Makes messages durable in one commit with `statements`. Dropping the future does not cancel that.
    pub(crate) async fn append(
        &self,
        messages: Vec<RawMessage>,
        statements: Vec<Statement>,
    ) -> Result<(), AppendError> {
        let Some(first) = messages.first() else { return Ok(self.writer.commit_rows(statements).await?) };
        if let Some(reason) = self.quota_refusal(first.encoded_len(), || first.clone()) {
            return Err(AppendError::Full(reason));
        }
        let is_urgent = messages.len() >= URGENT_APPEND_MESSAGES;
        let entries: Vec<_> = messages.into_iter().map(|message| self.entry(message.into(), Storage::Memory)).collect();
        let (reply, result) = oneshot::channel();
        let on_done = Box::new(move |result| {
            let _ = reply.send(result);
        });
        self.update(|state| {
            state.take_over(entries, Handover { statements, is_awaited: true, on_done });
            if is_urgent {
                state.handovers.expedite();
            }
        });
        self.wakeup.notify_one();
        Ok(result.await.unwrap_or(Err(WriteError::Stopping))?)
    }

    /// Adds a message that the input has fetched itself. As with QoS 0, nobody waits for its commit. If it cannot be
    /// stored, it counts as refused.
    pub(super) fn append_polled(&self, transport: &str, topic: String, payload: Vec<u8>) {
        let message = RawMessage {
            topic,
            client_id: self.name.to_string(),
            payload,
            time_ms: self.clock.now_ms(),
            transport: transport.to_owned(),
            ..RawMessage::default()
        };
        if self.quota_refusal(message.encoded_len(), || message.clone()).is_some() {
            return;
        }
        if self.inspect(|state| state.handovers.is_congested(!self.budget.can_cache(0))) {
            return self.count_lost("the disk does not keep up");
        }
        let this = self.this.clone();
        let on_done = Box::new(move |result: Result<(), WriteError>| {
            if let Err(error) = result
                && let Some(queue) = this.upgrade()
            {
                queue.count_lost(&error.to_string());
            }
        });
        self.accept(message, Handover { statements: Vec::new(), is_awaited: false, on_done });
    }

    fn count_lost(&self, reason: &str) {
        self.update_statistics(|statistics| statistics.refused += 1);
        self.notices.report("lost readings", &format!("readings were not stored: {reason}"), self.clock.now_ms());
    }

    fn accept(&self, message: RawMessage, handover: Handover) {
        let entry = self.entry(message.into(), Storage::Memory);
        let is_awaited = handover.is_awaited;
        self.update(|state| {
            state.take_over([entry], handover);
            // Deferring a commit must not cause refusals or evictions.
            if !is_awaited && state.is_filling_up(self.budget.free()) {
                state.handovers.expedite();
            }
        });
        self.wakeup.notify_one();
    }

    fn entry(&self, message: Arc<RawMessage>, storage: Storage) -> WaitingEntry {
        let bytes = quota_size(message.encoded_len());
        let origin = Origin::new(&message, &self.source_of(&message));
        WaitingEntry { origin, bytes, storage, since_ms: self.clock.monotonic_ms(), message: Some(message) }
    }

    /// Call this once the raw rows of these messages are committed.
    pub(super) fn mark_stored(&self, seqs: impl IntoIterator<Item = u64>) {
        let now_ms = self.clock.monotonic_ms();
        // The budget already includes the messages.
        let can_cache = self.budget.can_cache(0);
        self.update(|state| seqs.into_iter().for_each(|seq| state.mark_stored(seq, now_ms, can_cache)));
    }

    /// Returns why a message must be refused, if it must. `message` is only called if the input is full.
    fn quota_refusal(&self, encoded_bytes: usize, message: impl FnOnce() -> RawMessage) -> Option<String> {
        let bytes = u64::from(quota_size(encoded_bytes));
        let mut state = self.state.lock();
        let shares = state.shares()?;
        let stored = state.usage().stored;
        let quota = state.quota_bytes.min(self.budget.max_protected_bytes(stored));
        let is_shared_limit = quota < state.quota_bytes;
        // An empty input accepts a message above its quota, because a sender would otherwise resend it forever.
        if stored.bytes + bytes <= quota || (stored.is_zero() && !is_shared_limit) {
            return None;
        }
        let message = message();
        let source = self.source_of(&message);
        let origin = Origin::new(&message, &source);
        if shares.fits_in_reserve(&origin, bytes, stored.bytes, quota) {
            return None;
        }
        // Once the reserve is used up, small senders are refused too, and must not be named in the offender's place.
        let [_, client_bytes, source_bytes] = shares.totals(&origin);
        if client_bytes.max(source_bytes) >= stored.bytes / 4 || state.statistics.offender.is_none() {
            state.statistics.offender = Some(describe_sender(&message, &source));
        }
        state.statistics.refused += 1;
        state.statistics.last_full_ms = Some(self.clock.now_ms());
        state.statistics.is_shared_limit = is_shared_limit;
        let name = &self.name;
        Some(format!("the input '{name}' has reached its quota of {quota} bytes; see 'tidegate input show {name}'"))
    }

    /// How long the oldest waiting message has been on disk.
    pub(super) fn longest_wait(&self) -> Duration {
        self.inspect(|state| self.longest_wait_in(state))
    }

    fn longest_wait_in(&self, state: &QueueState) -> Duration {
        let oldest_ms = state
            .waiting()
            .values()
            .next()
            .filter(|entry| entry.storage == Storage::Stored)
            .map(|entry| entry.since_ms);
        Duration::from_millis(oldest_ms.map_or(0, |oldest_ms| self.clock.monotonic_ms().abs_diff(oldest_ms)))
    }

    /// The messages that can be claimed, oldest first.
    pub(super) fn summarize_waiting(&self) -> Vec<MessageSummary> {
        self.inspect(|state| state.claimable().map(summarize).collect())
    }

    /// Returns the `listed` waiting messages, or else the oldest. They are not evicted until the claim is released.
    pub(super) async fn claim_waiting(
        &self,
        listed: Option<Vec<u64>>,
        max_messages: usize,
    ) -> Result<Batch, StoreError> {
        let mut batch = self.update(|state| {
            let seqs = listed.unwrap_or_else(|| state.claimable().take(max_messages).map(|(seq, _)| *seq).collect());
            let mut batch = Batch {
                kind: BatchKind::New,
                messages: Vec::with_capacity(seqs.len()),
                is_cut_short: seqs.len() == max_messages,
                has_stored_messages: false,
            };
            let mut bytes = 0;
            for (&seq, entry) in seqs.iter().filter_map(|seq| state.waiting().get_key_value(seq)) {
                bytes += u64::from(entry.bytes);
                if bytes > MAX_BATCH_BYTES && !batch.messages.is_empty() {
                    batch.is_cut_short = true;
                    break;
                }
                batch.has_stored_messages |= entry.storage == Storage::Stored;
                batch.messages.push(BatchMessage::new(seq, entry.origin, entry.bytes, entry.message.clone()));
            }
            state.claimed = batch.messages.iter().map(|claimed| claimed.seq).collect();
            state.claimed.sort_unstable();
            batch
        });
        let missing = batch.messages.iter().filter(|claimed| claimed.message.is_none());
        let mut stored = self.read(SELECT_WAITING, missing.map(|claimed| claimed.seq).collect()).await?;
        for claimed in &mut batch.messages {
            if let Some(StoredMessage { message, .. }) = stored.remove(&claimed.seq) {
                claimed.message = Some(Arc::new(message));
            }
            if let Some(message) = &claimed.message {
                claimed.source = self.source_of(message);
                claimed.origin.source = source_hash(&claimed.source);
            }
        }
        self.inspect(|state| {
            for claimed in &mut batch.messages {
                claimed.is_blocked = state.held().blocker(claimed.origin.source, u64::MAX, state.sets_aside).is_some();
            }
        });
        Ok(batch)
    }

    /// Claims and reads the next held messages after `after`. Also returns `HeldSelection::scanned_to`.
    pub(super) async fn claim_held(
        &self,
        kind: BatchKind,
        after: u64,
        max_messages: usize,
        is_wanted: impl Fn(u64, &HeldEntry) -> bool,
    ) -> Result<(Batch, Option<u64>), StoreError> {
        let selection = self.update(|state| {
            let selection = state.held().select(after, max_messages, state.sets_aside, is_wanted);
            state.claimed = selection.messages.iter().map(|(seq, _)| *seq).collect();
            selection
        });
        let mut stored = self.read(SELECT_HELD, selection.messages.iter().map(|(seq, _)| *seq).collect()).await?;
        let mut batch = Batch { kind, messages: Vec::new(), is_cut_short: true, has_stored_messages: true };
        for (seq, entry) in selection.messages {
            let mut claimed = BatchMessage::new(seq, entry.origin, entry.bytes, None);
            claimed.held = Some(entry);
            if let Some(StoredMessage { message, source, failed_ms }) = stored.remove(&seq) {
                claimed.failed_ms = failed_ms;
                claimed.source = source.unwrap_or_default().as_str().into();
                claimed.message = Some(Arc::new(message));
            }
            batch.messages.push(claimed);
        }
        Ok((batch, selection.scanned_to))
    }

    pub(super) fn release_claim(&self) {
        self.update(|state| state.claimed.clear());
    }

    /// Reads messages, and the sources of held ones. Damaged messages are left out.
    async fn read(&self, sql: &'static str, seqs: Vec<u64>) -> Result<HashMap<u64, StoredMessage>, StoreError> {
        if seqs.is_empty() {
            return Ok(HashMap::new());
        }
        let query = sqlx::query_as(sql).bind(self.id.cast_signed()).bind(serde_json::Value::from(seqs).to_string());
        let rows: Vec<(u64, Option<String>, Vec<u8>)> = query.fetch_all(&self.store).await?;
        let decode = |(seq, source, encoded): (u64, Option<String>, Vec<u8>)| {
            let failed_ms = source.as_ref().and_then(|_| failure_time(&encoded));
            Some((seq, StoredMessage { message: RawMessage::decode(&*encoded).ok()?, source, failed_ms }))
        };
        Ok(rows.into_iter().filter_map(decode).collect())
    }

    /// Whether a new message of this source would wait behind a held one.
    pub(crate) fn is_blocked(&self, source: &SourceId) -> bool {
        self.inspect(|state| state.held().blocker(source_hash(source), u64::MAX, state.sets_aside).is_some())
    }

    pub(super) fn usage(&self) -> InputUsage {
        self.inspect(QueueState::usage)
    }

    /// How much must be evicted to meet the input's own quota.
    pub(super) fn excess(&self) -> Amount {
        self.inspect(excess_of)
    }

    /// Names the sender of a waiting or held message for the status, if the message can be read.
    pub(super) async fn describe_sender_of(&self, seq: u64, is_held: bool) -> Option<String> {
        let sql = if is_held { SELECT_HELD } else { SELECT_WAITING };
        let message = self.read(sql, vec![seq]).await.ok()?.remove(&seq)?.message;
        Some(describe_sender(&message, &self.source_of(&message)))
    }

    /// The newest messages, oldest first, whether or not they have been decoded.
    pub(crate) async fn samples(&self) -> Result<Vec<RawMessage>, StoreError> {
        let newest = self.inspect(|state| {
            let waiting = state.waiting().iter();
            state.samples.with(waiting.map(|(&seq, entry)| Sample {
                seq,
                bytes: entry.bytes,
                message: entry.message.clone(),
            }))
        });
        let mut samples: BTreeMap<u64, RawMessage> =
            newest.iter().filter_map(|sample| Some((sample.seq, sample.message.as_deref()?.clone()))).collect();
        // A busy input may replace the rows in the meantime, so read the newest ones instead of those in the list.
        let oldest = newest.iter().next().map_or(0, |sample| sample.seq);
        let sql = "SELECT seq, message FROM input_message WHERE input = ? AND seq >= ? ORDER BY seq DESC LIMIT ?";
        let query = sqlx::query_as(sql).bind(self.id.cast_signed()).bind(oldest.cast_signed()).bind(MAX_SAMPLES as i64);
        let rows: Vec<(u64, Vec<u8>)> = query.fetch_all(&self.store).await?;
        for (seq, encoded) in rows {
            if let Ok(message) = RawMessage::decode(&*encoded) {
                samples.insert(seq, message);
            } else {
                self.notices.report("damaged sample", DAMAGED_SAMPLE, self.clock.now_ms());
            }
        }
        let surplus = samples.len().saturating_sub(MAX_SAMPLES);
        Ok(samples.into_values().skip(surplus).collect())
    }

    /// Saves the samples that are only in memory. No batch of new messages may be committing.
    pub(super) async fn save_samples(&self) {
        let mut samples = self.inspect(|state| state.samples.clone());
        if samples.memory_bytes() == 0 {
            return;
        }
        let statements = samples.save(self.rows(), self.clock.monotonic_ms());
        // After a failure, which the writer logs, the older samples remain.
        if self.writer.commit_rows(statements).await.is_ok() {
            self.update(|state| state.samples = samples);
        }
    }

    pub(crate) fn statistics(&self) -> InputStatistics {
        let discovery = self.discovery.as_deref().map(Discovery::counts);
        let driver = self.driver.plugin.borrow().is_some().then(|| self.driver.status());
        self.inspect(|state| {
            let evicting_held = state.evicting_held.messages as usize;
            InputStatistics {
                waiting_messages: state.waiting().len() + state.evicting_waiting.messages as usize,
                held_messages: state.held().len() + evicting_held,
                set_aside_messages: state.held().count_set_aside(state.sets_aside)
                    + if state.sets_aside { evicting_held } else { 0 },
                bytes: state.usage().stored.bytes + state.evicting_waiting.bytes + state.evicting_held.bytes,
                behind_by: Some(self.longest_wait_in(state)).filter(|wait| *wait >= self.behind_after),
                discovery,
                driver,
                ..state.statistics.clone()
            }
        })
    }

    pub(crate) fn update_statistics(&self, update: impl FnOnce(&mut InputStatistics)) {
        update(&mut self.state.lock().statistics);
    }

    /// Shows why the source cannot be read, and logs the start of an outage.
    pub(super) fn set_connection_error(&self, error: Option<String>) {
        let now_ms = self.clock.monotonic_ms();
        let mut state = self.state.lock();
        let previous = std::mem::replace(&mut state.statistics.connection_error, error.clone());
        let may_log = state.outage_logged_ms.is_none_or(|logged_ms| now_ms - logged_ms >= OUTAGE_LOG_INTERVAL_MS);
        if let Some(reason) = error.filter(|_| previous.is_none() && may_log) {
            state.outage_logged_ms = Some(now_ms);
            drop(state);
            let Self { tenant, name, .. } = self;
            tracing::warn!(%tenant, input = %name, reason, "an input cannot read its source, and keeps trying");
        }
    }

    /// A bridge's login says nothing about who has announced a device.
    fn user_of<'a>(&self, publisher: &'a Publisher) -> Option<&'a str> {
        (self.discovery.is_none() || !publisher.is_bridge).then_some(&publisher.user)
    }

    fn raw_message(&self, message: &ApplicationMessage, publisher: &Publisher) -> RawMessage {
        let properties = readable_properties(&message.properties).into_iter();
        RawMessage {
            topic: message.topic.clone(),
            client_id: publisher.client_id.to_string(),
            payload: message.payload.clone(),
            time_ms: publisher.arrival_ms,
            properties: properties.map(|(name, value)| RawProperty { name, value }).collect(),
            transport: "mqtt".to_owned(),
            user: self.user_of(publisher).map(str::to_owned),
            is_replay: publisher.is_replaying,
        }
    }
}

fn excess_of(state: &QueueState) -> Amount {
    let bytes = if state.shares().is_some() { 0 } else { excess_over(state.usage().stored.bytes, state.quota_bytes) };
    Amount { messages: 0, bytes }
}

impl Drop for InputQueue {
    fn drop(&mut self) {
        self.budget.update(self.state.get_mut().usage(), InputUsage::default());
    }
}

impl DurableSubscriber for InputQueue {
    fn wants(&self, message: &ApplicationMessage, publisher: &Publisher) -> bool {
        let Some(discovery) = &self.discovery else { return true };
        discovery.select(&message.topic, self.user_of(publisher), publisher.arrival_ms)
    }

    fn wants_repetition(&self, topic: &str) -> bool {
        self.discovery.as_ref().is_some_and(|discovery| discovery.needs_repetition(topic))
    }

    fn on_broker_changed(&self) {
        if let Some(discovery) = &self.discovery {
            discovery.request_scan();
            self.wakeup.notify_one();
        }
    }

    fn refusal(&self, message: &ApplicationMessage, publisher: &Publisher) -> Option<String> {
        self.quota_refusal(message.bytes(), || self.raw_message(message, publisher))
    }

    fn offer(&self, message: &ApplicationMessage, publisher: &Publisher, handover: Handover) {
        self.accept(self.raw_message(message, publisher), handover);
    }

    fn expedite(&self) {
        self.update(|state| state.handovers.expedite());
        self.wakeup.notify_one();
    }

    fn stage(&self, message: &ApplicationMessage, publisher: &Publisher, statements: &mut Vec<Statement>) -> u64 {
        let message = Arc::new(self.raw_message(message, publisher));
        let entry = self.entry(message.clone(), Storage::Writing);
        let seq = self.update(|state| {
            let seq = state.last_seq + 1;
            state.insert_waiting(seq, entry);
            seq
        });
        statements.push(self.rows().insert_statement(seq, &message));
        seq
    }

    fn finish(&self, seq: u64, is_stored: bool) {
        if is_stored {
            self.mark_stored([seq]);
        } else {
            self.update(|state| state.remove_waiting(seq));
        }
        self.wakeup.notify_one();
    }
}
