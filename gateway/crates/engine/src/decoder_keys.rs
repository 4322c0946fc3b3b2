//! The keys of an input's decoder. They are entries of the input's [`StateTable`], stored like a processor's keys.

use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tidegate_base::message::SourceId;
use tidegate_plugin::{PluginFault, PluginInstance, StateStore, StateWrites};

use crate::plugin_state::{StateChanges, StateTable};
use crate::subscription_state::{StateScope, key_value};

/// Lets a decoder, which runs on another thread, read its keys. The input's worker gets its staged changes back, and is
/// the table's only owner again, once this is dropped.
pub struct DecoderKeysGuard<'a> {
    changes: &'a mut StateChanges,
    store: Arc<KeyReader>,
}

struct KeyReader {
    lent: Mutex<Option<(Arc<StateTable>, StateChanges)>>,
    now_ms: i64,
}

impl<'a> DecoderKeysGuard<'a> {
    /// `now_ms` is the backlog time, by which keys expire.
    pub fn new(table: &Arc<StateTable>, changes: &'a mut StateChanges, now_ms: i64) -> Self {
        let lent = Mutex::new(Some((table.clone(), mem::take(changes))));
        Self { changes, store: Arc::new(KeyReader { lent, now_ms }) }
    }

    /// The keys, for [`PluginInstance::with_store`].
    #[must_use]
    pub fn store(&self) -> Arc<dyn StateStore> {
        self.store.clone()
    }

    /// Returns a handle of `decoder` that reads these keys.
    #[must_use]
    pub fn attach(&self, decoder: &PluginInstance) -> PluginInstance {
        decoder.clone().with_store(self.store())
    }
}

impl Drop for DecoderKeysGuard<'_> {
    fn drop(&mut self) {
        if let Some((_, changes)) = self.store.lent.lock().take() {
            *self.changes = changes;
        }
    }
}

/// A decoder gets the state of its source with each call, and returns its changes with its results.
impl StateStore for KeyReader {
    fn source_state(&self, _index: usize, _source: &SourceId) -> Bytes {
        Bytes::new()
    }

    fn key(&self, _index: usize, key: &str) -> Option<Bytes> {
        let lent = self.lent.lock();
        let (table, changes) = lent.as_ref()?;
        key_value(table.find_staged(changes, &(StateScope::DECODER.stored(true), key.into()))?, self.now_ms)
    }

    fn write(&self, _index: usize, _source: &SourceId, _writes: StateWrites) -> Result<(), PluginFault> {
        Ok(())
    }
}
