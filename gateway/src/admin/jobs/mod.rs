//! Background jobs.

pub(crate) mod full_store_eviction;
pub(crate) mod full_topic_alarms;
pub(crate) mod retention;
pub(crate) mod store_growth;
pub mod tenant_cleanup;
