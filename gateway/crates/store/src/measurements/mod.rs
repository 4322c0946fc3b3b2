//! What a commit of measurements updates besides their rows.

pub(crate) mod changed_devices;
mod corrections;
pub mod current_numbers;
pub(crate) mod index;
pub(crate) mod series;
pub(crate) mod unsaved;
pub(crate) mod value_feed;
