//! Invariant 1: if a rule calls for its safe state and the device has been reachable for a minute, the device is in
//! that state, unless a person or a later rule has asked for something else. While it is not, an alarm or a problem
//! says so.
//!
//! Times count only while the gateway runs. What a rule calls for follows from the readings and the clock.

use tidegate_input::command::CommandState;

use super::situation::{Situation, Violation};
use crate::logic::simulation::circuit::{
    HIGH, LEASE_MS, LOW, MAX_AGE_MS, MIDDLE, MIN_TIME_MS, OFF_DELAY_MS, Purpose, UpkeepOption,
};
use crate::logic::simulation::clock::{MINUTE_MS, SECOND_MS};
use crate::logic::simulation::journal::{ChangeCause, Issuer, Observation};
use crate::logic::simulation::sensor_quality::SensorHealth;

/// The time that messages take in the simulation.
pub(super) const MAX_TRANSIT_MS: i64 = 3 * SECOND_MS;
const MAX_DELAY_MS: i64 = MINUTE_MS + MAX_TRANSIT_MS;
/// Exception: a device that has ignored this many commands in a row gets a backoff, so that it does not wear out. The
/// alarm is due all the same.
const LOSSES_FOR_BACKOFF: u32 = 3;
const MAX_BACKOFF_MS: i64 = 30 * MINUTE_MS;
/// For how long after an unclean start a device's first report is taken for the result of a forgotten command.
pub(super) const VERIFICATION_MS: i64 = 10 * MINUTE_MS;
const PROBLEM_CHECK_INTERVAL_MS: i64 = 7 * SECOND_MS;

/// A rule calls for its safe state.
#[derive(Clone, Copy)]
struct Call {
    /// The rest of a delay or a minimum time.
    wait_ms: i64,
    /// Otherwise it ends once the device is safe: its rule is gone, or has neither a state nor `safe`.
    is_held: bool,
}

/// Why the device need not be safe until the rule asks again. A later one outlasts an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Excuse {
    /// Exception: without availability, a restart into the other state looks like a change by hand. The subscriber of
    /// a publication reports nothing at all. The same holds for a forgotten command, if such a device stays
    /// away for ten minutes after the start.
    UnseenRestart,
    /// Exception: the lifecycle tells by wall time whether a stored report is live. One that a clock has dated ahead
    /// can therefore confirm a command that the device has acknowledged but ignored.
    FalseConfirmation,
    Hand,
    /// Exception: the gateway has published, and lost the record in a power cut, because the store was read-only or
    /// lost its last second. No report can correct that, and to repeat each settled publication would undo a person's
    /// change.
    ForgottenPublication,
    PersonsCommand,
    LaterRule,
}

/// What the gateway has to keep across a restart.
#[derive(Clone, Copy, Default)]
struct RuleMemory {
    exists: bool,
    call: Option<Call>,
    /// Whether only the loss of the sensor has caused that call, and no reading.
    is_call_for_lost_sensor: bool,
    /// A rule starts cleared without running `else`, so a thermostat calls for nothing before it has switched on.
    has_requested: bool,
    /// What the circuit's own rules have asked for last, unless another rule has since.
    last_request: Option<bool>,
    /// Whether a person has asked for the other value since that request.
    is_taken_over: bool,
    unsafe_requests: u32,
    /// Whether the last reading was part of a backlog, which the rule evaluates only after a pause.
    is_in_backlog: bool,
    /// Whether a backlog may have taken the rule out of its safe state, which causes no request.
    may_have_left: bool,
    stored_repetitions: u32,
    /// Exception: `enforce` or `lease` that an edit has added need not apply before the rule's next cycle.
    has_new_upkeep: bool,
    /// Until an off delay has answered a reading, an "on" is the safe command of the frost guard that it has replaced.
    follows_frost_guard: bool,
    /// Likewise for a new thermostat, until it has had a reading that calls for heat.
    inherits_on: bool,
    /// Whether a new rule has found its predecessor's safe command pending, and has had no live reading at a threshold.
    is_undecided: bool,
    /// The rest of a new rule's first minimum time, if the last safe command of its predecessor is being repeated.
    inherited_ms: i64,
}

