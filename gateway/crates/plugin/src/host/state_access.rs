//! Collects the changes that a call makes to its state and keys. They reach the store only if the call succeeds.

use std::sync::Arc;

use bytes::Bytes;
use tidegate_base::message::SourceId;

use crate::calls::outcome::check_amounts;
use crate::{KeyWrite, PluginFault, PluginLimits, StateStore, StateWrites};

const MAX_KEY_BYTES: usize = 512;
const MAX_KEYS_PER_CALL: usize = 1_000;
const MAX_TTL_SECONDS: f64 = 10.0 * 366.0 * 86_400.0;

/// A guest's access to its stored state.
pub(crate) struct StateAccess {
    /// Whether the guest has enabled `source-state` or `keys`.
    pub(crate) is_enabled: bool,
    /// Set during a call.
    pub(crate) store: Option<Arc<dyn StateStore>>,
    /// The position of the current message in its batch.
    pub(super) index: usize,
    pub(super) writes: StateWrites,
    /// The first limit that the current call has exceeded.
    pub(super) fault: Option<PluginFault>,
    pub(super) max_value_bytes: usize,
    /// A script that keeps state in its instance gets no new sources once the instance is larger than this.
    pub(crate) max_instance_bytes: usize,
    max_call_bytes: usize,
    call_bytes: usize,
}

impl StateAccess {
    pub(crate) fn new(limits: &PluginLimits) -> Self {
        Self {
            is_enabled: false,
            store: None,
            index: 0,
            writes: StateWrites::default(),
            fault: None,
            max_value_bytes: limits.state_bytes,
            max_instance_bytes: limits.memory_limit(true) / 4 * 3,
            max_call_bytes: limits.copy_bytes,
            call_bytes: 0,
        }
    }

    pub(crate) fn begin_message(&mut self, index: usize) {
        self.index = index;
        self.writes = StateWrites::default();
        self.fault = None;
        self.call_bytes = 0;
    }

    pub(crate) fn source_state(&self, source: &SourceId) -> Bytes {
        let stored = || Some(self.store.as_ref()?.source_state(self.index, source));
        self.writes.source_state.clone().or_else(stored).unwrap_or_default()
    }

    /// Returns false if the state is too large.
    pub(crate) fn set_source_state(&mut self, state: Bytes) -> bool {
        let fits = state.len() <= self.max_value_bytes;
        if fits {
            self.writes.source_state = Some(state);
        }
        fits
    }

    /// Takes the changes of the current call.
    pub(crate) fn take_writes(&mut self) -> Result<StateWrites, PluginFault> {
        self.fault.take().map_or_else(|| Ok(std::mem::take(&mut self.writes)), Err)
    }

    /// Passes the changes of the current call to the store.
    pub(crate) fn save(&mut self, source: &SourceId) -> Result<(), PluginFault> {
        let writes = self.take_writes()?;
        match &self.store {
            Some(store) if writes != StateWrites::default() => store.write(self.index, source, writes),
            _ => Ok(()),
        }
    }

    pub(super) fn change_key(&mut self, key: String, value: Option<Vec<u8>>, ttl_seconds: Option<f64>) {
        let value_bytes = value.as_ref().map_or(0, Vec::len);
        self.call_bytes += key.len() + value_bytes;
        self.writes.keys.retain(|write| *write.key != key);
        let checked = check_amounts(&[
            (key.len(), "bytes in a key", MAX_KEY_BYTES, "fixed"),
            (value_bytes, "bytes in the value of a key", self.max_value_bytes, "plugins.state_bytes"),
            (self.writes.keys.len() + 1, "changed keys", MAX_KEYS_PER_CALL, "fixed"),
            (self.call_bytes, "bytes of changed keys", self.max_call_bytes, "plugins.copy_bytes"),
        ]);
        let fault = match (checked, ttl_seconds) {
            (Err(fault), _) => fault,
            _ if key.is_empty() => PluginFault::Output("an empty key".into()),
            (_, Some(seconds)) if !(seconds > 0.0 && seconds <= MAX_TTL_SECONDS) => PluginFault::Output(
                format!("a key that expires after {seconds} seconds; use more than 0, and at most ten years").into(),
            ),
            _ => {
                let ttl_ms = ttl_seconds.map(|seconds| (seconds * 1000.0).ceil() as i64);
                self.writes.keys.push(KeyWrite { key: key.into(), value: value.map(Bytes::from), ttl_ms });
                return;
            }
        };
        self.fault.get_or_insert(fault);
    }
}
