//! `/notification2`: the REST API of subscriptions, tokens and the consumer WebSocket.

pub(crate) mod consumer_login;
pub(crate) mod extended_subscriptions;
mod json_options;
pub(crate) mod subscription_handlers;
pub(crate) mod token_handlers;
pub(crate) mod websocket_upgrade;
