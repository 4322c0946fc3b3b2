//! Alarms: their fields, de-duplication and storage.

pub mod alarm;
pub(crate) mod chunks;
pub mod open_counts;
pub(crate) mod raising;
pub(crate) mod transaction;
pub(crate) mod unavailability;
