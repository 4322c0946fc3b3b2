//! Measurements: their fields and storage. [`tidegate_base::reading`] extracts their values.

pub mod current_values;
pub(crate) mod cutting;
pub(crate) mod deletion;
pub mod known_series;
pub mod measurement;
pub(crate) mod storage;
pub(crate) mod typed;
#[cfg(test)]
mod typed_tests;
pub(crate) mod value_reader;
pub mod value_search;
