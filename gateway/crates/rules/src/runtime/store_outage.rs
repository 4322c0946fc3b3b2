//! What the rules keep in memory while the store is full or failing, and for how long that has lasted.

use std::collections::BTreeMap;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_core::reported::ValueReport;

use crate::logic::{Effect, StoreCondition};
use crate::spec::Name;

/// Retention may free space within this time.
const GRACE_MS: i64 = 60_000;
/// A full store still accepts a small write now and then, so an outage ends only after this long without a refusal.
const RECOVERY_MS: i64 = 10_000;
const MIN_SAVE_INTERVAL_MS: i64 = 1_000;
/// Saving holds up the rules, and a locked database takes seconds to refuse.
const SAVE_PAUSE_FACTOR: i64 = 10;

/// The course of an outage.
#[derive(Default)]
pub(crate) struct StoreOutage {
    /// This field and the next two are times on the monotonic clock.
    since_ms: Option<i64>,
    last_refusal_ms: i64,
    next_save_ms: i64,
    /// By device, the arrival of the last report that rules have acted on without its commit.
    handled_until_ms: FastHashMap<u64, i64>,
}

impl StoreOutage {
    pub(crate) fn update(&mut self, is_failing: bool, now_ms: i64) -> StoreCondition {
        if is_failing {
            self.since_ms.get_or_insert(now_ms);
            self.last_refusal_ms = now_ms;
        } else if now_ms - self.last_refusal_ms >= RECOVERY_MS {
            self.since_ms = None;
        }
        match self.since_ms {
            _ if !is_failing => StoreCondition::Working,
            Some(since_ms) if now_ms - since_ms >= GRACE_MS => StoreCondition::LongFailing,
            _ => StoreCondition::Failing,
        }
    }

    pub(crate) fn is_save_due(&self, now_ms: i64) -> bool {
        now_ms >= self.next_save_ms
    }

    pub(crate) fn record_failed_save(&mut self, started_ms: i64, now_ms: i64) {
        self.next_save_ms = now_ms + MIN_SAVE_INTERVAL_MS.max(SAVE_PAUSE_FACTOR * (now_ms - started_ms));
    }

    pub(crate) fn record_handled(&mut self, reports: &[ValueReport]) {
        self.handled_until_ms.extend(reports.iter().map(|report| (report.device, report.arrival.received_ms)));
    }

    /// Removes the reports that an input submits again after the store has refused them. `now_ms` is the wall time.
    pub(crate) fn skip_handled(&mut self, reports: &mut Vec<ValueReport>, now_ms: i64) {
        reports.retain(|report| {
            let Some(&until_ms) = self.handled_until_ms.get(&report.device) else { return true };
            // If that time is in the future, the clock has been set back.
            let is_new = report.arrival.received_ms > until_ms || until_ms > now_ms;
            if is_new {
                self.handled_until_ms.remove(&report.device);
            }
            is_new
        });
    }
}

/// What steps have left for a later commit, besides the states. Its size is bounded by that of the states.
#[derive(Default)]
pub(crate) struct UnsavedWork {
    /// By device and type, the last alarm that was raised and a clearing after it, each with its time.
    alarms: BTreeMap<(Name, String), Vec<(Effect, i64)>>,
    /// The stored commands whose results the rules have handled.
    pub(crate) finished_commands: Vec<u64>,
}

impl UnsavedWork {
    /// Keeps the effect if it raises or clears an alarm, and returns whether it does.
    pub(crate) fn keep_alarm(&mut self, effect: &Effect, time_ms: i64) -> bool {
        let (Effect::Alarm { device, kind, .. } | Effect::ClearAlarm { device, kind }) = effect else { return false };
        let is_clearing = matches!(effect, Effect::ClearAlarm { .. });
        let kept = self.alarms.entry((device.clone(), kind.clone())).or_default();
        kept.retain(|(earlier, _)| is_clearing && matches!(earlier, Effect::Alarm { .. }));
        kept.push((effect.clone(), time_ms));
        true
    }

    pub(crate) fn alarms(&self) -> impl Iterator<Item = &(Effect, i64)> {
        self.alarms.values().flatten()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.alarms.is_empty() && self.finished_commands.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::StoreCondition::{Failing, LongFailing, Working};
    use super::*;

    #[test]
    fn outage_is_long_after_a_minute_despite_short_gaps() {
        let mut outage = StoreOutage::default();
        let polls = [(true, 0), (false, 5), (true, 59), (true, 60), (false, 69), (false, 70), (true, 71)];
        let results = polls.map(|(is_failing, seconds)| outage.update(is_failing, seconds * 1000));
        assert_eq!(results, [Failing, Working, Failing, LongFailing, Working, Working, Failing]);
    }
}
