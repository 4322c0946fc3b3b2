//! What scripts need beyond what components need.

pub(crate) mod exact_numbers;
pub(crate) mod module;
pub(crate) mod position;
mod source_map;
mod tokens;
mod variables;
