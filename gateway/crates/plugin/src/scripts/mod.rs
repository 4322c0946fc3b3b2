//! What scripts need beyond what components need.

pub(crate) mod exact_numbers;
pub(crate) mod position;
