//! Health probes, metrics and the status report.

pub(crate) mod endpoint_health;
pub(crate) mod health;
pub(crate) mod metrics;
pub(crate) mod restore_check;
pub(crate) mod status;
pub(crate) mod store_forecast;
