//! Invariant 3: a person's change is undone only where the rule says so.
//!
//! A rule says so with `enforce`, with `refresh` for a change at the device, and when it decides anew. A request counts
//! as a new decision only if something has given occasion for it. Any other request is a repetition. A declared safe state
//! has occasion whenever its threshold or its maximum age is newly reached.

use tidegate_input::command::CommandState;

use super::safe_state::{MAX_TRANSIT_MS, VERIFICATION_MS};
use super::situation::{Situation, Violation};
use crate::logic::simulation::circuit::{HIGH, LEASE_MS, LOW, MAX_AGE_MS, Purpose, UpkeepOption};
use crate::logic::simulation::clock::{MINUTE_MS, SECOND_MS};
use crate::logic::simulation::journal::{ChangeCause, Issuer, Observation};

#[derive(Clone, Copy, PartialEq, Eq)]
struct PersonsChange {
    is_on: bool,
    is_by_hand: bool,
    /// Exception: a command can cross the report of a change by hand.
    is_known: bool,
}

#[derive(Clone, Copy, Default)]
pub(super) struct ManualChangeCheck {
    has_rules: bool,
    /// Whether a rule has occasion to ask for "off", and for "on".
    occasions: [bool; 2],
    /// If the safe times of two rules have come together, the rate limit can postpone one of them until this true time.
    second_occasion_until_ms: i64,
    /// The value that a rule has decided on, until it is confirmed.
    decision: Option<bool>,
    /// Whether the device has carried out that decision.
    is_executed: bool,
    /// Whether a rule has set the target, and whether the device has reported since then and since the last load.
    is_target: bool,
    has_reported: bool,
    /// The value of a rule's last request, until it is confirmed.
    unconfirmed: Option<bool>,
    /// Whether a rule with a state may enter its safe state without having asked for the other one: it is new, or a
    /// backlog has changed its state. The repetitions of an earlier request do not use up that occasion.
    may_secure: bool,
    /// Whether the last decisive reading has called for the other state. A limit may have dropped that request.
    has_left_safe_range: bool,
    /// The true time of the last live reading, and whether that was at the safe threshold. Unknown after a load or an edit.
    last_reading: Option<(i64, bool)>,
    change: Option<PersonsChange>,
    is_connected: bool,
    /// Whether the store has missed that the device is online.
    seems_offline: bool,
    last_command: u64,
    /// An edited rule sends its changed commands at the next reading.
    is_edited: bool,
    /// An edited rule also keeps the "off" that it was waiting to send.
    has_inherited_delay: bool,
    /// The true time at which the device has last carried out a rule's command.
    executed_ms: i64,
    /// Whether a safe request that did not go against a person's change still lacks a confirmed command.
    is_safe_pending: bool,
    /// Whether that request is an "off" from before an edit has made "on" the safe state.
    is_former_off_pending: bool,
    /// Until this true time, the gateway may treat an "off" as the expiry of a lease.
    lease_end_ms: Option<i64>,
    has_lease: bool,
}

impl ManualChangeCheck {
    /// Exception: what the store has lost can be decided again, and a change that it has lost is unknown. After a
    /// restore, anything may have happened since the backup.
    pub(super) fn go_back_to(&mut self, stored: &Self, is_restore: bool, situation: &mut Situation<'_>) {
        self.lease_end_ms = self.lease_end_ms.or(stored.lease_end_ms);
        self.is_target &= stored.is_target;
        if is_restore
            || (self.occasions, self.decision, self.change) != (stored.occasions, stored.decision, stored.change)
        {
            if self.change.is_some() {
                situation.coverage.count("exception: the record of a person's change is lost");
            }
            let may_secure = situation.circuit.has_state();
            *self = Self { occasions: [true; 2], may_secure, change: None, is_connected: self.is_connected, ..*stored };
        }
    }

