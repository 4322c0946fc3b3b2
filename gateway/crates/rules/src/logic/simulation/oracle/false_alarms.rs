//! A rule without `maxAge` never takes the value of a sound sensor for unknown: not while its link flaps, not because it
//! reports only changes, and not after the gateway was down.

use super::situation::{Situation, Violation};
use crate::logic::simulation::journal::Observation;
use crate::logic::simulation::sensor_quality::SensorHealth;

#[derive(Default)]
pub(super) struct FalseAlarmCheck {
    health: SensorHealth,
}

impl FalseAlarmCheck {
    pub(super) fn health(&self) -> SensorHealth {
        self.health
    }

    pub(super) fn observe(
        &mut self,
        observation: &Observation,
        situation: &mut Situation<'_>,
    ) -> Result<(), Violation> {
        match *observation {
            Observation::Sensor(health) => self.health = health,
            Observation::ShownAsStale if self.health == SensorHealth::Sound && !situation.circuit.has_max_age => {
                return Err("a rule takes the value of a sound sensor for stale");
            }
            Observation::ShownAsStale => situation.coverage.count("check: a stale value has a cause"),
            _ => {}
        }
        Ok(())
    }
}
