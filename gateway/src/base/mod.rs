//! Foundations for all other modules: messages and frames, JSON, time, configuration, logs and metrics, TLS and
//! outgoing connections.

pub mod clock;
pub mod config;
pub(crate) mod fast_hash;
pub(crate) mod generated_docs;
pub mod json;
pub mod locks;
pub mod message;
pub(crate) mod net;
pub mod notification_frame;
pub(crate) mod process;
pub(crate) mod random;
pub mod raw_message;
pub mod reading;
pub(crate) mod spec;
pub mod telemetry;
pub(crate) mod text;
pub(crate) mod time;
pub mod tls;
