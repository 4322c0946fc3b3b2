//! Operations, which are commands for devices: their fields and storage.

pub mod operation;
pub(crate) mod storage;
