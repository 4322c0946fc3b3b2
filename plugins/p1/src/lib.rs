//! A Tidegate driver for the P1 port of smart meters: DSMR 2.2 to 5, and the Belgian e-MUCS.
//!
//! The meter sends a text telegram every 1 or 10 seconds, without being asked. `listener` queues the intact ones as
//! they are, and `decoder` turns them into values. Readings get the time of arrival, because rules ignore the readings
//! of a clock that is behind, and old meters send no time.

#[cfg(target_arch = "wasm32")]
mod component;
mod decoder;
mod electricity;
mod framing;
#[cfg(not(target_arch = "wasm32"))]
mod fuzzing;
mod listener;
mod settings;
mod sub_meters;
mod telegram;
#[cfg(test)]
mod tests;

pub use self::decoder::{DecodedMessage, ValueKind, decode};
#[cfg(not(target_arch = "wasm32"))]
pub use self::fuzzing::fuzz;
pub use self::listener::Listener;
pub use self::settings::MeterSettings;
