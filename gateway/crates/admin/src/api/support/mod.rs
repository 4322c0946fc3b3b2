//! What the handlers of several subjects share.

pub(crate) mod discard;
pub(crate) mod pagination;
pub(crate) mod read_only;
pub(crate) mod receivers;
pub(crate) mod request_body;
pub(crate) mod rule_targets;
