//! `/measurement`: the measurement model, its REST API and aggregation for charts.

mod chart;
mod csv;
mod interval;
pub mod measurement;
pub(crate) mod requests;
mod series;
pub(crate) mod series_requests;
mod statistics;
pub(crate) mod supported_series;
