//! What an input reports about itself: counters, samples and probable mistakes.

pub(crate) mod loop_detection;
pub(crate) mod notices;
pub(crate) mod samples;
pub(crate) mod shared_series;
pub(crate) mod statistics;
