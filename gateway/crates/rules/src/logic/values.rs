//! The latest values of an instance, with their ages, rates and daily totals.

use std::collections::VecDeque;

use tidegate_plugin::DeviceValue;

use super::input::{Freshness, Report};
use super::state::DailyTotal;
use crate::calendar::Calendar;
use crate::spec::{Derivation, Rule, ValueSource};

pub(super) const MINUTE_MS: i64 = 60_000;
const HOUR_MS: f64 = 3_600_000.0;
/// Readings for a rate are thinned out to about this many.
const MAX_RATE_POINTS: i64 = 64;
/// Without `maxAge`, `integrate` skips longer gaps between readings.
const DEFAULT_MAX_GAP_MS: i64 = 20 * MINUTE_MS;
/// A counter that falls below this share of its last reading was reset. A smaller fall is noise.
const COUNTER_RESET_RATIO: f64 = 0.9;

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
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Arrivals(u64);

impl Arrivals {
    pub(super) fn indexes(self) -> impl Iterator<Item = usize> {
        (0..(u64::BITS - self.0.leading_zeros()) as usize).filter(move |index| self.0 >> index & 1 == 1)
    }

    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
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
    /// The time of a retained reading is only that of its arrival, so it makes no other reading out of order.
    is_retained: bool,
    rate_points: VecDeque<(i64, f64)>,
}

/// One slot for each of the rule's values.
#[derive(Clone, Debug)]
pub(super) struct LatestValues(Box<[Slot]>);

impl LatestValues {
    pub(super) fn new(rule: &Rule) -> Self {
        Self(vec![Slot::default(); rule.sources.len()].into())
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
            match (source.derivation, as_number(value)) {
                (Derivation::Latest, _) => {}
                (_, None) => continue,
                (Derivation::Rate { window_ms }, Some(number)) => slot.add_rate_point(time_ms, number, window_ms),
                (_, Some(number)) => match totals.iter_mut().find(|total| total.belongs_to(source)) {
                    Some(_) if report.origin == Freshness::Stored => {}
                    Some(total) => total.add(source, time_ms, number, calendar),
                    None => totals.push(DailyTotal::new(source, time_ms, number, calendar)),
                },
            }
            // Readings that cannot switch a heater off must not keep its rule from the safe state either.
            if rule.on_unknown.is_none() || report.is_live(rule, now_ms) {
                slot.interval_ms = if slot.latest.is_some() { time_ms - slot.time_ms } else { 0 };
                slot.time_ms = time_ms;
            } else if slot.latest.is_none() {
                slot.time_ms = time_ms.min(now_ms.saturating_sub(report.max_delay_ms).max(0));
            }
            slot.latest = Some(value.clone());
            slot.is_retained = report.origin == Freshness::Retained;
            arrivals.0 |= 1 << index;
        }
        arrivals
    }

    pub(super) fn row(&self, rule: &Rule, totals: &[DailyTotal], calendar: &Calendar, now_ms: i64) -> Row {
        let mut row: Row = self.0.iter().zip(&rule.sources).map(|(slot, of)| slot.value(of, totals, now_ms)).collect();
        if rule.reads_clock {
            let instant = jiff::Timestamp::from_millisecond(now_ms).ok();
            let local = instant.map(|instant| calendar.zone().to_datetime(instant));
            let hour = local.map(|time| f64::from(time.hour()) + f64::from(time.minute()) / 60.0);
            let weekday = local.map(|time| f64::from(time.weekday().to_monday_one_offset()));
            row.extend([hour, weekday].map(|number| number.map(DeviceValue::Number)));
        }
        row
    }

    /// For each value, the first time at which it is too old.
    pub(super) fn expiry_times<'a>(&'a self, rule: &'a Rule) -> impl Iterator<Item = Option<i64>> + 'a {
        self.0.iter().zip(&rule.sources).map(|(slot, source)| slot.expiry_ms(source))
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

    pub(super) fn shift(&mut self, jump_ms: i64) {
        for slot in &mut self.0 {
            slot.time_ms += jump_ms;
            slot.rate_points.iter_mut().for_each(|(time_ms, _)| *time_ms += jump_ms);
        }
    }
}

