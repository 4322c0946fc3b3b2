//! What an input reports about itself: counters, samples and probable mistakes.

pub(crate) mod failed_polls;
pub(crate) mod family_reader;
pub(crate) mod loop_detection;
pub(crate) mod notices;
pub(crate) mod out_of_range;
pub(crate) mod samples;
pub(crate) mod shared_series;
pub(crate) mod shared_values;
pub(crate) mod statistics;
