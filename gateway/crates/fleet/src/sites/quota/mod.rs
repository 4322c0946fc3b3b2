//! Keeps each site within its devices, values and disk space.
//!
//! Data beyond the disk share gets 429, and waits at the site, because sealing and retention free space without a
//! person. A device or a value beyond its limit gets 422, and becomes a dead letter there. If it waited, one faulty
//! decoder would stop all of the site's data.

mod admission;
mod devices;
mod disk;
pub(super) mod disk_usage;
pub(super) mod limits;
pub(super) mod values;
