//! Outgoing connections: where they may go, proxies, errors and retries.

pub mod allowed_destinations;
pub(crate) mod backoff;
pub(crate) mod connection_errors;
pub(crate) mod http_proxy;
pub mod outgoing_connections;
pub(crate) mod websocket_stream;
