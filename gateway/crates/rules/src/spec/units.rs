//! The unit in which a rule has the numbers of each value that it reads or sets.
//!
//! A rule is usually stored with the units that the pages show at that time. If a unit is not known yet, because the
//! device has not appeared, it is *open*, and the rule keeps that of the first reading. The engine stores such a unit
//! with the rule's state, so that a reading never edits a definition. An edit also stores it beside the
//! definition, because a disabled rule has no state.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use tidegate_base::json::InvalidInput;
use tidegate_base::text::{join_with_or, shorten};
use tidegate_base::units::REPORTED_UNIT;

use super::action::Action;
use super::fields::RuleSpec;
use super::rule::Rule;
use super::trigger::Trigger;
use super::values::{Name, ValueRef, ValueUnit, WILDCARD};

const FIELD: &str = "units";
/// A longer unit of a reading is not kept.
const MAX_UNIT_BYTES: usize = 128;

impl ValueUnit {
    /// Returns the unit to convert a reading to, after taking that of the reading if it is the first.
    pub(crate) fn for_reading(&self, unit: &str) -> Option<&Name> {
        if self.is_read && !unit.is_empty() && unit.len() <= MAX_UNIT_BYTES {
            return Some(self.unit.get_or_init(|| unit.into()));
        }
        self.unit.get()
    }
}

fn is_open(unit: &str) -> bool {
    unit.is_empty() || unit == REPORTED_UNIT
}

fn covers(address: &ValueRef, other: &ValueRef) -> bool {
    address.value == other.value && (address.is_wildcard() || address.device == other.device)
}

impl Rule {
    pub(super) fn parse_units(&self, spec: &RuleSpec) -> Result<Vec<ValueUnit>, InvalidInput> {
        let invalid = |key: &str, reason: &str| InvalidInput::new(FIELD, format!("'{}' {reason}", shorten(key, 80)));
        for (key, unit) in &spec.units {
            if unit.len() > MAX_UNIT_BYTES || unit.contains(char::is_control) {
                return Err(invalid(key, "must have a short unit, such as \"°C\""));
            }
            if key == WILDCARD && !is_open(unit) {
                return Err(invalid(key, "can only be \"reported\"; give each DEVICE/VALUE its unit"));
            }
        }
        let mut units = Vec::new();
        for address in self.unit_addresses() {
            let mut written = self.sharing_unit(address).filter_map(|value| spec.units.get(&value.to_string()));
            let unit = written.next();
            if written.any(|other| Some(other) != unit) {
                return Err(invalid(
                    &address.to_string(),
                    "includes the other values of that name; give them one unit",
                ));
            }
            let unit = unit.or(spec.units.get(WILDCARD)).map_or("", String::as_str);
            if unit == REPORTED_UNIT && address.is_wildcard() {
                continue;
            }
            units.push(ValueUnit {
                address: address.clone(),
                unit: if is_open(unit) { OnceLock::new() } else { OnceLock::from(Name::from(unit)) },
                is_open: is_open(unit),
                is_read: self.reads().any(|(_, read)| covers(address, read)),
            });
        }
        Ok(units)
    }

    fn values_with_units(&self) -> impl Iterator<Item = &ValueRef> {
        self.reads().map(|(_, address)| address).chain(self.set_targets())
    }

    /// The values that have a unit of their own.
    fn unit_addresses(&self) -> Vec<&ValueRef> {
        let is_covered = |value: &ValueRef| self.values_with_units().any(|own| own != value && covers(own, value));
        let mut addresses: Vec<_> = self.values_with_units().filter(|value| !is_covered(value)).collect();
        addresses.sort();
        addresses.dedup();
        addresses
    }

    fn sharing_unit<'a>(&'a self, address: &'a ValueRef) -> impl Iterator<Item = &'a ValueRef> {
        self.values_with_units().filter(move |value| covers(address, value))
    }

    /// The unit of the rule's numbers for a value. Without one, they are in the unit that the device reports.
    pub fn unit_of(&self, value: &ValueRef) -> Option<&Name> {
        self.units.iter().find(|own| covers(&own.address, value))?.unit.get()
    }

