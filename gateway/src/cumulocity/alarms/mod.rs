//! `/alarm`: the alarm model and its REST API.

pub mod alarm;
pub mod open_alarms;
pub(crate) mod requests;
pub(crate) mod unavailability;
