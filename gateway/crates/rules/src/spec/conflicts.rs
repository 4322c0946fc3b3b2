//! Finds rules that send commands to the same value or topic.
//!
//! Each rule is compared with a summary of the rules before it, so the time stays linear when thousands share a target.

use std::collections::HashMap;

use tidegate_base::json::InvalidInput;
use tidegate_plugin::DeviceValue;

use super::action::{Action, ActionKind};
use super::rule::Rule;
use super::values::Name;

/// A target that a rule shares with an earlier one.
#[derive(Debug)]
pub struct SharedTarget {
    /// The position of the later rule.
    pub rule: usize,
    /// Whether the two enforce different values, and so must not run together.
    pub is_conflict: bool,
    /// The field of the later rule, and an explanation that names the earlier one.
    pub explanation: InvalidInput,
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum Target<'a> {
    /// A value of a device that exists.
    ById(u64, &'a str),
    /// A value of a device that has not appeared yet.
    ByAddress(&'a str, &'a str),
    /// A value of `*`.
    Wildcard(&'a str),
    /// Stands for all `ById` and `ByAddress` with this name, which `*` may or may not include.
    AnyNamedDevice(&'a str),
    Topic(String),
}

/// The earlier rules with one target.
struct Writers<'a> {
    first: &'a Name,
    /// At most two different values, because any other differs from one of them. `None` is a computed value.
    enforced: Vec<(&'a Name, Option<DeviceValue>)>,
}

impl<'a> Target<'a> {
    /// `None` for a topic that depends on readings, and for an action that is no command.
    fn of(rule: &Rule, action: &'a Action, device_ids: &HashMap<Name, u64>) -> Option<Self> {
        match &action.kind {
            ActionKind::Set { target, .. } if target.is_wildcard() => Some(Self::Wildcard(&target.value)),
            ActionKind::Set { target, .. } => Some(match device_ids.get(&target.device) {
                Some(id) => Self::ById(*id, &target.value),
                None => Self::ByAddress(&target.device, &target.value),
            }),
            ActionKind::Publish { topic, .. } if !topic.names_value() => {
                Some(Self::Topic(topic.render(rule.device.as_deref().unwrap_or_default(), &[])))
            }
            _ => None,
        }
    }

    /// The entry of the rules that have this target only if `*` includes the device.
    fn possible_overlap(&self) -> Option<Self> {
        match self {
            Self::ById(_, value) | Self::ByAddress(_, value) => Some(Self::Wildcard(value)),
            Self::Wildcard(value) => Some(Self::AnyNamedDevice(value)),
            _ => None,
        }
    }
}

impl<'a> Writers<'a> {
    /// A rule that enforces another value than this action does.
    fn opponent_of(&self, action: &Action) -> Option<&'a Name> {
        let value = action.constant();
        let opposed = self.enforced.iter().find(|(_, other)| !is_same(other, &value));
        opposed.filter(|_| action.upkeep.enforces).map(|(rule, _)| *rule)
    }

    fn add(&mut self, rule: &'a Name, action: &Action) {
        let value = action.constant();
        let is_known = self.enforced.iter().any(|(_, other)| is_same(other, &value));
        if action.upkeep.enforces && !is_known && self.enforced.len() < 2 {
            self.enforced.push((rule, value));
        }
    }
}

fn is_same(left: &Option<DeviceValue>, right: &Option<DeviceValue>) -> bool {
    left.as_ref().zip(right.as_ref()).is_some_and(|(left, right)| left.matches(right))
}

/// Returns one entry for each target that an enabled rule shares with an earlier one. `device_ids` says which addresses
/// mean the same device.
pub fn find_shared_targets(rules: &[&Rule], device_ids: &HashMap<Name, u64>) -> Vec<SharedTarget> {
    let mut found = Vec::new();
    let mut writers = HashMap::new();
    for (position, rule) in rules.iter().enumerate().filter(|(_, rule)| rule.enabled) {
        // Scenes are meant to share their targets.
        let actions = rule.actions.iter().filter(|action| !rule.is_scene() || action.upkeep.enforces);
        let commands: Vec<_> =
            actions.filter_map(|action| Some((Target::of(rule, action, device_ids)?, action))).collect();
        let mut shared: Vec<(&Target, SharedTarget)> = Vec::new();
        for (target, action) in &commands {
            let Some(entry) = compare(position, target, action, &writers) else { continue };
            match shared.iter_mut().find(|(known, _)| *known == target) {
                Some((_, known)) if entry.is_conflict && !known.is_conflict => *known = entry,
                Some(_) => {}
                None => shared.push((target, entry)),
            }
        }
        found.extend(shared.into_iter().map(|(_, entry)| entry));

        let new_writers = || Writers { first: &rule.name, enforced: Vec::new() };
        for (target, action) in commands {
            if let Target::ById(_, value) | Target::ByAddress(_, value) = target {
                writers.entry(Target::AnyNamedDevice(value)).or_insert_with(new_writers);
            }
            writers.entry(target).or_insert_with(new_writers).add(&rule.name, action);
        }
    }
    found
}

fn compare<'a>(
    position: usize,
    target: &Target<'a>,
    action: &Action,
    writers: &HashMap<Target<'a>, Writers<'a>>,
) -> Option<SharedTarget> {
    let (field, verb, name) = match target {
        Target::Topic(topic) => ("publish", "publish on", topic.clone()),
        _ => ("set", "set", action.set_target()?.to_string()),
    };
    let same = writers.get(target);
    if let Some(other) = same.and_then(|same| same.opponent_of(action)) {
        let reason =
            format!("the rule '{other}' enforces another value on {name}; merge the rules, or remove `enforce`");
        let explanation = InvalidInput::new("enforce", reason).within(&action.path);
        return Some(SharedTarget { rule: position, is_conflict: true, explanation });
    }
    let (other, modal) = match same {
        Some(same) => (same.first, "can"),
        None => (writers.get(&target.possible_overlap()?)?.first, "may"),
    };
    let reason = format!(
        "the rule '{other}' {modal} also {verb} {name}, and the last command wins; if that is wrong, merge the rules"
    );
    let explanation = InvalidInput::new(field, reason).within(&action.path);
    Some(SharedTarget { rule: position, is_conflict: false, explanation })
}
