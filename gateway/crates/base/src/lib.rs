//! Foundations for all other modules: messages and frames, JSON, time, configuration, logs and metrics, TLS and
//! outgoing connections.

pub mod clock;
pub mod config;
pub mod fast_hash;
pub mod generated_docs;
pub mod json;
pub mod locks;
pub mod message;
pub mod net;
pub mod notification_frame;
pub mod process;
pub mod random;
pub mod raw_message;
pub mod reading;
pub mod spec;
pub mod telemetry;
pub mod text;
pub mod time;
pub mod tls;
