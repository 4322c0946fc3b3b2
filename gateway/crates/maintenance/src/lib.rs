//! The background jobs that look after the store: retention, eviction, sealing, backups, and the data of removed tenants.

pub mod backups;
mod feature;
mod full_store_eviction;
pub mod restore_check;
pub mod retention;
pub mod store_growth;
mod tenant_cleanup;

pub use self::feature::MaintenanceFeature;
