//! Checks the invariants for one circuit. It sees what an observer of the site sees, and no state of the engine.
//!
//! The oracle expects the gateway to remember only what it could store. So it keeps its own memory as of the last
//! flush and the last backup, and goes back to that when the gateway does.

mod clocks;
mod false_alarms;
mod manual_changes;
mod presses;
mod safe_state;
mod situation;
mod timetable;

use tidegate_store::PreviousRun;

use self::clocks::ClockCheck;
use self::false_alarms::FalseAlarmCheck;
use self::manual_changes::ManualChangeCheck;
use self::presses::PressCheck;
use self::safe_state::SafeStateCheck;
pub(super) use self::situation::{Situation, Violation};
use self::timetable::Timetable;
use super::journal::Observation;
use super::sensor_quality::SensorHealth;

#[derive(Clone, Copy, Default)]
struct Memory {
    timetable: Timetable,
    safe_state: SafeStateCheck,
    manual_changes: ManualChangeCheck,
}

#[derive(Default)]
pub(super) struct Oracle {
    current: Memory,
    flushed: Memory,
    backed_up: Memory,
    presses: PressCheck,
    clocks: ClockCheck,
    false_alarms: FalseAlarmCheck,
}

impl Oracle {
    /// The disk has everything that has happened so far.
    pub(super) fn note_flush(&mut self) {
        self.flushed = self.current;
    }

    pub(super) fn note_backup(&mut self) {
        self.backed_up = self.current;
    }

    pub(super) fn observe(
        &mut self,
        observation: &Observation,
        situation: &mut Situation<'_>,
    ) -> Result<(), Violation> {
        if let Observation::Started(previous_run @ (PreviousRun::Unclean | PreviousRun::Copy)) = observation {
            let is_restore = *previous_run == PreviousRun::Copy;
            let stored = if is_restore { self.backed_up } else { self.flushed };
            self.presses.forget_lost_records(&stored.timetable, is_restore, situation);
            self.current.timetable = stored.timetable;
            self.current.safe_state.go_back_to(&stored.safe_state, is_restore, situation);
            self.current.manual_changes.go_back_to(&stored.manual_changes, is_restore, situation);
        }
        self.clocks.observe(observation, situation)?;
        self.false_alarms.observe(observation, situation)?;
        self.current.timetable.observe(observation, situation);
        if matches!(observation, Observation::RulesCreated | Observation::RulesEdited) {
            self.presses.forget_reopened_times(&self.current.timetable, situation);
        }
        if situation.circuit.is_button() {
            return self.presses.observe(observation, situation);
        }
        self.current.safe_state.observe(observation, situation);
        if self.false_alarms.health() != SensorHealth::Sound || matches!(observation, Observation::Sensor(_)) {
            self.current.manual_changes.doubt_sensor(situation);
        }
        self.current.manual_changes.observe(observation, situation)
    }

    /// The values of the daily rules whose times have come since the last call, in the order of those times.
    pub(super) fn take_due_times(&mut self, situation: &mut Situation<'_>) -> Vec<bool> {
        let due = self.current.timetable.take_due(situation);
        self.presses.forget_reopened_times(&self.current.timetable, situation);
        due
    }

    /// Call this after each second in which the gateway has run. `has_reading` says whether the store has a reading of
    /// the sensor, and `is_announced` whether users see a problem.
    pub(super) fn check_second(
        &mut self,
        situation: &mut Situation<'_>,
        has_reading: bool,
        is_announced: impl Fn() -> bool,
    ) -> Result<(), Violation> {
        self.current.safe_state.check_second(situation, self.false_alarms.health(), has_reading, is_announced)
    }
}
