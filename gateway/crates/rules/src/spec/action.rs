//! Validates the actions of a rule.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use tidegate_base::json::InvalidInput;
use tidegate_base::time::duration::format_ms;
use tidegate_input::command::MAX_TIMEOUT_MS;
use tidegate_plugin::DeviceValue;
use tidegate_server::mqtt::topics::filters_overlap;

use super::fields::{
    ActionSpec, Branch, MAX_ACTIONS, RuleSpec, Severity, parse_duration, refuse_combination, refuse_present,
};
use super::template::TextTemplate;
use super::values::{Name, ValueRef, ValueSource, WILDCARD, check_address_part};

/// Gets the alarms and events that have no other device.
pub(crate) const FALLBACK_DEVICE: &str = tidegate_core::devices::hidden::RULES_DEVICE;
const MAX_TEXT_CHARS: usize = 255;
const MIN_REFRESH_MS: i64 = 1_000;
/// A lease is renewed after half of its time.
const LEASE_MS: RangeInclusive<i64> = 2 * MIN_REFRESH_MS..=86_400_000;

/// The value that an action sets or stores.
#[derive(Debug)]
pub(crate) enum Operand {
    Constant(DeviceValue),
    /// An index into the rule's expressions.
    Computed(usize),
    FromPlugin,
}

#[derive(Debug)]
pub(crate) enum ActionKind {
    Set { target: ValueRef, to: Operand },
    Publish { topic: TextTemplate, payload: TextTemplate },
    Alarm { device: Name, severity: Severity, text: TextTemplate },
    Event { device: Name, text: TextTemplate },
    Store { target: ValueRef, to: Operand, unit: Option<String> },
}

/// What an action changes, for the check of its author's rights.
#[derive(Debug, PartialEq)]
pub enum Write<'a> {
    /// The value is given if it is a constant.
    Set(&'a ValueRef, Option<&'a DeviceValue>),
    /// Records a reading of this value, without sending a command.
    Store(&'a ValueRef),
    /// A topic filter.
    Publish(String),
    /// Raises an alarm, which clears with the rule.
    Alarm,
    /// Creates an event.
    Event,
}

/// How a `set` keeps its value once the device has it. It is stored, so the serialized names must not change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Upkeep {
    /// Whether a report of another value is answered with a new command.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub enforces: bool,
    /// The interval at which the value is sent again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refresh_ms: Option<i64>,
    /// The time after which the device switches back by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<i64>,
}

impl Upkeep {
    fn parse(spec: &ActionSpec) -> Result<Self, InvalidInput> {
        let refresh_ms = parse_duration("refresh", &spec.refresh)?;
        if refresh_ms.is_some_and(|refresh_ms| refresh_ms < MIN_REFRESH_MS) {
            return Err(InvalidInput::new("refresh", format!("must be at least {}", format_ms(MIN_REFRESH_MS))));
        }
        let lease_ms = parse_duration("lease", &spec.lease)?;
        if lease_ms.is_some_and(|lease_ms| !LEASE_MS.contains(&lease_ms)) {
            let reason = format!("must be from {} to {}", format_ms(*LEASE_MS.start()), format_ms(*LEASE_MS.end()));
            return Err(InvalidInput::new("lease", reason));
        }
        Ok(Self { enforces: spec.enforce, refresh_ms, lease_ms })
    }

    /// The time between two commands that keep the value from expiring.
    pub(crate) fn interval_ms(self) -> Option<i64> {
        self.refresh_ms.or(self.lease_ms.map(|lease_ms| lease_ms / 2))
    }
}

/// One validated step of a rule's `then` or `else`, or one that its plugin can choose.
#[derive(Debug)]
pub struct Action {
    /// Such as `then[0]` or `actions.heat`.
    pub path: String,
    /// The list that it belongs to.
    pub branch: Branch,
    pub(crate) kind: ActionKind,
    /// The delay between the firing and the action.
    pub after_ms: Option<i64>,
    pub(crate) timeout_ms: Option<i64>,
    /// What a `set` does to keep its value.
    pub upkeep: Upkeep,
    /// Whether the broker retains a `publish`.
    pub(crate) retains: bool,
    /// `None` if neither the rule nor any of its actions has `safe`.
    pub(super) declared_safe: Option<bool>,
    /// Whether the branch has an earlier command for the same target, and no later one: the "off" of an off delay.
    pub(crate) ends_sequence: bool,
    /// Whether the branch has commands for the same target at other times.
    pub(crate) is_in_sequence: bool,
    /// Whether it is a `set` whose value does not build on the target's own, so that repeating it changes nothing.
    pub(crate) is_absolute: bool,
}

