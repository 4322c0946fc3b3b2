//! Sealed history: its size, the time to read it, and what sealing costs.
//!
//! `docs/benchmarks.md` states the numbers in these modules.

mod data_sets;
mod fleet;
mod influxdb;
pub(crate) mod sealing;
pub(crate) mod sizes;
mod store;
pub(crate) mod year;
