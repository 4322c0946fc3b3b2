//! `/notification2`: the REST API of subscriptions, tokens and the consumer WebSocket.

pub(crate) mod consumer_login;
mod json_options;
pub mod sample_messages;
pub mod subscription_handlers;
pub(crate) mod token_handlers;
pub(crate) mod websocket_upgrade;
