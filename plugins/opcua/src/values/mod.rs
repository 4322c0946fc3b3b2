//! What the driver knows about the configured nodes. It outlives connections.

mod array_lengths;
mod hash;
pub(crate) mod message;
pub(crate) mod namespaces;
pub(crate) mod nodes;
pub(crate) mod problems;
pub(crate) mod run_state;
pub(crate) mod timeline;
