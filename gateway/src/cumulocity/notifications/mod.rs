//! `/notification2`: subscriptions, tokens and the consumer WebSocket.

pub(crate) mod consumer_login;
mod mismatch_reasons;
pub(crate) mod sample_messages;
pub(crate) mod startup;
pub mod subscription;
pub(crate) mod subscription_changes;
pub(crate) mod subscription_handlers;
pub mod subscription_index;
pub(crate) mod subscription_plugins;
pub(crate) mod token_handlers;
pub(crate) mod websocket_upgrade;
