//! Calls into plugins, with a file for each kind of call, and their results.

pub(crate) mod caller;
pub(crate) mod decoder;
pub(crate) mod driver;
pub(crate) mod encoder;
pub(crate) mod filter_transform;
pub(crate) mod live_driver;
pub(crate) mod metadata;
mod new_body;
pub(crate) mod outcome;
pub(crate) mod rule;
pub(crate) mod stateful;
pub(crate) mod trials;
pub(crate) mod verdict_cache;
