//! Decides from the changes of a device's value `online` when its values stop holding.
//!
//! A device that sleeps between its reports goes offline after each of them, because the broker publishes its last will.
//! It is recognized by its short visits, and is missed only when it stays away for much longer than before.

use super::cadence::{MIN_SILENCE_MS, MISSED_READINGS};

/// For how long the values of an offline device hold, so that a link that flaps switches nothing.
const OFFLINE_GRACE_MS: i64 = 120_000;
/// A device that sleeps stays online until its keep-alive time has run out.
const MAX_VISIT_MS: i64 = 5 * 60_000;
/// A device sleeps if this many visits in a row were short, and shorter than the absences before them.
const VISITS: usize = 2;

/// Takes a device and a time. Returns the time and the state of its last reports of `online` before that, oldest first.
/// The current value outlasts its history, and a retained one has none.
pub(crate) const LAST_REPORTS: &str = "SELECT time, json = 'true' FROM (
      SELECT * FROM (SELECT time, id, json FROM value_change WHERE source = ?1 AND name = 'online' AND time < ?2
                     ORDER BY time DESC, id DESC LIMIT 16)
      UNION ALL SELECT time, 1 << 62, json FROM discrete_value WHERE source = ?1 AND name = 'online'
      UNION ALL SELECT time, 0, json FROM retained_value WHERE device = ?1 AND name = 'online'
        AND NOT EXISTS (SELECT 1 FROM discrete_value WHERE source = ?1 AND name = 'online'))
    WHERE time < ?2 AND json IN ('true', 'false') ORDER BY time, id";

/// What the last changes of `online` say about a device.
#[derive(Clone, Copy, Debug, Default)]
pub struct Presence {
    /// The times of the last changes, newest first. They alternate between online and offline.
    changes: [Option<i64>; 2 * VISITS + 1],
    is_offline: bool,
}

impl FromIterator<(i64, bool)> for Presence {
    fn from_iter<I: IntoIterator<Item = (i64, bool)>>(reports: I) -> Self {
        let mut presence = Self::default();
        for (time_ms, is_online) in reports {
            presence.add(time_ms, is_online);
        }
        presence
    }
}

impl Presence {
    /// Takes the next report. A repetition changes nothing.
    pub fn add(&mut self, time_ms: i64, is_online: bool) {
        if self.is_offline == is_online {
            self.is_offline = !is_online;
            self.changes.rotate_right(1);
            self.changes[0] = Some(time_ms);
        }
    }

    /// When the device has gone offline, if it still is.
    #[must_use]
    pub fn offline_since_ms(&self) -> Option<i64> {
        self.changes[0].filter(|_| self.is_offline)
    }

    /// For how long the device may be away, if it is offline because it sleeps.
    pub(crate) fn max_sleep_ms(&self) -> Option<i64> {
        self.offline_since_ms()?;
        let mut longest_ms = 0;
        for visit in 0..VISITS {
            let returned_ms = self.changes[2 * visit + 1]?;
            let visit_ms = self.changes[2 * visit]? - returned_ms;
            let absence_ms = returned_ms - self.changes[2 * visit + 2]?;
            if visit_ms > MAX_VISIT_MS.min(absence_ms) {
                return None;
            }
            longest_ms = longest_ms.max(absence_ms);
        }
        Some(MIN_SILENCE_MS.max(MISSED_READINGS * longest_ms))
    }

    /// For how long readings count in sums and averages after the device has gone offline.
    #[must_use]
    pub fn sleep_ms(&self) -> i64 {
        self.max_sleep_ms().unwrap_or(0)
    }

    /// For how long values hold after the device has gone offline, or after a reading that has come since.
    #[must_use]
    pub fn grace_ms(&self) -> i64 {
        self.max_sleep_ms().unwrap_or(OFFLINE_GRACE_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The device goes offline at the first of these minutes, online at the second, and so on.
    fn grace_minutes(changes: &[i64]) -> Option<i64> {
        let mut presence = Presence::default();
        for (index, minute) in changes.iter().enumerate() {
            presence.add(minute * 60_000, index % 2 == 1);
            presence.add(minute * 60_000 + 1, index % 2 == 1);
        }
        presence.offline_since_ms().map(|_| presence.grace_ms() / 60_000)
    }

    #[test]
    fn only_a_device_that_keeps_making_short_visits_sleeps() {
        assert_eq!(grace_minutes(&[0]), Some(2));
        assert_eq!(grace_minutes(&[0, 1]), None);
        assert_eq!(grace_minutes(&[0, 20, 21]), Some(2));
        assert_eq!(grace_minutes(&[0, 20, 21, 31, 32]), Some(100));
        assert_eq!(grace_minutes(&[0, 1, 4, 5, 8]), Some(2), "a link that flaps");
        assert_eq!(grace_minutes(&[0, 20, 21, 31, 32, 60, 120]), Some(2), "it has stayed awake");
    }
}
