//! Invariant 2: nothing that is at most once happens twice or late.

use std::collections::{BTreeMap, BTreeSet};

use super::situation::{Situation, Violation};
use super::timetable::{Timetable, latest_time_ms};
use crate::logic::simulation::clock::{MINUTE_MS, SECOND_MS};
use crate::logic::simulation::journal::Observation;
use crate::logic::simulation::outbox::TIMEOUT_MS;

/// The defaults of `maxLate`.
const MAX_LATE_READING_MS: i64 = 2 * MINUTE_MS;
const MAX_LATE_TIME_MS: i64 = 15 * MINUTE_MS;

/// What may cause one press.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Occasion {
    Ring(usize),
    Time { position: usize, nominal_ms: i64 },
    Person(u64),
}

#[derive(Default)]
pub(super) struct PressCheck {
    /// The true time of each ring.
    rings_ms: Vec<i64>,
    /// By command, its occasion and the true time after which it is late.
    requests: BTreeMap<u64, (Occasion, i64)>,
    pressed: BTreeSet<Occasion>,
}

impl PressCheck {
    pub(super) fn observe(
        &mut self,
        observation: &Observation,
        situation: &mut Situation<'_>,
    ) -> Result<(), Violation> {
        let deadline_ms = situation.true_ms + TIMEOUT_MS + SECOND_MS;
        match *observation {
            Observation::Measured => self.rings_ms.push(situation.true_ms),
            Observation::PersonRequested { command, .. } => {
                self.requests.insert(command, (Occasion::Person(command), deadline_ms));
            }
            Observation::RuleRequested { command, reading: Some(number), .. } => {
                let ring = number as usize - 1;
                let latest_ms = self.rings_ms[ring] + MAX_LATE_READING_MS + TIMEOUT_MS + SECOND_MS;
                self.requests.insert(command, (Occasion::Ring(ring), deadline_ms.min(latest_ms)));
            }
            Observation::RuleRequested { command, ref rule, .. } => {
                let rules = &situation.circuit.daily_rules;
                let position = rules.iter().position(|daily| daily.name == *rule).unwrap();
                // Exception: a schedule follows the gateway's clock, so that is what it can be late by.
                let latest = |ago_ms| latest_time_ms(&rules[position], situation.wall_ms - ago_ms, situation);
                let is_late = latest(MAX_LATE_TIME_MS + SECOND_MS) == latest(0);
                let occasion = Occasion::Time { position, nominal_ms: latest(0) };
                self.requests.insert(command, (occasion, if is_late { i64::MIN } else { deadline_ms }));
            }
            Observation::Executed { command, .. } => {
                let (occasion, deadline_ms) = self.requests[&command];
                situation.coverage.count("check: a press is the first, and in time");
                if !self.pressed.insert(occasion) {
                    return Err("invariant 2: a button was pressed twice");
                }
                if situation.true_ms > deadline_ms {
                    return Err("invariant 2: a button was pressed late");
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Exception: a time runs again if the record that it has run is lost. After a power cut, that is only the record
    /// of the last second, with `store.durability = "second"`. After a restore, the clock must also be before the
    /// time.
    pub(super) fn forget_lost_records(&mut self, stored: &Timetable, is_restore: bool, situation: &mut Situation<'_>) {
        self.pressed.retain(|occasion| {
            let Occasion::Time { position, nominal_ms } = *occasion else { return true };
            let rule = &situation.circuit.daily_rules[position];
            let is_past = nominal_ms <= latest_time_ms(rule, situation.wall_ms, situation);
            let is_known = stored.has_passed(position, nominal_ms) || (is_restore && is_past);
            if !is_known {
                situation.coverage.count("exception: the record of a press is lost");
            }
            is_known
        });
    }

    /// Exception: a time runs again if the clock went back by over three hours, or back at all before its rule was
    /// written. The gateway then takes the earlier time for wrong.
    pub(super) fn forget_reopened_times(&mut self, timetable: &Timetable, situation: &mut Situation<'_>) {
        self.pressed.retain(|occasion| {
            let Occasion::Time { position, nominal_ms } = *occasion else { return true };
            let rule = &situation.circuit.daily_rules[position];
            let is_ahead = nominal_ms > latest_time_ms(rule, situation.wall_ms, situation);
            let is_reopened = is_ahead && !timetable.has_passed(position, nominal_ms);
            if is_reopened {
                situation.coverage.count("exception: the clock has repeated a time");
            }
            !is_reopened
        });
    }
}
