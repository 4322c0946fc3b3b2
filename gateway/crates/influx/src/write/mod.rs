//! `/write` and `/api/v2/write`.
//!
//! ```text
//! handlers ─▶ body (gzip) ─▶ batch (parse, find devices, copy mapped values) ─▶ store (merge, commit)
//! ```
//!
//! A request is committed in several batches if it expands to much memory (`admission.rs`). If one fails, the client
//! repeats the request, and the points that are already stored change nothing.

mod admission;
mod batch;
mod disk_share;
mod handlers;
mod mappings;
mod new_point;
mod pending;
mod point_spec;
mod refusals;
mod store;

pub(crate) use self::admission::WriteAdmission;
pub(crate) use self::handlers::{write_v1, write_v2};
pub(crate) use self::mappings::Mapping;
pub(crate) use self::store::PointStore;
