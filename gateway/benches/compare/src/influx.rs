//! InfluxDB's API beside InfluxDB itself: writes, dashboard queries and the import.
//!
//! `docs/benchmarks.md` and `gateway/benches/README.md` state the numbers in these modules.

mod client;
mod dashboard;
pub(crate) mod import;
mod metrics;
pub(crate) mod panels;
pub(crate) mod writes;
