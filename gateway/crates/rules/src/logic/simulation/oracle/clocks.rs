//! Invariant 4: a wrong clock costs one reading. From the second with the same error, readings count as live.

use super::situation::{Situation, Violation};
use crate::logic::simulation::clock::{HOUR_MS, SECOND_MS};
use crate::logic::simulation::journal::Observation;

/// Exception: readings that come within this time may be parts of one backlog or forecast.
const MIN_SPAN_MS: i64 = 6 * SECOND_MS;
/// Exception: readings that are further apart may be daily forecasts.
const MAX_SPAN_MS: i64 = HOUR_MS - MIN_SPAN_MS;

#[derive(Default)]
pub(super) struct ClockCheck {
    /// The true time of the first reading that has not counted as live, since a start or since a clock was set.
    misdated_ms: Option<i64>,
}

impl ClockCheck {
    pub(super) fn observe(
        &mut self,
        observation: &Observation,
        situation: &mut Situation<'_>,
    ) -> Result<(), Violation> {
        match observation {
            Observation::Started(_) | Observation::ClockSet => self.misdated_ms = None,
            Observation::LateReading { .. } | Observation::Forecast => {
                situation.coverage.count("check: a misdated reading is the first with its error");
                self.misdated_ms.take_if(|first_ms| situation.true_ms - *first_ms > MAX_SPAN_MS);
                let first_ms = *self.misdated_ms.get_or_insert(situation.true_ms);
                if situation.true_ms - first_ms >= MIN_SPAN_MS {
                    return Err("invariant 4: a steady error of a clock hides readings from the rules");
                }
            }
            _ => {}
        }
        Ok(())
    }
}