impl Action {
    /// Whether it is an alarm or an event.
    pub(crate) fn notifies(&self) -> bool {
        matches!(self.kind, ActionKind::Alarm { .. } | ActionKind::Event { .. })
    }

    /// The name by which a plugin chooses the action.
    pub(crate) fn name(&self) -> &str {
        self.path.strip_prefix("actions.").unwrap_or_default()
    }

    /// Whether it is a `publish` that can have this topic.
    pub(crate) fn can_publish_on(&self, topic: &str) -> bool {
        matches!(&self.kind, ActionKind::Publish { topic: template, .. } if filters_overlap(&template.topic_filter(), topic))
    }

    /// The value that a `set` changes.
    pub fn set_target(&self) -> Option<&ValueRef> {
        match &self.kind {
            ActionKind::Set { target, .. } => Some(target),
            _ => None,
        }
    }

    pub(crate) fn is_computed(&self) -> bool {
        let (ActionKind::Set { to, .. } | ActionKind::Store { to, .. }) = &self.kind else { return false };
        matches!(to, Operand::Computed(_))
    }

    /// Whether it is a `set` or a `publish`.
    pub fn is_command(&self) -> bool {
        matches!(self.kind, ActionKind::Set { .. } | ActionKind::Publish { .. })
    }

    /// The value of a `set` with `to`, or the payload of a `publish` without placeholders.
    pub fn constant(&self) -> Option<DeviceValue> {
        match &self.kind {
            ActionKind::Set { to: Operand::Constant(to), .. } => Some(to.clone()),
            ActionKind::Publish { payload, .. } => Some(DeviceValue::Text(payload.constant()?.into())),
            _ => None,
        }
    }

    /// What the action changes, with the path of the field that says so.
    pub(super) fn write(&self) -> (String, Write<'_>) {
        let (field, write) = match &self.kind {
            ActionKind::Set { target, to: Operand::Constant(to) } => ("set", Write::Set(target, Some(to))),
            ActionKind::Set { target, .. } => ("set", Write::Set(target, None)),
            ActionKind::Publish { topic, .. } => ("publish", Write::Publish(topic.topic_filter())),
            ActionKind::Alarm { .. } => ("alarm", Write::Alarm),
            ActionKind::Event { .. } => ("event", Write::Event),
            ActionKind::Store { target, .. } => ("store", Write::Store(target)),
        };
        (format!("{}.{field}", self.path), write)
    }

    pub(super) fn has_same_target(&self, other: &Self) -> bool {
        match (&self.kind, &other.kind) {
            (ActionKind::Set { target, .. }, ActionKind::Set { target: other, .. }) => target == other,
            (ActionKind::Publish { topic, .. }, ActionKind::Publish { topic: other, .. }) => topic == other,
            _ => false,
        }
    }
}

/// Parses the actions of one rule, and collects its expressions.
pub(super) struct ActionParser<'a> {
    spec: &'a RuleSpec,
    sources: &'a [ValueSource],
    declares_safety: bool,
    /// The rule's own device, for `{device}`, alarms and events.
    pub(crate) device: Option<Name>,
    /// The path and the source of each expression.
    pub(crate) expressions: Vec<(String, &'a str)>,
}

impl<'a> ActionParser<'a> {
    pub(super) fn new(spec: &'a RuleSpec, sources: &'a [ValueSource]) -> Self {
        let target_device = |action: &ActionSpec| {
            let target = action.set.as_ref().or(action.store.as_ref())?;
            Some(ValueRef::parse("", target, action.device.as_deref()).ok()?.device)
        };
        let all_actions = || spec.then.iter().chain(&spec.otherwise).chain(spec.actions.values());
        let device = match sources.iter().find(|source| source.address.is_wildcard()).or(sources.first()) {
            Some(source) => Some(source.address.device.clone()),
            None => all_actions().find_map(target_device),
        };
        let declares_safety = spec.safe.is_some() || all_actions().any(|action| action.safe.is_some());
        Self { spec, sources, declares_safety, device, expressions: Vec::new() }
    }

    /// Returns the index of the expression.
    pub(super) fn add_expression(&mut self, path: &str, source: &'a str) -> usize {
        self.expressions.push((path.to_owned(), source));
        self.expressions.len() - 1
    }

