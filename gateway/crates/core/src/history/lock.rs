//! The lock that serializes changes to stored measurements. Without it, sealing could copy a measurement into a chunk
//! while a client deletes it. New measurements and reads do not need the lock.
//!
//! A deletion by id holds the lock while it passes the pipeline, so that it shares a commit with its notification.
//! A replacement also holds it while rules react. Nothing that the pipeline or the writer waits for may therefore take
//! the lock, nor may the holder of a device's lock or of the rules' lock.

use std::sync::Arc;

use tidegate_engine::audit::AuditScope;
use tidegate_engine::writer::{Change, WriteError, Writer};
use tidegate_store::{LongReads, StoreError};
use tokio::sync::{Mutex, OwnedMutexGuard, OwnedRwLockWriteGuard, RwLock, RwLockReadGuard};

use super::removal::{self, Removal, RemovalScope};

/// Write access to the history of measurements. Clones share one lock.
#[derive(Clone)]
pub struct History {
    pub(super) reads: LongReads,
    pub(super) writer: Writer,
    lock: Arc<RwLock<()>>,
    /// See [`History::lock_for_request`].
    request_queue: Arc<Mutex<()>>,
}

impl History {
    /// Creates the lock. A store must have only one.
    #[must_use]
    pub fn new(reads: LongReads, writer: Writer) -> Self {
        Self { reads, writer, lock: Arc::default(), request_queue: Arc::default() }
    }

    /// Waits for the lock. Hold it for one read and its commit.
    pub async fn lock(&self) -> HistoryLock {
        let guard = self.lock.clone().write_owned().await;
        HistoryLock { history: self.clone(), _guards: Arc::new((guard, None)) }
    }

    /// Like [`History::lock`], for a client's request. Requests queue among themselves first. Otherwise each step of
    /// sealing or eviction would wait for all of them, and a burst of deletions could let the store fill up.
    pub async fn lock_for_request(&self) -> HistoryLock {
        let request_guard = self.request_queue.clone().lock_owned().await;
        let guard = self.lock.clone().write_owned().await;
        HistoryLock { history: self.clone(), _guards: Arc::new((guard, Some(request_guard))) }
    }

    /// Keeps chunks from changing. That is enough to delete rows that no chunk covers, and lets such deletions share a
    /// commit. Release it before calling [`History::lock`].
    pub(crate) async fn lock_shared(&self) -> RwLockReadGuard<'_, ()> {
        self.lock.read().await
    }
}

/// Holds the lock until the last clone is dropped.
#[derive(Clone)]
pub struct HistoryLock {
    pub(super) history: History,
    _guards: Arc<(OwnedRwLockWriteGuard<()>, Option<OwnedMutexGuard<()>>)>,
}

impl HistoryLock {
    /// Commits a change. The lock is held until the commit has ended, even if the caller is cancelled.
    pub async fn commit(&self, change: Change) -> Result<(), WriteError> {
        let lock = self.clone();
        let commit = tokio::spawn(AuditScope::inherit(async move {
            let committed = lock.history.writer.commit(Change { changes_history: true, ..change }).await;
            drop(lock);
            committed
        }));
        commit.await.unwrap_or(Err(WriteError::Stopping))
    }

    /// Returns the statements that remove measurements from a chunk. Commit them before releasing the lock, and before
    /// removing more from the same chunk.
    pub async fn remove_from_chunk(&self, chunk_id: i64, scope: RemovalScope) -> Result<Removal, StoreError> {
        removal::prepare(&self.history.reads, chunk_id, scope).await
    }
}
