//! Events: their fields and storage.

pub mod event;
pub mod updates;
