//! Subscriptions: their definition and storage, and the selection of those that match a message.

pub mod device_selector;
pub mod errors;
pub mod filter_units;
pub mod lookup;
mod mismatch_reasons;
pub mod queues;
pub(crate) mod sent_values;
pub mod startup;
pub mod subscription;
pub mod subscription_changes;
pub mod subscription_index;
pub mod subscription_plugins;
