//! Operations, which are commands for devices: their fields and storage.

pub mod executor;
pub mod operation;
pub mod storage;
