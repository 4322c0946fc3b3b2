//! Retention: how long stored data is kept, and what is deleted early when space runs low.
//!
//! Measurements are deleted under the history lock. Otherwise sealing could bring back those that it has already read.

pub mod eviction_batch;
pub mod expiry;
pub mod history_size;
pub(crate) mod largest_owner;
pub mod last_eviction;
pub mod old_history;
pub mod watermark;
