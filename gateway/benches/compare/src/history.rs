//! Sealed history: its size, the time to read it, and what sealing costs.
//!
//! `docs/benchmarks.md` and `gateway/benches/README.md` state the numbers in these modules.

pub(crate) mod data_sets;
mod fleet;
pub(crate) mod influxdb;
pub(crate) mod replay;
pub(crate) mod sealing;
pub(crate) mod sizes;
pub(crate) mod starts;
pub(crate) mod store;
pub(crate) mod year;
