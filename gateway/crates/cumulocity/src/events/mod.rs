//! `/event`: the REST API of events.

pub(crate) mod handlers;
pub mod parameters;
