//! `/devicecontrol`: the operation model and its REST API.

pub(crate) mod agents;
pub(crate) mod handlers;
pub mod operation;
