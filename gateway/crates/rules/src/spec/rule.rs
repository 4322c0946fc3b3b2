//! A validated rule.

use siphasher::sip::SipHasher13;
use tidegate_base::json::InvalidInput;
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_plugin::Expression;

use super::action::{Action, ActionParser, Write};
use super::fields::{Branch, OnUnknown, RuleSpec, parse_duration};
use super::trigger::{MIN_INTERVAL_MS, Trigger};
use super::values::{Derivation, Name, ValueRef, ValueSource, ValueUnit, WILDCARD, is_identifier_char};

const MAX_NAME_CHARS: usize = 64;
/// The parameters that follow the aliases if an expression uses one of them.
const CLOCK_PARAMETERS: [&str; 2] = ["hour", "weekday"];
const DEFAULT_MAX_LATE_READING_MS: i64 = 2 * 60_000;
const DEFAULT_MAX_LATE_TIMER_MS: i64 = 15 * 60_000;
/// The memory that one unit of `rules.max_instances` allows, and what a value and the readings of a rate can take of it.
const BYTES_PER_INSTANCE: usize = 4_096;
const BYTES_PER_VALUE: usize = 400;
const BYTES_PER_RATE: usize = 2_048;

/// A name has no colon, which separates it from the instance in the type of an alarm.
pub fn check_name(name: &str) -> Result<(), InvalidInput> {
    if name.is_empty() || name.len() > MAX_NAME_CHARS || !name.chars().all(|c| is_identifier_char(c) || c == '-') {
        return Err(InvalidInput::new("name", format!("must have 1 to {MAX_NAME_CHARS} letters, digits, '-' and '_'")));
    }
    Ok(())
}

/// See [`RuleSpec`] for the meaning of the fields.
#[derive(Debug)]
pub struct Rule {
    /// Unique within the tenant.
    pub name: Name,
    /// What people call the rule, if not by its name.
    pub label: Option<String>,
    /// Whether the console's first page has a button for it.
    pub is_pinned: bool,
    /// Whether the rule runs.
    pub enabled: bool,
    /// Decides in place of `when`, `then` and `else`.
    pub plugin: Option<PluginRef>,
    /// Tells whether a stored state comes from this definition.
    pub(crate) fingerprint: u32,
    pub(crate) sources: Vec<ValueSource>,
    /// The values without an entry are not converted.
    pub(crate) units: Vec<ValueUnit>,
    /// What `{device}` stands for.
    pub(crate) device: Option<Name>,
    pub(crate) trigger: Trigger,
    /// Indexes into the expressions.
    pub(crate) when: Option<usize>,
    /// The index of the expression that clears the rule.
    pub until: Option<usize>,
    /// Whether the expressions also take the hour and the weekday.
    pub(crate) reads_clock: bool,
    pub(crate) hold_ms: Option<i64>,
    pub(crate) times: u32,
    pub(crate) max_late_reading_ms: i64,
    pub(crate) max_late_timer_ms: i64,
    pub(crate) min_on_ms: Option<i64>,
    pub(crate) min_off_ms: Option<i64>,
    /// Whether the rule is active while its condition is unknown. `None` keeps the state.
    pub(crate) on_unknown: Option<bool>,
    /// The branch that the rule takes while a value is stale or unavailable. `None` keeps the state.
    pub(crate) on_bad_value: Option<Branch>,
    /// Whether it still switches off and raises alarms while a value is unknown, because it has no branch for that.
    pub(crate) acts_on_last_readings: bool,
    /// As declared, else that of `onUnknown`, else the one that switches something off.
    pub(crate) safe_branch: Option<Branch>,
    pub(crate) cooldown_ms: Option<i64>,
    pub(crate) repeat_ms: Option<i64>,
    pub(crate) override_ms: Option<i64>,
    /// Those of both branches.
    pub actions: Vec<Action>,
    expressions: Vec<(String, Expression)>,
}

