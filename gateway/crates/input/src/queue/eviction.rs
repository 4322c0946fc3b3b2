//! The task that evicts messages from full inputs.
//!
//! Eviction has a task of its own, because it looks at all messages of an input. That must not happen under the
//! broker's lock, nor wait for a worker that is loading or calling its decoder. A quota is therefore exceeded for a
//! moment before messages are evicted.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_engine::writer::Writer;
use tidegate_store::Statement;
use tokio::time::sleep;

use super::InputQueue;
use super::budget::InputBudget;
use super::fair_share::{Amount, choose_victims};
use super::rows::{DELETE_HELD, DELETE_WAITING};
use super::state::{QueueState, Storage};

const EVICTION_INTERVAL: Duration = Duration::from_millis(50);
/// Once a flood is evicted, an idle sender can be the largest. For this long, it is not named in the flooder's place.
const OFFENDER_PERIOD_MS: i64 = 10_000;
/// The delay after the store has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Keeps each input within its quota, and all of them within their budget.
pub(crate) struct InputEvictor {
    budget: Arc<InputBudget>,
    queues: Mutex<Vec<Weak<InputQueue>>>,
}

impl InputEvictor {
    pub(crate) fn new(budget: Arc<InputBudget>) -> Self {
        Self { budget, queues: Mutex::default() }
    }

    pub(crate) fn register(&self, queue: &Arc<InputQueue>) {
        let mut queues = self.queues.lock();
        queues.retain(|queue| queue.strong_count() > 0);
        queues.push(Arc::downgrade(queue));
    }

    /// Evicts messages whenever there are too many. Never returns.
    pub(crate) async fn run(&self, writer: &Writer) {
        loop {
            self.budget.overflow.notified().await;
            self.evict(writer).await;
            sleep(EVICTION_INTERVAL).await;
        }
    }

    async fn evict(&self, writer: &Writer) {
        let queues: Vec<_> = self.queues.lock().iter().filter_map(Weak::upgrade).collect();
        let mut evictions = Vec::new();
        for queue in &queues {
            evictions.extend(Eviction::start(queue, queue.excess(), false).await);
        }
        let excess = self.budget.excess();
        if let Some(queue) = largest_offender(&queues, excess) {
            // With many inputs, the excess can be all that one has. The next round takes the rest from the largest.
            let stored = queue.usage().stored;
            let part = Amount {
                messages: excess.messages.min(stored.messages.div_ceil(2)),
                bytes: excess.bytes.min(stored.bytes.div_ceil(2)),
            };
            evictions.extend(Eviction::start(queue, part, true).await);
        }
        if evictions.is_empty() {
            return;
        }
        let statements = || evictions.iter().flat_map(Eviction::statements).collect();
        // The writer logs the error.
        while writer.delete_rows(statements()).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
        evictions.into_iter().for_each(Eviction::finish);
    }
}

/// Messages of one input that are removed from memory, and still have to be deleted.
struct Eviction {
    queue: Arc<InputQueue>,
    waiting: Vec<u64>,
    held: Vec<u64>,
    offender: Option<String>,
    /// The newest message of that sender.
    offender_seq: u64,
    is_for_shared_limit: bool,
}

impl Eviction {
    /// Removes the largest offender's messages from memory. Returns `None` if none can be removed.
    async fn start(queue: &Arc<InputQueue>, excess: Amount, is_for_shared_limit: bool) -> Option<Self> {
        if excess.is_zero() {
            return None;
        }
        let messages: Vec<_> = queue.inspect(|state| state.summaries().collect());
        let victims = choose_victims(&messages, excess);
        let mut eviction = Self {
            queue: queue.clone(),
            waiting: Vec::new(),
            held: Vec::new(),
            offender: None,
            offender_seq: 0,
            is_for_shared_limit,
        };
        let first = queue.update(|state| {
            // `onFull` may have become `reject` in the meantime.
            if state.shares().is_some() {
                return None;
            }
            let mut first = None;
            for index in victims {
                if eviction.remove(state, messages[index].seq) {
                    first.get_or_insert(index);
                }
            }
            first
        })?;
        let first = messages[first];
        let of_offender = messages.into_iter().filter(|message| message.origin.client == first.origin.client);
        eviction.offender_seq = of_offender.map(|message| message.seq).max().unwrap_or(first.seq);
        eviction.offender = queue.describe_sender_of(first.seq, eviction.held.first() == Some(&first.seq)).await;
        Some(eviction)
    }

