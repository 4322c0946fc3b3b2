//! The HTTP and MQTT clients that outputs, inputs and bridges share.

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