#[derive(Clone, Copy, Default)]
pub(super) struct SafeStateCheck {
    rule: RuleMemory,
    excuse: Option<Excuse>,
    /// The excuse that a request has ended, until the device carries out a command.
    ended_excuse: Option<Excuse>,
    silence_ms: i64,
    started_ms: i64,
    /// The true time of the last live reading.
    reading_ms: i64,
    /// The latest time that the gateway's clock has shown for a report.
    latest_report_ms: i64,
    has_misdated_report: bool,
    /// Until the device's next report, which `enforce` needs in order to correct it.
    is_falsely_confirmed: bool,
    is_on: bool,
    is_connected: bool,
    /// The cause of the last change, until the gateway can know of it.
    unreported: Option<ChangeCause>,
    losses: u32,
    /// For how long the device should have been safe: while it was reachable, and while the gateway could know.
    reachable_ms: i64,
    known_ms: i64,
    /// The true time of the rule's last command for a device that has been on since.
    leased_ms: Option<i64>,
    /// Until this true time, a lease may be running whose record the store has lost.
    forgotten_lease_end_ms: i64,
}

impl SafeStateCheck {
    pub(super) fn go_back_to(&mut self, stored: &Self, is_restore: bool, situation: &Situation<'_>) {
        let has_forgotten_request = self.rule.unsafe_requests != stored.rule.unsafe_requests;
        let has_lost_repetition = self.rule.stored_repetitions != stored.rule.stored_repetitions;
        self.rule = stored.rule;
        if has_forgotten_request && situation.circuit.upkeep == UpkeepOption::Lease {
            self.forgotten_lease_end_ms = situation.true_ms + LEASE_MS;
        }
        // Exception: the disk has lost the only copy of a backlog, which it had acknowledged, before the pause after
        // which the rule evaluates it.
        if has_lost_repetition && self.rule.is_in_backlog && !self.is_safe_requested(situation) {
            self.rule.call = None;
        }
        self.rule.has_requested |= is_restore;
        // Exception: the gateway respects a request whose end it could not store.
        let stored_excuse = stored.excuse.filter(|excuse| !is_restore || *excuse == Excuse::LaterRule);
        self.excuse = self.excuse.max(stored_excuse);
        // A change by hand stands again if the store has lost the request that was to undo it.
        if !is_restore
            && self.ended_excuse == Some(Excuse::Hand)
            && stored.ended_excuse.is_none()
            && situation.circuit.publishes
        {
            self.excuse = self.excuse.max(self.ended_excuse);
        }
        if has_forgotten_request || self.is_on != stored.is_on || stored.unreported.is_some() {
            self.unreported.get_or_insert(ChangeCause::Command(Issuer::Rule));
        }
        if has_forgotten_request && situation.circuit.publishes && !is_restore {
            self.excuse = self.excuse.max(Some(Excuse::ForgottenPublication));
        }
    }

