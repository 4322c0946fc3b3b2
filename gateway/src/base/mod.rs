//! Foundations for all other modules: messages and frames, JSON, time, configuration, logs and metrics, TLS and
//! outgoing connections.

pub mod client_certificates;
pub mod clock;
pub mod common_name;
pub mod config;
pub(crate) mod data_dir;
pub(crate) mod fault_points;
pub mod frame;
pub mod json;
pub mod locks;
pub(crate) mod memory;
pub mod message;
pub mod outgoing_connections;
pub(crate) mod own_program;
mod pem;
pub(crate) mod quick_hash;
pub(crate) mod random;
pub(crate) mod supervisor;
pub mod telemetry;
pub mod text;
pub mod time;
pub mod tls;