    pub(super) fn observe(
        &mut self,
        observation: &Observation,
        situation: &mut Situation<'_>,
    ) -> Result<(), Violation> {
        let circuit = situation.circuit;
        let safe = circuit.safe_value();
        self.follow_urgency(observation, situation);
        self.follow_lease(observation, situation);
        if self.is_edited && matches!(observation, Observation::Reading { .. }) {
            self.is_edited = matches!(observation, Observation::Reading { is_backlog: true, .. });
            self.occasions = [true; 2];
        }
        match *observation {
            Observation::RulesCreated => {
                self.has_rules = true;
                self.may_secure = circuit.has_state();
                self.occasions = [true; 2];
            }
            Observation::RulesRemoved => {
                self.has_rules = false;
                self.is_target = false;
                self.has_reported = false;
            }
            Observation::Started(_) | Observation::Reloaded => {
                self.has_reported = false;
                self.decision = self.decision.or(self.unconfirmed);
            }
            Observation::KindEdited { was_off_delay, flips_safe_state } => {
                self.is_former_off_pending |= flips_safe_state && safe && self.is_safe_pending;
                self.has_inherited_delay |= was_off_delay;
                self.is_edited = true;
                self.may_secure = circuit.has_state();
                self.occasions = [true; 2];
                self.decision = self.decision.or(self.unconfirmed);
                self.change = None;
            }
            Observation::LateReading { .. } => {
                self.may_secure = circuit.has_state();
                self.has_left_safe_range = true;
                self.last_reading = None;
                self.occasions = [true; 2];
            }
            Observation::Reading { .. } if circuit.purpose == Purpose::OffDelay => self.occasions = [true; 2],
            Observation::Reading { value, is_backlog } if value == if safe { HIGH } else { LOW } => {
                self.may_secure |= is_backlog;
                self.occasions[usize::from(safe)] = true;
                self.has_left_safe_range = true;
            }
            Observation::Reading { value, .. } if value == if safe { LOW } else { HIGH } => {
                self.occasions[usize::from(safe)] |= std::mem::take(&mut self.has_left_safe_range);
            }
            Observation::TimeCame { is_on } if !circuit.has_state() => {
                let had_occasion = std::mem::replace(&mut self.occasions[usize::from(is_on)], true);
                if had_occasion && is_on == safe {
                    self.second_occasion_until_ms = situation.true_ms + MINUTE_MS + SECOND_MS;
                }
            }
            // Another rule takes the target from a thermostat, which may take it back.
            Observation::RuleRequested { ref rule, is_on, .. } if circuit.has_state() && *rule != circuit.rule => {
                self.occasions = [true; 2];
                self.note_request(rule, is_on, situation);
                self.occasions = [true; 2];
            }
            Observation::RuleRequested { ref rule, is_on, .. } => self.note_request(rule, is_on, situation),
            Observation::PersonRequested { is_on, .. } => {
                self.decision.take_if(|decided| *decided != is_on);
                self.unconfirmed.take_if(|requested| *requested != is_on);
                self.is_safe_pending &= is_on == safe;
                self.change = None;
            }
            Observation::Finished { issuer: Issuer::Rule, is_on, state: CommandState::Confirmed } => {
                // Exception: a misdated report can confirm a command that the device has never carried out.
                let is_false = self.change.is_some_and(|change| change.is_on != is_on);
                self.is_safe_pending &= is_on != safe || is_false;
                self.is_former_off_pending &= is_false;
                self.confirm(is_on);
            }
            Observation::Executed { issuer: Issuer::Person, is_on, .. } => {
                self.change = Some(PersonsChange { is_on, is_by_hand: false, is_known: true });
            }
            Observation::Executed { issuer: Issuer::Rule, is_on, command } => {
                let is_retransmission = std::mem::replace(&mut self.last_command, command) == command;
                // Exception: a command for a device that seems offline counts as lost, and is sent again until it ends.
                if is_retransmission && self.seems_offline && self.change.take().is_some() {
                    situation.coverage.count("exception: a retransmission to a device that seems offline");
                }
                self.check_command(is_on, situation)?;
                self.executed_ms = situation.true_ms;
                self.is_executed = self.decision == Some(is_on);
            }
            Observation::Changed { is_on, cause: ChangeCause::Hand } => {
                // An unconfirmed safe command is always repeated. Exception: so is another one, if the device has not
                // reported to the rules that it had the value. Its report then looks like that of a lost command.
                self.decision.take_if(|decided| *decided != safe && self.is_executed && self.has_reported);
                self.change = Some(PersonsChange { is_on, is_by_hand: true, is_known: false });
                self.forget_unseen_change(situation);
                // Exception: if the renewals have failed for a whole lease, "off" looks like its expiry.
                let reported_ms = situation.true_ms + MAX_TRANSIT_MS;
                let is_overdue = self.unconfirmed == Some(true) && reported_ms - self.executed_ms >= LEASE_MS;
                // If "on" is safe, "off" also looks like the expiry of a lease that an edit has removed.
                let may_have_timer = safe && Some(situation.true_ms) <= self.lease_end_ms;
                if !is_on && (may_have_timer || (self.has_lease && is_overdue)) {
                    situation.coverage.count("exception: a change by hand looks like the end of a lease");
                    self.change = None;
                }
            }
            Observation::Changed { cause: ChangeCause::Restart | ChangeCause::Timer, .. } => self.change = None,
            Observation::Reported { is_on } => {
                self.has_reported = self.is_target;
                if let Some(change) = self.change.as_mut().filter(|change| change.is_on == is_on && !change.is_known) {
                    situation.coverage.count("check: a change by hand is watched");
                    change.is_known = true;
                }
                // Without a rule, nothing watches the device. An inverter's "off" can be a limit that is only disabled.
                if self.has_rules && circuit.purpose != Purpose::ExportLimit {
                    self.confirm(is_on);
                }
            }
            Observation::ReportedOnline { is_stored } => self.seems_offline = !is_stored,
            Observation::Connected => self.is_connected = true,
            Observation::Disconnected => {
                self.is_connected = false;
                self.forget_unseen_change(situation);
            }
            _ => {}
        }
        Ok(())
    }

