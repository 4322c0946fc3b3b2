//! `/measurement`: the REST API of measurements, and aggregation for charts.

mod chart;
mod csv;
pub(crate) mod handlers;
mod interval;
pub mod parameters;
pub(crate) mod series_handlers;
mod statistics;
pub(crate) mod supported_series;
