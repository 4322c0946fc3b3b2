//! The daily totals of `increase` and `integrate`.
//!
//! `increase` sums the verdicts of a [`Counter`]. The newest readings have only provisional ones, which are added when
//! the total is read, and are not part of the stored sum.
//!
//! `integrate` holds each reading until the next, or until a gap begins. The gateway's own downtime is a gap too. To
//! tell it from a sensor that has nothing new, a total notes now and then that the rule is still running.

use serde::{Deserialize, Serialize};
use tidegate_base::counter::{Counter, CounterDoubt, CounterVerdict};
use tidegate_base::units::Conversion;
use tidegate_core::site::Calendar;

use super::firing::is_default;
use crate::spec::{Derivation, ValueRef, ValueSource};

const HOUR_MS: f64 = 3_600_000.0;
/// How often an integral without new readings is stored.
const HEARTBEAT_MS: i64 = 600_000;
/// Units come from devices, and are stored with every total.
const MAX_UNIT_BYTES: usize = 32;

/// A number for a total.
#[derive(Clone, Copy)]
pub(super) struct TotalReading<'a> {
    pub(super) time_ms: i64,
    pub(super) number: f64,
    /// Empty if it has none.
    pub(super) unit: &'a str,
}

/// The sum for `increase` or `integrate`. It is stored, so the serialized names must not change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct DailyTotal {
    pub(super) address: ValueRef,
    /// For `integrate`, the time up to which `sum` reaches. `None` for `increase`.
    #[serde(default, skip_serializing_if = "is_default")]
    last_ms: Option<i64>,
    /// The newest reading.
    last: f64,
    sum: f64,
    pub(super) day_end_ms: i64,
    /// That of the first reading with a unit. Later ones are converted, so that the rule's numbers keep their meaning.
    #[serde(default, skip_serializing_if = "is_default")]
    unit: String,
    /// For `increase`. Earlier releases stored only `last`.
    #[serde(default, skip_serializing_if = "is_default")]
    counter: Option<Counter>,
    /// When `last` exceeds the rule's `maxAge`.
    #[serde(default, skip_serializing_if = "is_default")]
    expiry_ms: Option<i64>,
    /// The rule was running at this time, which is after `last_ms`.
    #[serde(default, skip_serializing_if = "is_default")]
    heartbeat_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "is_default")]
    is_offline: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    is_unavailable: bool,
    /// What the newest reading's unit needs.
    #[serde(skip)]
    unit_notice: Option<String>,
    /// The last thing that has been left out of today's sum, or has spoilt it.
    #[serde(skip)]
    day_notice: Option<String>,
}

impl DailyTotal {
    /// The total starts at `start_ms`, which is after the reading if that is older than the rule.
    pub(super) fn new(source: &ValueSource, reading: TotalReading<'_>, start_ms: i64, calendar: &Calendar) -> Self {
        let is_integral = source.derivation == Derivation::DailyIntegral;
        let mut counter = Counter::default();
        counter.add(reading.time_ms, reading.number);
        let mut total = Self {
            address: source.address.clone(),
            last_ms: is_integral.then_some(start_ms),
            last: reading.number,
            sum: 0.0,
            day_end_ms: calendar.next_midnight(if is_integral { start_ms } else { reading.time_ms }),
            unit: String::new(),
            counter: (!is_integral).then_some(counter),
            expiry_ms: source.max_age_ms.filter(|_| is_integral).map(|max_age_ms| reading.time_ms + max_age_ms),
            heartbeat_ms: None,
            is_offline: false,
            is_unavailable: false,
            unit_notice: None,
            day_notice: None,
        };
        total.convert(reading);
        total
    }

    pub(super) fn belongs_to(&self, source: &ValueSource) -> bool {
        let derivation = if self.last_ms.is_some() { Derivation::DailyIntegral } else { Derivation::DailyIncrease };
        source.derivation == derivation && source.address == self.address
    }

    pub(super) fn counts_the_same_as(&self, other: &Self) -> bool {
        self.address == other.address && self.last_ms.is_some() == other.last_ms.is_some()
    }

    /// Takes what is not stored from the value's current reading, which has been counted already.
    pub(super) fn resume(&mut self, reading: TotalReading<'_>) {
        if let Some(counter) = &mut self.counter {
            counter.resume_at(reading.time_ms);
        }
        if self.unit.is_empty() {
            self.convert(reading);
        }
    }

