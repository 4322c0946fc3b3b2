//! The [`StateStore`]s through which plugins reach a [`SubscriptionState`].

use std::sync::Arc;

use bytes::Bytes;
use tidegate_base::message::SourceId;
use tidegate_plugin::{KeyWrite, PluginFault, PluginInstance, StateStore, StateWrites};

use super::{SharedTransaction, StateScope, SubscriptionState, WriteLimits, WriteOrigin};
use crate::plugin_state::{SourceState, StateKey};
use crate::state_limits::StateLimits;

/// Starts the stored form of a key's value, which may be empty, because an empty state means a deletion.
const VALUE_MARKER: u8 = b'=';

/// The state of one plugin, for one batch of messages.
pub(crate) struct CallStore {
    pub(crate) state: Arc<SubscriptionState>,
    pub(crate) scope: StateScope,
    /// The use that the state is charged to.
    pub(crate) instance: PluginInstance,
    pub(crate) limits: StateLimits,
    /// One for each message.
    pub(crate) calls: Vec<CallContext>,
}

/// The circumstances of a plugin's call for one message.
pub(crate) struct CallContext {
    /// The transaction that the call's changes belong to.
    pub(crate) transaction: Arc<SharedTransaction>,
    pub(crate) origin: WriteOrigin,
    /// The time by which keys expire and timers are due: the backlog time of the message's arrival, or in a replay the
    /// message's own time.
    pub(crate) now_ms: i64,
    /// Whether the call's changes are discarded.
    pub(crate) is_read_only: bool,
}

impl CallStore {
    /// Whether the source's timer was due when the message arrived.
    pub(crate) fn is_timer_due(&self, index: usize, source: &SourceId) -> bool {
        let CallContext { transaction, now_ms, .. } = &self.calls[index];
        let state = self.state.read(transaction, &(self.scope.stored(false), source.clone()));
        state.wake_ms.is_some_and(|wake_ms| wake_ms <= *now_ms)
    }

    /// Applies the changes of one call, or none of them if they exceed a limit.
    pub(crate) fn apply(
        &self,
        index: usize,
        source_state: Option<(&SourceId, SourceState)>,
        keys: Vec<KeyWrite>,
    ) -> Result<(), PluginFault> {
        let CallContext { transaction, origin, now_ms, is_read_only } = &self.calls[index];
        if *is_read_only {
            return Ok(());
        }
        let source_state = source_state.map(|(source, state)| ((self.scope.stored(false), source.clone()), state));
        let keys = keys.into_iter().map(|write| key_entry(self.scope, write, *now_ms));
        let changes = source_state.into_iter().chain(keys).collect();
        let open_account = || self.instance.state_account();
        let limits = WriteLimits { scope: self.scope, limits: self.limits, open_account: &open_account };
        self.state.write(transaction, Some(*origin), changes, Some(limits))
    }
}

/// The entry for a change of a key. `now_ms` is the backlog time.
#[must_use]
pub fn key_entry(scope: StateScope, write: KeyWrite, now_ms: i64) -> (StateKey, SourceState) {
    let KeyWrite { key, value, ttl_ms } = write;
    let state = value.map(|value| SourceState {
        bytes: if value.is_empty() {
            Bytes::from_static(&[VALUE_MARKER])
        } else {
            [&[VALUE_MARKER], &*value].concat().into()
        },
        wake_ms: ttl_ms.map(|ttl_ms| now_ms + ttl_ms),
        ..SourceState::default()
    });
    ((scope.stored(true), (*key).into()), state.unwrap_or_default())
}

/// The value in a key's entry, unless it has expired.
pub(crate) fn key_value(entry: &SourceState, now_ms: i64) -> Option<Bytes> {
    let is_live = !entry.bytes.is_empty() && entry.wake_ms.is_none_or(|expiry_ms| expiry_ms > now_ms);
    is_live.then(|| entry.bytes.slice(size_of_val(&VALUE_MARKER)..))
}

impl StateStore for CallStore {
    fn source_state(&self, index: usize, source: &SourceId) -> Bytes {
        self.state.read(&self.calls[index].transaction, &(self.scope.stored(false), source.clone())).bytes
    }

    fn key(&self, index: usize, key: &str) -> Option<Bytes> {
        let CallContext { transaction, now_ms, .. } = &self.calls[index];
        key_value(&self.state.read(transaction, &(self.scope.stored(true), key.into())), *now_ms)
    }

    fn write(&self, index: usize, source: &SourceId, writes: StateWrites) -> Result<(), PluginFault> {
        let source_state = writes.source_state.map(|bytes| (source, SourceState::from(bytes)));
        self.apply(index, source_state, writes.keys)
    }
}

/// The accepted state of one plugin, for a trial to start from.
pub(super) struct ReadOnlyStore {
    pub(super) state: Arc<SubscriptionState>,
    pub(super) scope: StateScope,
    pub(super) now_ms: i64,
}

impl ReadOnlyStore {
    fn entry(&self, is_key: bool, name: SourceId) -> SourceState {
        self.state.entries.lock().table.latest(&(self.scope.stored(is_key), name)).cloned().unwrap_or_default()
    }
}

impl StateStore for ReadOnlyStore {
    fn source_state(&self, _index: usize, source: &SourceId) -> Bytes {
        self.entry(false, source.clone()).bytes
    }

    fn key(&self, _index: usize, key: &str) -> Option<Bytes> {
        key_value(&self.entry(true, key.into()), self.now_ms)
    }

    fn write(&self, _index: usize, _source: &SourceId, _writes: StateWrites) -> Result<(), PluginFault> {
        Ok(())
    }
}