    /// The values whose units are known, each with the unit of the rule's numbers.
    pub fn known_units(&self) -> impl Iterator<Item = (&ValueRef, &Name)> {
        self.units.iter().filter_map(|own| Some((&own.address, own.unit.get()?)))
    }

    /// Whether another unit of this value would change when the rule acts, or what it does.
    pub fn depends_on_unit(&self, address: &ValueRef) -> bool {
        let sets_number = |action: &Action| {
            let is_number = action.constant().is_none_or(|constant| constant.as_number().is_some());
            is_number && action.set_target().is_some_and(|target| covers(address, target))
        };
        let is_read = self.reads().any(|(_, read)| covers(address, read));
        (is_read && !matches!(self.trigger, Trigger::Silence { .. })) || self.actions.iter().any(sets_number)
    }

    fn first_unit_entries(&self) -> impl Iterator<Item = (&ValueRef, &Name)> {
        self.units.iter().filter(|own| own.is_open).filter_map(|own| Some((&own.address, own.unit.get()?)))
    }

    pub(crate) fn first_unit_count(&self) -> usize {
        self.first_unit_entries().count()
    }

    /// The units that the rule has taken from first readings, by `DEVICE/VALUE`.
    pub fn first_units(&self) -> BTreeMap<String, String> {
        self.first_unit_entries().map(|(address, unit)| (address.to_string(), unit.to_string())).collect()
    }

    /// Gives the open values these units, from [`Rule::first_units`] of an earlier run or definition.
    pub fn restore_first_units(&self, units: &BTreeMap<String, String>) {
        for own in self.units.iter().filter(|_| !units.is_empty()) {
            if let Some(unit) = units.get(&own.address.to_string()) {
                own.for_reading(unit);
            }
        }
    }
}

impl RuleSpec {
    /// Keeps the units of the stored definition that this one omits. `rule` is the validated form of `self`. Returns the
    /// values that are new and have no unit.
    pub fn keep_units(&mut self, rule: &Rule, stored: Option<&Self>) -> Result<Vec<ValueRef>, InvalidInput> {
        let stored_unit = |key: &str| stored?.units.get(key).cloned();
        let keys: Vec<_> = rule.values_with_units().map(ToString::to_string).collect();
        let is_used = |key: &String| key == WILDCARD || keys.contains(key);
        // A client may send back the unit of a value that it has just removed.
        if let Some(key) = self.units.keys().find(|key| !is_used(key) && stored_unit(key).is_none()) {
            let known = rule.unit_addresses().iter().map(|address| format!("\"{address}\"")).collect::<Vec<_>>();
            let advice = if known.is_empty() {
                "remove it".to_owned()
            } else {
                format!("use {}", join_with_or(known.iter().map(String::as_str)))
            };
            let reason = format!("has '{}', which the rule neither reads nor sets; {advice}", shorten(key, 80));
            return Err(InvalidInput::new(FIELD, reason));
        }
        self.units.retain(|key, _| is_used(key));
        let mut new_values = Vec::new();
        if !self.units.contains_key(WILDCARD) {
            let stored_rule = stored.and_then(|stored| Rule::new(&rule.name, stored).ok());
            let was_used =
                |value: &ValueRef| stored_rule.iter().flat_map(Rule::values_with_units).any(|own| own == value);
            let mut lacks_unit = self.units.is_empty();
            for address in rule.unit_addresses() {
                let shared = || rule.sharing_unit(address).map(ToString::to_string);
                if shared().any(|key| self.units.contains_key(&key)) {
                    continue;
                }
                let kept: Vec<_> = shared().filter_map(|key| Some((key.clone(), stored_unit(&key)?))).collect();
                lacks_unit |= kept.is_empty();
                if kept.is_empty() && !was_used(address) && stored_unit(WILDCARD).is_none() {
                    new_values.push(address.clone());
                }
                self.units.extend(kept);
            }
            self.units.extend(stored_unit(WILDCARD).filter(|_| lacks_unit).map(|unit| (WILDCARD.to_owned(), unit)));
        }
        // An empty unit only says that nothing is to be kept.
        self.units.retain(|_, unit| !unit.is_empty());
        Ok(new_values)
    }
}
