//! Backups, compaction and the retention time.

pub mod backup;
pub mod compaction;
pub mod retention;

const TAG: &str = "Operation of the gateway";