impl Slot {
    fn accepts(&self, source: &ValueSource, value: &DeviceValue, origin: Freshness, time_ms: i64) -> bool {
        match origin {
            Freshness::Stored => self.latest.is_none(),
            // A broker repeats a retained message at each connection, which must not keep a dead sensor fresh.
            Freshness::Retained => source.derivation == Derivation::Latest && self.latest.as_ref() != Some(value),
            Freshness::Live | Freshness::Late => self.latest.is_none() || self.is_retained || time_ms >= self.time_ms,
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

    fn value(&self, source: &ValueSource, totals: &[DailyTotal], now_ms: i64) -> Option<DeviceValue> {
        let latest = self.latest.as_ref()?;
        if self.expiry_ms(source).is_some_and(|expiry_ms| expiry_ms <= now_ms) {
            return None;
        }
        let number = match source.derivation {
            Derivation::Latest => return Some(latest.clone()),
            Derivation::Rate { window_ms } => {
                let (first_ms, first) = self.rate_points.front()?;
                let (last_ms, last) = self.rate_points.back().filter(|(last_ms, _)| last_ms > first_ms)?;
                (last - first) * window_ms as f64 / (last_ms - first_ms) as f64
            }
            Derivation::DailyIncrease | Derivation::DailyIntegral => {
                let total = totals.iter().find(|total| total.belongs_to(source))?;
                if now_ms < total.day_end_ms { total.sum } else { 0.0 }
            }
        };
        number.is_finite().then(|| DeviceValue::Number(tidy(number)))
    }
}

impl DailyTotal {
    fn new(source: &ValueSource, time_ms: i64, last: f64, calendar: &Calendar) -> Self {
        let last_ms = (source.derivation == Derivation::DailyIntegral).then_some(time_ms);
        Self { address: source.address.clone(), last_ms, last, sum: 0.0, day_end_ms: calendar.next_midnight(time_ms) }
    }

    pub(super) fn belongs_to(&self, source: &ValueSource) -> bool {
        let derivation = if self.last_ms.is_some() { Derivation::DailyIntegral } else { Derivation::DailyIncrease };
        source.derivation == derivation && source.address == self.address
    }

    fn add(&mut self, source: &ValueSource, time_ms: i64, number: f64, calendar: &Calendar) {
        // Meters report 0 while they start or sleep. A real reset shows in the next reading.
        let is_skipped = self.last_ms.is_none() && number == 0.0;
        if is_skipped && time_ms >= calendar.next_midnight(self.day_end_ms) {
            // After an outage, a skipped 0 must not become the counter's baseline.
            return;
        }
        let mut day_start_ms = i64::MIN;
        if time_ms >= self.day_end_ms {
            day_start_ms = self.day_end_ms;
            self.day_end_ms = calendar.next_midnight(day_start_ms);
            self.sum = 0.0;
        }
        if time_ms >= self.day_end_ms {
            // After a whole day without readings, today's share of the change is unknown.
            *self = Self::new(source, time_ms, number, calendar);
            return;
        }
        let amount = match self.last_ms {
            Some(last_ms) if time_ms - last_ms > source.max_age_ms.unwrap_or(DEFAULT_MAX_GAP_MS) => 0.0,
            // Devices report changes, so a reading holds until the next one.
            Some(last_ms) => self.last * ((time_ms - last_ms.max(day_start_ms)).max(0) as f64 / HOUR_MS),
            None if is_skipped => return,
            None if number >= self.last => number - self.last,
            None if number < self.last * COUNTER_RESET_RATIO => number.max(0.0),
            None => return,
        };
        // JSON cannot store infinity.
        if (self.sum + amount).is_finite() {
            self.sum += amount;
        }
        self.last = number;
        self.last_ms = self.last_ms.and(Some(time_ms));
    }
}
