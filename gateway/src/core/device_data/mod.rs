//! Storage code shared by measurements, events, alarms and operations.

pub(crate) mod deletion;
pub mod filter;
pub(crate) mod filter_sql;
pub(crate) mod ingest;
pub(crate) mod ingestible;
pub mod list;
pub(crate) mod message;
pub mod object;
pub(crate) mod object_kind;
pub(crate) mod submission;
pub mod table_mapping;
pub(crate) mod update_rules;
