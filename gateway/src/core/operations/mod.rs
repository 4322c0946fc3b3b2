//! Operations, which are commands for devices: their fields and storage.

pub(crate) mod executor;
pub mod operation;
pub(crate) mod storage;
