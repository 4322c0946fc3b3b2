//! The HTTP and MQTT clients that outputs, inputs and bridges share.

pub(crate) mod connection_options;
pub(crate) mod connector;
pub(crate) mod endpoint;
pub(crate) mod failure;
pub(crate) mod field_checks;
pub(crate) mod http;
pub(crate) mod mqtt;
pub(crate) mod secret_filter;
pub(crate) mod target_secrets;
