//! Code shared by measurements, events, alarms and operations.

pub(crate) mod delete_handlers;
pub(crate) mod filter_sql;
pub(crate) mod get_handlers;
pub(crate) mod ingest;
pub mod list;
pub mod list_parameters;
pub(crate) mod message;
pub mod object;
pub(crate) mod object_api;
pub mod table_mapping;
pub(crate) mod update_rules;
