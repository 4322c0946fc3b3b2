//! Health probes, metrics and the status report.

pub(crate) mod endpoint_health;
pub(crate) mod health;
pub mod losses;
mod lost_messages;
pub(crate) mod metrics;
pub mod plugin_uses;
pub mod restore_check;
pub mod site_report;
pub mod status;
pub(crate) mod store_forecast;
