//! Code shared by measurements, events, alarms and operations.

pub(crate) mod conditions;
pub mod filter;
pub(crate) mod handlers;
pub mod list;
pub(crate) mod making;
pub(crate) mod merge;
pub(crate) mod message;
pub mod object;
pub(crate) mod object_api;
pub mod stored;
