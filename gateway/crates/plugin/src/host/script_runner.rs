//! The import `runner-host`, which only the script runner has.

use bytes::Bytes;
use tidegate_base::json::{JsonFields, JsonLimits, write_field};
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
        self.limiter.charge.may_be_postponed = false;
        Ok(())
    }

    fn measurement_values(&mut self) -> Result<Option<String>> {
        let message = self.batch.as_ref().and_then(|batch| batch.messages().first());
        Ok(message.and_then(|message| measurement_values(&message.body)))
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

/// The same as `plainValues` in `runner.js` gives for a measurement. Returns `None` where JavaScript has its own rules:
/// for duplicate names, for `__proto__`, and for names that may be array indexes, which it sorts.
fn measurement_values(body: &[u8]) -> Option<String> {
    let limits = JsonLimits::default();
    let is_ordinary = |name: &str| name != "__proto__" && !name.starts_with(|first: char| first.is_ascii_digit());
    let mut values = Vec::new();
    for fragment in JsonFields::parse(body, &limits).ok()?.iter() {
        if !fragment.raw.starts_with('{') || fragment.name == "source" {
            continue;
        }
        for series in JsonFields::from_validated(fragment.raw, &limits).ok()?.iter() {
            if !series.raw.starts_with('{') {
                continue;
            }
            let value = JsonFields::from_validated(series.raw, &limits).ok()?.get("value");
            let Some(number) =
                value.filter(|raw| raw.starts_with(|first: char| first == '-' || first.is_ascii_digit()))
            else {
                continue;
            };
            if !is_ordinary(&fragment.name) || !is_ordinary(&series.name) {
                return None;
            }
            if fragment.name == series.name {
                write_field(&series.name, number, &mut values);
            } else {
                write_field(&format!("{}.{}", fragment.name, series.name), number, &mut values);
            }
        }
    }
    Some(format!("{{{}}}", str::from_utf8(&values).ok()?))
}
