//! Simulations of everything that talks to the gateway. They reconnect and retry by themselves, as real peers do.

mod consumers;
mod destinations;
mod equipment;
mod home_assistant;
mod lan;
mod mqtt_peer;
mod plugs;
mod sensors;

pub(super) use self::consumers::Consumers;
pub(super) use self::destinations::Destinations;
pub(super) use self::equipment::Equipment;
pub(super) use self::home_assistant::HomeAssistant;
pub(super) use self::lan::{Lan, Segment};
pub(super) use self::plugs::Plugs;
pub(super) use self::sensors::Sensors;

/// Whether a device stands for a series that Home Assistant or the collector writes through InfluxDB's API.
pub(super) fn is_series(device: &str) -> bool {
    device.split_once(':').is_some_and(|(database, _)| DATABASES.contains(&database))
}

pub(super) const DATABASES: [&str; 2] = [home_assistant::DATABASE, sensors::COLLECTOR_DATABASE];
