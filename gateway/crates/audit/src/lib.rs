//! The audit log: who changed what, when and from where. [`tidegate_engine::audit`] writes its entries.
//!
//! Entries are rows of the table `audit`, whose ids grow in commit order. `meta.audit_sent` is the last id that was
//! queued for an output.
//!
//! # Exports
//!
//! - [`audited`]: makes a route record its writing requests, unless it is listed as exempt.
//! - [`api`] and [`AuditEntry`]: reading the log.
//! - [`maintain`]: the job that forwards new entries to outputs, and deletes old ones.
//! - [`check_output_access`]: keeps users without the role from reading the log through an output.

pub mod api;
mod entry;
mod forwarding;
mod job;
mod requests;
mod shares;

pub use self::entry::AuditEntry;
pub use self::forwarding::check_output_access;
pub use self::job::maintain;
pub use self::requests::audited;
