//! Chains of changes, each of which is only valid if the earlier ones are committed.
//!
//! A component that decides from state in memory would have to wait for each commit before its next decision. With a
//! chain it continues at once, so its changes share flushes. If one fails anywhere between its producer and the disk,
//! the writer refuses the later ones, and the component reloads its state.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::oneshot;

const NO_FAILURE: u64 = u64::MAX;

/// Hands out links. Their changes must be queued in the same order.
pub struct CommitChain {
    length: u64,
    first_failure: Arc<AtomicU64>,
}

/// The position of a change in its chain. Dropping it before the commit breaks the chain.
pub struct ChainLink {
    position: u64,
    first_failure: Arc<AtomicU64>,
    committed: Option<oneshot::Sender<()>>,
}

impl Default for CommitChain {
    fn default() -> Self {
        Self { length: 0, first_failure: Arc::new(NO_FAILURE.into()) }
    }
}

impl CommitChain {
    /// Returns the next link, and a receiver that gets a value after its commit or an error after its failure.
    pub fn extend(&mut self) -> (ChainLink, oneshot::Receiver<()>) {
        let (committed, outcome) = oneshot::channel();
        self.length += 1;
        let first_failure = self.first_failure.clone();
        (ChainLink { position: self.length, first_failure, committed: Some(committed) }, outcome)
    }

    /// Whether a change has failed, so that all further ones will.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        self.first_failure.load(Ordering::Acquire) != NO_FAILURE
    }
}

impl ChainLink {
    pub(super) fn follows_failure(&self) -> bool {
        self.first_failure.load(Ordering::Acquire) < self.position
    }

    pub(super) fn mark_committed(mut self) {
        if let Some(committed) = self.committed.take() {
            let _ = committed.send(());
        }
    }
}

impl Drop for ChainLink {
    fn drop(&mut self) {
        if self.committed.is_some() {
            self.first_failure.fetch_min(self.position, Ordering::AcqRel);
        }
    }
}