    pub(super) fn add(&mut self, source: &ValueSource, reading: TotalReading<'_>, calendar: &Calendar) {
        if self.last_ms.is_none() {
            self.count(reading, calendar);
            return;
        }
        self.integrate_until(reading.time_ms, calendar);
        self.last = self.convert(reading);
        self.last_ms = Some(reading.time_ms);
        self.expiry_ms = source.max_age_ms.map(|max_age_ms| reading.time_ms + max_age_ms);
        self.is_offline = false;
        self.is_unavailable = false;
    }

    pub(super) fn value(&self, calendar: &Calendar, now_ms: i64) -> f64 {
        if now_ms >= self.day_end_ms {
            return self.held_amount(calendar.last_midnight(now_ms), now_ms);
        }
        let verdicts = self.counter.as_ref().map(Counter::provisional).unwrap_or_default();
        let provisional = self.jump_of_day(verdicts.jump, calendar).amount() + verdicts.newest.amount();
        self.sum + provisional + self.held_amount(i64::MIN, now_ms)
    }

    /// What users should know about the value.
    pub(super) fn notices(&self, now_ms: i64) -> impl Iterator<Item = String> {
        let waiting =
            self.counter.as_ref().and_then(|counter| counter.provisional().iter().find_map(|verdict| verdict.doubt));
        let of_today = self.day_notice.clone().filter(|_| now_ms < self.day_end_ms);
        [self.unit_notice.clone(), of_today, waiting.map(|doubt| doubt.to_string())].into_iter().flatten()
    }

    pub(super) fn problem(&self) -> Option<CounterDoubt> {
        self.counter.as_ref()?.keeps_falling().then_some(CounterDoubt::KeepsFalling)
    }

    /// Settles the open readings of a counter, and makes the next one its baseline. The total keeps its value.
    pub(super) fn restart_counter(&mut self, calendar: &Calendar) {
        if self.last_ms.is_some() {
            return;
        }
        let verdicts = self.counter.replace(Counter::default()).unwrap_or_default().provisional();
        self.add_amount(self.jump_of_day(verdicts.jump, calendar).amount() + verdicts.newest.amount());
    }

    fn convert(&mut self, TotalReading { number, unit, .. }: TotalReading<'_>) -> f64 {
        if unit.is_empty() || unit.len() > MAX_UNIT_BYTES {
            return number;
        }
        let conversion = Conversion::between(unit, &self.unit);
        self.unit_notice = conversion.describe(unit, &self.unit);
        if conversion == Conversion::Impossible {
            self.day_notice = self.unit_notice.take();
        }
        if conversion == Conversion::Impossible || self.unit.is_empty() {
            unit.clone_into(&mut self.unit);
        }
        conversion.apply(number)
    }

    fn add_amount(&mut self, amount: f64) {
        // JSON cannot store infinity.
        if (self.sum + amount).is_finite() {
            self.sum += amount;
        }
    }

    fn start_day(&mut self, time_ms: i64, calendar: &Calendar) {
        self.day_end_ms = calendar.next_midnight(time_ms);
        self.sum = 0.0;
        self.day_notice = None;
    }

    fn count(&mut self, reading: TotalReading<'_>, calendar: &Calendar) {
        let time_ms = reading.time_ms;
        // After a whole day without readings, today's share of the change is unknown.
        let has_missed_day = time_ms >= self.day_end_ms && time_ms >= calendar.next_midnight(self.day_end_ms);
        if has_missed_day && reading.number == 0.0 {
            // The 0 of a meter that is starting must not become the baseline.
            return;
        }
        let is_new_day = time_ms >= self.day_end_ms;
        if is_new_day {
            self.start_day(time_ms, calendar);
        }
        let mut counter = self.counter.take().unwrap_or_else(|| Counter::at(self.last));
        let has_foreign_unit = Conversion::between(reading.unit, &self.unit) == Conversion::Impossible;
        let lacked_unit = self.unit.is_empty();
        self.last = self.convert(reading);
        if lacked_unit && !self.unit.is_empty() {
            counter.note_first_unit();
        }
        let verdicts = if has_missed_day || has_foreign_unit {
            let verdicts = std::mem::take(&mut counter).provisional();
            counter.add(time_ms, self.last);
            verdicts
        } else {
            counter.add(time_ms, self.last)
        };
        self.counter = Some(counter);
        // The verdicts are about earlier readings, and belong to the days of those.
        if is_new_day {
            return;
        }
        for verdict in [self.jump_of_day(verdicts.jump, calendar), verdicts.newest] {
            self.add_amount(verdict.amount());
            if let Some(doubt) = verdict.doubt.filter(|doubt| *doubt != CounterDoubt::KeepsFalling) {
                self.day_notice = Some(doubt.to_string());
            }
        }
    }

