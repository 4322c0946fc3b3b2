//! `/devicecontrol`: the operation model and its REST API.

pub(crate) mod agents;
pub mod operation;
pub(crate) mod requests;
