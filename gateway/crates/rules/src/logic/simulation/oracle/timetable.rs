//! Works out when the daily rules are due by the gateway's clock, without the gateway's calendar.

use super::situation::Situation;
use crate::logic::simulation::circuit::DailyRule;
use crate::logic::simulation::clock::{DAY_MS, HOUR_MS, MINUTE_MS, local_ms};
use crate::logic::simulation::journal::Observation;

/// A clock that goes back by more was wrong, and the manual lets times run again.
const MAX_CORRECTION_MS: i64 = 3 * HOUR_MS;

#[derive(Clone, Copy, Default)]
struct PassedTime {
    /// In local time.
    nominal_ms: i64,
    /// The gateway's time when it was passed.
    wall_ms: i64,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Timetable {
    /// The latest time of each daily rule, while the rules exist.
    passed: Option<[PassedTime; 4]>,
}

/// The latest local time of a rule up to `wall_ms`.
pub(super) fn latest_time_ms(rule: &DailyRule, wall_ms: i64, situation: &Situation<'_>) -> i64 {
    let now_ms = local_ms(situation.zone, wall_ms);
    now_ms - (now_ms - rule.minute * MINUTE_MS).rem_euclid(DAY_MS)
}

impl Timetable {
    pub(super) fn has_passed(&self, position: usize, nominal_ms: i64) -> bool {
        self.passed.is_some_and(|passed| passed[position].nominal_ms >= nominal_ms)
    }

    pub(super) fn observe(&mut self, observation: &Observation, situation: &Situation<'_>) {
        match observation {
            Observation::RulesCreated | Observation::RulesEdited => {
                let wall_ms = situation.wall_ms;
                for (passed, rule) in
                    self.passed.insert(Default::default()).iter_mut().zip(&situation.circuit.daily_rules)
                {
                    *passed = PassedTime { nominal_ms: latest_time_ms(rule, wall_ms, situation), wall_ms };
                }
            }
            Observation::RulesRemoved => self.passed = None,
            _ => {}
        }
    }

    pub(super) fn take_due(&mut self, situation: &Situation<'_>) -> Vec<bool> {
        let wall_ms = situation.wall_ms;
        let mut due = Vec::new();
        for (passed, rule) in self.passed.iter_mut().flatten().zip(&situation.circuit.daily_rules) {
            let nominal_ms = latest_time_ms(rule, wall_ms, situation);
            let is_due = nominal_ms > passed.nominal_ms;
            if is_due {
                due.push((nominal_ms, rule.is_on));
            }
            if is_due || passed.wall_ms > wall_ms + MAX_CORRECTION_MS {
                *passed = PassedTime { nominal_ms, wall_ms };
            }
        }
        due.sort_unstable();
        due.into_iter().map(|(_, is_on)| is_on).collect()
    }
}
