//! Request handling shared by the APIs of measurements, events, alarms and operations.

pub(crate) mod delete_handlers;
pub(crate) mod get_handlers;
pub(crate) mod list_parameters;
pub(crate) mod object_api;
pub(crate) mod post_handlers;
