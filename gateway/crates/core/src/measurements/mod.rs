//! Measurements: their fields and storage. [`tidegate_base::reading`] extracts their values.

pub(crate) mod cutting;
pub(crate) mod deletion;
pub mod known_series;
pub mod measurement;
pub(crate) mod storage;
pub(crate) mod typed;
#[cfg(test)]
mod typed_tests;
