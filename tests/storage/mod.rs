//! The database: history, capacity, crashes, damage, backups and upgrades.

pub(crate) mod backup;
pub(crate) mod capacity;
mod clock_jumps;
mod complete_backup;
mod corruption;
pub(crate) mod crash;
pub(crate) mod database;
pub(crate) mod history;
pub(crate) mod power_cut;
pub(crate) mod recover;
pub(crate) mod upgrades;
