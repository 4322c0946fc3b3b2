//! Keeps each site within its devices, values and disk space.
//!
//! Data beyond the disk share gets 429, and waits at the site, because sealing and retention free space without a
//! person. A device or a value beyond its limit gets 422, and becomes a dead letter there. If it waited, one faulty
//! decoder would stop all of the site's data.

mod admission;
pub(super) mod devices;
mod disk;
pub(super) mod disk_usage;
pub(super) mod limits;
pub(super) mod values;

/// Alarms may add this many devices beyond the limit, or a tenth of the limit if that is more.
const MIN_ALARM_DEVICES: usize = 20;

/// What a site's data is, which decides how much of a limit it can use.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// A series of InfluxDB's API. It leaves a fifth of each limit to equipment.
    Series,
    /// Readings, events and descriptions of equipment.
    Equipment,
    /// An alarm.
    Alarm,
}

impl Priority {
    fn limit(self, configured: u32) -> usize {
        let configured = configured as usize;
        match self {
            Self::Series => configured - configured / 5,
            Self::Equipment => configured,
            Self::Alarm => configured + MIN_ALARM_DEVICES.max(configured / 10),
        }
    }
}
