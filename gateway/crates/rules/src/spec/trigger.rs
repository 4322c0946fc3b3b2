//! What makes a rule act, and which fields go with each trigger.

use jiff::civil::Time;
use tidegate_base::json::InvalidInput;
use tidegate_base::text::{shorten, suggestion};

use super::fields::{Aliases, RuleSpec, parse_duration, refuse_combination, refuse_present};
use super::values::ValueSource;
use crate::schedule::Schedule;

pub(super) const MIN_INTERVAL_MS: i64 = 100;

#[derive(Debug)]
pub(crate) enum Trigger {
    Condition,
    Silence {
        after_ms: i64,
    },
    /// The arrival of the values with these indexes.
    Arrival(Vec<usize>),
    Schedule(Schedule),
    Interval {
        every_ms: i64,
    },
    /// Only a user runs the rule.
    Manual,
}

impl Trigger {
    pub(super) fn parse(spec: &RuleSpec, sources: &[ValueSource]) -> Result<Self, InvalidInput> {
        let triggers = [
            ("on", spec.on.is_some()),
            ("silent", spec.silent.is_some()),
            ("at", spec.at.is_some()),
            ("every", spec.every.is_some()),
        ];
        refuse_combination(&triggers, "write one rule for each trigger")?;
        check_plugin_fields(spec)?;
        let trigger = Self::choose(spec, sources)?;
        trigger.check_options(spec)?;
        Ok(trigger)
    }

    /// Whether the rule is either active or cleared. With the other triggers, it only fires.
    pub(crate) fn has_state(&self) -> bool {
        matches!(self, Self::Condition | Self::Silence { .. })
    }

    /// The time of `at`, unless it follows the sun.
    pub(crate) fn clock_time(&self) -> Option<Time> {
        if let Self::Schedule(schedule) = self { schedule.clock_time() } else { None }
    }

    /// Whether the arrival of the value with this index can make the rule act.
    pub(crate) fn reacts_to(&self, value: usize) -> bool {
        match self {
            Self::Arrival(values) => values.contains(&value),
            _ => self.has_state(),
        }
    }

    fn choose(spec: &RuleSpec, sources: &[ValueSource]) -> Result<Self, InvalidInput> {
        if let Some(aliases) = &spec.on {
            return find_aliases(aliases, sources).map(Self::Arrival);
        }
        if let Some(after_ms) = parse_duration("silent", &spec.silent)? {
            if sources.is_empty() {
                return Err(InvalidInput::new("silent", "needs `values`, such as { t = \"inside/temperature\" }"));
            }
            refuse_present(&[("when", spec.when.is_some())], "cannot be combined with `silent`; write two rules")?;
            return Ok(Self::Silence { after_ms });
        }
        if let Some(at) = &spec.at {
            return Schedule::parse(at, &spec.days, spec.earliest.as_deref(), spec.latest.as_deref())
                .map(Self::Schedule);
        }
        if let Some(every_ms) = parse_duration("every", &spec.every)? {
            if every_ms < MIN_INTERVAL_MS {
                return Err(InvalidInput::new("every", format!("must be at least {MIN_INTERVAL_MS}ms")));
            }
            return Ok(Self::Interval { every_ms });
        }
        if spec.when.is_some() {
            return Ok(Self::Condition);
        }
        // A forgotten `when` must not send a command for every reading.
        if !sources.is_empty() && spec.then.iter().all(|action| action.store.is_some()) {
            return Ok(Self::Arrival((0..sources.len()).collect()));
        }
        if spec.plugin.is_some() {
            return Err(InvalidInput::new("plugin", "needs `values`, `at` or `every`"));
        }
        Ok(Self::Manual)
    }

    fn check_options(&self, spec: &RuleSpec) -> Result<(), InvalidInput> {
        if !matches!(self, Self::Schedule(_)) {
            let fields = [
                ("days", !spec.days.is_empty()),
                ("earliest", spec.earliest.is_some()),
                ("latest", spec.latest.is_some()),
            ];
            refuse_present(&fields, "needs `at`; a condition can use `weekday` and `hour` instead")?;
        }
        if !matches!(self, Self::Condition) {
            let fields = [
                ("until", spec.until.is_some()),
                ("for", spec.hold.is_some()),
                ("times", spec.times.is_some()),
                ("onUnknown", spec.on_unknown.is_some()),
            ];
            refuse_present(&fields, "needs `when` as the rule's only trigger")?;
        }
        if !self.has_state() {
            let fields = [
                ("minOn", spec.min_on.is_some()),
                ("minOff", spec.min_off.is_some()),
                ("repeat", spec.repeat.is_some()),
            ];
            refuse_present(&fields, "needs `when` or `silent` as the rule's only trigger")?;
            if spec.when.is_none() && !spec.otherwise.is_empty() {
                return Err(InvalidInput::new("else", "needs `when`; to undo an action later, use `after` in `then`"));
            }
        }
        Ok(())
    }
}

fn check_plugin_fields(spec: &RuleSpec) -> Result<(), InvalidInput> {
    if spec.plugin.is_none() {
        return refuse_present(&[("actions", !spec.actions.is_empty())], "needs `plugin`; did you mean 'then'?");
    }
    let fields = [
        ("when", spec.when.is_some()),
        ("silent", spec.silent.is_some()),
        ("cooldown", spec.cooldown.is_some()),
        ("safe", spec.safe.is_some()),
        ("then", !spec.then.is_empty()),
        ("else", !spec.otherwise.is_empty()),
    ];
    refuse_present(&fields, "cannot be combined with `plugin`, which chooses among the rule's `actions`")
}

fn find_aliases(aliases: &Aliases, sources: &[ValueSource]) -> Result<Vec<usize>, InvalidInput> {
    let aliases = match aliases {
        Aliases::One(alias) => std::slice::from_ref(alias),
        Aliases::Several(aliases) => aliases,
    };
    if aliases.is_empty() {
        return Err(InvalidInput::new("on", "must not be empty"));
    }
    let known = || sources.iter().map(|source| &*source.alias);
    let mut indexes = Vec::new();
    for alias in aliases {
        let invalid = |reason: &str| InvalidInput::new("on", format!("names '{}'{reason}", shorten(alias, 64)));
        match known().position(|name| name == alias) {
            Some(index) if indexes.contains(&index) => return Err(invalid(" twice")),
            Some(index) => indexes.push(index),
            None => return Err(invalid(&format!(", which is no alias in `values`{}", suggestion(alias, known())))),
        }
    }
    Ok(indexes)
}
