//! Finds the thresholds of rules that no reading can cross, because the value's range leaves such readings out.
//!
//! Only a plain comparison of an alias with a number is recognized, such as `t > 90`.

use std::collections::{BTreeMap, HashMap};

use tidegate_base::message::Tenant;
use tidegate_base::units::Conversion;
use tidegate_core::App;
use tidegate_core::devices::address::{all_addresses, candidates};
use tidegate_core::devices::settings::DeviceSettings;
use tidegate_rules::spec::{Rule, ValueRef};

/// The ranges in the settings of some devices, by the name of the value and the address of the device.
pub struct ValueRanges(HashMap<String, BTreeMap<String, ValueRange>>);

#[derive(Clone)]
struct ValueRange {
    min: Option<f64>,
    max: Option<f64>,
    /// Empty if it is that of the readings.
    unit: String,
}

/// A threshold that lies outside a range.
pub(crate) struct RangeConflict {
    /// The rule's field that has the threshold.
    pub(super) field: String,
    /// The address of the settings that have the range.
    pub(crate) address: String,
    pub(crate) value: String,
    /// A sentence about the rule, without its subject.
    pub(crate) message: String,
}

/// A comparison of an alias with a number.
struct Threshold<'a> {
    alias: &'a str,
    number: f64,
    /// Whether only a reading above or below the number changes the result, as in `t > 5` and `t <= 5`.
    needs_above: bool,
    needs_below: bool,
}

impl ValueRanges {
    /// Takes the settings of each device, by its address.
    pub fn new<'a>(all: impl IntoIterator<Item = (&'a str, &'a DeviceSettings)>) -> Self {
        let mut ranges = HashMap::<_, BTreeMap<_, _>>::new();
        for (address, settings) in all {
            for (name, value) in settings.values.iter().filter(|(_, value)| value.has_range()) {
                let range = ValueRange { min: value.min, max: value.max, unit: value.unit.clone().unwrap_or_default() };
                ranges.entry(name.clone()).or_default().insert(address.to_owned(), range);
            }
        }
        Self(ranges)
    }

    pub(super) fn stored(app: &App, tenant: &Tenant) -> Self {
        Self::new(app.device_settings.list(tenant).iter().map(|(address, settings)| (address.as_str(), &**settings)))
    }

    /// Returns at most one conflict for each threshold, also if the rule covers all devices.
    pub(crate) async fn conflicts(&self, app: &App, tenant: &Tenant, rule: &Rule) -> sqlx::Result<Vec<RangeConflict>> {
        let mut conflicts = Vec::new();
        for (alias, read) in rule.plain_reads() {
            let ranges = self.of_value(app, tenant, read).await?;
            let unit = rule.unit_of(read).map_or("", |unit| &**unit);
            for (field, expression) in rule.expressions() {
                for threshold in thresholds(expression.source()).filter(|threshold| threshold.alias == alias) {
                    let found =
                        ranges.iter().find_map(|(address, range)| Some((address, range.excludes(&threshold, unit)?)));
                    let Some((address, excluded)) = found else { continue };
                    let message = format!(
                        "compares `{alias}` with {}, but the settings of '{address}' leave out '{}' {excluded}; change \
                         the threshold or the range",
                        threshold.number, read.value
                    );
                    let field = field.clone();
                    let address = (*address).to_owned();
                    let value = read.value.to_string();
                    conflicts.push(RangeConflict { field, address, value, message });
                }
            }
        }
        Ok(conflicts)
    }

    /// The ranges that apply to what a rule reads, each with the address of its settings.
    async fn of_value(&self, app: &App, tenant: &Tenant, read: &ValueRef) -> sqlx::Result<Vec<(&str, &ValueRange)>> {
        let Some(by_address) = self.0.get(&*read.value) else { return Ok(Vec::new()) };
        if read.is_wildcard() {
            return Ok(by_address.iter().map(|(address, range)| (address.as_str(), range)).collect());
        }
        // The rule and the settings can use different addresses of the device.
        let mut addresses = vec![read.device.clone()];
        if let [id] = candidates(app, tenant, &read.device).await?[..] {
            addresses.extend(all_addresses(app, id));
        }
        let found = addresses.iter().filter_map(|address| by_address.get_key_value(&**address));
        Ok(found.map(|(address, range)| (address.as_str(), range)).collect())
    }
}

impl ValueRange {
    /// Describes the readings that are left out, if all others give the comparison the same result.
    fn excludes(&self, threshold: &Threshold<'_>, unit: &str) -> Option<String> {
        let number = Conversion::between(unit, &self.unit).apply(threshold.number);
        if let Some(max) = self.max.filter(|max| number > *max || (number == *max && threshold.needs_above)) {
            return Some(format!("above {max}"));
        }
        let min = self.min.filter(|min| number < *min || (number == *min && threshold.needs_below))?;
        Some(format!("below {min}"))
    }
}

fn thresholds(source: &str) -> impl Iterator<Item = Threshold<'_>> {
    source.split(['&', '|', '?', ':', ',']).filter_map(parse_comparison)
}

fn parse_comparison(clause: &str) -> Option<Threshold<'_>> {
    const OPERATOR: [char; 4] = ['=', '!', '<', '>'];
    let clause = clause.trim().trim_start_matches(['(', '!', ' ']).trim_end_matches([')', ' ']);
    let (left, rest) = clause.split_at(clause.find(OPERATOR)?);
    let right = rest.trim_start_matches(OPERATOR);
    let operator = &rest[..rest.len() - right.len()];
    let (needs_above, needs_below) = (matches!(operator, ">" | "<="), matches!(operator, "<" | ">="));
    let parse = |text: &str| text.trim().parse::<f64>().ok().filter(|number| number.is_finite());
    match (parse(left), parse(right)) {
        (None, Some(number)) => Some(Threshold { alias: left.trim(), number, needs_above, needs_below }),
        (Some(number), None) => {
            Some(Threshold { alias: right.trim(), number, needs_above: needs_below, needs_below: needs_above })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_threshold_that_no_reading_can_cross_is_reported() {
        let range = ValueRange { min: Some(-40.0), max: Some(80.0), unit: "°C".to_owned() };
        let excluded = |source| {
            thresholds(source).filter(|threshold| threshold.alias == "t").find_map(|found| range.excludes(&found, "°C"))
        };
        let in_fahrenheit = |source| thresholds(source).find_map(|found| range.excludes(&found, "°F"));
        assert_eq!([in_fahrenheit("t > 170"), in_fahrenheit("t > 180")], [None, Some("above 80".to_owned())]);
        for source in ["t > 90", "t>80", "80 < t", "t === 999", "a && !(t <= 1e3)", "t > 5 ? (t < 85) : false"] {
            assert_eq!(excluded(source).as_deref(), Some("above 80"), "{source}");
        }
        for source in ["t < -40", "t > 5 || t <= -40.5", "-50 > t"] {
            assert_eq!(excluded(source).as_deref(), Some("below -40"), "{source}");
        }
        for source in
            ["t >= 80", "t <= -40", "t * 2 > 90", "a + t > 90", "t > 90 - a", "Math.max(a, t) > 90", "at > 90"]
        {
            assert_eq!(excluded(source), None, "{source}");
        }
    }
}
