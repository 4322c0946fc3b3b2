//! Which rules a user can run by hand. A rule without a trigger, a *scene*, runs only that way.

use tidegate_base::json::InvalidInput;

use super::action::{Action, ActionKind};
use super::rule::Rule;
use super::trigger::Trigger;

impl Rule {
    /// Whether the rule has no trigger.
    pub fn is_scene(&self) -> bool {
        matches!(self.trigger, Trigger::Manual)
    }

    /// Why a run by hand has no clear meaning for this rule, whether or not it is enabled.
    pub fn run_obstacle(&self) -> Option<&'static str> {
        if self.trigger.has_state() {
            Some("its values decide whether it is active; put its actions into a rule without a trigger")
        } else if self.has_wildcard() {
            Some("`*` leaves open which device is meant; name the devices")
        } else if self.plugin.is_some() {
            Some("its plugin chooses the actions; put them into a rule without a trigger")
        } else {
            None
        }
    }

    /// Refuses a scene or a button that could never run, and a scene that is probably a forgotten trigger.
    pub(super) fn check_scene(&self) -> Result<(), InvalidInput> {
        let ignores_values = !self.sources.is_empty() && !self.actions.iter().any(uses_values);
        if self.is_scene() && (ignores_values || self.has_wildcard()) {
            let reason = "is missing; give one of `when`, `on`, `silent`, `at` and `every`, or remove the `values` to \
                          run the rule only by hand";
            return Err(InvalidInput::new("when", reason));
        }
        if self.is_scene() && self.override_ms.is_some() {
            return Err(InvalidInput::new("manualOverride", "needs a trigger, which it suspends"));
        }
        match self.run_obstacle() {
            Some(obstacle) if self.is_pinned => {
                Err(InvalidInput::new("pinned", format!("needs a rule that can be run by hand, but {obstacle}")))
            }
            _ => Ok(()),
        }
    }
}

fn uses_values(action: &Action) -> bool {
    match &action.kind {
        ActionKind::Publish { topic, payload, .. } => topic.names_value() || payload.names_value(),
        ActionKind::Alarm { text, .. } | ActionKind::Event { text, .. } => text.names_value(),
        ActionKind::Set { .. } | ActionKind::Store { .. } => action.is_computed(),
    }
}
