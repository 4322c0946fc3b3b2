//! Running instances, and the limits on their time and memory.

pub(crate) mod bindings;
pub(crate) mod cpu_time;
pub(crate) mod guest;
pub(crate) mod instance_cache;
pub(crate) mod limits;
pub(crate) mod memory_limiter;
mod page_faults;
pub(crate) mod wasm_engine;
