//! `/alarm`: the REST API of alarms.

pub(crate) mod handlers;
pub mod parameters;
