//! The task that evicts messages from full inputs.
//!
//! Eviction has a task of its own, because it looks at all messages of an input. That must not happen under the
//! broker's lock, nor wait for a worker that is loading or calling its decoder. A quota is therefore exceeded for a
//! moment before messages are evicted.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use super::budget::InputBudget;
use super::fair_share::Amount;
use super::queue::InputQueue;
use crate::engine::writer::Writer;

const EVICTION_INTERVAL: Duration = Duration::from_millis(50);
/// The delay after the store has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Keeps each input within its quota, and all of them within their budget.
pub(super) struct InputEvictor {
    budget: Arc<InputBudget>,
    queues: Mutex<Vec<Weak<InputQueue>>>,
}

impl InputEvictor {
    pub(super) fn new(budget: Arc<InputBudget>) -> Self {
        Self { budget, queues: Mutex::default() }
    }

    pub(super) fn register(&self, queue: &Arc<InputQueue>) {
        let mut queues = self.queues.lock();
        queues.retain(|queue| queue.strong_count() > 0);
        queues.push(Arc::downgrade(queue));
    }

    /// Evicts messages whenever there are too many. Never returns.
    pub(super) async fn run(&self, writer: &Writer) {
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
            evictions.extend(queue.evict(queue.excess(), false).await.map(|eviction| (queue, eviction)));
        }
        let excess = self.budget.excess();
        if let Some(queue) = largest_offender(&queues, excess) {
            evictions.extend(queue.evict(excess, true).await.map(|eviction| (queue, eviction)));
        }
        if evictions.is_empty() {
            return;
        }
        let statements = || evictions.iter().flat_map(|(queue, eviction)| queue.delete_statements(eviction)).collect();
        // The writer logs the error.
        while writer.delete_rows(statements()).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
        for (queue, eviction) in evictions {
            queue.finish_eviction(eviction);
        }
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