    /// A stale value calls for the declared safe state, as one beyond `maxAge` does.
    pub(super) fn doubt_sensor(&mut self, situation: &Situation<'_>) {
        let circuit = situation.circuit;
        if circuit.declares_safety && circuit.has_state() && !circuit.has_max_age {
            self.occasions[usize::from(circuit.safe_value())] = true;
            self.last_reading = None;
        }
    }

    fn follow_urgency(&mut self, observation: &Observation, situation: &Situation<'_>) {
        let circuit = situation.circuit;
        if !circuit.declares_safety || !circuit.has_state() || circuit.publishes {
            return;
        }
        let safe = circuit.safe_value();
        let is_expired = |(time_ms, _)| situation.true_ms - time_ms >= MAX_AGE_MS - MINUTE_MS;
        let mut is_urgent = circuit.has_max_age && self.last_reading.is_none_or(is_expired);
        match *observation {
            Observation::Reading { value, is_backlog } => {
                let is_at_threshold = value == if safe { LOW } else { HIGH };
                is_urgent |= is_at_threshold && self.last_reading.is_none_or(|(_, was_at_threshold)| !was_at_threshold);
                self.last_reading = (!is_backlog).then_some((situation.true_ms, is_at_threshold));
            }
            // A timer has entered the safe state, whose threshold the next reading is the first to reach.
            Observation::RuleRequested { is_on, .. } if is_on == safe => {
                if let Some((time_ms, was_at_threshold)) = &mut self.last_reading {
                    *was_at_threshold &= situation.true_ms - *time_ms < SECOND_MS;
                }
            }
            // The reading whose step has failed is the first one after the load.
            Observation::Reloaded => {
                is_urgent |= self.last_reading.take().is_some_and(|(_, was_at_threshold)| was_at_threshold);
            }
            Observation::Started(_) | Observation::RulesEdited => self.last_reading = None,
            _ => {}
        }
        self.occasions[usize::from(safe)] |= is_urgent;
    }

