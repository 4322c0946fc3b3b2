//! Background jobs.

pub mod backups;
pub mod full_store_eviction;
pub mod full_topic_alarms;
mod gateway_object;
pub mod problem_alarms;
pub mod retention;
pub mod store_growth;
pub mod tenant_cleanup;
