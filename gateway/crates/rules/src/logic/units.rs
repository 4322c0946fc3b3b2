//! Converts reports to the units of a rule before its instances see them, so that no other step deals with units.
//!
//! A number that cannot be converted arrives as an unavailable value, and gives the rule a problem.

use std::borrow::Cow;
use std::collections::BTreeMap;

use tidegate_base::text::shorten;
use tidegate_base::units::Conversion;
use tidegate_core::reported::OwnedReading;
use tidegate_plugin::DeviceValue;

use super::input::Report;
use crate::spec::{Name, Rule, Trigger, ValueRef, ValueUnit, convert};

/// A rule shows only one problem, so it need not know of every device.
const MAX_MISMATCHES: usize = 100;

/// What the engine keeps about the units of one rule.
#[derive(Default)]
pub(super) struct UnitRecord {
    /// The values whose last number could not be converted, each with the rule's problem.
    mismatches: BTreeMap<ValueRef, String>,
    /// How many of the rule's first units are in the state of an instance.
    pub(super) saved_count: usize,
}

impl UnitRecord {
    pub(super) fn problem(&self) -> Option<&String> {
        self.mismatches.values().next()
    }

    pub(super) fn forget_device(&mut self, device: &str) {
        self.mismatches.retain(|value, _| &*value.device != device);
    }

    pub(super) fn note(&mut self, rule: &Rule, report: &Report) {
        for reading in report.readings.iter().filter(|reading| reading.value.is_some()) {
            let mismatch = conversion(rule, report, reading).filter(|(found, _)| *found == Conversion::Impossible);
            let value = || ValueRef { device: report.device.clone(), value: reading.name.clone() };
            if let Some((_, unit)) = mismatch.filter(|_| self.mismatches.len() < MAX_MISMATCHES) {
                let problem = format!(
                    "{} is in {}, which cannot be converted to the rule's {unit}; check the device, or the rule's `units`",
                    value(),
                    shorten(reading.unit.as_deref().unwrap_or_default(), 32)
                );
                self.mismatches.insert(value(), problem);
            } else if mismatch.is_none() && !self.mismatches.is_empty() {
                self.mismatches.remove(&value());
            }
        }
    }
}

fn value_unit<'a>(rule: &'a Rule, report: &Report, reading: &OwnedReading) -> Option<&'a ValueUnit> {
    let is_of_device = |value: &ValueRef| value.is_wildcard() || report.addresses().any(|own| *own == value.device);
    rule.units.iter().find(|own| own.address.value == reading.name && is_of_device(&own.address))
}

/// An assumed unit of a stored reading must not become the first unit of a rule or a total. The decoder may read the true
/// unit from the next payload, as it does after an upgrade, and converting from that would move the rule's thresholds.
fn ignores_unit(rule: &Rule, report: &Report, reading: &OwnedReading) -> bool {
    report.has_assumed_unit && value_unit(rule, report, reading).is_none_or(|own| rule.unit_of(&own.address).is_none())
}

/// How a reading becomes a number in the rule's unit, and that unit. `None` if it stays as it is.
fn conversion<'a>(rule: &'a Rule, report: &Report, reading: &OwnedReading) -> Option<(Conversion, &'a Name)> {
    let (Some(DeviceValue::Number(_)), Some(reported)) = (&reading.value, &reading.unit) else { return None };
    if ignores_unit(rule, report, reading) {
        return None;
    }
    let unit = value_unit(rule, report, reading)?.for_reading(reported)?;
    match Conversion::between(reported, unit) {
        Conversion::Identity => None,
        // Any reading ends a silence.
        Conversion::Impossible if matches!(rule.trigger, Trigger::Silence { .. }) => None,
        found => Some((found, unit)),
    }
}

impl Report {
    /// The report as a rule sees it. It is copied only if a number or a unit changes.
    pub(super) fn in_units_of(&self, rule: &Rule) -> Cow<'_, Self> {
        let mut converted = Cow::Borrowed(self);
        for (index, reading) in self.readings.iter().enumerate() {
            if ignores_unit(rule, self, reading) {
                converted.to_mut().readings[index].unit = None;
            }
            let Some((_, unit)) = conversion(rule, self, reading) else { continue };
            let value = reading.value.as_ref().and_then(|value| convert(value, reading.unit.as_deref(), Some(unit)));
            converted.to_mut().readings[index] =
                OwnedReading { name: reading.name.clone(), value, unit: Some(unit.clone()) };
        }
        for (index, other) in self.simultaneous.iter().enumerate() {
            if let Cow::Owned(other) = other.in_units_of(rule) {
                converted.to_mut().simultaneous[index] = other;
            }
        }
        converted
    }

    /// A report of what a rule has set or stored.
    pub(super) fn with_unit(mut self, unit: Option<&str>) -> Self {
        for reading in &mut self.readings {
            reading.unit = unit.map(Name::from);
        }
        self
    }
}