    pub(super) fn parse_all(&mut self) -> Result<Vec<Action>, InvalidInput> {
        let spec = self.spec;
        if spec.actions.len() > MAX_ACTIONS {
            return Err(InvalidInput::new("actions", format!("must have at most {MAX_ACTIONS} entries")));
        }
        let mut actions = Vec::with_capacity(spec.then.len() + spec.otherwise.len() + spec.actions.len());
        for (field, branch, list) in [("then", Branch::Then, &spec.then), ("else", Branch::Else, &spec.otherwise)] {
            for (index, action) in list.iter().enumerate() {
                let path = format!("{field}[{index}]");
                actions.push(self.parse(&path, branch, action).map_err(|error| error.within(&path))?);
            }
        }
        mark_sequences(&mut actions);
        for (name, action) in &spec.actions {
            check_address_part("actions", name)?;
            let path = format!("actions.{name}");
            actions.push(self.parse(&path, Branch::Then, action).map_err(|error| error.within(&path))?);
        }
        check_retention(&actions)?;
        if actions.is_empty() {
            let field = if spec.plugin.is_some() { "actions" } else { "then" };
            return Err(InvalidInput::new(field, "needs an action, such as { set = \"fan/POWER\", to = true }"));
        }
        Ok(actions)
    }

    fn parse(&mut self, path: &str, branch: Branch, spec: &'a ActionSpec) -> Result<Action, InvalidInput> {
        let kind = self.parse_kind(path, spec)?;
        check_fields(spec)?;
        let timeout_ms = parse_duration("timeout", &spec.timeout)?;
        if timeout_ms > Some(MAX_TIMEOUT_MS) {
            return Err(InvalidInput::new("timeout", format!("must be at most {}", format_ms(MAX_TIMEOUT_MS))));
        }
        let after_ms = parse_duration("after", &spec.after)?;
        let mut action = Action {
            is_absolute: self.is_absolute(&kind, spec),
            path: path.to_owned(),
            branch,
            kind,
            after_ms,
            timeout_ms,
            upkeep: Upkeep::parse(spec)?,
            retains: spec.retain,
            declared_safe: None,
            ends_sequence: false,
            is_in_sequence: false,
        };
        if self.declares_safety {
            action.declared_safe = Some(action.is_command() && spec.safe.unwrap_or(self.spec.safe == Some(branch)));
        }
        Ok(action)
    }

    /// A toggle or a step, such as `!light` or `level + 10`, names its target. A plugin may do the same unseen.
    fn is_absolute(&self, kind: &ActionKind, spec: &ActionSpec) -> bool {
        let ActionKind::Set { target, .. } = kind else { return false };
        let can_be_target = |address: &ValueRef| {
            address.value == target.value && (address.device == target.device || address.is_wildcard())
        };
        let names_target = |word: &str| self.sources.iter().any(|it| *it.alias == *word && can_be_target(&it.address));
        let is_separator = |character: char| !character.is_alphanumeric() && !matches!(character, '_' | '$');
        let source = spec.compute.as_deref().unwrap_or_default();
        self.spec.plugin.is_none() && !source.split(is_separator).any(names_target)
    }

    fn parse_kind(&mut self, path: &str, spec: &'a ActionSpec) -> Result<ActionKind, InvalidInput> {
        if let Some(target) = &spec.set {
            Ok(ActionKind::Set { target: self.target("set", target, spec)?, to: self.operand(path, spec)? })
        } else if let Some(target) = &spec.store {
            let target = self.target("store", target, spec)?;
            Ok(ActionKind::Store { target, to: self.operand(path, spec)?, unit: spec.unit.clone() })
        } else if let Some(topic) = &spec.publish {
            let topic = self.check_template("publish", TextTemplate::topic(topic, self.sources))?;
            let payload = TextTemplate::payload(spec.payload.as_deref().unwrap_or_default(), self.sources);
            Ok(ActionKind::Publish { topic, payload: self.check_template("payload", payload)? })
        } else if let Some(text) = &spec.alarm {
            let text = self.check_template("alarm", TextTemplate::text(text, self.sources))?;
            let severity = spec.severity.unwrap_or(Severity::Major);
            Ok(ActionKind::Alarm { device: self.device_of(spec)?, severity, text })
        } else if let Some(text) = &spec.event {
            let text = self.check_template("event", TextTemplate::text(text, self.sources))?;
            Ok(ActionKind::Event { device: self.device_of(spec)?, text })
        } else {
            Err(InvalidInput::new("", "needs one of `set`, `publish`, `alarm`, `event` and `store`"))
        }
    }

    fn check_template(&self, field: &str, parsed: Result<TextTemplate, String>) -> Result<TextTemplate, InvalidInput> {
        let template = parsed.map_err(|reason| InvalidInput::new(field, reason))?;
        if template.names_device() && self.device.is_none() {
            return Err(InvalidInput::new(field, "has {device}, but the rule reads and sets no value; write the name"));
        }
        Ok(template)
    }

