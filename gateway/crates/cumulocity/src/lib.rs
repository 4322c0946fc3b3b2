//! Cumulocity's APIs as a view of [`tidegate_core`]: REST, Notifications 2.0, MQTT with SmartREST, and the uplink.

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
