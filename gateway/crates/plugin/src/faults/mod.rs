//! What happens to a plugin that fails: tracking, quarantine and usage statistics.

pub(crate) mod admission;
pub(crate) mod exhaustion;
pub(crate) mod failure_tracker;
pub(crate) mod quarantine;
pub(crate) mod usage_and_failures;
