//! One piece of equipment with its sensor and its rules.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidegate_base::units::Conversion;
use tidegate_plugin::DeviceValue;

use super::clock::MINUTE_MS;
use super::random::Random;
use crate::spec::tests::{fields, parse};
use crate::spec::{Name, Rule};

pub(super) const MAX_AGE_MS: i64 = 6 * MINUTE_MS;
/// `minOn` or `minOff`, whichever holds up the safe state.
pub(super) const MIN_TIME_MS: i64 = 2 * MINUTE_MS;
pub(super) const OFF_DELAY_MS: i64 = 4 * MINUTE_MS;
pub(super) const LEASE_MS: i64 = 6 * MINUTE_MS;
/// The readings that activate a rule, change nothing, and clear it.
pub(super) const LOW: f64 = 18.0;
pub(super) const MIDDLE: f64 = 20.0;
pub(super) const HIGH: f64 = 22.0;
/// The units of sensors and of rules. The model and its oracles use the first.
pub(super) const UNITS: [&str; 3] = ["°C", "°F", "K"];
const LIMITED_PERCENT: f64 = 60.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Thermostat,
    FrostGuard,
    /// "On" stands for the limit, which a low load calls for.
    ExportLimit,
    Schedule,
    OffDelay,
    BellButton,
    ScheduledButton,
}

/// What a plain switch can serve for.
const SWITCH_PURPOSES: [Purpose; 4] = [Purpose::Thermostat, Purpose::FrostGuard, Purpose::Schedule, Purpose::OffDelay];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UpkeepOption {
    None,
    Enforce,
    Refresh,
    Lease,
}

/// A rule with `at`.
#[derive(Clone, Debug)]
pub(super) struct DailyRule {
    pub(super) name: Name,
    /// Since local midnight.
    pub(super) minute: i64,
    pub(super) is_on: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Circuit {
    pub(super) purpose: Purpose,
    pub(super) device: Name,
    pub(super) sensor: Name,
    /// The rule that reads the sensor, if the circuit has one.
    pub(super) rule: Name,
    /// Beside a thermostat, this is another rule that switches its heater on.
    pub(super) daily_rules: Vec<DailyRule>,
    /// The rules that an edit of the kind has removed. Their safe commands may still be pending.
    pub(super) former_rules: BTreeSet<Name>,
    pub(super) publishes: bool,
    pub(super) declares_safety: bool,
    pub(super) upkeep: UpkeepOption,
    pub(super) has_max_age: bool,
    pub(super) has_min_time: bool,
    has_alarm: bool,
}

impl Circuit {
    pub(super) fn new(index: usize, random: &mut Random) -> Self {
        use Purpose::{BellButton, ExportLimit, FrostGuard, OffDelay, Schedule, ScheduledButton, Thermostat};

        let switches = [Thermostat, Thermostat, Thermostat, FrostGuard, ExportLimit, Schedule, Schedule, OffDelay];
        let purpose = random.pick(&[&switches[..], &[BellButton, ScheduledButton, ScheduledButton]].concat());
        let publishes = SWITCH_PURPOSES.contains(&purpose) && random.one_in(4);
        Self::with_purpose(index, purpose, publishes, random)
    }

    /// Other rules for the same device, if it is a switch. The first of them has the same name, so that it is an edit.
    pub(super) fn edit_kind(&self, index: usize, random: &mut Random) -> Option<Self> {
        if !SWITCH_PURPOSES.contains(&self.purpose) {
            return None;
        }
        let mut edited = Self::with_purpose(index, random.pick(&SWITCH_PURPOSES), self.publishes, random);
        edited.rule = self.rule_names().next()?.clone();
        if !edited.has_sensor() {
            edited.daily_rules[0].name = edited.rule.clone();
        }
        edited.former_rules = self.former_rules.iter().chain(self.rule_names()).cloned().collect();
        let has_own_name = |daily: &DailyRule| daily.name != edited.rule;
        let mut other_rules = edited.daily_rules.iter().skip(usize::from(!edited.has_sensor()));
        other_rules.all(has_own_name).then_some(edited)
    }

    fn with_purpose(index: usize, purpose: Purpose, publishes: bool, random: &mut Random) -> Self {
        use Purpose::{ExportLimit, FrostGuard, Schedule, ScheduledButton, Thermostat};
        use UpkeepOption::{Enforce, Lease, None, Refresh};

        let upkeep = match purpose {
            _ if publishes => None,
            Thermostat => random.pick(&[None, None, Enforce, Lease, Lease]),
            FrostGuard => random.pick(&[None, None, Enforce]),
            ExportLimit => random.pick(&[None, Enforce, Refresh]),
            _ => None,
        };
        let daily_count = match purpose {
            Schedule | ScheduledButton => 4,
            Thermostat if upkeep != Lease && random.one_in(3) => 1,
            _ => 0,
        };
        let mut minute = 50;
        let daily_rules = (0..daily_count).map(|position| {
            minute += random.within(5..=60);
            // Rules with equal times run in the order of their names.
            let name = format!("daily{index}-{}{position}", random.index(10)).into();
            DailyRule { name, minute, is_on: purpose != Schedule || position % 2 == 0 }
        });
        let daily_rules = daily_rules.collect();
        let has_state = matches!(purpose, Thermostat | FrostGuard | ExportLimit);
        Self {
            purpose,
            device: format!("device{index}").into(),
            sensor: format!("sensor{index}").into(),
            rule: format!("rule{index}").into(),
            daily_rules,
            former_rules: BTreeSet::new(),
            publishes,
            declares_safety: matches!(purpose, FrostGuard | ExportLimit) || random.one_in(2),
            upkeep,
            has_max_age: has_state && random.one_in(2),
            has_min_time: has_state && random.one_in(4),
            has_alarm: has_state && random.one_in(3),
        }
    }