    /// Returns whether the message was removed. One that is being stored or decoded stays, and no other is evicted in
    /// its place, because it is about to leave or to be chosen again. The newest waiting one stays too, so that a
    /// message above the quota still gets decoded.
    fn remove(&mut self, state: &mut QueueState, seq: u64) -> bool {
        if state.claimed.binary_search(&seq).is_ok() {
            return false;
        }
        let one = |bytes: u32| Amount { messages: 1, bytes: bytes.into() };
        if let Some(entry) = state.remove_held(seq) {
            state.evicting_held = state.evicting_held.plus(one(entry.bytes));
            state.has_evicted_held = true;
            self.held.push(seq);
            return true;
        }
        let is_stored = state.waiting().get(&seq).is_some_and(|entry| entry.storage == Storage::Stored);
        if is_stored
            && seq > state.decoded_to
            && seq < state.last_seq
            && let Some(entry) = state.remove_waiting(seq)
        {
            state.evicting_waiting = state.evicting_waiting.plus(one(entry.bytes));
            self.waiting.push(seq);
            return true;
        }
        false
    }

    fn statements(&self) -> Vec<Statement> {
        let rows = self.queue.rows();
        let waiting = rows.list_statement(DELETE_WAITING, &self.waiting);
        waiting.into_iter().chain(rows.list_statement(DELETE_HELD, &self.held)).collect()
    }

    /// Call this once the statements are committed.
    fn finish(self) {
        let Self { queue, waiting, held, offender, offender_seq, is_for_shared_limit } = self;
        let now_ms = queue.clock.now_ms();
        let monotonic_ms = queue.clock.monotonic_ms();
        queue.update(|state| {
            state.evicting_waiting = Amount::default();
            state.evicting_held = Amount::default();
            let statistics = &mut state.statistics;
            statistics.dropped_for_quota += (waiting.len() + held.len()) as u64;
            statistics.last_full_ms = Some(now_ms);
            statistics.is_shared_limit = is_for_shared_limit;
            let is_name_old = monotonic_ms - state.offender_named_ms >= OFFENDER_PERIOD_MS;
            if offender.is_some() && (offender_seq >= state.offender_seq || is_name_old) {
                statistics.offender = offender;
                state.offender_seq = offender_seq;
                state.offender_named_ms = monotonic_ms;
            }
        });
        // The message that blocked a source may be gone.
        queue.wakeup.notify_one();
    }
}

/// The largest input of the tenant that has the most, among the inputs that allow eviction.
fn largest_offender(queues: &[Arc<InputQueue>], excess: Amount) -> Option<&Arc<InputQueue>> {
    if excess.is_zero() {
        return None;
    }
    let size = |amount: Amount| if excess.messages > 0 { amount.messages } else { amount.bytes };
    let usages: Vec<_> = queues.iter().map(|queue| (queue, queue.usage())).collect();
    let mut by_tenant = HashMap::new();
    for (queue, usage) in &usages {
        *by_tenant.entry(&queue.tenant).or_insert(0) += size(usage.stored);
    }
    let evictable = usages.iter().filter(|(_, usage)| usage.stored != usage.protected);
    evictable.max_by_key(|(queue, usage)| (by_tenant[&queue.tenant], size(usage.stored))).map(|(queue, _)| *queue)
}
