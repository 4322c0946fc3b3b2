//! `/measurement`: the measurement model, its REST API and aggregation for charts.

mod chart;
mod csv;
pub(crate) mod handlers;
mod interval;
pub mod measurement;
pub(crate) mod series;
pub(crate) mod series_handlers;
mod statistics;
pub(crate) mod supported_series;
