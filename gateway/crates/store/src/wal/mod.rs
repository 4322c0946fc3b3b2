//! SQLite's write-ahead log: checkpoints, and its state after an unclean stop.

pub(crate) mod checkpoint;
pub(crate) mod format;
pub(crate) mod inspection;
pub(crate) mod unclean_stop;