    pub(super) fn observe(&mut self, observation: &Observation, situation: &mut Situation<'_>) {
        let circuit = situation.circuit;
        let safe = circuit.safe_value();
        self.has_misdated_report |= situation.wall_ms < self.latest_report_ms;
        if matches!(observation, Observation::Reported { .. }) {
            self.latest_report_ms = self.latest_report_ms.max(situation.wall_ms);
        }
        match *observation {
            Observation::Started(_) => {
                self.started_ms = situation.true_ms;
                self.silence_ms = 0;
                self.reachable_ms = 0;
                self.known_ms = 0;
            }
            Observation::RulesCreated => {
                self.rule.is_undecided = self.is_safe_requested(situation) && self.is_on != safe;
                let inherits = circuit.has_min_time && self.rule.is_undecided;
                self.rule.inherited_ms = if inherits { MIN_TIME_MS } else { 0 };
                self.rule.inherits_on |= self.rule.last_request == Some(true);
                self.rule = RuleMemory { exists: true, has_requested: false, last_request: None, ..self.rule };
                self.silence_ms = 0;
            }
            // Exception: if no reading is stored, a rule that is loaded again waits one more `maxAge` for its first.
            Observation::RulesEdited | Observation::Reloaded => self.silence_ms = 0,
            Observation::RulesRemoved => self.end_rule(situation),
            Observation::Reading { value, is_backlog } if self.rule.exists => self.read(value, is_backlog, situation),
            Observation::LateReading { value } if self.rule.exists => self.read_late(value, situation),
            Observation::KindEdited { flips_safe_state, .. } => self.edit_kind(flips_safe_state, situation),
            Observation::RepetitionStored => self.rule.stored_repetitions += 1,
            Observation::TimeCame { is_on: true } if circuit.purpose == Purpose::Schedule => self.rule.call = None,
            Observation::TimeCame { is_on: false } => {
                self.rule.call = Some(Call { wait_ms: 0, is_held: circuit.declares_safety });
                self.excuse = None;
                self.known_ms = 0;
            }
            Observation::Finished { is_on, state: CommandState::Confirmed, .. }
                if is_on != self.is_on && self.losses > 0 && self.has_misdated_report =>
            {
                situation.coverage.count("exception: a misdated report confirms a lost command");
                self.excuse = self.excuse.max(Some(Excuse::FalseConfirmation));
                self.is_falsely_confirmed = true;
            }
            Observation::Finished { is_on, state: CommandState::Confirmed, .. } if is_on == self.is_on => {
                self.end_settled_call(situation);
            }
            Observation::RuleRequested { ref rule, is_on, .. } => {
                let is_inherited = is_on && self.rule.inherits_on && circuit.purpose == Purpose::Thermostat;
                self.rule.inherits_on &= is_on;
                // A new frost guard that calls for heat has made the "on" its own.
                if circuit.purpose == Purpose::FrostGuard && self.rule.call.is_some_and(|call| call.is_held) {
                    self.rule.inherits_on = false;
                }
                self.rule.follows_frost_guard &= situation.true_ms - self.reading_ms >= SECOND_MS;
                let is_own = (*rule == circuit.rule && !is_inherited) || circuit.purpose == Purpose::Schedule;
                self.ended_excuse = self.excuse.or(self.ended_excuse);
                self.excuse = (!is_own).then_some(Excuse::LaterRule);
                self.rule.may_have_left &= is_on == safe;
                self.rule.has_requested |= is_own && is_on != safe;
                self.rule.has_new_upkeep &= !(is_own && is_on != safe && self.rule.last_request == Some(safe));
                self.rule.last_request = is_own.then_some(is_on);
                self.rule.is_taken_over = false;
                self.rule.call.take_if(|call| !call.is_held && is_on != safe && circuit.has_state());
                self.rule.unsafe_requests += u32::from(is_on != safe);
                // The rule has left its safe state, which ends the problem. A new call has its own minute, even if it
                // comes within the same second.
                if is_own && is_on != safe && self.rule.call.is_none() {
                    self.known_ms = 0;
                }
                if circuit.purpose == Purpose::OffDelay && is_on && !self.rule.follows_frost_guard {
                    self.rule.call = Some(Call { wait_ms: OFF_DELAY_MS, is_held: circuit.declares_safety });
                } else if let Some(call) = self.rule.call.as_mut().filter(|_| is_on == safe) {
                    call.wait_ms = 0;
                    // The latest request wins, also if it is the delayed "off" of a rule that no longer declares it safe.
                    call.is_held &= !circuit.daily_rules.iter().any(|daily| daily.name == *rule && daily.is_on);
                }
            }
            Observation::PersonRequested { is_on, .. } => {
                self.rule.is_taken_over |= self.rule.last_request == Some(!is_on);
                if is_on != safe {
                    self.excuse = self.excuse.max(Some(Excuse::PersonsCommand));
                }
            }
            Observation::Executed { issuer, is_on, .. } => {
                self.ended_excuse = None;
                if std::mem::take(&mut self.losses) > 0 {
                    self.reachable_ms = 0;
                }
                self.leased_ms = (issuer == Issuer::Rule && is_on).then_some(situation.true_ms);
            }
            Observation::CommandLost => {
                self.losses += 1;
                self.reachable_ms = 0;
            }
            Observation::Changed { is_on, cause } => {
                if is_on == safe && self.is_due() && cause == ChangeCause::Command(Issuer::Rule) {
                    situation.coverage.count("check: the safe state is reached in time");
                }
                self.rule.call.take_if(|call| is_on == safe && call.wait_ms <= 0 && !call.is_held);
                self.is_on = is_on;
                self.reachable_ms = 0;
                self.known_ms = 0;
                self.leased_ms = self.leased_ms.filter(|_| cause == ChangeCause::Command(Issuer::Rule));
                self.unreported = Some(cause).filter(|cause| *cause != ChangeCause::Command(Issuer::Rule));
                self.excuse_change(situation);
            }
            Observation::Reported { is_on } if is_on == self.is_on => {
                self.excuse_change(situation);
                self.unreported = None;
                self.excuse.take_if(|excuse| is_on == safe && *excuse <= Excuse::Hand);
                self.end_settled_call(situation);
                self.is_falsely_confirmed = false;
            }
            // The report has crossed the change, and misleads the gateway until the next one.
            Observation::Reported { .. } => {
                self.unreported = self.unreported.or(Some(ChangeCause::Command(Issuer::Rule)));
            }
            Observation::Connected => self.is_connected = true,
            Observation::Disconnected => self.is_connected = false,
            _ => {}
        }
    }

