//! Cumulocity's APIs as a view of [`tidegate_core`]: REST, Notifications 2.0, MQTT with SmartREST, and the uplink.
//!
//! # Exports
//!
//! - [`routes`]: the HTTP routes. Their handlers are in one module per API, such as [`inventory`] and
//!   [`notifications`].
//! - [`mqtt`]: the sessions of devices and of notification consumers.
//! - [`uplink`]: the output that forwards data to a cloud tenant, and relays its operations.

pub mod alarms;
mod binaries;
pub mod device_data;
mod discovery;
pub mod events;
pub mod inventory;
pub mod measurements;
pub mod mqtt;
pub mod notifications;
pub mod operations;
mod request;
pub mod routes;
pub mod uplink;
