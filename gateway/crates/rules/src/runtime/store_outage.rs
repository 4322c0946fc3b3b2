//! What the rules keep in memory while the store is full or failing, and for how long that has lasted.

use std::collections::BTreeMap;

use tidegate_base::fast_hash::FastHashMap;
use tidegate_core::reported::{OwnedReading, ValueReport};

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
    /// The sum of the wall clock's jumps so far.
    clock_offset_ms: i64,
    /// By device.
    handled: FastHashMap<u64, HandledReports>,
}

/// The reports of one device that rules have acted on without their commit.
struct HandledReports {
    /// When the last one arrived. It follows the clock's jumps.
    last_ms: i64,
    /// The highest of their arrival times, which their repetitions keep.
    max_ms: i64,
    /// The last reading of each value, with its time.
    readings: FastHashMap<Name, (OwnedReading, i64)>,
}

impl HandledReports {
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

    /// Call this before each step, with the sum of the wall clock's jumps.
    pub(crate) fn follow_clock(&mut self, offset_ms: i64) {
        let jump_ms = offset_ms - std::mem::replace(&mut self.clock_offset_ms, offset_ms);
        if jump_ms != 0 {
            self.handled.values_mut().for_each(|handled| handled.last_ms += jump_ms);
        }
    }

    pub(crate) fn record_handled(&mut self, reports: &[ValueReport]) {
        for report in reports {
            let received_ms = report.arrival.received_ms;
            let first = HandledReports { last_ms: received_ms, max_ms: received_ms, readings: FastHashMap::default() };
            let handled = self.handled.entry(report.device).or_insert(first);
            handled.last_ms = received_ms;
            handled.max_ms = handled.max_ms.max(received_ms);
            // A retained reading can be older than the stored one, whatever its time says.
            for reading in report.readings.iter().filter(|_| !report.arrival.is_retained) {
                handled.readings.insert(reading.name.clone(), (reading.clone(), report.time_ms));
            }
        }
    }

    /// Brings the stored values with which rules are loaded up to the readings that they have handled. Otherwise they
    /// would lose those readings for good, because the repetitions are skipped. Each report is about one value.
    pub(crate) fn update_stored(&self, stored: &mut [ValueReport]) {
        for report in stored {
            let Some(last_good) = report.readings.first_mut() else { continue };
            let handled = self.handled.get(&report.device).and_then(|handled| handled.readings.get(&last_good.name));
            let Some((reading, time_ms)) = handled.filter(|(_, time_ms)| *time_ms >= report.time_ms) else { continue };
            if reading.value.is_none() {
                report.readings.push(reading.clone());
                continue;
            }
            last_good.value.clone_from(&reading.value);
            last_good.unit = reading.unit.clone().or(last_good.unit.take());
            report.readings.truncate(1);
            report.time_ms = *time_ms;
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
    use tidegate_plugin::DeviceValue;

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

    #[test]
    fn a_report_is_new_although_the_clock_shows_the_time_of_the_last_one_again() {
        let mut outage = StoreOutage::default();
        outage.update(true, 0);
        assert!(is_new(&mut outage, 500, 500));
        outage.follow_clock(-6_000);
        assert!(is_new(&mut outage, 500, 500));
        assert!(!is_new(&mut outage, 500, 501));
    }

    #[test]
    fn rules_are_loaded_with_the_readings_that_they_have_handled() {
        let report = |time_ms, number| ValueReport::new(1, time_ms, vec![("t".into(), DeviceValue::Number(number))]);
        let load = |outage: &StoreOutage, stored| {
            let mut reports = [stored];
            outage.update_stored(&mut reports);
            let [ValueReport { time_ms, readings, .. }] = reports;
            (time_ms, Vec::from_iter(readings.into_iter().map(|reading| reading.value?.as_number())))
        };
        let mut outage = StoreOutage::default();
        let retained = ValueReport { arrival: Arrival { is_retained: true, ..Arrival::default() }, ..report(30, 5.0) };
        outage.record_handled(&[report(10, 20.0), report(20, 18.0), retained]);
        assert_eq!(load(&outage, report(1, 22.0)), (20, vec![Some(18.0)]));
        assert_eq!(load(&outage, report(21, 22.0)), (21, vec![Some(22.0)]));
        assert_eq!(load(&outage, ValueReport { device: 2, ..report(1, 22.0) }), (1, vec![Some(22.0)]));

        let readings = vec![OwnedReading::unavailable("t".into())];
        outage.record_handled(&[ValueReport { readings, ..report(40, 0.0) }]);
        assert_eq!(load(&outage, report(1, 22.0)), (1, vec![Some(22.0), None]));
    }
}
