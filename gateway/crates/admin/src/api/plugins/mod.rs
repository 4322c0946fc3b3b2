//! `/tidegate/v1/plugins`: plugin uploads, trials and rollouts.

pub mod canary;
mod canary_response;
pub(crate) mod explain;
mod fresh_instance;
pub(crate) mod handlers;
pub(crate) mod input_canary;
pub(crate) mod input_explain;
pub mod sample_runner;
pub mod sample_validation;
pub mod samples;
pub(crate) mod script_trial;
pub mod trial;
