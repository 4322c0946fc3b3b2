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
/// How long a new report takes at most from its arrival to the rules.
const MAX_DECODING_DELAY_MS: i64 = 10_000;

/// The course of an outage.
#[derive(Default)]
pub(crate) struct StoreOutage {
    /// This field and the next two are times on the monotonic clock.
    since_ms: Option<i64>,
    last_refusal_ms: i64,
    next_save_ms: i64,
    /// By device.
    handled: FastHashMap<u64, HandledArrivals>,
}

/// The arrival times of the reports that rules have acted on without their commit.
struct HandledArrivals {
    last_ms: i64,
    /// Later than `last_ms` if the clock has been set back in between.
    max_ms: i64,
}

impl HandledArrivals {
    fn contains(&self, received_ms: i64, now_ms: i64) -> bool {
        // After the clock has been set back, a time can belong to an old report or to one that has just arrived.
        let follows_last = received_ms > self.last_ms || self.last_ms > now_ms;
        let has_just_arrived = follows_last && (0..=MAX_DECODING_DELAY_MS).contains(&(now_ms - received_ms));
        received_ms <= self.max_ms && !has_just_arrived
    }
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
        for report in reports {
            let last_ms = report.arrival.received_ms;
            let max_ms = self.handled.get(&report.device).map_or(last_ms, |handled| handled.max_ms.max(last_ms));
            self.handled.insert(report.device, HandledArrivals { last_ms, max_ms });
        }
    }

    /// Removes the reports that an input submits again after the store has refused them. `now_ms` is the wall time.
    pub(crate) fn skip_handled(&mut self, reports: &mut Vec<ValueReport>, now_ms: i64) {
        reports.retain(|report| {
            let Some(handled) = self.handled.get(&report.device) else { return true };
            let is_new = !handled.contains(report.arrival.received_ms, now_ms);
            // An input submits its messages in order, so no repetition follows a new one once the outage is over.
            if is_new && self.since_ms.is_none() {
                self.handled.remove(&report.device);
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
    use tidegate_core::reported::Arrival;

    use super::StoreCondition::{Failing, LongFailing, Working};
    use super::*;

    #[test]
    fn outage_is_long_after_a_minute_despite_short_gaps() {
        let mut outage = StoreOutage::default();
        let polls = [(true, 0), (false, 5), (true, 59), (true, 60), (false, 69), (false, 70), (true, 71)];
        let results = polls.map(|(is_failing, seconds)| outage.update(is_failing, seconds * 1000));
        assert_eq!(results, [Failing, Working, Failing, LongFailing, Working, Working, Failing]);
    }

    /// Shows a report to rules that run from memory, and returns whether they act on it.
    fn is_new(outage: &mut StoreOutage, received_s: i64, now_s: i64) -> bool {
        let arrival = Arrival { received_ms: received_s * 1000, ..Arrival::default() };
        let mut reports = vec![ValueReport { arrival, ..ValueReport::new(1, 0, Vec::new()) }];
        outage.skip_handled(&mut reports, now_s * 1000);
        outage.record_handled(&reports);
        !reports.is_empty()
    }

    #[test]
    fn a_repetition_is_skipped_even_if_the_clock_has_been_set_back_since_its_arrival() {
        let mut outage = StoreOutage::default();
        outage.update(true, 0);
        assert!(is_new(&mut outage, 500, 500));
        assert!(!is_new(&mut outage, 500, 501));
        assert!(is_new(&mut outage, 100, 100));
        for now_s in [110, 520] {
            assert!(!is_new(&mut outage, 500, now_s));
            assert!(!is_new(&mut outage, 100, now_s));
        }
        assert!(is_new(&mut outage, 521, 521));
    }
}