    /// A value that is not held ends with its command, also if the device has had it already.
    fn end_settled_call(&mut self, situation: &Situation<'_>) {
        let is_settled = self.is_on == situation.circuit.safe_value() && self.is_safe_requested(situation);
        self.rule.call.take_if(|call| is_settled && call.wait_ms <= 0 && !call.is_held);
    }

    fn excuse_change(&mut self, situation: &Situation<'_>) {
        let excuse = match self.unreported {
            _ if self.is_on == situation.circuit.safe_value() => None,
            Some(ChangeCause::Hand) => Some(Excuse::Hand),
            // Exception: the expiry of a forgotten lease looks like a change by hand.
            Some(ChangeCause::Timer) if situation.true_ms <= self.forgotten_lease_end_ms => Some(Excuse::Hand),
            _ if situation.device.has_availability => None,
            Some(ChangeCause::Restart) => Some(Excuse::UnseenRestart),
            Some(ChangeCause::Command(_)) if situation.true_ms - self.started_ms >= VERIFICATION_MS => {
                Some(Excuse::UnseenRestart)
            }
            _ => None,
        };
        self.excuse = self.excuse.max(excuse);
    }

    fn read(&mut self, value: f64, is_backlog: bool, situation: &Situation<'_>) {
        let circuit = situation.circuit;
        self.rule.is_call_for_lost_sensor = false;
        if !is_backlog {
            self.reading_ms = situation.true_ms;
        }
        if !circuit.has_state() {
            // Each motion may start the delay again, until it has ended.
            if !is_backlog && !self.is_safe_requested(situation) {
                self.rule.call.iter_mut().for_each(|call| call.wait_ms = OFF_DELAY_MS);
            }
            return;
        }
        if !is_backlog {
            self.silence_ms = 0;
        }
        let (safe_reading, unsafe_reading) = if circuit.safe_value() { (LOW, HIGH) } else { (HIGH, LOW) };
        let can_call = self.rule.has_requested || circuit.safe_value() || (circuit.has_max_age && !is_backlog);
        // A change of state that has not happened yet lapses with the readings that have called for it. The
        // repetitions of a predecessor's command do not show that it has happened.
        let is_inherited = self.rule.is_undecided || self.rule.inherited_ms > 0;
        let has_lapsed = value == MIDDLE && (!self.is_safe_requested(situation) || is_inherited);
        self.rule.is_undecided &= is_backlog || value == MIDDLE;
        self.rule.inherits_on &= value != LOW;
        self.rule.is_in_backlog = is_backlog;
        self.rule.may_have_left |= is_backlog && value == unsafe_reading;
        if value == unsafe_reading || has_lapsed {
            self.rule.call = None;
        } else if value == safe_reading && can_call {
            let is_postponed = circuit.has_min_time && !self.is_safe_requested(situation);
            let wait_ms = if is_postponed { MIN_TIME_MS } else { 0 };
            self.rule.call.get_or_insert(Call { wait_ms, is_held: true });
        }
    }

