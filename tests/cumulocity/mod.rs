//! Cumulocity's REST and MQTT APIs for devices, and the uplink. Notifications 2.0 is in `delivery`.

mod api_discovery;
mod availability;
mod binaries;
mod child_objects;
mod device_registration;
pub(crate) mod device_tokens;
mod http;
mod identity;
mod inventory;
mod measurement_series;
mod measurements;
mod mqtt_devices;
mod objects;
mod random_workload;
mod smartrest;
mod thin_edge;
pub(crate) mod uplink;
