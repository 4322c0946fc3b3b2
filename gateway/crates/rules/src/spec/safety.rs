//! A rule's safe state: the commands that no limit, outage or edit may drop.
//!
//! A rule declares it with `safe`. For a rule that declares none, [`Action::is_safe_with`] guesses that "off" is safe.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::json::InvalidInput;
use tidegate_plugin::DeviceValue;

use super::action::{Action, ActionKind};
use super::fields::{Branch, RuleSpec};
use super::rule::Rule;
use super::trigger::Trigger;
use super::values::is_off;

/// What a rule treats as safe.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "RuleSafeState")]
pub struct SafeState {
    /// Whether the rule has `safe`. Otherwise the gateway has guessed its safe state.
    pub declared: bool,
    /// The branch that no limit holds up, and that the rule takes if a failing store keeps readings from it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub branch: Option<Branch>,
    /// The safe actions, such as `else[0]`.
    pub actions: Vec<String>,
}

impl Action {
    /// Whether the command is safe when it sends `value`. The end of a sequence always is, or a pulse might never end.
    pub(crate) fn is_safe_with(&self, value: Option<&DeviceValue>) -> bool {
        self.is_command() && (self.ends_sequence || self.declared_safe.unwrap_or_else(|| value.is_some_and(is_off)))
    }

    /// Whether the command is safe whatever the readings are.
    pub fn is_safe(&self) -> bool {
        self.is_safe_with(self.constant().as_ref())
    }

    /// Whether the user has declared this command safe.
    pub fn is_declared_safe(&self) -> bool {
        self.declared_safe == Some(true)
    }
}

/// The only branch with a safe command outside a sequence, or `else` if both have one.
fn branch_with_safe_commands(actions: &[Action]) -> Option<Branch> {
    let has_safe_command =
        |branch: &Branch| actions.iter().any(|it| it.branch == *branch && it.is_safe() && !it.is_in_sequence);
    [Branch::Else, Branch::Then].into_iter().find(has_safe_command)
}

impl Rule {
    /// Also makes a declared branch the default of `onUnknown`, and the one for stale and unavailable values.
    pub(super) fn choose_safe_branch(&mut self, spec: &RuleSpec) -> Result<(), InvalidInput> {
        if let Some(branch) = spec.safe
            && !self.actions.iter().any(|action| action.branch == branch && action.is_command())
        {
            return Err(InvalidInput::new("safe", "must name a branch that has a `set` or a `publish`"));
        }
        let with_safe_commands = branch_with_safe_commands(&self.actions);
        let declared = spec.safe.or(with_safe_commands.filter(|_| self.declares_safety()));
        self.safe_branch = declared.or(self.on_unknown.map(Branch::of)).or(with_safe_commands);

        let can_be_unknown = matches!(self.trigger, Trigger::Condition) && self.has_max_age();
        if let Some(branch) = declared.filter(|_| can_be_unknown && spec.on_unknown.is_none()) {
            self.on_unknown = Some(branch == Branch::Then);
        }
        let decides_by_values =
            !self.expressions().is_empty() && !matches!(self.trigger, Trigger::Silence { .. } | Trigger::Manual);
        let declared = declared.filter(|_| decides_by_values);
        self.on_bad_value = self.on_unknown.map(Branch::of).or(declared.filter(|_| spec.on_unknown.is_none()));
        let is_urgent = |action: &Action| action.is_command() || matches!(action.kind, ActionKind::Alarm { .. });
        self.acts_on_last_readings =
            decides_by_values && declared.is_none() && spec.on_unknown.is_none() && self.actions.iter().any(is_urgent);
        Ok(())
    }

    /// `None` if the rule neither declares a safe state nor suggests one.
    pub fn safe_state(&self) -> Option<SafeState> {
        let safe_actions = self.actions.iter().filter(|action| action.is_safe());
        let actions: Vec<_> = safe_actions.map(|action| action.path.clone()).collect();
        let branch = self.safe_branch.filter(|_| self.trigger.has_state());
        let state = SafeState { declared: self.declares_safety(), branch, actions };
        (state.branch.is_some() || !state.actions.is_empty()).then_some(state)
    }

    /// Whether the rule or one of its actions has `safe`.
    pub fn declares_safety(&self) -> bool {
        self.actions.iter().any(|action| action.declared_safe.is_some())
    }

    /// Whether the rule must not leave a person's change of its targets unnoticed.
    pub(crate) fn reasserts(&self) -> bool {
        self.trigger.has_state() && self.override_ms.is_none() && self.declares_safety()
    }

    /// Whether the action is a `publish` that seems to switch something, rather than to pass on a value or a notice.
    pub fn publishes_switch(&self, action: &Action) -> bool {
        let ActionKind::Publish { payload, .. } = &action.kind else { return false };
        let payload = payload.render("", &vec![None; self.sources.len()]);
        let is_on_off = |text: &str| DeviceValue::Text(text.into()).as_on_off().is_some();
        // Within a longer payload, 0 and 1 are more likely numbers.
        let has_word =
            payload.split(|char: char| !char.is_alphanumeric()).any(|word| word.len() > 1 && is_on_off(word));
        let is_in_both_branches =
            self.actions.iter().any(|other| other.branch != action.branch && other.has_same_target(action));
        is_on_off(&payload) || has_word || is_in_both_branches || action.is_in_sequence
    }

    /// The branch that neither the rate limit nor a restart holds up.
    pub(crate) fn preferred_branch(&self) -> Branch {
        self.safe_branch.unwrap_or(Branch::Else)
    }

    /// Refuses a lease whose expiry would not give the safe state.
    pub(super) fn check_leases(&self) -> Result<(), InvalidInput> {
        for leased in self.actions.iter().filter(|action| action.upkeep.lease_ms.is_some()) {
            let invalid = |reason| InvalidInput::new("lease", reason).within(&leased.path);
            let Some(is_on) = leased.constant().and_then(|value| value.as_on_off()) else {
                return Err(invalid("needs `to = true` or `to = false`, because a device's timer only switches back"));
            };
            let is_safe_opposite = |other: &Action| {
                let is_opposite = other.constant().and_then(|value| value.as_on_off()) == Some(!is_on);
                is_opposite && other.has_same_target(leased) && other.is_safe()
            };
            if leased.is_safe() || !self.actions.iter().any(is_safe_opposite) {
                return Err(invalid(
                    "must end in the rule's safe state; put it on the `set` that leaves that state, and give the \
                     rule a safe `set` of the opposite value",
                ));
            }
        }
        Ok(())
    }
}
