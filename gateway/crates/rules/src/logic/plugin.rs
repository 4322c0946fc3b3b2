//! Rules for which a plugin decides.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use tidegate_base::text::{shorten, suggestion};
use tidegate_plugin::{PluginFault, RuleDecision, RuleSituation, RuleTrigger};

use super::firing::{Cause, Effect};
use super::state::DelayedAction;
use super::step::InstanceStep;
use super::triggers::Reach;
use super::values::Arrivals;
use crate::spec::{Action, Branch};

/// Keeps a plugin that asks for a time in the past from spinning.
const MIN_WAKE_DELAY_MS: i64 = 100;
/// A timer on which the plugin fails is repeated after this time, because it may be an "off".
const FAULT_RETRY_MS: i64 = 10_000;

impl InstanceStep<'_> {
    /// Returns the first reason to call the plugin. The step counts as done only when no timer is left that is due.
    pub(super) fn plugin_situation(&mut self, arrivals: Arrivals, has_resumed: bool) -> Option<RuleSituation> {
        let trigger = if self.is_due(self.instance.state.plugin_wake_ms) {
            self.instance.state.plugin_wake_ms = None;
            RuleTrigger::Timer
        } else if self.take_occurrence().is_some_and(|due_ms| !self.is_late(due_ms)) {
            RuleTrigger::Schedule
        } else {
            let previous_ms = self.instance.last_step_ms.replace(self.now_ms);
            let expiry_times = self.instance.values.expiry_times(self.rule).enumerate();
            let expired = expiry_times.filter(|(_, time_ms)| *time_ms > previous_ms && self.is_due(*time_ms));
            let changed = arrivals.indexes().chain(expired.map(|(index, _)| index));
            let aliases: Vec<_> = changed.map(|index| self.rule.sources[index].alias.to_string()).collect();
            if aliases.is_empty() && !has_resumed {
                return None;
            }
            RuleTrigger::Values(aliases)
        };
        Some(RuleSituation {
            rule: self.rule.name.to_string(),
            trigger,
            values: self.rule.reads().map(|(alias, _)| alias.to_owned()).zip(self.row()).collect(),
            device: self.rule.has_wildcard().then(|| self.instance.name.to_string()),
            state: STANDARD_NO_PAD.decode(&self.instance.state.plugin_state).unwrap_or_default().into(),
            now_ms: self.now_ms,
            time_zone: self.environment.calendar.zone_name().to_owned(),
            wake_at_ms: self.instance.state.plugin_wake_ms,
        })
    }

    pub(super) fn apply_decision(
        &mut self,
        decision: Result<RuleDecision, PluginFault>,
        was_timer: bool,
        reach: Reach,
    ) {
        self.instance.fault = None;
        let applied = decision.map_err(|fault| fault.to_string()).and_then(|decision| self.carry_out(decision, reach));
        if let Err(reason) = applied {
            self.record_fault("plugin", reason);
            if was_timer {
                self.instance.state.plugin_wake_ms = Some(self.now_ms + FAULT_RETRY_MS);
            }
        }
    }

    fn carry_out(&mut self, decision: RuleDecision, reach: Reach) -> Result<(), String> {
        let names = || self.rule.actions.iter().map(Action::name);
        let mut chosen = Vec::new();
        for action in decision.actions {
            let Some(index) = names().position(|name| name == action.name) else {
                let name = shorten(&action.name, 64);
                let hint = suggestion(&name, names());
                return Err(format!("the plugin chose '{name}', which is not in `actions`{hint}"));
            };
            chosen.push((index, action.value));
        }
        let state = &mut self.instance.state;
        let encoded = STANDARD_NO_PAD.encode(&decision.state);
        let admitted = self.environment.usage.plugin_states.admit(&self.rule.name, &state.plugin_state, &encoded);
        admitted.map_err(|fault| fault.to_string())?;
        state.plugin_state = encoded;
        // Frequent readings must not push back a timer that the plugin keeps.
        if decision.wake_at_ms != state.plugin_wake_ms {
            state.plugin_wake_ms = decision.wake_at_ms.map(|wake_ms| wake_ms.max(self.now_ms + MIN_WAKE_DELAY_MS));
        }
        let mut actions = self.plan(chosen.into_iter());
        actions.retain(|action| reach == Reach::All || self.is_harmless(action));
        if !actions.iter().all(|action| self.clears_nothing(action)) {
            self.start_within_rate_limit(Cause::Plugin, Branch::Then, actions);
        }
        Ok(())
    }

    /// A plugin may clear its alarm at every reading.
    fn clears_nothing(&self, action: &DelayedAction) -> bool {
        matches!(action.effect, Effect::ClearAlarm { .. }) && !self.has_alarm_to_clear(Branch::Else)
    }
}
