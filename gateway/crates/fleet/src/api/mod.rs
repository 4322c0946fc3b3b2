//! The routes of a central gateway.

pub(crate) mod link;
pub mod rollouts;
pub mod sites;
