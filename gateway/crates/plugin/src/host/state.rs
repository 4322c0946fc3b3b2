//! The imports `source-state` and `keys`.

use tidegate_base::message::SourceId;
use wasmtime::{Result, ensure};

use super::functions::HostState;
use super::state_access::StateAccess;
use crate::calls::outcome::check_amounts;
use crate::sandbox::bindings::filter::tidegate::plugin::{keys, source_state};

impl HostState {
    fn enable_state(&mut self) -> Result<()> {
        ensure!(self.is_configuring(), "only `configure` can enable `source-state` or `keys`");
        self.state.is_enabled = true;
        Ok(())
    }

    /// The source of the message for which the guest may use its state now.
    fn source_with_state(&self) -> Result<&SourceId> {
        ensure!(self.state.is_enabled, "`configure` has not called `enable` of `source-state` or `keys`");
        self.source.as_ref().ok_or_else(|| wasmtime::format_err!("state and keys can only be used for a message"))
    }
}

impl source_state::Host for HostState {
    fn enable(&mut self) -> Result<()> {
        self.enable_state()
    }

    fn get(&mut self) -> Result<Vec<u8>> {
        Ok(self.state.source_state(self.source_with_state()?).to_vec())
    }

    fn set(&mut self, state: Vec<u8>) -> Result<()> {
        self.source_with_state()?;
        match check_amounts(&[(state.len(), "bytes of state", self.state.max_value_bytes, "plugins.state_bytes")]) {
            Ok(()) => self.state.writes.source_state = Some(state.into()),
            Err(fault) => self.state.fault = Some(fault),
        }
        Ok(())
    }
}

impl keys::Host for HostState {
    fn enable(&mut self) -> Result<()> {
        self.enable_state()
    }

    fn get(&mut self, key: String) -> Result<Option<Vec<u8>>> {
        self.source_with_state()?;
        let StateAccess { store, index, writes, .. } = &self.state;
        let value = match writes.keys.iter().find(|write| *write.key == key) {
            Some(write) => write.value.clone(),
            None => store.as_ref().and_then(|store| store.key(*index, &key)),
        };
        Ok(value.map(Vec::from))
    }

    fn set(&mut self, key: String, value: Vec<u8>, ttl_seconds: Option<f64>) -> Result<()> {
        self.source_with_state()?;
        self.state.change_key(key, Some(value), ttl_seconds);
        Ok(())
    }

    fn delete(&mut self, key: String) -> Result<()> {
        self.source_with_state()?;
        self.state.change_key(key, None, None);
        Ok(())
    }
}
