//! An input's messages. Sources append to the queue, the worker claims from it, and eviction removes from it.
//!
//! The engine's backlog is not used, because it stores notification frames, commits cursors apart from other changes,
//! and holds messages only for subscriptions.

mod appending;
pub(crate) mod budget;
pub(crate) mod eviction;
pub(crate) mod fair_share;
pub(crate) mod fallback;
pub(crate) mod handovers;
pub(crate) mod held;
pub(crate) mod ownership;
mod reading;
pub(crate) mod retries;
pub(crate) mod rows;
pub(crate) mod state;
mod unstored;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::TryStreamExt as _;
use parking_lot::{Mutex, RwLock};
use prost::Message as _;
use sqlx::SqlitePool;
use tidegate_base::clock::Clock;
use tidegate_base::message::{SourceId, Tenant};
use tidegate_base::raw_message::RawMessage;
use tidegate_broker::Reception;
use tidegate_client::failure::without_response_body;
use tidegate_engine::output::OutputManager;
use tidegate_engine::writer::{WriteError, Writer};
use tidegate_plugin::{SourceKey, StatefulEvent};
use tidegate_server::http::shared_state::SharedState;
use tidegate_store::StoreError;
use tokio::sync::{Notify, mpsc};

use self::budget::{InputBudget, InputUsage, excess_over};
use self::fair_share::{Amount, MessageSummary, Origin, source_hash};
use self::held::HeldIndex;
use self::rows::{InputRows, quota_size};
use self::state::{FallbackTimer, QueueState, Storage, WaitingEntry, summarize};
use super::command::withdrawn::WithdrawnCommands;
use super::discovery::shared::Discovery;
use super::driver::link::{DriverLink, DriverSetup};
use super::spec::{ActiveInput, InputOnFault};
use super::status::failed_polls::FailedPolls;
use super::status::notices::InputNotices;
use super::status::samples::Sample;
use super::status::statistics::InputStatistics;

/// An input is behind once a message has waited this long, plus two commit delays.
const BEHIND_AFTER: Duration = Duration::from_secs(5);
/// A source that keeps failing and recovering is logged only this often.
const OUTAGE_LOG_INTERVAL_MS: i64 = 600_000;

/// Why messages were not added to an input.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// The input is full, and its `onFull` is `reject`.
    #[error("{0}")]
    Full(String),
    /// The commit failed.
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// The queue of one input.
pub struct InputQueue {
    /// Identifies the input's rows.
    pub id: u64,
    /// The owner of the input.
    pub tenant: Tenant,
    /// Identifies the input within the tenant.
    pub name: Arc<str>,
    /// Probable mistakes, for the status.
    pub notices: InputNotices,
    /// `None` unless the input has the field `discovery`.
    pub discovery: Option<Arc<Discovery>>,
    /// What the input's driver, if any, shares with commands and the API.
    pub driver: DriverLink,
    pub(crate) failed_polls: FailedPolls,
    pub(crate) withdrawn: WithdrawnCommands,
    /// By the name of an offline hub, the type and value of an external id for each of its devices.
    pub(crate) hub_outages: Mutex<BTreeMap<String, Vec<(String, String)>>>,
    is_enabled: AtomicBool,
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
    outputs: OutputManager,
    pub(super) clock: Clock,
}

impl InputQueue {
    pub(super) fn rows(&self) -> InputRows {
        InputRows(self.id)
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// See [`OutputManager::is_own_topic`].
    pub(crate) fn is_own_topic(&self, topic: &str) -> bool {
        self.outputs.is_own_topic(&self.tenant, topic)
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
                        reception: Reception::default(),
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
            withdrawn: WithdrawnCommands::default(),
            discovery,
            driver: DriverLink::default(),
            hub_outages: Mutex::default(),
            failed_polls: FailedPolls::default(),
            is_enabled: AtomicBool::new(true),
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
            outputs: shared.outputs.clone(),
            clock: shared.clock.clone(),
        }))
    }

    /// Applies a definition. [`InputQueue::identify_senders`] applies its source key to the waiting messages.
    pub(super) fn configure(&self, active: &ActiveInput, quota_bytes: u64) {
        *self.source_key.write() = (active.source_key().clone(), active.filter.clone());
        if let Some(discovery) = &self.discovery {
            discovery.configure(active.decoder.announcement_filters());
            if active.spec.enabled && !self.is_enabled() {
                discovery.mark_interruption();
            }
        }
        self.is_enabled.store(active.spec.enabled, Ordering::Relaxed);
        self.driver.configure(active.spec.source.has_driver().then(|| DriverSetup {
            plugin: active.decoder.clone(),
            address: active.spec.source.summary(),
            secrets: active.spec.secrets.clone(),
            is_enabled: active.spec.enabled,
        }));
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

    /// Changes the state, and wakes the eviction, the fallback or the worker if they are then needed.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut QueueState) -> T) -> T {
        let mut state = self.state.lock();
        let before = state.usage();
        let result = change(&mut state);
        self.budget.update(before, state.usage());
        if !excess_of(&state).is_zero() {
            self.budget.overflow.notify_one();
        }
        self.schedule_fallback(&mut state);
        if self.writer.is_rejecting() || state.statistics.store_error.is_some() {
            state.copy_to_unstored();
            if !state.unstored.is_empty() {
                self.wakeup.notify_one();
            }
        }
        result
    }

    /// Whether the results of a new message would probably not be stored. A nearly full store accepts a small write now
    /// and then, so this is true more often than [`Writer::is_rejecting`].
    pub(crate) fn is_store_failing(&self) -> bool {
        !self.writer.accepts_growth() || self.inspect(|state| state.statistics.store_error.is_some())
    }

    /// Takes the oldest messages that only rules and commands are to see.
    pub(crate) fn take_unstored(&self, max_messages: usize) -> Vec<Arc<RawMessage>> {
        let unstored = &mut self.state.lock().unstored;
        std::iter::from_fn(|| unstored.pop()).take(max_messages).collect()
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

    pub(crate) fn source_of(&self, message: &RawMessage) -> SourceId {
        let (key, filter) = &*self.source_key.read();
        key.source_of(message, filter)
    }

    /// Call this once the raw rows of these messages are committed.
    pub(super) fn mark_stored(&self, seqs: impl IntoIterator<Item = u64>) {
        let now_ms = self.clock.monotonic_ms();
        // The budget already includes the messages.
        let can_cache = self.budget.can_cache(0);
        self.update(|state| seqs.into_iter().for_each(|seq| state.mark_stored(seq, now_ms, can_cache)));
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

    /// Whether a new message of this source would wait behind a held one.
    pub fn is_blocked(&self, source: &SourceId) -> bool {
        self.inspect(|state| state.held().blocker(source_hash(source), u64::MAX, state.sets_aside).is_some())
    }

    pub(super) fn usage(&self) -> InputUsage {
        self.inspect(QueueState::usage)
    }

    /// How much must be evicted to meet the input's own quota.
    pub(super) fn excess(&self) -> Amount {
        self.inspect(excess_of)
    }

    pub fn statistics(&self) -> InputStatistics {
        let discovery = self.discovery.as_deref().map(Discovery::counts);
        let driver = self.driver.setup.borrow().is_some().then(|| self.driver.status());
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
            let reason = without_response_body(&reason);
            tracing::warn!(%tenant, input = %name, reason, "an input cannot read its source, and keeps trying");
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