    fn follow_lease(&mut self, observation: &Observation, situation: &Situation<'_>) {
        let had_lease = std::mem::replace(&mut self.has_lease, situation.circuit.upkeep == UpkeepOption::Lease);
        let is_loaded = matches!(observation, Observation::Started(_) | Observation::Reloaded);
        if had_lease || (is_loaded && self.lease_end_ms.is_some()) {
            self.lease_end_ms = Some(situation.true_ms + VERIFICATION_MS);
        } else if matches!(
            observation,
            Observation::Changed { is_on: false, cause: ChangeCause::Command(Issuer::Rule) }
        ) {
            self.lease_end_ms.take_if(|end_ms| *end_ms < situation.true_ms);
        }
    }

    fn confirm(&mut self, is_on: bool) {
        self.decision.take_if(|decided| *decided == is_on);
        self.unconfirmed.take_if(|requested| *requested == is_on);
    }

    fn note_request(&mut self, rule: &str, is_on: bool, situation: &Situation<'_>) {
        // An inverter that has disabled its limit has neither value, so its correction is pending like a decision.
        // So is a repetition for a device whose value the rules do not know.
        let is_inverter = situation.circuit.purpose == Purpose::ExportLimit;
        let is_unknown = is_inverter || !self.has_reported;
        // Exception: if that correction crosses a change by hand and fails, the next poll looks like its loss.
        let crosses_change = is_inverter && self.change.is_some_and(|change| !change.is_known);
        let is_correction = crosses_change || (is_unknown && self.change.is_none_or(|change| change.is_on == is_on));
        let has_occasion = std::mem::take(&mut self.occasions[usize::from(is_on)])
            || (is_on == situation.circuit.safe_value()
                && situation.true_ms <= std::mem::take(&mut self.second_occasion_until_ms))
            || (!is_on && rule == &*situation.circuit.rule && std::mem::take(&mut self.has_inherited_delay));
        if has_occasion || is_correction {
            self.decision = Some(is_on);
            self.is_executed = false;
            self.change = None;
        }
        self.unconfirmed = Some(is_on);
        self.is_safe_pending |=
            is_on == situation.circuit.safe_value() && self.change.is_none_or(|it| it.is_on == is_on);
        // A rule with a state alternates, and an off delay follows its "on".
        let circuit = situation.circuit;
        if circuit.has_state() || (circuit.purpose == Purpose::OffDelay && is_on) {
            self.occasions[usize::from(!is_on)] = true;
        }
        self.may_secure &= is_on == circuit.safe_value();
        self.is_target = self.has_rules && !self.may_secure;
        self.occasions[usize::from(circuit.safe_value())] |= self.may_secure;
    }

    /// Exception: a change by hand while the device or the gateway was away looks like a restart of the device.
    fn forget_unseen_change(&mut self, situation: &mut Situation<'_>) {
        if self.change.take_if(|change| !self.is_connected && !change.is_known).is_some() {
            situation.coverage.count("exception: a change by hand is unseen");
        }
    }

    fn check_command(&mut self, is_on: bool, situation: &mut Situation<'_>) -> Result<(), Violation> {
        let Some(change) = self.change.take_if(|change| change.is_on != is_on) else { return Ok(()) };
        situation.coverage.count("check: a rule may undo a person's change");
        let is_kept = match situation.circuit.upkeep {
            UpkeepOption::Enforce => true,
            UpkeepOption::Refresh => change.is_by_hand && is_on,
            UpkeepOption::None | UpkeepOption::Lease => false,
        };
        let is_pending = if is_on == situation.circuit.safe_value() {
            self.is_safe_pending
        } else {
            self.is_former_off_pending && !is_on
        };
        if is_kept || is_pending || !change.is_known || self.decision == Some(is_on) {
            return Ok(());
        }
        Err("invariant 3: a person's change was undone")
    }
}
