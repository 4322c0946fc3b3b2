//! Alarms: their fields, de-duplication and storage.

pub mod alarm;
pub mod chunks;
pub mod mirroring;
pub(crate) mod open_counts;
pub mod origin;
pub mod raising;
pub mod transaction;
pub mod unavailability;
