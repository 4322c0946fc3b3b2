//! `/alarm`: the alarm model and its REST API.

pub mod alarm;
pub mod open_counts;
pub(crate) mod requests;
pub(crate) mod unavailability;
