//! Backups, compaction and the retention time.

pub(crate) mod backup;
pub(crate) mod compaction;
pub mod retention;
