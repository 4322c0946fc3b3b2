//! The running process: its environment, data directory, memory and tasks.

pub(crate) mod current_process;
pub(crate) mod data_dir;
pub(crate) mod fault_points;
pub(crate) mod memory;
pub(crate) mod supervisor;
