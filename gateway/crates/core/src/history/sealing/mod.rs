//! Sealing: moves measurements that are older than a day from rows into chunks. Those of a tenant with fast
//! devices are sealed after an hour (`busy_tenants.rs`).
//!
//! A *pass* (`pass.rs`) takes each tenant's rows in *windows* (`window.rs`) of usually one day. A device's rows lie
//! between those of all other devices, so deleting them together with their chunk would write a page for each row.
//! A window therefore has two phases, each of many small commits:
//!
//! 1. Source by source, insert the chunks and delete the rows' entries in the index by source, which are contiguous
//!    (`gathering.rs`, `draft.rs`). The rows are now superseded, and `measurement_sweep` records their time range.
//! 2. Delete the superseded rows in the order of time, which frees whole pages (`sweep.rs`).
//!
//! Every commit leaves a valid history, so a pass can be cancelled or killed anywhere. The next one sweeps first.
//! After an upgrade, a pass ends by completing the summaries of older chunks (`summaries.rs`).
//!
//! A wrong clock or a change of the time zone only affects when rows are sealed and where chunks end. No reader relies
//! on either.

pub mod backfill;
mod boundaries;
mod busy_tenants;
pub mod compaction;
mod draft;
mod gathering;
pub mod job;
mod pacing;
mod pass;
mod summaries;
mod sweep;
#[cfg(test)]
mod tests;
mod window;

use sqlx::SqlitePool;
use tidegate_base::config::StoreConfig;

use self::pacing::SpaceGauge;
use self::pass::{Cutoff, Pass, PassRecords};
use super::lock::History;

/// Seals all rows before a time, for the tests of other crates.
pub async fn seal_for_test(history: &History, before_ms: i64) {
    let readers = SqlitePool::connect("sqlite::memory:").await.expect("an empty database opens");
    let space = SpaceGauge { readers, config: StoreConfig::default() };
    let mut records = PassRecords::new();
    Pass::new(history, &space, None, &mut drop)
        .run(Cutoff::Before(before_ms), &mut records)
        .await
        .expect("sealing works");
}
