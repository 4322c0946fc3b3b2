//! What the handlers of several subjects share.

pub(crate) mod discard;
pub mod pagination;
pub(crate) mod read_only;
pub(crate) mod receivers;
pub mod request_body;
pub mod rule_targets;
