//! How a call reaches the state that the gateway keeps for a plugin: a state for each source, and shared keys.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tidegate_base::message::SourceId;

use crate::PluginFault;

/// Stored in place of a script's state that stays in its instance. No JSON text equals it.
pub const STATE_IN_INSTANCE: &[u8] = b"\0";

/// The state of one plugin in one subscription. `index` is the position of a message in the batch.
pub trait StateStore: Send + Sync {
    /// The state of the message's source, which is empty if it has none.
    fn source_state(&self, index: usize, source: &SourceId) -> Bytes;

    /// The value of a key that has not expired.
    fn key(&self, index: usize, key: &str) -> Option<Bytes>;

    /// Applies what a successful call has changed, so that the next message sees it.
    ///
    /// # Errors
    /// If a limit is reached. Nothing is changed then.
    fn write(&self, index: usize, source: &SourceId, writes: StateWrites) -> Result<(), PluginFault>;
}

/// What one call has changed.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct StateWrites {
    /// The new state of the source.
    pub source_state: Option<Bytes>,
    /// Each key occurs once.
    pub keys: Vec<KeyWrite>,
}

/// A change of one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyWrite {
    /// The key.
    pub key: Box<str>,
    /// `None` deletes the key.
    pub value: Option<Bytes>,
    /// The time after which the key expires.
    pub ttl_ms: Option<i64>,
}

/// The state of a trial, which starts empty or from a store that it never changes.
#[derive(Default)]
pub(crate) struct MemoryStore {
    base: Option<Arc<dyn StateStore>>,
    changes: Mutex<MemoryChanges>,
}

#[derive(Default)]
struct MemoryChanges {
    sources: HashMap<SourceId, Bytes>,
    /// Each value with its time of expiry.
    keys: HashMap<Box<str>, (Option<Bytes>, Option<i64>)>,
    now_ms: i64,
}

impl MemoryStore {
    pub(crate) fn starting_from(base: Arc<dyn StateStore>) -> Self {
        Self { base: Some(base), changes: Mutex::default() }
    }

    /// Sets the clock by which keys expire.
    pub(crate) fn set_clock(&self, now_ms: i64) {
        self.changes.lock().now_ms = now_ms;
    }
}

impl StateStore for MemoryStore {
    fn source_state(&self, index: usize, source: &SourceId) -> Bytes {
        let changed = self.changes.lock().sources.get(source).cloned();
        changed.or_else(|| Some(self.base.as_ref()?.source_state(index, source))).unwrap_or_default()
    }

    fn key(&self, index: usize, key: &str) -> Option<Bytes> {
        let changes = self.changes.lock();
        match changes.keys.get(key) {
            Some((value, expiry_ms)) => value.clone().filter(|_| expiry_ms.is_none_or(|ms| ms > changes.now_ms)),
            None => self.base.as_ref()?.key(index, key),
        }
    }

    fn write(&self, _index: usize, source: &SourceId, writes: StateWrites) -> Result<(), PluginFault> {
        let mut changes = self.changes.lock();
        if let Some(state) = writes.source_state {
            changes.sources.insert(source.clone(), state);
        }
        for KeyWrite { key, value, ttl_ms } in writes.keys {
            let expiry_ms = ttl_ms.map(|ttl_ms| changes.now_ms + ttl_ms);
            changes.keys.insert(key, (value, expiry_ms));
        }
        Ok(())
    }
}
