//! Events: their fields and storage.

pub mod event;
pub(crate) mod updates;
