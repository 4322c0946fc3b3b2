//! Subscriptions: their definition and storage, and the selection of those that match a message.

pub mod device_selector;
pub(crate) mod errors;
mod mismatch_reasons;
pub(crate) mod startup;
pub mod subscription;
pub(crate) mod subscription_changes;
pub mod subscription_index;
pub(crate) mod subscription_plugins;