impl Rule {
    /// Validates `spec`. The expressions are not evaluated yet.
    pub fn new(name: &str, spec: &RuleSpec) -> Result<Self, InvalidInput> {
        check_name(name)?;
        if spec.label.as_ref().is_some_and(|label| label.trim().is_empty() || label.contains(char::is_control)) {
            return Err(InvalidInput::new("label", "must be one line of text"));
        }
        let sources = ValueSource::parse_all(spec)?;
        let trigger = Trigger::parse(spec, &sources)?;
        let mut parser = ActionParser::new(spec, &sources);
        let when = spec.when.as_ref().map(|source| parser.add_expression("when", source));
        let until = spec.until.as_ref().map(|source| parser.add_expression("until", source));
        let actions = parser.parse_all()?;
        let parameters = parameters(&sources, &parser.expressions);
        let expressions = parser.expressions.into_iter().map(|(path, text)| (path, Expression::new(text, &parameters)));
        let max_late_ms = parse_duration("maxLate", &spec.max_late)?;
        let mut rule = Self {
            name: name.into(),
            label: spec.label.clone(),
            is_pinned: spec.pinned.unwrap_or(matches!(trigger, Trigger::Manual)),
            enabled: spec.enabled,
            plugin: spec.plugin.clone(),
            fingerprint: fingerprint(spec),
            device: parser.device,
            trigger,
            when,
            until,
            reads_clock: parameters.len() > sources.len(),
            hold_ms: parse_duration("for", &spec.hold)?,
            times: spec.times.unwrap_or(0),
            max_late_reading_ms: max_late_ms.unwrap_or(DEFAULT_MAX_LATE_READING_MS),
            max_late_timer_ms: max_late_ms.unwrap_or(DEFAULT_MAX_LATE_TIMER_MS),
            min_on_ms: parse_duration("minOn", &spec.min_on)?,
            min_off_ms: parse_duration("minOff", &spec.min_off)?,
            on_unknown: spec.on_unknown.filter(|mode| *mode != OnUnknown::Keep).map(|mode| mode == OnUnknown::Then),
            on_bad_value: None,
            acts_on_last_readings: false,
            safe_branch: None,
            cooldown_ms: parse_duration("cooldown", &spec.cooldown)?,
            repeat_ms: parse_duration("repeat", &spec.repeat)?,
            override_ms: parse_duration("manualOverride", &spec.manual_override)?,
            actions,
            expressions: expressions.collect(),
            sources,
            units: Vec::new(),
        };
        rule.units = rule.parse_units(spec)?;
        rule.choose_safe_branch(spec)?;
        rule.check_effectiveness()?;
        rule.check_leases()?;
        rule.check_scene()?;
        Ok(rule)
    }

    pub(super) fn has_max_age(&self) -> bool {
        self.sources.iter().any(|source| source.max_age_ms.is_some())
    }

    /// Refuses fields that could never take effect.
    fn check_effectiveness(&self) -> Result<(), InvalidInput> {
        if matches!(self.trigger, Trigger::Condition) && self.sources.is_empty() && !self.reads_clock {
            return Err(InvalidInput::new("when", "needs `values`, such as { t = \"inside/temperature\" }"));
        }
        if let Some(branch) = self.on_unknown.map(Branch::of)
            && let Some(action) = self.actions.iter().find(|action| action.branch == branch && action.is_computed())
        {
            let reason = "cannot be evaluated when `onUnknown` runs this action; use `to`, or `onUnknown = \"keep\"`";
            return Err(InvalidInput::new("compute", reason).within(&action.path));
        }
        if self.override_ms.is_some() && self.set_targets().next().is_none() {
            return Err(InvalidInput::new("manualOverride", "needs a `set` action, whose value it watches"));
        }
        if self.repeat_ms.is_some_and(|repeat_ms| repeat_ms < MIN_INTERVAL_MS) {
            return Err(InvalidInput::new("repeat", format!("must be at least {MIN_INTERVAL_MS}ms")));
        }
        if let Trigger::Interval { every_ms } = self.trigger
            && self.when.is_none()
            && self.plugin.is_none()
            && let Some(action) = self.actions.iter().find(|action| action.after_ms > Some(every_ms))
        {
            let reason = "must not be longer than `every`, because each firing restarts the delay";
            return Err(InvalidInput::new("after", reason).within(&action.path));
        }
        Ok(())
    }

    /// The rule without all but its daily totals, so that it only counts.
    pub(crate) fn into_totals(mut self) -> Self {
        self.sources.retain(ValueSource::is_daily);
        Self {
            trigger: Trigger::Manual,
            plugin: None,
            when: None,
            until: None,
            reads_clock: false,
            on_unknown: None,
            on_bad_value: None,
            acts_on_last_readings: false,
            repeat_ms: None,
            override_ms: None,
            actions: Vec::new(),
            expressions: Vec::new(),
            ..self
        }
    }

    /// Each alias with its value.
    pub fn reads(&self) -> impl Iterator<Item = (&str, &ValueRef)> {
        self.sources.iter().map(|source| (&*source.alias, &source.address))
    }

