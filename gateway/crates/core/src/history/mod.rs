//! The history of measurements: new ones are rows of `measurement`, and older ones are *sealed* in compressed chunks
//! ([`tidegate_store::chunk`]). Clients cannot tell the two apart.
//!
//! # Invariants
//!
//! - A measurement is either in one chunk or in the view `measurement_unsealed`. For a short time after sealing, its
//!   *superseded* row is still in `measurement` and `measurement_of_tenant`, but no longer in `measurement_place`.
//! - A chunk holds one source's measurements in the order of time and id. The ranges of a source's chunks do not
//!   overlap, but unsealed rows can lie anywhere.
//! - Readers get rows and chunks from one snapshot. A chunk's row id means nothing in another snapshot.
//! - Code that changes or deletes stored measurements holds the lock (`lock.rs`) from its read until its commit ends.
//! - A damaged chunk is reported and skipped. It is deleted only together with its whole range.

pub mod chunk_cursor;
pub(crate) mod counting;
pub mod exact_times;
pub mod lock;
pub(crate) mod lookup;
pub mod merge;
pub mod reading_filter;
pub mod removal;
pub mod repeats;
pub(crate) mod rows;
mod sealed_cursor;
pub mod sealing;
pub mod selection;
pub mod slices;

#[cfg(test)]
mod read_tests;
