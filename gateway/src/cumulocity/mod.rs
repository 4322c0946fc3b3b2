//! Cumulocity's APIs as a view of [`tidegate_core`]: REST, Notifications 2.0, MQTT with SmartREST, and the uplink.

pub mod alarms;
pub(crate) mod binaries;
pub mod device_data;
pub(crate) mod discovery;
pub mod events;
pub mod inventory;
pub mod measurements;
pub mod mqtt;
pub mod notifications;
pub mod operations;
pub(crate) mod request;
pub mod routes;
pub mod uplink;
