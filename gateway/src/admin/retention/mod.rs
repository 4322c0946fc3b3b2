//! Retention: how long stored data is kept, and what is deleted early when space runs low.
//!
//! Measurements are deleted under the history lock. Otherwise sealing could bring back those that it has already read.

pub(super) mod eviction_batch;
pub(crate) mod expiry;
pub(crate) mod handlers;
pub(super) mod history_size;
pub(super) mod old_history;