    fn target(&self, field: &str, text: &str, spec: &ActionSpec) -> Result<ValueRef, InvalidInput> {
        let target = ValueRef::parse(field, text, spec.device.as_deref())?;
        self.check_wildcard(field, &target.device)?;
        Ok(target)
    }

    fn device_of(&self, spec: &ActionSpec) -> Result<Name, InvalidInput> {
        let Some(device) = &spec.device else {
            return Ok(self.device.clone().unwrap_or_else(|| FALLBACK_DEVICE.into()));
        };
        check_address_part("device", device)?;
        self.check_wildcard("device", device)?;
        Ok(device.as_str().into())
    }

    fn check_wildcard(&self, field: &str, device: &str) -> Result<(), InvalidInput> {
        if device == WILDCARD && !self.sources.iter().any(|source| source.address.is_wildcard()) {
            return Err(InvalidInput::new(field, "can have `*` only if `values` has it too, as in \"*/POWER\""));
        }
        Ok(())
    }

    fn operand(&mut self, path: &str, spec: &'a ActionSpec) -> Result<Operand, InvalidInput> {
        match (&spec.to, &spec.compute) {
            (Some(_), Some(_)) => Err(InvalidInput::new("compute", "cannot be combined with `to`; remove one")),
            (Some(DeviceValue::Text(text)), None) if text.chars().count() > MAX_TEXT_CHARS => {
                Err(InvalidInput::new("to", format!("must have at most {MAX_TEXT_CHARS} characters")))
            }
            (Some(value), None) => Ok(Operand::Constant(value.clone())),
            (None, Some(source)) => Ok(Operand::Computed(self.add_expression(&format!("{path}.compute"), source))),
            (None, None) if self.spec.plugin.is_some() => Ok(Operand::FromPlugin),
            (None, None) => Err(InvalidInput::new("to", "is missing; give a value (true for a button), or `compute`")),
        }
    }
}

/// A retained "on" would outlive an "off" that is not retained, and switch the device on again when it reconnects.
fn check_retention(actions: &[Action]) -> Result<(), InvalidInput> {
    for action in actions.iter().filter(|action| !action.retains) {
        if let Some(retained) = actions.iter().find(|other| other.retains && other.has_same_target(action)) {
            let reason = format!("must be true, or later subscribers would get the message of {}", retained.path);
            return Err(InvalidInput::new("retain", reason).within(&action.path));
        }
    }
    Ok(())
}

fn check_fields(spec: &ActionSpec) -> Result<(), InvalidInput> {
    let kinds = [
        ("set", spec.set.is_some()),
        ("store", spec.store.is_some()),
        ("publish", spec.publish.is_some()),
        ("alarm", spec.alarm.is_some()),
        ("event", spec.event.is_some()),
    ];
    refuse_combination(&kinds, "write each action in its own braces")?;
    if spec.set.is_none() && spec.store.is_none() {
        refuse_present(&[("to", spec.to.is_some()), ("compute", spec.compute.is_some())], "needs `set` or `store`")?;
    }
    if spec.publish.is_some() {
        refuse_present(&[("device", spec.device.is_some())], "cannot be combined with `publish`")?;
    } else {
        refuse_present(&[("payload", spec.payload.is_some()), ("retain", spec.retain)], "needs `publish`")?;
    }
    if spec.set.is_none() && spec.publish.is_none() {
        let fields = [("timeout", spec.timeout.is_some()), ("safe", spec.safe.is_some())];
        refuse_present(&fields, "needs `set` or `publish`")?;
    }
    let upkeep = [("enforce", spec.enforce), ("refresh", spec.refresh.is_some()), ("lease", spec.lease.is_some())];
    if spec.set.is_none() {
        refuse_present(&upkeep, "needs `set`")?;
    }
    refuse_combination(&upkeep[1..], "the gateway renews a lease by itself")?;
    refuse_present(&[("severity", spec.severity.is_some() && spec.alarm.is_none())], "needs `alarm`")?;
    refuse_present(&[("unit", spec.unit.is_some() && spec.store.is_none())], "needs `store`")
}

fn mark_sequences(actions: &mut [Action]) {
    for index in 0..actions.len() {
        let action = &actions[index];
        let related = || actions.iter().filter(|other| other.branch == action.branch && other.has_same_target(action));
        let has_earlier = related().any(|other| other.after_ms < action.after_ms);
        let has_later = related().any(|other| other.after_ms > action.after_ms);
        actions[index].ends_sequence = has_earlier && !has_later;
        actions[index].is_in_sequence = has_earlier || has_later;
    }
}