    /// The rule may act on such a reading or not, so the reading can end a call but not start one.
    fn read_late(&mut self, value: f64, situation: &Situation<'_>) {
        // The sensor is back. If this reading seems older than its predecessor, the rule decides by that one again.
        let had_call = self.rule.call.is_some() && !self.rule.is_call_for_lost_sensor;
        self.read(value, true, situation);
        self.rule.call.take_if(|_| !had_call || (value == MIDDLE && situation.circuit.has_state()));
        self.silence_ms = 0;
    }

    /// The situation has the new circuit. Unless both kinds have a state, the old rules count as removed already.
    fn edit_kind(&mut self, flips_safe_state: bool, situation: &Situation<'_>) {
        let safe = situation.circuit.safe_value();
        self.leased_ms = None;
        self.rule.has_new_upkeep = true;
        if flips_safe_state {
            self.rule.follows_frost_guard = !safe;
            self.rule.call = None;
            // That "on" was a deleted rule's, and a thermostat switches off only what it has switched on.
            self.rule.last_request.take_if(|_| self.rule.inherits_on && !safe);
            self.rule.has_requested = self.rule.last_request == Some(!safe);
            self.rule.may_have_left |= self.rule.is_in_backlog;
            // The rule need not ask again for a value that the device has left while that was the safe direction.
            if self.rule.last_request != Some(self.is_on) {
                self.excuse = Some(Excuse::LaterRule);
            } else if self.rule.is_taken_over {
                self.excuse = self.excuse.max(Some(Excuse::PersonsCommand));
            }
        } else if self.rule.exists && !self.is_safe_requested(situation) {
            // The new options decide anew.
            self.rule.call = None;
        }
    }

    /// A deleted rule finishes a safe action that is due or waiting, and switches off what it has switched on.
    fn end_rule(&mut self, situation: &Situation<'_>) {
        let switches_off = situation.circuit.purpose == Purpose::Thermostat && self.rule.last_request == Some(true);
        // A change that the gateway does not know yet comes after the rule's end.
        let is_requested = self.is_safe_requested(situation);
        // After a backlog, the rule may never have left its safe state, so that nothing is waiting.
        self.rule.call.take_if(|_| self.rule.may_have_left && self.is_on == situation.circuit.safe_value());
        let call = self.rule.call.filter(|_| self.unreported.is_none() && (is_requested || !self.rule.is_in_backlog));
        let waiting_ms = call.map(|call| if is_requested { 0 } else { call.wait_ms });
        let wait_ms = if switches_off { Some(0) } else { waiting_ms };
        self.rule.exists = false;
        self.rule.call = wait_ms.map(|wait_ms| Call { wait_ms, is_held: false });
    }

    fn is_safe_requested(&self, situation: &Situation<'_>) -> bool {
        self.rule.last_request == Some(situation.circuit.safe_value()) && !self.rule.may_have_left
    }

    fn is_due(&self) -> bool {
        self.rule.call.is_some_and(|call| call.wait_ms <= 0)
    }

