//! Translates between the commands of the rules' logic and those of the outbox.

use tidegate_input::command::{
    CommandAction, CommandIssuer, CommandOptions, CommandRequest, CommandState, RequestUnit, RuleResult,
};

use crate::logic::{
    CommandFailure, CommandResult, DeliveryOptions, Effect, Event, FinishedCommand, Firing, InstanceKey, TargetTraits,
};
use crate::spec::ValueRef;

/// The third element of a tag, which a unit can follow. Version 0.3.0 wrote only two, and did not say whether a command is safe.
const TAG_VERSION: &str = "2";

/// The request for a `set` or a `publish`, which `action` describes with the id of the device.
pub(crate) fn request_for(firing: &Firing, command: &Effect, action: CommandAction) -> CommandRequest {
    // The result must name the device as the rule does.
    let (address, timeout_ms) = match command {
        Effect::Set { target, timeout_ms, .. } => (&*target.device, *timeout_ms),
        Effect::Publish { timeout_ms, .. } => ("", *timeout_ms),
        _ => ("", None),
    };
    let tag: Vec<_> = [&*firing.instance, address, TAG_VERSION].into_iter().chain(command.unit()).collect();
    let tag = serde_json::to_string(&tag).expect("invariant: texts serialize");
    let DeliveryOptions { is_safe, must_be_repeatable, is_computed, upkeep, .. } = command.options();
    CommandRequest {
        action,
        unit: command.unit().map_or(RequestUnit::Device, |unit| RequestUnit::Named(unit.to_owned())),
        timeout_ms,
        origin: CommandIssuer::Rule { name: firing.rule.to_string(), tag },
        options: CommandOptions { is_safe, must_be_repeatable, is_computed, lease_ms: upkeep.lease_ms },
    }
}

/// The event for a command that has ended, unless there is nothing to learn from it.
pub(crate) fn finished_event(finished: &RuleResult) -> Option<Event> {
    let is_repeatable = !finished.at_most_once;
    let traits = TargetTraits { step: finished.step, enabled_by: finished.enabled_by.clone() };
    let result = match finished.state {
        CommandState::Replaced if finished.was_overridden => CommandResult::Overridden,
        // If a person's command for the same value has replaced it, the rule may never get another result.
        CommandState::Replaced if traits != TargetTraits::default() => CommandResult::Replaced,
        CommandState::Pending | CommandState::Replaced => return None,
        CommandState::Confirmed | CommandState::Sent => CommandResult::Confirmed { is_repeatable },
        CommandState::Cancelled => CommandResult::Cancelled,
        CommandState::Discarded => CommandResult::Discarded,
        CommandState::Failed | CommandState::Unknown => {
            let failure = CommandFailure {
                reason: finished.reason.clone().unwrap_or_default(),
                is_repeatable,
                was_received: finished.was_received,
                needs_read_back: finished.needs_read_back,
            };
            if finished.has_lost_link { CommandResult::LinkLost(failure) } else { CommandResult::Failed(failure) }
        }
    };
    // Version 0.3.0 gave no tag to publications and to the last commands of a deleted rule.
    let tag: Vec<String> = serde_json::from_str(&finished.tag).unwrap_or_default();
    let is_untagged = tag.is_empty();
    let is_released_format = tag.len() < 3;
    let mut parts = tag.into_iter();
    let instance = parts.next().unwrap_or_default();
    let address = parts.next().unwrap_or_default();
    let unit = parts.nth(1);
    let options = DeliveryOptions::default();
    let mut command = match &finished.action {
        CommandAction::Set { device, name, value } => {
            let address = if is_untagged { format!("id:{device}") } else { address };
            Effect::Set { target: ValueRef::new(&address, name), to: value.clone(), unit, timeout_ms: None, options }
        }
        CommandAction::Publish { topic, payload, retain } => {
            let options = DeliveryOptions { retains: *retain, ..options };
            Effect::Publish { topic: topic.clone(), payload: payload.clone(), timeout_ms: None, options }
        }
    };
    // A publication that the reconciler has forgotten was followed by another, which it must not overtake.
    let may_be_orphaned = is_untagged || matches!(command, Effect::Set { .. });
    let is_safe = may_be_orphaned && (finished.is_safe || (is_released_format && command.switches_off()));
    command.update_options(|options| options.is_safe = is_safe);
    let owner = InstanceKey { rule: finished.rule.as_str().into(), instance: instance.into() };
    Some(Event::CommandFinished(Box::new(FinishedCommand { owner, command, result, traits: Some(traits) })))
}

/// What is known about the target of a refused request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RefusedTarget {
    NoDevice,
    AtMostOnce,
    Other,
}

/// The event for a request that has not become a command.
pub(crate) fn refused_event(firing: &Firing, command: &Effect, reason: &str, target: RefusedTarget) -> Event {
    let is_repeatable = target != RefusedTarget::AtMostOnce;
    let failure =
        CommandFailure { reason: reason.to_owned(), is_repeatable, was_received: false, needs_read_back: false };
    let result = if target == RefusedTarget::NoDevice {
        CommandResult::NoDevice(failure)
    } else {
        CommandResult::Refused(failure)
    };
    Event::CommandFinished(Box::new(FinishedCommand {
        owner: InstanceKey { rule: firing.rule.clone(), instance: firing.instance.clone() },
        command: command.clone(),
        result,
        traits: None,
    }))
}
