//! The latest values of an instance, with their ages and rates.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};
use tidegate_base::reading::Quality;
use tidegate_core::site::Calendar;
use tidegate_plugin::DeviceValue;

use super::input::{DeletedReadings, Freshness, HardwareChange, QualityReport, Report};
use super::totals::{DailyTotal, TotalReading};
use crate::spec::{Derivation, Name, Rule, Trigger, ValueRef, ValueSource};

pub(super) const MINUTE_MS: i64 = 60_000;
/// Readings for a rate are thinned out to about this many.
const MAX_RATE_POINTS: i64 = 64;

/// The arguments of a rule's expressions. `None` is unknown.
pub(super) type Row = Vec<Option<DeviceValue>>;

/// Rounds off the error of binary fractions, so that 21.3 - 17 gives 4.3.
pub(super) fn tidy(number: f64) -> f64 {
    if (1e-3..1e6).contains(&number.abs()) { (number * 1e9).round() / 1e9 } else { number }
}

pub(super) fn as_number(value: &DeviceValue) -> Option<f64> {
    match value {
        DeviceValue::Number(number) => Some(*number),
        DeviceValue::OnOff(is_on) => Some(f64::from(*is_on)),
        DeviceValue::Text(_) => None,
    }
}

/// A set of indexes into a rule's values, of which there are at most 64.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Arrivals(u64);

impl Arrivals {
    pub(super) fn indexes(self) -> impl Iterator<Item = usize> {
        (0..(u64::BITS - self.0.leading_zeros()) as usize).filter(move |index| self.0 >> index & 1 == 1)
    }

    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(super) fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The set for another list of values. `origins` has the index that each of those had in the present list.
    pub(super) fn rearranged(self, origins: &[Option<usize>]) -> Self {
        let bits = origins.iter().map(|origin| origin.map_or(0, |index| self.0 >> index & 1));
        Self(bits.enumerate().map(|(index, bit)| bit << index).sum())
    }

    pub(super) fn can_trigger(self, rule: &Rule) -> bool {
        self.indexes().any(|index| rule.trigger.reacts_to(index))
    }
}

#[derive(Clone, Debug, Default)]
struct Slot {
    latest: Option<DeviceValue>,
    time_ms: i64,
    /// The time between the last two readings.
    interval_ms: i64,
    /// A retained reading, and a stored one from before the clock went back, have only the time at which the rule got
    /// them. So they make no other reading out of order.
    has_uncertain_time: bool,
    /// The time from which readings will come from other hardware.
    new_hardware_ms: Option<i64>,
    /// When the source last said that it has no value, unless a reading has followed.
    unavailable_ms: Option<i64>,
    /// When the rule has learned that the value is stale, unless it no longer is.
    stale_ms: Option<i64>,
    /// When the last live reading has arrived.
    live_ms: Option<i64>,
    rate_points: VecDeque<(i64, f64)>,
}

/// One slot for each of the rule's values.
#[derive(Clone, Debug)]
pub(super) struct LatestValues(Box<[Slot]>);

impl LatestValues {
    pub(super) fn new(rule: &Rule) -> Self {
        Self(vec![Slot::default(); rule.sources.len()].into())
    }

