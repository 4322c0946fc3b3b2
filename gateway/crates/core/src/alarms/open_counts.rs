//! Counts of a device's open alarms, which its managed object shows in a fragment.
//!
//! The counts are computed from the alarms and never from the fragment, which clients can overwrite.

use sqlx::{Row as _, SqliteExecutor};

use super::alarm::{Alarm, SEVERITIES};

/// The managed object fragment that holds the counts (Cumulocity OpenAPI).
const STATUS_FRAGMENT: &str = "c8y_ActiveAlarmsStatus";

/// The number of open alarms of a device, by severity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OpenAlarmCounts([i64; SEVERITIES.len()]);

impl OpenAlarmCounts {
    /// Counts the stored open alarms of a device.
    ///
    /// # Errors
    /// If the store fails.
    pub(crate) async fn load(store: impl SqliteExecutor<'_>, source: u64) -> sqlx::Result<Self> {
        let rows = sqlx::query(
            "SELECT severity, count(*) FROM alarm WHERE source = ? AND status <> 'CLEARED' GROUP BY severity",
        )
        .bind(source.cast_signed())
        .fetch_all(store)
        .await?;
        let mut counts = Self::default();
        for row in rows {
            counts.add(row.try_get(0)?, row.try_get(1)?);
        }
        Ok(counts)
    }

    /// Adjusts the counts for a changed alarm. `before` is `None` for a new alarm, `after` for a deleted one.
    pub(crate) fn record_change(&mut self, before: Option<&Alarm>, after: Option<&Alarm>) {
        for (alarm, delta) in [(before, -1), (after, 1)] {
            if let Some(alarm) = alarm.filter(|alarm| alarm.is_open()) {
                self.add(&alarm.severity, delta);
            }
        }
    }

    /// Adds two sets of counts.
    #[must_use]
    pub(crate) fn plus(mut self, other: Self) -> Self {
        self.0.iter_mut().zip(other.0).for_each(|(count, other_count)| *count += other_count);
        self
    }

    fn add(&mut self, severity: &str, delta: i64) {
        if let Some(index) = SEVERITIES.iter().position(|(name, _)| *name == severity) {
            self.0[index] += delta;
        }
    }

    /// Returns the patch for the device: `{"c8y_ActiveAlarmsStatus":{"critical":0,"major":1,"minor":0,"warning":0}}`.
    #[must_use]
    pub(crate) fn to_patch(self) -> String {
        let counts: serde_json::Map<_, _> =
            SEVERITIES.iter().zip(self.0).map(|((_, name), count)| ((*name).to_owned(), count.into())).collect();
        serde_json::json!({STATUS_FRAGMENT: counts}).to_string()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tidegate_base::json::{JsonFields, JsonLimits};

    use super::*;
    use crate::alarms::alarm::parse;

    fn alarm() -> Alarm {
        let body = br#"{"source":{"id":"7"},"type":"t","text":"x","time":"2021-09-03","severity":"MAJOR"}"#;
        Alarm::new(12, parse(&JsonFields::parse(body, &JsonLimits::default()).unwrap()).unwrap(), 1000)
    }

    #[test]
    fn open_alarms_are_counted_by_severity() {
        let (open, cleared) = (alarm(), alarm().with_status("CLEARED", 0).unwrap().unwrap());
        let minor = alarm().merge(br#"{"severity":"MINOR"}"#, 0, &JsonLimits::default(), 1000).unwrap().unwrap();
        let mut counts = OpenAlarmCounts::default();
        counts.record_change(None, Some(&cleared));
        let status = |critical: i64, major: i64, minor: i64| {
            let counts = serde_json::json!({"critical": critical, "major": major, "minor": minor, "warning": 0});
            serde_json::json!({"c8y_ActiveAlarmsStatus": counts}).to_string()
        };
        assert_eq!(counts.to_patch(), status(0, 0, 0));
        counts.record_change(None, Some(&open));
        counts.record_change(Some(&cleared), Some(&minor));
        assert_eq!(counts.to_patch(), status(0, 1, 1));
        counts.record_change(Some(&open), Some(&minor));
        counts.record_change(Some(&minor), None);
        assert_eq!(counts.plus(counts).to_patch(), status(0, 0, 2));
    }
}
