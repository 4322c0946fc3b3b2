//! Discrete values: the on/off and text values of devices. Decoders report them; only outputs can ask for them.
//!
//! Most devices repeat all their fields in every message, so only changes are written, in the commit of the message's
//! other results. Live watchers get every report, because a repeated `"action":"single"` is another press of a button.
//!
//! That a value of any type is unavailable takes the same path; see `outages.rs`.
//!
//! `migrations/0034_discrete_values.sql` and `0047_unavailable_values.sql` describe the tables.

pub mod cache;
pub mod device_state;
pub mod history_sql;
pub(crate) mod messages;
pub(crate) mod outages;
pub(crate) mod record_ids;
pub mod rows;

/// The name of the on/off value with which a device reports its availability.
pub const ONLINE: &str = "online";