    /// The first of the rule's values that has no reading at all.
    pub(super) fn first_without_reading<'a>(&self, rule: &'a Rule) -> Option<&'a ValueSource> {
        rule.sources.iter().zip(&self.0).find(|(_, slot)| slot.latest.is_none()).map(|(source, _)| source)
    }

    /// The age of one of the rule's values, or `None` if it has no reading at all.
    pub(super) fn age_ms(&self, index: usize, now_ms: i64) -> Option<i64> {
        let slot = &self.0[index];
        slot.latest.is_some().then_some(now_ms - slot.time_ms)
    }

    /// Returns the values that the report has updated.
    pub(super) fn update(
        &mut self,
        rule: &Rule,
        instance: &str,
        totals: &mut Vec<DailyTotal>,
        report: &Report,
        calendar: &Calendar,
        now_ms: i64,
    ) -> Arrivals {
        // A time in the future would keep the value fresh, and make the next readings look out of order.
        let time_ms = report.time_ms.min(now_ms);
        let mut arrivals = Arrivals::default();
        for (index, (slot, source)) in self.0.iter_mut().zip(&rule.sources).enumerate() {
            let Some(value) = report.value_of(&source.address, instance) else { continue };
            if !slot.accepts(source, value, report.origin, time_ms) {
                continue;
            }
            if slot.new_hardware_ms.take_if(|change_ms| *change_ms <= time_ms).is_some() {
                slot.rate_points.clear();
                if let Some(total) = totals.iter_mut().find(|total| total.belongs_to(source)) {
                    total.restart_counter(calendar);
                }
            }
            match (source.derivation, as_number(value)) {
                (Derivation::Latest, _) => {}
                (_, None) => continue,
                (Derivation::Rate { window_ms }, Some(number)) => slot.add_rate_point(time_ms, number, window_ms),
                (_, Some(number)) => {
                    let reading = TotalReading { time_ms, number, unit: report.unit_of(&source.address.value) };
                    let is_stored = report.origin == Freshness::Stored;
                    let start_ms = if is_stored { now_ms } else { time_ms };
                    match totals.iter_mut().find(|total| total.belongs_to(source)) {
                        Some(total) if is_stored => total.resume(reading),
                        Some(total) => total.add(source, reading, calendar),
                        None => totals.push(DailyTotal::new(source, reading, start_ms, calendar)),
                    }
                }
            }
            // Readings that cannot switch a heater off must not keep its rule from the safe state either.
            let is_live = report.is_live(rule, now_ms);
            if is_live {
                slot.live_ms = Some(now_ms);
                slot.stale_ms = None;
            }
            if rule.on_unknown.is_none() || is_live {
                slot.interval_ms = if slot.latest.is_some() { time_ms - slot.time_ms } else { 0 };
                slot.time_ms = time_ms;
            } else if slot.latest.is_none() {
                slot.time_ms = time_ms.min(now_ms.saturating_sub(report.max_delay_ms).max(0));
            }
            if report.origin != Freshness::Stored {
                slot.unavailable_ms.take_if(|unavailable_ms| *unavailable_ms <= time_ms);
            } else if report.lacks(&source.address, instance) {
                slot.unavailable_ms = Some(time_ms);
            }
            slot.latest = Some(value.clone());
            slot.has_uncertain_time =
                report.origin == Freshness::Retained || (report.origin == Freshness::Stored && report.time_ms > now_ms);
            arrivals.0 |= 1 << index;
        }
        self.pass_gaps(rule, instance, totals, report, calendar, time_ms);
        arrivals
    }

    /// Stops the integrals of values that have no number. What is older than a value's reading says nothing about it.
    fn pass_gaps(
        &self,
        rule: &Rule,
        instance: &str,
        totals: &mut [DailyTotal],
        report: &Report,
        calendar: &Calendar,
        time_ms: i64,
    ) {
        for (slot, source) in self.0.iter().zip(&rule.sources) {
            if source.derivation != Derivation::DailyIntegral || time_ms < slot.time_ms {
                continue;
            }
            let Some(total) = totals.iter_mut().find(|total| total.belongs_to(source)) else { continue };
            let reported = report.value_of(&source.address, instance);
            if report.lacks(&source.address, instance) || matches!(reported, Some(DeviceValue::Text(_))) {
                total.set_unavailable(time_ms, calendar);
            }
        }
    }

    /// Returns whether one of the values has changed its staleness. A value's own `maxAge` replaces the report.
    pub(super) fn set_staleness(
        &mut self,
        rule: &Rule,
        instance: &str,
        totals: &mut [DailyTotal],
        report: &QualityReport,
        calendar: &Calendar,
        now_ms: i64,
    ) -> bool {
        let is_stale = report.stale_since_ms.is_some();
        let mut has_changed = false;
        for (slot, source) in self.0.iter_mut().zip(&rule.sources) {
            let applies = report.is_about(&source.address, instance) && rule.follows_quality(source);
            let is_outdated = is_stale && slot.live_ms > Some(report.known_until_ms);
            if !applies || is_outdated || slot.latest.is_none() {
                continue;
            }
            has_changed |= slot.stale_ms.is_some() != is_stale;
            slot.stale_ms = slot.stale_ms.or(Some(now_ms)).filter(|_| is_stale);
            if let Some(total) = totals.iter_mut().find(|total| total.belongs_to(source)) {
                total.set_offline(is_stale, report.stale_since_ms.unwrap_or(now_ms).min(now_ms), calendar);
            }
        }
        has_changed
    }

    /// Marks the values that the report calls unavailable. Returns whether one of them is new, or `None` without any.
    pub(super) fn mark_unavailable(
        &mut self,
        rule: &Rule,
        instance: &str,
        report: &Report,
        now_ms: i64,
    ) -> Option<bool> {
        let time_ms = report.time_ms.min(now_ms);
        let mut has_new = None;
        for (slot, source) in self.0.iter_mut().zip(&rule.sources) {
            let is_outdated =
                report.origin == Freshness::Stored || (time_ms < slot.time_ms && !slot.has_uncertain_time);
            if report.lacks(&source.address, instance) && !is_outdated {
                let is_new = slot.unavailable_ms.replace(time_ms).is_none();
                has_new = has_new.max(Some(is_new));
            }
        }
        has_new
    }

    pub(super) fn qualities(&self) -> impl Iterator<Item = Quality> {
        self.0.iter().map(Slot::quality)
    }

    /// The first value that is not good, with its quality.
    pub(super) fn first_bad_value<'a>(&self, rule: &'a Rule) -> Option<(&'a ValueSource, Quality)> {
        rule.sources.iter().zip(self.qualities()).find(|(_, quality)| *quality != Quality::Good)
    }

    pub(super) fn row(&self, rule: &Rule, totals: &[DailyTotal], calendar: &Calendar, now_ms: i64) -> Row {
        let to_value = |(slot, source): (&Slot, &ValueSource)| {
            // A daily total has counted only good readings, so an inverter that is off at night keeps its yield. The
            // actions of a `silent` rule can name the last reading.
            let outlasts_quality =
                (source.is_daily() && rule.on_bad_value.is_none()) || matches!(rule.trigger, Trigger::Silence { .. });
            let is_known = (slot.quality() == Quality::Good || outlasts_quality) && !slot.has_expired(source, now_ms);
            slot.value(source, totals, calendar, now_ms).filter(|_| is_known)
        };
        let mut row: Row = self.0.iter().zip(&rule.sources).map(to_value).collect();
        if rule.reads_clock {
            let instant = jiff::Timestamp::from_millisecond(now_ms).ok();
            let local = instant.map(|instant| calendar.zone().to_datetime(instant));
            let hour = local.map(|time| f64::from(time.hour()) + f64::from(time.minute()) / 60.0);
            let weekday = local.map(|time| f64::from(time.weekday().to_monday_one_offset()));
            row.extend([hour, weekday].map(|number| number.map(DeviceValue::Number)));
        }
        row
    }

    /// Fills the unknown values of `row` with their last readings. Returns whether the rule may act on the result.
    pub(super) fn fill_with_last_readings(
        &self,
        row: &mut Row,
        rule: &Rule,
        totals: &[DailyTotal],
        calendar: &Calendar,
        now_ms: i64,
    ) -> bool {
        // Without another value or the clock, a condition can only repeat its last result.
        let can_change = !matches!(rule.trigger, Trigger::Condition) || row.iter().any(Option::is_some);
        if !rule.acts_on_last_readings || !row.contains(&None) || !can_change {
            return false;
        }
        for (cell, (slot, source)) in row.iter_mut().zip(self.0.iter().zip(&rule.sources)) {
            // A rate describes a moment, and does not hold until the next reading.
            if cell.is_none() && !matches!(source.derivation, Derivation::Rate { .. }) {
                *cell = slot.value(source, totals, calendar, now_ms);
            }
        }
        true
    }

    pub(super) fn has_value_beyond_max_age(&self, rule: &Rule, now_ms: i64) -> bool {
        let mut slots = self.0.iter().zip(&rule.sources);
        slots.any(|(slot, source)| source.max_age_ms.is_some() && slot.has_expired(source, now_ms))
    }

    /// For each value, the first time at which it is too old or stale.
    pub(super) fn expiry_times<'a>(&'a self, rule: &'a Rule) -> impl Iterator<Item = Option<i64>> + 'a {
        self.0
            .iter()
            .zip(&rule.sources)
            .map(|(slot, source)| slot.stale_ms.into_iter().chain(slot.expiry_ms(source)).min())
    }

    /// Whether a value has missed three of its usual readings, and at least a minute has passed.
    pub(super) fn has_overdue_value(&self, now_ms: i64) -> bool {
        self.0.iter().any(|slot| now_ms - slot.time_ms > (3 * slot.interval_ms).clamp(MINUTE_MS, 60 * MINUTE_MS))
    }

    pub(super) fn forget_device(&mut self, rule: &Rule, device: &str) {
        for (slot, source) in self.0.iter_mut().zip(&rule.sources) {
            if &*source.address.device == device {
                *slot = Slot::default();
            }
        }
    }

    /// Keeps rates and totals from comparing the next readings with those of other hardware.
    pub(super) fn start_new_baselines(
        &mut self,
        rule: &Rule,
        totals: &mut [DailyTotal],
        calendar: &Calendar,
        is_replaced: impl Fn(&ValueRef) -> bool,
    ) {
        for (slot, source) in self.0.iter_mut().zip(&rule.sources) {
            if is_replaced(&source.address) {
                slot.rate_points.clear();
            }
        }
        for total in totals.iter_mut().filter(|total| is_replaced(&total.address)) {
            total.restart_counter(calendar);
        }
    }

    pub(super) fn expect_new_hardware(&mut self, rule: &Rule, instance: &Name, change: &HardwareChange) {
        for (slot, source) in self.0.iter_mut().zip(&rule.sources) {
            if !change.affects(&source.address, instance) {
                continue;
            }
            if slot.time_ms < change.time_ms {
                slot.new_hardware_ms = Some(change.time_ms);
            } else {
                slot.rate_points.retain(|(time_ms, _)| *time_ms >= change.time_ms);
            }
        }
    }

    /// Drops the readings that may have been deleted. Daily totals have counted theirs already, and keep them.
    pub(super) fn forget_readings(&mut self, rule: &Rule, instance: &str, deleted: &DeletedReadings<'_>) {
        for (slot, source) in self.0.iter_mut().zip(&rule.sources) {
            let is_total = matches!(source.derivation, Derivation::DailyIncrease | Derivation::DailyIntegral);
            if is_total || !deleted.are_of(&source.address, instance) {
                continue;
            }
            slot.rate_points.retain(|(time_ms, _)| *time_ms > deleted.until_ms);
            if slot.time_ms <= deleted.until_ms {
                *slot = Slot { unavailable_ms: slot.unavailable_ms, ..Slot::default() };
            }
        }
    }

    pub(super) fn shift(&mut self, jump_ms: i64) {
        for slot in &mut self.0 {
            slot.time_ms += jump_ms;
            for time_ms in [&mut slot.unavailable_ms, &mut slot.stale_ms, &mut slot.live_ms].into_iter().flatten() {
                *time_ms += jump_ms;
            }
            slot.rate_points.iter_mut().for_each(|(time_ms, _)| *time_ms += jump_ms);
        }
    }
}

