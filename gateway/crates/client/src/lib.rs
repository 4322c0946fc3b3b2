//! The HTTP and MQTT clients that outputs, inputs and bridges share.
//!
//! # Exports
//!
//! - [`http`] and [`mqtt`]: the two clients.
//! - [`connector`]: opens their connections to an [`endpoint`], and enforces the allowed networks.
//! - [`connection_options`] and [`field_checks`]: the fields with which users describe a connection.
//! - [`failure`]: why an attempt has failed.
//! - [`secret_filter`] and [`target_secrets`]: keep credentials out of error texts and responses.

mod backoff;
pub mod connection_options;
pub mod connector;
pub mod endpoint;
pub mod failure;
pub mod field_checks;
pub mod http;
pub mod mqtt;
pub mod secret_filter;
pub mod target_secrets;
