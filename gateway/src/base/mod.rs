//! Foundations for all other modules: messages and frames, JSON, time, configuration, logs and metrics, TLS and
//! outgoing connections.

pub mod allowed_destinations;
pub(crate) mod backoff;
pub mod client_certificates;
pub mod clock;
pub mod common_name;
pub mod config;
pub(crate) mod connection_errors;
pub(crate) mod csv;
pub(crate) mod current_process;
pub(crate) mod data_dir;
pub(crate) mod duration;
pub(crate) mod fast_hash;
pub(crate) mod fault_points;
pub(crate) mod generated_docs;
pub(crate) mod http_proxy;
pub mod json;
pub mod locks;
pub(crate) mod memory;
pub mod message;
pub mod notification_frame;
pub mod outgoing_connections;
mod pem;
pub(crate) mod random;
pub mod raw_message;
pub mod reading;
pub(crate) mod spec;
pub(crate) mod supervisor;
pub mod telemetry;
pub(crate) mod text;
pub mod text_encoding;
pub(crate) mod time_input;
pub(crate) mod time_zones;
pub mod timestamps;
pub mod tls;
pub(crate) mod websocket_stream;