    /// The aliases that give the readings of a value as they are, and not a rate or a sum.
    pub fn plain_reads(&self) -> impl Iterator<Item = (&str, &ValueRef)> {
        let plain = self.sources.iter().filter(|source| source.derivation == Derivation::Latest);
        plain.map(|source| (&*source.alias, &source.address))
    }

    /// Whether the value becomes unknown to the rule when it is stale.
    pub(crate) fn follows_quality(&self, source: &ValueSource) -> bool {
        source.max_age_ms.is_none() && !matches!(self.trigger, Trigger::Silence { .. })
    }

    /// The values that the rule reads or sets.
    pub(crate) fn watches(&self) -> Vec<&ValueRef> {
        let mut values: Vec<_> = self.reads().map(|(_, address)| address).chain(self.set_targets()).collect();
        values.sort();
        values.dedup();
        values
    }

    /// The values that its `set` actions send commands to.
    pub fn set_targets(&self) -> impl Iterator<Item = &ValueRef> {
        self.actions.iter().filter_map(Action::set_target)
    }

    /// Whether the instance has a `set` for this target.
    pub(crate) fn sets(&self, instance: &Name, target: &ValueRef) -> bool {
        self.set_targets().any(|own| own.for_instance(instance) == *target)
    }

    /// How many instances one of this rule counts as, so that their limit also bounds memory.
    pub(crate) fn instance_weight(&self) -> usize {
        let rates = self.sources.iter().filter(|source| matches!(source.derivation, Derivation::Rate { .. }));
        let bytes =
            BYTES_PER_VALUE * (self.sources.len() + self.set_targets().count()) + BYTES_PER_RATE * rates.count();
        bytes.div_ceil(BYTES_PER_INSTANCE).max(1)
    }

    /// What each action changes, with the path of its field.
    pub fn writes(&self) -> Vec<(String, Write<'_>)> {
        self.actions.iter().map(Action::write).collect()
    }

    /// Each expression with the path of its field.
    pub fn expressions(&self) -> &[(String, Expression)] {
        &self.expressions
    }

    /// The number of arguments of its expressions.
    pub(crate) fn row_length(&self) -> usize {
        self.sources.len() + if self.reads_clock { CLOCK_PARAMETERS.len() } else { 0 }
    }

    /// Whether those arguments mean the same to both rules.
    pub(crate) fn has_same_row(&self, other: &Self) -> bool {
        self.sources == other.sources
            && self.reads_clock == other.reads_clock
            && self.device == other.device
            && self.sources.iter().all(|source| self.unit_of(&source.address) == other.unit_of(&source.address))
    }

    pub(crate) fn has_wildcard(&self) -> bool {
        self.device.as_deref() == Some(WILDCARD)
    }

    /// Whether its schedule depends on sunrise or sunset.
    pub fn needs_location(&self) -> bool {
        matches!(&self.trigger, Trigger::Schedule(schedule) if schedule.needs_location())
    }

    /// Whether it depends on the site's time zone: through a schedule, the hour or weekday, or a daily value.
    pub fn uses_local_time(&self) -> bool {
        self.reads_clock
            || matches!(self.trigger, Trigger::Schedule(_))
            || self.sources.iter().any(ValueSource::is_daily)
    }
}

/// The names that the expressions can use. An alias hides a clock parameter of the same name.
fn parameters(sources: &[ValueSource], expressions: &[(String, &str)]) -> Vec<String> {
    let mut names: Vec<_> = sources.iter().map(|source| source.alias.to_string()).collect();
    let is_alias = |word: &str| sources.iter().any(|source| &*source.alias == word);
    let mut words = expressions.iter().flat_map(|(_, text)| text.split(|char| !is_identifier_char(char)));
    if words.any(|word| CLOCK_PARAMETERS.contains(&word) && !is_alias(word)) {
        names.extend(CLOCK_PARAMETERS.map(|name| if is_alias(name) { format!("${name}") } else { name.to_owned() }));
    }
    names
}

fn fingerprint(spec: &RuleSpec) -> u32 {
    let mut behaviour = RuleSpec { label: None, pinned: None, description: None, ..spec.clone() };
    // An upgrade adds this entry, and must not count as an edit.
    behaviour.units.remove(WILDCARD);
    let text = serde_json::to_vec(&behaviour).expect("invariant: a rule is serializable");
    SipHasher13::new().hash(&text) as u32
}
