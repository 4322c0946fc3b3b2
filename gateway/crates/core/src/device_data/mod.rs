//! Storage code shared by measurements, events, alarms and operations.

pub mod deletion;
pub mod filter;
pub(crate) mod filter_sql;
pub mod ingest;
pub mod ingestible;
pub mod list;
pub mod message;
pub mod object;
pub mod object_kind;
pub mod posted_objects;
pub mod submission;
pub mod table_mapping;
pub(crate) mod update_rules;
