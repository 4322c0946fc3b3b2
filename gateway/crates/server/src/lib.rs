//! Logins, and the HTTP and MQTT servers.

pub mod access;
pub mod http;
pub mod mqtt;
