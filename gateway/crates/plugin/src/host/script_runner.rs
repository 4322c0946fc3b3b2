//! The import `runner-host`, which only the script runner has.

use bytes::Bytes;
use wasmtime::{Result, ensure};

use super::functions::HostState;
use crate::sandbox::bindings::script::tidegate::script_runner::runner_host;
use crate::{PluginFault, STATE_IN_INSTANCE};

const MAX_RANDOM_BYTES: u32 = 65_536;

impl runner_host::Host for HostState {
    fn set_state(&mut self, text: String) -> Result<bool> {
        Ok(self.state.set_source_state(text.into()))
    }

    fn keep_state_in_instance(&mut self) -> Result<()> {
        self.state.set_source_state(Bytes::from_static(STATE_IN_INSTANCE));
        self.has_instance_state = true;
        Ok(())
    }

    fn fail(&mut self, text: String) -> Result<()> {
        self.script_fault = Some(PluginFault::Refused(super::functions::truncate(&text).into()));
        Ok(())
    }

    fn report_stack(&mut self, text: String) -> Result<()> {
        self.log.stack = Some(text);
        Ok(())
    }

    fn locate(&mut self, line: u32, column: u32) -> Result<String> {
        Ok(self.script.as_ref().map(|script| script.locate(line, column)).unwrap_or_default())
    }

    fn random_bytes(&mut self, count: u32) -> Result<Vec<u8>> {
        ensure!(count <= MAX_RANDOM_BYTES, "more than {MAX_RANDOM_BYTES} random bytes");
        let mut bytes = vec![0; count as usize];
        // Seeding the generator of AWS-LC takes longer than a call may.
        getrandom::fill(&mut bytes).map_err(|_| wasmtime::format_err!("the system has no random bytes"))?;
        Ok(bytes)
    }
}
