//! Measurements: their fields and storage. [`crate::base::reading`] extracts their values.

pub mod current_values;
pub(crate) mod known_series;
pub mod measurement;
pub(crate) mod value_search;
