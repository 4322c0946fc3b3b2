//! Measurements: their fields and storage. [`crate::base::reading`] extracts their values.

pub(crate) mod known_series;
pub mod measurement;
