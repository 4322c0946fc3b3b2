//! What operators watch: health probes, metrics, the status report, lost data, and the alarms for problems.

mod declared_metrics;
pub mod endpoint_health;
mod feature;
mod full_topic_alarms;
mod gateway_object;
mod health;
pub mod losses;
mod lost_messages;
mod metrics;
pub mod plugin_uses;
mod problem_alarms;
pub mod queue_statistics;
pub mod status;
pub mod store_forecast;

pub use self::feature::MonitoringFeature;
