//! Checks `safe`, `enforce`, `refresh` and `lease` against what the target of a `set` can do.

use tidegate_base::json::InvalidInput;
use tidegate_plugin::{DeviceValue, Settable, SettableKind};
use tidegate_rules::spec::{Action, Rule};

use super::device_checks::{Finding, PossibleSettables};

/// Returns the field that none of the possible targets allows.
pub(super) fn check_repetition(action: &Action, possible: &PossibleSettables) -> Option<(String, Finding)> {
    let results = possible.settables.iter().map(|settable| check_settable(action, settable));
    let InvalidInput { field, reason, .. } = results.reduce(Result::or)?.err()?.within(&action.path);
    Some((field, if possible.is_complete { Finding::Error(reason) } else { Finding::Warning(reason) }))
}

fn check_settable(action: &Action, settable: &Settable) -> Result<(), InvalidInput> {
    let upkeep = action.upkeep;
    if let Some(reason) = at_most_once_reason(action, settable) {
        let repeating = [
            ("enforce", upkeep.enforces),
            ("refresh", upkeep.refresh_ms.is_some()),
            ("lease", upkeep.lease_ms.is_some()),
        ];
        if let Some((field, _)) = repeating.into_iter().find(|(_, is_present)| *is_present) {
            return Err(InvalidInput::new(field, format!("{reason}, so it is never repeated; remove `{field}`")));
        }
        if action.is_declared_safe() {
            let reason = format!("{reason}, but a safe action must be repeatable; write `safe = false` on this action");
            return Err(InvalidInput::new("safe", reason));
        }
    }
    if upkeep.lease_ms.is_some() && !settable.has_timer {
        let reason =
            format!("the value '{}' has no timer; give its command a `timer`, or remove `lease`", settable.name);
        return Err(InvalidInput::new("lease", reason));
    }
    Ok(())
}

fn at_most_once_reason(action: &Action, settable: &Settable) -> Option<String> {
    // A computed value can be "on".
    let may_be_on = action.constant().is_none_or(|value| value.as_on_off() == Some(true));
    if !settable.is_at_most_once_for(Some(&DeviceValue::OnOff(may_be_on))) {
        return None;
    }
    let name = &settable.name;
    Some(match settable.kind {
        SettableKind::Button => format!("the button '{name}' is pressed at most once"),
        _ if settable.is_on_at_most_once => format!("the value '{name}' gets \"on\" at most once"),
        _ if !settable.at_most_once => format!("the optimistic switch '{name}' gets \"on\" at most once"),
        _ => {
            format!("the value '{name}' is sent at most once (it has `atMostOnce`, or is a driver's and not absolute)")
        }
    })
}

/// The warning for a rule that has no safe action, but switches something. `buttons` are the paths of its presses.
pub(super) fn missing_safe_state(rule: &Rule, buttons: &[&str]) -> Option<String> {
    let has_safe_action = rule.safe_state().is_some_and(|state| !state.actions.is_empty());
    if rule.declares_safety() || has_safe_action || rule.is_scene() {
        return None;
    }
    let switches = |action: &Action| match action.set_target() {
        Some(_) => !buttons.contains(&&*action.path),
        None => rule.publishes_switch(action),
    };
    let warning = "the rule switches something, but has no safe state; declare it with `safe`, or write `safe = false` on an action if no state is safer";
    rule.actions.iter().any(switches).then(|| warning.to_owned())
}
