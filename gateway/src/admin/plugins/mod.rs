//! `/tidegate/v1/plugins`: plugin uploads, trials and rollouts.

pub(crate) mod canary;
pub(crate) mod explain;
pub(crate) mod handlers;
pub(crate) mod sample_validation;
pub mod samples;
pub(crate) mod trial;
