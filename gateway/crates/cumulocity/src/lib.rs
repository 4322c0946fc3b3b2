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
mod device_data;
mod device_registration;
mod discovery;
pub mod events;
mod feature;
mod inventory;
pub mod measurements;
mod messaging_management;
mod mqtt;
mod notifications;
pub mod operations;
mod request;
mod routes;
mod uplink;

pub use self::feature::CumulocityFeature;
