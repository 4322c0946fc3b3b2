//! What a central gateway knows about an alarm that a site has raised. See `mirroring.rs`.

/// What a site has said about an alarm, besides the fields that any client can set.
#[derive(Clone, Copy, Debug)]
pub struct AlarmOrigin {
    /// The id of the site.
    pub site: u64,
    /// Identifies the alarm at the site. `None` if the site is too old to say.
    pub key: Option<u32>,
    /// The number of occurrences. A transform may have removed it.
    pub count: Option<i64>,
    /// The time of the first occurrence.
    pub first_ms: i64,
    /// How it has arrived.
    pub delivery: AlarmDelivery,
}

/// How a site's alarm has reached the centre.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlarmDelivery {
    /// From the site's queue, and nothing newer is known.
    Live,
    /// From the site's queue, after a newer comparison.
    Overtaken {
        /// Whether the alarm was open in that comparison.
        is_open: bool,
    },
    /// In a comparison.
    Compared {
        /// Whether the site will clear the alarm if a user has cleared the copy. Otherwise the copy is raised again.
        accepts_commands: bool,
    },
    /// From the site's history.
    Replayed,
}

/// A row of `site_alarm`.
#[derive(Clone)]
pub(super) struct MirroredAlarm {
    pub(super) alarm: i64,
    pub(super) key: u32,
    pub(super) first: i64,
    pub(super) count: i64,
    pub(super) status: String,
}

impl MirroredAlarm {
    /// Whether both are about the same activation of the alarm.
    pub(super) fn matches(&self, origin: AlarmOrigin) -> bool {
        match origin.key {
            Some(key) if self.key != 0 => key == self.key,
            _ => origin.count != Some(1) || origin.first_ms == self.first,
        }
    }
}