    pub(super) fn has_state(&self) -> bool {
        matches!(self.purpose, Purpose::Thermostat | Purpose::FrostGuard | Purpose::ExportLimit)
    }

    pub(super) fn has_sensor(&self) -> bool {
        !matches!(self.purpose, Purpose::Schedule | Purpose::ScheduledButton)
    }

    pub(super) fn is_button(&self) -> bool {
        matches!(self.purpose, Purpose::BellButton | Purpose::ScheduledButton)
    }

    /// Whether "on" is the safe state.
    pub(super) fn safe_value(&self) -> bool {
        matches!(self.purpose, Purpose::FrostGuard | Purpose::ExportLimit)
    }

    pub(super) fn rule_names(&self) -> impl Iterator<Item = &Name> {
        let daily = self.daily_rules.iter().map(|daily| &daily.name);
        self.has_sensor().then_some(&self.rule).into_iter().chain(daily)
    }

    pub(super) fn value(&self, is_on: bool) -> DeviceValue {
        match self.purpose {
            Purpose::ExportLimit => DeviceValue::Number(if is_on { LIMITED_PERCENT } else { 100.0 }),
            _ => DeviceValue::OnOff(is_on),
        }
    }

    pub(super) fn is_on(value: &DeviceValue) -> bool {
        value.as_on_off().unwrap_or_else(|| value.as_number() == Some(LIMITED_PERCENT))
    }

    /// The rules, with `device` as their target. Each `revision` has another definition with the same meaning.
    pub(super) fn rules(&self, device: &str, revision: u64) -> Vec<Arc<Rule>> {
        let mut texts = Vec::new();
        if self.has_sensor() {
            texts.push((
                &self.rule,
                format!("values.x{revision} = '{}/x'; {}", self.sensor, self.body(device, revision)),
            ));
        }
        for DailyRule { name, minute, is_on } in &self.daily_rules {
            let safe = if self.declares_safety && !is_on { ", safe = true" } else { "" };
            let action = self.action(device, *is_on, safe);
            let max_late_ms = 15 * MINUTE_MS - revision.cast_signed();
            let time = format!("{:02}:{:02}", minute / 60, minute % 60);
            texts.push((name, format!("at = '{time}'; maxLate = '{max_late_ms}ms'; then = [{action}]")));
        }
        texts.iter().map(|(name, text)| Arc::new(parse(name, &fields(text)).unwrap())).collect()
    }

    fn body(&self, device: &str, revision: u64) -> String {
        let alias = format!("x{revision}");
        if self.purpose == Purpose::BellButton {
            return format!("on = '{alias}'; then = [{}]", self.action(device, true, ""));
        }
        if self.purpose == Purpose::OffDelay {
            let safe = if self.declares_safety { ", safe = true" } else { "" };
            let off = self.action(device, false, &format!(", after = '{OFF_DELAY_MS}ms'{safe}"));
            return format!("on = '{alias}'; then = [{}, {off}]", self.action(device, true, ""));
        }
        let (on_option, off_option) = match self.upkeep {
            UpkeepOption::None => (String::new(), ""),
            UpkeepOption::Enforce => (", enforce = true".to_owned(), ", enforce = true"),
            UpkeepOption::Refresh => (", refresh = '30s'".to_owned(), ""),
            UpkeepOption::Lease => (format!(", lease = '{LEASE_MS}ms'"), ""),
        };
        let alarm = if self.has_alarm { ", { alarm = 'low' }" } else { "" };
        let (safe_branch, min_time) = if self.safe_value() { ("then", "minOff") } else { ("else", "minOn") };
        let unit = UNITS[revision as usize % UNITS.len()];
        let [on_below, off_above] = [19.0, 21.0].map(|limit| Conversion::between(UNITS[0], unit).apply(limit));
        let mut lines = vec![
            format!("when = '{alias} < {on_below}'; until = '{alias} > {off_above}'"),
            format!("units.'{}/x' = '{unit}'", self.sensor),
            format!("then = [{}{alarm}]", self.action(device, true, &on_option)),
            format!("else = [{}]", self.action(device, false, off_option)),
        ];
        if self.declares_safety {
            lines.push(format!("safe = '{safe_branch}'"));
        }
        if self.has_max_age {
            lines.push(format!("maxAge = '{MAX_AGE_MS}ms'; onUnknown = '{safe_branch}'"));
        }
        if self.has_min_time {
            lines.push(format!("{min_time} = '{MIN_TIME_MS}ms'"));
        }
        lines.join(";")
    }

    fn action(&self, device: &str, is_on: bool, options: &str) -> String {
        if self.publishes {
            return format!("{{ publish = '{device}', payload = '{}'{options} }}", if is_on { "ON" } else { "OFF" });
        }
        format!("{{ set = '{device}/value', to = {}{options} }}", serde_json::json!(self.value(is_on)))
    }
}