    /// The verdict on a jump, or one that adds nothing if the jump was on an earlier day.
    fn jump_of_day(&self, jump: Option<(i64, CounterVerdict)>, calendar: &Calendar) -> CounterVerdict {
        let jump = jump.filter(|(time_ms, _)| calendar.next_midnight(*time_ms) >= self.day_end_ms);
        jump.map(|(_, verdict)| verdict).unwrap_or_default()
    }

    /// What the held reading adds to an integral between two times, beyond `sum`.
    fn held_amount(&self, from_ms: i64, to_ms: i64) -> f64 {
        let Some(last_ms) = self.last_ms.filter(|_| !self.is_offline && !self.is_unavailable) else { return 0.0 };
        let duration_ms = to_ms.min(self.expiry_ms.unwrap_or(i64::MAX)) - last_ms.max(from_ms);
        self.last * (duration_ms.max(0) as f64 / HOUR_MS)
    }

    fn integrate_until(&mut self, time_ms: i64, calendar: &Calendar) {
        let mut from_ms = i64::MIN;
        if time_ms >= self.day_end_ms {
            from_ms = calendar.last_midnight(time_ms);
            self.start_day(time_ms, calendar);
        }
        self.add_amount(self.held_amount(from_ms, time_ms));
        self.last_ms = self.last_ms.max(Some(time_ms));
        self.heartbeat_ms = None;
    }

    /// Stops or resumes an integral.
    pub(super) fn set_offline(&mut self, is_offline: bool, time_ms: i64, calendar: &Calendar) {
        if self.last_ms.is_some() && is_offline != self.is_offline {
            self.integrate_until(time_ms, calendar);
            self.is_offline = is_offline;
        }
    }

    /// Stops an integral until the next reading.
    pub(super) fn set_unavailable(&mut self, time_ms: i64, calendar: &Calendar) {
        if self.last_ms.is_some() && !self.is_unavailable {
            self.integrate_until(time_ms, calendar);
            self.is_unavailable = true;
        }
    }

    /// Whether it is an integral that changes after this time, even without a reading.
    pub(super) fn is_running(&self, time_ms: i64) -> bool {
        self.last_ms.is_some_and(|last_ms| self.held_amount(time_ms, time_ms.max(last_ms) + 1) != 0.0)
    }

    /// When [`DailyTotal::beat`] is due.
    pub(super) fn next_heartbeat_ms(&self) -> Option<i64> {
        let known_ms = self.heartbeat_ms.or(self.last_ms)?;
        self.is_running(known_ms).then_some(known_ms + HEARTBEAT_MS)
    }

    pub(super) fn beat(&mut self, now_ms: i64) {
        if self.next_heartbeat_ms().is_some_and(|due_ms| due_ms <= now_ms) {
            self.heartbeat_ms = Some(now_ms);
        }
    }

    /// Leaves out the time since the last heartbeat, if the rule has missed two.
    pub(super) fn skip_downtime(&mut self, now_ms: i64, calendar: &Calendar) {
        let Some(due_ms) = self.next_heartbeat_ms().filter(|due_ms| due_ms + HEARTBEAT_MS < now_ms) else { return };
        self.integrate_until(due_ms - HEARTBEAT_MS, calendar);
        self.last_ms = Some(now_ms);
        self.integrate_until(now_ms, calendar);
    }

    /// Keeps an integral running as if the clock had not jumped.
    pub(super) fn shift(&mut self, jump_ms: i64) {
        for time_ms in [&mut self.last_ms, &mut self.expiry_ms, &mut self.heartbeat_ms].into_iter().flatten() {
            *time_ms += jump_ms;
        }
    }
}