impl Slot {
    fn quality(&self) -> Quality {
        match (self.unavailable_ms, self.stale_ms) {
            (Some(_), _) => Quality::Unavailable,
            (None, Some(_)) => Quality::Stale,
            (None, None) => Quality::Good,
        }
    }

    fn accepts(&self, source: &ValueSource, value: &DeviceValue, origin: Freshness, time_ms: i64) -> bool {
        match origin {
            Freshness::Stored => self.latest.is_none(),
            // A broker repeats a retained message at each connection, which must not keep a dead sensor fresh.
            Freshness::Retained => {
                let is_new = self.latest.as_ref() != Some(value) || self.unavailable_ms.is_some();
                source.derivation == Derivation::Latest && is_new
            }
            Freshness::Live | Freshness::Late => {
                self.latest.is_none() || self.has_uncertain_time || time_ms >= self.time_ms
            }
        }
    }

    fn add_rate_point(&mut self, time_ms: i64, number: f64, window_ms: i64) {
        let points = &mut self.rate_points;
        while points.front().is_some_and(|(first_ms, _)| *first_ms < time_ms - window_ms) {
            points.pop_front();
        }
        let count = points.len();
        if count >= 2 && points[count - 1].0 - points[count - 2].0 <= window_ms / MAX_RATE_POINTS {
            points.pop_back();
        }
        points.push_back((time_ms, number));
    }

