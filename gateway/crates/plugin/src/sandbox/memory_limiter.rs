//! Enforces the memory limit of a plugin instance, and counts the instance towards the budget of all plugins.

use wasmtime::{ResourceLimiter, Result};

use super::page_faults::faulted_bytes;
use crate::memory::instance_charge::InstanceCharge;
use crate::{PluginInstance, PluginLimits, World};

const MAX_TABLE_ELEMENTS: usize = 100_000;
/// What wasmtime's structures, the page tables and the used part of the initial memory take.
const COMPONENT_OVERHEAD_BYTES: usize = 64 << 10;
const SCRIPT_OVERHEAD_BYTES: usize = 512 << 10;
/// The most that the handles and the buffered output of a guest with WASI take.
const WASI_OVERHEAD_BYTES: usize = 128 << 10;
/// This much of a component's initial memory counts only once it is touched. It is the stack of a Rust component, and its
/// constants. The stack is hardly used, and all instances share the pages of the constants.
const COMPONENT_UNCOUNTED_BYTES: usize = (1 << 20) + (64 << 10);

/// Limits the memories and tables of one instance.
pub(crate) struct MemoryLimiter {
    memory_bytes: usize,
    memory_left: usize,
    max_instances: usize,
    /// How much more initial memory is not counted. A component can have several memories.
    uncounted_bytes: usize,
    /// Whether the guest's page faults are counted. Built-in plugins are known to touch little of their initial memory.
    is_metered: bool,
    /// The result of [`faulted_bytes`] at the start of the current call.
    meter_start: Option<u64>,
    pub(crate) charge: InstanceCharge,
    /// Set once the guest has exceeded its memory limit.
    pub(crate) is_exceeded: bool,
    /// Set once a call has been ended because its thread must not wait for memory.
    pub(crate) is_postponed: bool,
}

impl MemoryLimiter {
    pub(crate) fn new(instance: &PluginInstance, limits: &PluginLimits) -> Self {
        let plugin = &instance.plugin().0;
        let mut charge = InstanceCharge::new(&instance.0.budget, instance.0.hash);
        // All rules of a tenant depend on the instance for expressions.
        if plugin.is_script() && plugin.script_module().is_none() {
            charge = charge.with_priority();
        } else {
            // A driver would lose its dialogue, and the other rules of the tenant would wait for a rule's second call.
            charge.may_be_postponed = !matches!(instance.plugin().world(), World::Driver | World::Rule);
        }
        let overhead = if plugin.is_script() { SCRIPT_OVERHEAD_BYTES } else { COMPONENT_OVERHEAD_BYTES };
        charge.grow(overhead + if plugin.imports_wasi { WASI_OVERHEAD_BYTES } else { 0 });
        let memory_bytes = limits.memory_limit(plugin.is_script());
        Self {
            memory_bytes,
            memory_left: memory_bytes,
            max_instances: limits.core_instances,
            uncounted_bytes: if plugin.is_script() { usize::MAX } else { COMPONENT_UNCOUNTED_BYTES },
            is_metered: instance.plugin().id().tenant.is_some(),
            meter_start: None,
            charge,
            is_exceeded: false,
            is_postponed: false,
        }
    }

    /// The total size of the instance's memories.
    pub(crate) fn used_bytes(&self) -> usize {
        self.memory_bytes - self.memory_left
    }

    /// Call this before the guest runs.
    pub(crate) fn start_meter(&mut self) {
        if self.is_metered {
            self.meter_start = faulted_bytes();
        }
    }

    /// Call this afterwards, on the same thread.
    pub(crate) fn stop_meter(&mut self) {
        if let Some(bytes) = self.meter_start.take().and_then(|start| faulted_bytes()?.checked_sub(start)) {
            self.charge.record_touched(usize::try_from(bytes).unwrap_or(usize::MAX));
        }
    }

    fn charge_growth(&mut self, more: usize) -> Result<bool> {
        self.is_postponed = !self.charge.grow(more);
        wasmtime::ensure!(!self.is_postponed, "the call is postponed");
        Ok(true)
    }
}

impl ResourceLimiter for MemoryLimiter {
    fn memory_growing(&mut self, current: usize, desired: usize, _maximum: Option<usize>) -> Result<bool> {
        let more = desired.saturating_sub(current);
        match self.memory_left.checked_sub(more) {
            Some(left) => self.memory_left = left,
            None => {
                self.is_exceeded = true;
                wasmtime::bail!("memory limit reached");
            }
        }
        let uncounted = if current == 0 { more.min(self.uncounted_bytes) } else { 0 };
        self.uncounted_bytes -= uncounted;
        self.charge.add_untouched(uncounted);
        self.charge_growth(more - uncounted)
    }

    fn table_growing(&mut self, current: usize, desired: usize, _maximum: Option<usize>) -> Result<bool> {
        wasmtime::ensure!(desired <= MAX_TABLE_ELEMENTS, "table limit reached");
        self.charge_growth(desired.saturating_sub(current) * size_of::<usize>())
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
