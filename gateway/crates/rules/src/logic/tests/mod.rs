//! Drives the engine with simulated time. The patterns use the rules of the guide.

#![allow(clippy::unwrap_used, reason = "tests")]

mod bad_nights;
mod cleared_alarms;
mod faults;
mod manual_runs;
mod patterns;
mod properties;
mod restarts;
mod restoration;
mod site;
mod slow_rules;
mod switching_off;
mod totals;
mod unavailable_values;
mod units;
mod upkeep;