    fn expiry_ms(&self, source: &ValueSource) -> Option<i64> {
        let max_age_ms = match source.derivation {
            Derivation::Rate { window_ms } => source.max_age_ms.unwrap_or(window_ms).min(window_ms),
            _ => source.max_age_ms?,
        };
        self.latest.is_some().then_some(self.time_ms + max_age_ms + 1)
    }

    fn has_expired(&self, source: &ValueSource, now_ms: i64) -> bool {
        self.expiry_ms(source).is_some_and(|expiry_ms| expiry_ms <= now_ms)
    }

    fn value(
        &self,
        source: &ValueSource,
        totals: &[DailyTotal],
        calendar: &Calendar,
        now_ms: i64,
    ) -> Option<DeviceValue> {
        let latest = self.latest.as_ref()?;
        let number = match source.derivation {
            Derivation::Latest => return Some(latest.clone()),
            Derivation::Rate { window_ms } => {
                let (first_ms, first) = self.rate_points.front()?;
                let (last_ms, last) = self.rate_points.back().filter(|(last_ms, _)| last_ms > first_ms)?;
                (last - first) * window_ms as f64 / (last_ms - first_ms) as f64
            }
            Derivation::DailyIncrease | Derivation::DailyIntegral => {
                totals.iter().find(|total| total.belongs_to(source))?.value(calendar, now_ms)
            }
        };
        number.is_finite().then(|| DeviceValue::Number(tidy(number)))
    }
}
