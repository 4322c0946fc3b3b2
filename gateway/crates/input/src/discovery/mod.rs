//! Discovery: an input learns its devices, values, commands and topics from what the devices announce.
//!
//! The decoder understands the formats, and returns announcements. The host decides whether to accept them
//! (`authorization.rs`, `command_topics.rs`), keeps them (`catalog.rs`), remembers their publishers (`claims.rs`), and
//! gives the decoder their bindings with each state message. It also combines availability topics (`availability.rs`).
//! `sessions.rs` has what Sparkplug needs besides.
//!
//! # Invariants
//!
//! - The catalog changes only while the input's worker is locked.
//! - Like a new device, a change of the catalog is committed before the batch that caused it. An announcement that is
//!   already in the catalog changes nothing, so decoding a batch again is harmless.
//! - The catalog is stored, although most announcements are retained: some are not, and a client without rights over an
//!   entity may still be able to overwrite its retained announcement.
//! - The broker reads the catalog under its own lock, so never call the broker while the catalog is locked.

mod authorization;
pub(crate) mod availability;
pub(super) mod budget;
pub(crate) mod catalog;
mod claims;
mod command_topics;
pub(crate) mod declared_topics;
pub(crate) mod device_details;
mod devices;
mod edit;
pub(crate) mod entry;
pub(crate) mod format;
mod request_schedule;
pub(crate) mod requests;
mod retained;
pub(crate) mod sessions;
pub(super) mod shared;
#[cfg(test)]
mod tests;
pub(super) mod updater;
