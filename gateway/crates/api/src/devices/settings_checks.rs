//! Finds what is valid in the settings of a device, but probably a mistake, for the API and the site file alike.

use std::sync::Arc;

use tidegate_base::text::suggestion;
use tidegate_core::current_values::value_names;
use tidegate_core::devices::settings::DeviceSettings;
use tidegate_core::devices::settings::unit_changes::InconvertibleValue;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::FieldError;
use tidegate_rules::spec::Rule;
use tidegate_server::access::{Principal, Role};

use crate::rules::range_checks::ValueRanges;

/// For each check. Looking for a similar name compares the names of all values.
const MAX_WARNINGS: usize = 20;

/// Warns of settings for a value that the device does not have, although it has others.
pub async fn unreported_values(
    app: &Gateway,
    principal: &Principal,
    device: Option<u64>,
    settings: &DeviceSettings,
) -> sqlx::Result<Vec<FieldError>> {
    let Some(device) = device.filter(|_| principal.allows(Role::MeasurementRead)) else { return Ok(Vec::new()) };
    let reported = value_names::of_device(&app.store, device).await?;
    let names = || reported.iter().map(|(name, _)| name.as_str());
    let is_unreported = |name: &&String| !reported.is_empty() && names().all(|other| other != name.as_str());
    let warning = |name: &String| {
        value_warning(name, format!("the device has not reported '{name}' yet{}", suggestion(name, names())))
    };
    Ok(settings.values.keys().filter(is_unreported).take(MAX_WARNINGS).map(warning).collect())
}

/// Warns of each `unit` that has no effect.
pub fn inconvertible_units(principal: &Principal, values: &[InconvertibleValue]) -> Vec<FieldError> {
    let warning = |InconvertibleValue { name, unit }: &InconvertibleValue| {
        let message = format!(
            "its readings are in {unit}, which cannot be converted to `unit`; if {unit} is wrong, set `ignoredUnit` to it"
        );
        value_warning(name, message)
    };
    values.iter().filter(|_| principal.allows(Role::MeasurementRead)).take(MAX_WARNINGS).map(warning).collect()
}

/// Warns of ranges that keep one of the rules from working. Each warning comes with the address of its settings.
pub async fn rule_conflicts(
    app: &Gateway,
    principal: &Principal,
    rules: &[Arc<Rule>],
    ranges: &ValueRanges,
) -> sqlx::Result<Vec<(String, FieldError)>> {
    let mut warnings = Vec::new();
    if !principal.allows(Role::TidegateRuleAdmin) && !principal.allows(Role::TidegateConfigRead) {
        return Ok(warnings);
    }
    for rule in rules {
        for conflict in ranges.conflicts(app, &principal.tenant, rule).await? {
            let message = format!("the rule '{}' {}", rule.name, conflict.message);
            warnings.push((conflict.address, value_warning(&conflict.value, message)));
        }
    }
    warnings.truncate(MAX_WARNINGS);
    Ok(warnings)
}

fn value_warning(name: &str, message: String) -> FieldError {
    FieldError { path: vec!["values".to_owned(), name.to_owned()], message }
}
