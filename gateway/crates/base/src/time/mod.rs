//! Parses and formats times, durations and time zones. The current time comes from [`crate::clock`].

pub mod duration;
pub mod time_input;
pub mod time_zones;
pub mod timestamps;
