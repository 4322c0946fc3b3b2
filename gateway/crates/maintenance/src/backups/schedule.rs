//! When the daily backup is due, and what the status says about it.

use std::path::PathBuf;

use jiff::Timestamp;
use jiff::civil::Time;
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use tidegate_base::problems::Condition;
use tidegate_base::text::format_bytes;
use tidegate_base::time::timestamps::{DAY_MS, HOUR_MS, format_duration};

/// A backup that has not ended this long after it became due is stuck, for example on a dead network mount.
const OVERDUE_MS: i64 = 3 * HOUR_MS;
const RETRY_MS: i64 = HOUR_MS;

/// The last backup that succeeded. It is stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LastBackup {
    pub(super) directory: PathBuf,
    /// Whether the directory was on a disk of its own. If that ends, its mount is gone.
    pub(super) is_on_own_mount: bool,
    pub(super) name: String,
    pub(super) bytes: u64,
    pub time_ms: i64,
}

/// Times in this state are monotonic.
#[derive(Default)]
pub(super) struct BackupState {
    pub(super) last: Option<LastBackup>,
    /// Why the last attempt has failed, and when.
    pub(super) failure: Option<(String, i64)>,
    /// Why the directory cannot be used now.
    pub(super) directory_error: Option<String>,
    /// Since when the current step of the job has been running.
    pub(super) busy_since_ms: Option<i64>,
}

impl BackupState {
    pub(super) fn is_due(&self, time: Time, zone: &TimeZone, wall_ms: i64, monotonic_ms: i64) -> bool {
        if let Some((_, failed_ms)) = self.failure {
            return monotonic_ms - failed_ms >= RETRY_MS;
        }
        let Some(last) = &self.last else { return true };
        // The clock was wrong at the last backup, or is wrong now. Waiting for that date could take years.
        let is_ahead = last.time_ms > wall_ms + DAY_MS;
        is_ahead || next_after(last.time_ms, time, zone).is_none_or(|due_ms| wall_ms >= due_ms)
    }

    pub(super) fn problem(&self, monotonic_ms: i64) -> Option<(Condition, &str)> {
        if self.busy_since_ms.is_some_and(|since_ms| monotonic_ms - since_ms >= OVERDUE_MS) {
            return Some((Condition::Behind, "the backup is overdue, because a disk is slow or does not respond"));
        }
        let error = self.directory_error.as_ref().or(self.failure.as_ref().map(|(error, _)| error))?;
        Some((Condition::Failing, error))
    }
}

impl LastBackup {
    pub(super) fn describe(&self, now_ms: i64) -> String {
        let age = format_duration(u64::try_from(now_ms - self.time_ms).unwrap_or(0) / 1_000);
        let place = if self.is_on_own_mount { "" } else { ", on the gateway's own disk" };
        let file = self.directory.join(&self.name);
        format!("{age} ago: {} ({}{place})", file.display(), format_bytes(self.bytes))
    }
}

/// The first moment after `time_ms` at which the clock in `zone` shows `time`.
fn next_after(time_ms: i64, time: Time, zone: &TimeZone) -> Option<i64> {
    let date = zone.to_datetime(Timestamp::from_millisecond(time_ms).ok()?).date();
    let moments = [date, date.tomorrow().ok()?].map(|date| zone.to_timestamp(date.to_datetime(time)));
    moments.into_iter().flatten().map(Timestamp::as_millisecond).find(|ms| *ms > time_ms)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidegate_base::time::{time_zones, timestamps};

    use super::*;

    fn after_backup(time: &str) -> BackupState {
        let time_ms = timestamps::parse(time).unwrap();
        let last = LastBackup { directory: "/mnt".into(), is_on_own_mount: true, name: "a".into(), bytes: 1, time_ms };
        BackupState { last: Some(last), ..BackupState::default() }
    }

    #[test]
    fn a_backup_is_due_once_a_day_by_the_sites_clock() {
        let zone = time_zones::find("Europe/Berlin").unwrap();
        for (last, now, expected) in [
            ("2027-01-04T01:31:00Z", "2027-01-05T01:29:00Z", false),
            ("2027-01-04T01:31:00Z", "2027-01-05T01:30:00Z", true),
            ("2027-01-04T00:00:00Z", "2027-01-04T01:30:00Z", true),
            // The machine was off at that time.
            ("2027-01-04T01:31:00Z", "2027-01-09T12:00:00Z", true),
            // 02:30 does not exist on the first of these days, and exists twice on the second.
            ("2027-03-27T01:31:00Z", "2027-03-28T01:30:00Z", true),
            ("2027-10-31T00:31:00Z", "2027-10-31T01:31:00Z", false),
            ("2030-01-01T00:00:00Z", "2027-01-04T12:00:00Z", true),
        ] {
            let is_due =
                after_backup(last).is_due(Time::constant(2, 30, 0, 0), &zone, timestamps::parse(now).unwrap(), 0);
            assert_eq!(is_due, expected, "{last} {now}");
        }
    }

    #[test]
    fn a_failed_or_stuck_backup_is_a_problem() {
        let mut state = after_backup("2027-01-04T01:31:00Z");
        let condition = |state: &BackupState, now_ms| state.problem(now_ms).map(|(condition, _)| condition);
        state.busy_since_ms = Some(0);
        assert_eq!([OVERDUE_MS - 1, OVERDUE_MS].map(|ms| condition(&state, ms)), [None, Some(Condition::Behind)]);
        state.failure = Some(("no space".into(), 0));
        assert_eq!(condition(&state, 1), Some(Condition::Failing));
        assert_eq!([RETRY_MS - 1, RETRY_MS].map(|ms| state.is_due(Time::MIN, &TimeZone::UTC, 0, ms)), [false, true]);
    }
}
