//! The memory with which busy MQTT connections read ahead: larger read buffers, and publications that wait for their
//! commit or a rate limit.
//!
//! It only adds speed, so no connection waits for it or is evicted. A connection that gets none works within its own
//! small allowance, and so has fewer publications in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// What each connection may use without the budget.
const FREE_BYTES: usize = 16 << 10;
/// Shares change in steps of this size, so that most packets do not touch the shared counter.
const STEP_BYTES: usize = 16 << 10;

/// The budget of the whole gateway.
pub(crate) struct PipelineBudget {
    available: AtomicUsize,
}

/// One connection's share, released on drop.
pub(crate) struct PipelineShare {
    budget: Arc<PipelineBudget>,
    bytes: usize,
}

impl PipelineBudget {
    pub(super) fn new(bytes: usize) -> Self {
        Self { available: AtomicUsize::new(bytes) }
    }

    pub(crate) fn empty_share(self: &Arc<Self>) -> PipelineShare {
        PipelineShare { budget: self.clone(), bytes: 0 }
    }
}

impl PipelineShare {
    /// Resizes the share for a connection that uses `used_bytes`. Returns `false`, and changes nothing, if the budget
    /// is too small for that.
    pub(crate) fn try_cover(&mut self, used_bytes: usize) -> bool {
        let needed = used_bytes.saturating_sub(FREE_BYTES).next_multiple_of(STEP_BYTES);
        let available = &self.budget.available;
        if needed > self.bytes {
            let take = |bytes: usize| bytes.checked_sub(needed - self.bytes);
            if available.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_err() {
                return false;
            }
        } else if needed < self.bytes {
            available.fetch_add(self.bytes - needed, Ordering::Relaxed);
        }
        self.bytes = needed;
        true
    }
}

impl Drop for PipelineShare {
    fn drop(&mut self) {
        self.try_cover(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allowance_remains_when_the_budget_is_used_up() {
        let budget = Arc::new(PipelineBudget::new(2 * STEP_BYTES));
        let mut busy = budget.empty_share();
        let mut other = budget.empty_share();
        assert!(busy.try_cover(FREE_BYTES + 2 * STEP_BYTES));
        assert!(other.try_cover(FREE_BYTES) && !other.try_cover(FREE_BYTES + 1));
        assert!(busy.try_cover(FREE_BYTES + 1) && other.try_cover(FREE_BYTES + 1));
        drop(busy);
        assert!(other.try_cover(FREE_BYTES + 2 * STEP_BYTES));
    }
}
