//! `/devicecontrol`: the REST API of operations.

pub(crate) mod agents;
pub(crate) mod handlers;
pub mod parameters;
