//! The running process: its environment, data directory, memory and tasks.

pub mod background;
pub mod cpu_clock;
pub mod current_process;
pub mod data_dir;
pub mod fault_points;
pub mod flush;
pub mod machine;
pub mod memory;
pub mod supervisor;
pub mod temp_paths;
