//! Enforces the memory limit of a plugin instance.

use wasmtime::{ResourceLimiter, Result};

use crate::PluginLimits;

const MAX_TABLE_ELEMENTS: usize = 100_000;

/// Limits the memories and tables of one instance.
pub(crate) struct MemoryLimiter {
    memory_bytes: usize,
    memory_left: usize,
    max_instances: usize,
    /// Set once the guest has exceeded its memory limit.
    pub(crate) is_exceeded: bool,
}

impl MemoryLimiter {
    pub(crate) fn new(limits: &PluginLimits, is_script: bool) -> Self {
        let memory_bytes = limits.memory_limit(is_script);
        Self { memory_bytes, memory_left: memory_bytes, max_instances: limits.core_instances, is_exceeded: false }
    }

    /// The total size of the instance's memories.
    pub(crate) fn used_bytes(&self) -> usize {
        self.memory_bytes - self.memory_left
    }
}

impl ResourceLimiter for MemoryLimiter {
    fn memory_growing(&mut self, current: usize, desired: usize, _maximum: Option<usize>) -> Result<bool> {
        match self.memory_left.checked_sub(desired.saturating_sub(current)) {
            Some(left) => self.memory_left = left,
            None => {
                self.is_exceeded = true;
                wasmtime::bail!("memory limit reached");
            }
        }
        Ok(true)
    }

    fn table_growing(&mut self, _current: usize, desired: usize, _maximum: Option<usize>) -> Result<bool> {
        wasmtime::ensure!(desired <= MAX_TABLE_ELEMENTS, "table limit reached");
        Ok(true)
    }

    fn instances(&self) -> usize {
        self.max_instances
    }

    fn tables(&self) -> usize {
        10
    }

    fn memories(&self) -> usize {
        4
    }
}
