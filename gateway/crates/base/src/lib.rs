//! The foundations that all other crates of the gateway share. It depends on none of them.
//!
//! # Exports
//!
//! - [`message`], [`raw_message`], [`reading`] and [`notification_frame`]: the data that passes through the gateway.
//! - [`counter`] and [`units`]: the arithmetic that history and rules share.
//! - [`json`], [`text`] and [`time`]: parsing and formatting. [`spec`] checks the structs that users fill in.
//! - [`config`]: the settings. [`clock`]: the only source of the current time.
//! - [`telemetry`]: logs and metrics. [`process`]: the data directory, memory and task supervision.
//! - [`net`] and [`tls`]: outgoing connections, their address policy, and certificates.

pub mod clock;
pub mod config;
pub mod counter;
pub mod digest;
pub mod fast_hash;
pub mod generated_docs;
pub mod json;
pub mod locks;
pub mod media_type;
pub mod message;
pub mod net;
pub mod notification_frame;
pub mod problems;
pub mod process;
pub mod random;
pub mod raw_message;
pub mod reading;
pub mod secret;
pub mod spec;
pub mod telemetry;
pub mod text;
pub mod time;
pub mod tls;
pub mod typed_measurement;
pub mod units;
