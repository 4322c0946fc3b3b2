//! Works out when the values of a trial become stale, with the functions that the table of current values uses.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tidegate_core::current_values::cadence::{MAX_READINGS, SilenceBound, TimedNumber, max_silence_ms};
use tidegate_core::current_values::presence::Presence;
use tidegate_core::discrete::ONLINE;
use tidegate_csv::Sample;
use tidegate_plugin::DeviceValue;

use super::sample::Expiry;
use crate::logic::{Event, QualityReport, TimedEvent};
use crate::spec::{Name, ValueRef};

struct SeriesQuality {
    address: ValueRef,
    expiry: Expiry,
    last_ms: Option<i64>,
    numbers: VecDeque<TimedNumber>,
    bound: SilenceBound,
    /// What [`max_silence_ms`] has said about the last reading, once that was needed.
    learned_end_ms: Option<i64>,
    is_stale: bool,
    /// Its entry in `checks`.
    check_ms: Option<i64>,
}

pub(super) struct TrialQuality {
    series: Vec<SeriesQuality>,
    devices: BTreeMap<Name, (Presence, Vec<usize>)>,
    /// When to look at a series again, with its index. A newer reading may have made that too early.
    checks: BTreeSet<(i64, usize)>,
}

impl TrialQuality {
    /// A series without an entry in `expiries` has [`Expiry::Learned`].
    pub(super) fn new(addresses: &[ValueRef], expiries: &[Expiry]) -> Self {
        let mut quality = Self { series: Vec::new(), devices: BTreeMap::new(), checks: BTreeSet::new() };
        for (index, address) in addresses.iter().enumerate() {
            let (_, of_device) = quality.devices.entry(address.device.clone()).or_default();
            if &*address.value != ONLINE {
                of_device.push(index);
            }
            quality.series.push(SeriesQuality {
                address: address.clone(),
                expiry: expiries.get(index).copied().unwrap_or(Expiry::Learned),
                last_ms: None,
                numbers: VecDeque::new(),
                bound: SilenceBound::default(),
                learned_end_ms: None,
                is_stale: false,
                check_ms: None,
            });
        }
        quality
    }

    pub(super) fn add(&mut self, sample: &Sample) {
        let series = &mut self.series[sample.series];
        let Some(value) = &sample.value else { return };
        if &*series.address.value == ONLINE {
            let Some((presence, indexes)) = self.devices.get_mut(&series.address.device) else { return };
            presence.add(sample.time_ms, value.as_on_off() != Some(false));
            for index in indexes.clone() {
                self.plan_check(index, sample.time_ms);
            }
            return;
        }
        if let DeviceValue::Number(number) = value {
            if series.numbers.len() == MAX_READINGS {
                series.numbers.pop_front();
            }
            series.numbers.push_back((sample.time_ms, *number));
            series.bound.add(sample.time_ms);
        } else {
            series.numbers.clear();
        }
        series.last_ms = Some(sample.time_ms);
        series.learned_end_ms = None;
        // The reading itself ends the staleness for the engine.
        series.is_stale = false;
        // No value becomes stale at once, and the first check finds out when it can.
        let earliest_ms = match series.expiry {
            Expiry::After(max_age_ms) => sample.time_ms + max_age_ms.min(Presence::default().grace_ms()),
            Expiry::Learned | Expiry::Never => sample.time_ms + Presence::default().grace_ms(),
        };
        self.plan_check(sample.series, earliest_ms);
    }

    fn plan_check(&mut self, index: usize, time_ms: i64) {
        let check_ms = &mut self.series[index].check_ms;
        if check_ms.is_some_and(|planned_ms| planned_ms <= time_ms) {
            return;
        }
        if let Some(planned_ms) = check_ms.replace(time_ms) {
            self.checks.remove(&(planned_ms, index));
        }
        self.checks.insert((time_ms, index));
    }

    /// Adds the changes up to `until_ms`, at times from `from_ms` on. No further sample may be older than `until_ms`.
    pub(super) fn advance(&mut self, from_ms: i64, until_ms: i64, inputs: &mut Vec<TimedEvent>) {
        while let Some(&(now_ms, index)) = self.checks.first().filter(|(time_ms, _)| *time_ms <= until_ms) {
            self.checks.pop_first();
            let series = &mut self.series[index];
            series.check_ms = None;
            let Some(last_ms) = series.last_ms else { continue };
            let (presence, _) = &self.devices[&series.address.device];
            let offline_ms = presence.offline_since_ms().map(|since_ms| since_ms.max(last_ms));
            let lost_ms = offline_ms.map_or(i64::MAX, |since_ms| since_ms + presence.grace_ms());
            let expired_ms = series.holds_until_ms(last_ms, now_ms);
            let end_ms = lost_ms.min(expired_ms);
            let is_stale = end_ms < now_ms;
            if std::mem::replace(&mut series.is_stale, is_stale) != is_stale {
                let counted_ms = offline_ms.filter(|_| lost_ms < now_ms).map(|ms| ms + presence.sleep_ms());
                let report = QualityReport {
                    addresses: vec![series.address.device.clone()],
                    value: series.address.value.clone(),
                    stale_since_ms: is_stale.then_some(counted_ms.unwrap_or(i64::MAX).min(expired_ms)),
                    known_until_ms: now_ms,
                    is_stored: now_ms < from_ms,
                };
                inputs.push(TimedEvent { at_ms: now_ms.max(from_ms), event: Event::Quality(report) });
            }
            if !is_stale && end_ms < i64::MAX {
                self.plan_check(index, end_ms + 1);
            }
        }
    }
}

impl SeriesQuality {
    /// Until when the last reading holds at least, if its device stays online.
    fn holds_until_ms(&mut self, last_ms: i64, now_ms: i64) -> i64 {
        match (self.expiry, self.bound.holds_until_ms()) {
            // History has only the changes of a state, so its age is unknown.
            _ if self.numbers.is_empty() => i64::MAX,
            (Expiry::After(max_age_ms), _) => last_ms + max_age_ms,
            (Expiry::Never, _) | (Expiry::Learned, None) => i64::MAX,
            (Expiry::Learned, Some(until_ms)) if now_ms <= until_ms => until_ms,
            (Expiry::Learned, Some(_)) => *self.learned_end_ms.get_or_insert_with(|| {
                max_silence_ms(self.numbers.make_contiguous()).map_or(i64::MAX, |limit_ms| last_ms + limit_ms)
            }),
        }
    }
}
