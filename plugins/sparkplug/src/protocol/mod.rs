//! Sparkplug's topics, payloads and data types.

pub(crate) mod datatype;
pub mod payload;
pub mod topic;
pub mod wire;
