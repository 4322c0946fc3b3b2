//! The changes that one request makes to the state of plugins, from its evaluation to its commit.

use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_plugin::World;

use super::{StateScope, SubscriptionState};
use crate::plugin_state::{SourceState, StateKey};
use crate::writer::WriteError;

/// Undoes its changes when it is dropped, unless the writer has committed them.
pub struct StateTransaction(pub(super) Arc<SharedTransaction>);

/// What has started a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TransactionKind {
    /// A producer's request. If it stores nothing else, its state is written within a second.
    Request {
        /// Whether the producer expects [`WriteError::Rejected`] from a full topic.
        may_be_rejected: bool,
    },
    /// Releases, timers and administration, whose state is written at once.
    Internal,
}

/// The call that has made a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct WriteOrigin {
    /// The number of the message in its batch.
    pub(crate) message: usize,
    /// [`World::Filter`] or [`World::Transform`].
    pub(crate) world: World,
    pub(crate) step: usize,
}

/// The part of a [`StateTransaction`] that plugin calls and pending writes refer to.
///
/// A [`SubscriptionState`] is locked before a transaction, and two transactions are never locked at once.
pub(crate) struct SharedTransaction {
    pub(super) kind: TransactionKind,
    pub(super) data: Mutex<TransactionData>,
}

#[derive(Default)]
pub(super) struct TransactionData {
    pub(super) writes: Vec<Write>,
    /// The transactions that have read one of the writes.
    dependents: Vec<Arc<SharedTransaction>>,
    failure: Option<WriteError>,
}

pub(super) struct Write {
    pub(super) state: Arc<SubscriptionState>,
    pub(super) key: StateKey,
    pub(super) value: SourceState,
    /// Identifies the write among the state's pending ones.
    pub(super) number: u64,
    pub(super) origin: Option<WriteOrigin>,
}

impl SharedTransaction {
    /// Records that `reader` builds on this transaction. Returns false if this one has failed, and must not be read.
    pub(super) fn add_dependent(&self, reader: &Arc<Self>) -> bool {
        let mut data = self.data.lock();
        let is_valid = data.failure.is_none();
        if is_valid && !data.dependents.last().is_some_and(|last| Arc::ptr_eq(last, reader)) {
            data.dependents.push(reader.clone());
        }
        is_valid
    }

    /// The error for a transaction that has built on one that failed with `cause`.
    fn inherited_error(&self, cause: &WriteError) -> WriteError {
        match cause {
            WriteError::Rejected(_) if self.kind == (TransactionKind::Request { may_be_rejected: true }) => {
                cause.clone()
            }
            WriteError::StoreFull | WriteError::Unwritable | WriteError::Locked | WriteError::Stopping => cause.clone(),
            _ => WriteError::Failed,
        }
    }
}

impl StateTransaction {
    pub(crate) fn new(kind: TransactionKind) -> Self {
        Self(Arc::new(SharedTransaction { kind, data: Mutex::default() }))
    }

    pub(crate) fn handle(&self) -> &Arc<SharedTransaction> {
        &self.0
    }

    /// Why the transaction cannot be committed.
    pub(crate) fn failure(&self) -> Option<WriteError> {
        self.0.data.lock().failure.clone()
    }

    /// Fails this transaction, and all that have built on it, directly or not. Later reads skip their changes.
    pub(crate) fn fail(&self, error: WriteError) {
        let mut failing = vec![(self.0.clone(), error)];
        while let Some((transaction, error)) = failing.pop() {
            let mut data = transaction.data.lock();
            let dependents = std::mem::take(&mut data.dependents);
            failing.extend(dependents.into_iter().map(|dependent| {
                let inherited = dependent.inherited_error(&error);
                (dependent, inherited)
            }));
            data.failure.get_or_insert(error);
        }
    }

    pub(crate) fn has_writes(&self) -> bool {
        !self.0.data.lock().writes.is_empty()
    }

    /// The calls that have changed keys.
    pub(crate) fn key_writers(&self) -> Vec<WriteOrigin> {
        let data = self.0.data.lock();
        let key_writes = data.writes.iter().filter(|write| StateScope::from_stored(write.key.0).1);
        key_writes.filter_map(|write| write.origin).collect()
    }

    /// Undoes the changes of some calls. The caller must ensure that no other call has built on them.
    pub(crate) fn undo(&self, is_undone: impl Fn(WriteOrigin) -> bool) {
        let undone: Vec<Write> =
            self.0.data.lock().writes.extract_if(.., |write| write.origin.is_some_and(&is_undone)).collect();
        undone.iter().for_each(Write::withdraw);
    }

    /// Ends the transaction. Its changes are then either in their tables, or gone.
    pub(super) fn withdraw_writes(&self) {
        let mut data = self.0.data.lock();
        let writes = std::mem::take(&mut data.writes);
        data.dependents = Vec::new();
        drop(data);
        writes.iter().for_each(Write::withdraw);
    }
}

impl Write {
    fn withdraw(&self) {
        self.state.remove_pending(&self.key, self.number);
    }
}

impl Drop for StateTransaction {
    fn drop(&mut self) {
        if self.has_writes() {
            self.fail(WriteError::Failed);
        }
        self.withdraw_writes();
    }
}
