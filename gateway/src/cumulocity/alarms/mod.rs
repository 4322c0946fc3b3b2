//! `/alarm`: the alarm model and its REST API.

pub mod alarm;
pub(crate) mod handlers;
pub mod open_counts;
pub(crate) mod unavailability;
