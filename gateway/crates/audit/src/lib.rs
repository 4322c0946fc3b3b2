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
//! - [`save_losses`]: records at shutdown how many entries the store has refused.

pub mod api;
mod entry;
mod forwarding;
mod job;
mod requests;
mod shares;

pub use self::entry::AuditEntry;
pub use self::job::{maintain, save_losses};
pub use self::requests::audited;