    fn valid_excuse(&self, situation: &Situation<'_>) -> Option<Excuse> {
        let is_held = self.rule.call.is_some_and(|call| call.is_held) && !self.rule.has_new_upkeep;
        self.excuse.filter(|excuse| match situation.circuit.upkeep {
            UpkeepOption::Enforce if is_held => *excuse == Excuse::LaterRule || self.is_falsely_confirmed,
            UpkeepOption::Refresh if is_held => *excuse > Excuse::Hand,
            _ => true,
        })
    }

    fn advance_call(&mut self, situation: &Situation<'_>) {
        self.silence_ms += SECOND_MS;
        self.rule.inherited_ms -= SECOND_MS;
        if self.rule.exists && situation.circuit.has_max_age && self.silence_ms > MAX_AGE_MS + 2 * SECOND_MS {
            self.rule.call = Some(Call { wait_ms: 0, is_held: true });
        }
        let is_over = self.is_on == situation.circuit.safe_value() || self.excuse.is_some();
        if let Some(call) = &mut self.rule.call {
            call.wait_ms -= SECOND_MS;
        }
        self.rule.call.take_if(|call| is_over && call.wait_ms <= 0 && !call.is_held);
    }

    pub(super) fn check_second(
        &mut self,
        situation: &mut Situation<'_>,
        sensor: SensorHealth,
        has_reading: bool,
        is_announced: impl Fn() -> bool,
    ) -> Result<(), Violation> {
        self.check_lease(situation)?;
        if sensor == SensorHealth::Lost && self.rule.exists && has_reading && !situation.circuit.has_max_age {
            if situation.circuit.declares_safety {
                self.rule.is_call_for_lost_sensor |= self.rule.call.is_none();
                self.rule.call = Some(Call { wait_ms: 0, is_held: true });
            }
            situation.coverage.count("check: a lost sensor is announced");
            if !is_announced() {
                return Err("invariant 1: the sensor is lost, and no rule says so");
            }
        }
        self.advance_call(situation);
        let is_unsafe = self.is_due() && self.is_on != situation.circuit.safe_value();
        let excuse = self.valid_excuse(situation).filter(|_| is_unsafe);
        match excuse {
            Some(Excuse::UnseenRestart) => situation.coverage.count("exception: seconds after an unseen restart"),
            Some(Excuse::ForgottenPublication) => {
                situation.coverage.count("exception: seconds after a forgotten publication");
            }
            _ => {}
        }
        let is_overdue = is_unsafe && excuse.is_none();
        self.reachable_ms = if is_overdue && self.is_connected { self.reachable_ms + SECOND_MS } else { 0 };
        // Exception: nothing can announce a change that the device has had no chance to report.
        self.known_ms = if is_overdue && self.unreported.is_none() { self.known_ms + SECOND_MS } else { 0 };

        let backoff_ms = if self.losses >= LOSSES_FOR_BACKOFF { MAX_BACKOFF_MS } else { 0 };
        if self.reachable_ms > MAX_DELAY_MS + backoff_ms {
            return Err("invariant 1: the device is not in its safe state");
        }
        if self.known_ms >= MAX_DELAY_MS && self.known_ms % PROBLEM_CHECK_INTERVAL_MS == 0 {
            situation.coverage.count("check: an unsafe device is announced");
            if !is_announced() {
                return Err("invariant 1: the device is not in its safe state, and nothing says so");
            }
        }
        Ok(())
    }

    /// However long the gateway was dead, the device must have switched off by itself.
    fn check_lease(&self, situation: &Situation<'_>) -> Result<(), Violation> {
        let is_leased = situation.circuit.upkeep == UpkeepOption::Lease && self.is_on && !self.rule.has_new_upkeep;
        if is_leased && self.leased_ms.is_some_and(|leased_ms| situation.true_ms - leased_ms > LEASE_MS + MINUTE_MS) {
            return Err("invariant 1: the device has stayed on beyond its lease");
        }
        Ok(())
    }
}
