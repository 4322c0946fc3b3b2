//! HTTP listeners, and the code that the handlers of all protocol families share. Each family has its own handlers and
//! error format.

pub mod accept;
mod ack_timer;
pub mod body_budget;
pub mod caller;
pub mod compressed_body;
pub mod consumer_websocket;
#[cfg(test)]
mod consumer_websocket_tests;
pub mod cors;
pub(crate) mod dead_and_slow_peers;
pub mod json_consumer;
pub mod json_response;
pub mod keep_alive;
pub mod listener;
pub(crate) mod metered_socket;
mod method_override;
pub mod methods;
pub mod open_enum;
pub mod openapi;
mod path_normalization;
mod ping_timer;
pub mod problem;
pub mod refused_logins;
pub mod request;
pub mod response_budget;
pub mod revocable_body;
pub mod route_access;
pub mod router_bypass;
pub mod routes;
pub mod shared_state;
pub mod stream_limits;
pub mod websocket_upgrade;
