//! Parses and formats times, durations and time zones. The current time comes from [`crate::base::clock`].

pub(crate) mod duration;
pub(crate) mod time_input;
pub(crate) mod time_zones;
pub mod timestamps;
