//! `/notification2`: subscriptions, tokens and the consumer WebSocket.

pub(crate) mod consumer_login;
mod selection_reasons;
pub(crate) mod stored_messages;
pub(crate) mod stored_subscriptions;
pub mod subscription;
pub mod subscription_index;
pub(crate) mod subscription_plugins;
pub(crate) mod subscription_requests;
pub(crate) mod token_requests;
pub(crate) mod websocket_upgrade;
