//! Outgoing connections: where they may go, proxies, errors and retries.

pub mod allowed_destinations;
pub mod backoff;
pub mod connection_errors;
pub mod http_proxy;
pub mod local_host;
pub mod outgoing_connections;
pub mod websocket_stream;
