//! `/event`: the event model and its REST API.

pub mod event;
pub(crate) mod handlers;
