//! The gateway's side of `tidegate import influx`.
//!
//! Unlike a write, an import never changes a stored field, and its points go straight into chunks. So a request can be
//! repeated at any time, and no rule or output sees it.

pub mod document;
pub mod handlers;
mod merging;
mod points;
mod storing;
#[cfg(test)]
mod tests;

pub use self::points::{is_field_address, sealed_bytes};
pub use self::storing::{import_points, max_series, stored_types};
