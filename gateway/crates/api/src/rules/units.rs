//! Gives the new values of a rule the units that their pages show, before the rule is checked and stored, and
//! finds the units that cannot work.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_base::text::shorten;
use tidegate_base::units::{Conversion, is_convertible};
use tidegate_core::devices::settings::DeviceSettings;
use tidegate_core::devices::settings::found_units::FoundUnits;
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_plugin::SettableKind;
use tidegate_rules::spec::{Rule, RuleSpec, ValueRef};

use super::device_checks::Finding;

/// Finds the units for the rules of one request.
pub struct UnitResolver<'a> {
    app: &'a Gateway,
    tenant: &'a Tenant,
    /// By address, the settings that the devices will have.
    settings: BTreeMap<String, Arc<DeviceSettings>>,
    /// Whether the author may never have seen the pages, or wrote the rule before rules converted their readings.
    is_site_file: bool,
    found: HashMap<ValueRef, FoundUnits>,
}

impl<'a> UnitResolver<'a> {
    pub(super) fn for_request(app: &'a Gateway, tenant: &'a Tenant) -> Self {
        Self { is_site_file: false, ..Self::for_site_file(app, tenant, app.device_settings.list(tenant)) }
    }

    /// Prepares to settle the units of a site file's rules.
    pub fn for_site_file(
        app: &'a Gateway,
        tenant: &'a Tenant,
        settings: BTreeMap<String, Arc<DeviceSettings>>,
    ) -> Self {
        Self { app, tenant, settings, is_site_file: true, found: HashMap::new() }
    }

    /// Completes the `units` of `spec`, and replaces `rule` accordingly. The inner error refuses the rule.
    pub async fn complete(
        &mut self,
        spec: &mut RuleSpec,
        rule: &mut Rule,
    ) -> Result<Result<(), InvalidInput>, ApiError> {
        let written = spec.units.clone();
        let stored = self.app.rules.get(self.tenant, &rule.name);
        let new_values = match spec.keep_units(rule, stored.as_deref()) {
            Ok(values) => values,
            Err(error) => return Ok(Err(error)),
        };
        for value in new_values {
            if !rule.depends_on_unit(&value) {
                continue;
            }
            let found = self.find(&value).await?;
            match self.choose(&value, found) {
                Ok(unit) => spec.units.extend(unit.map(|unit| (value.to_string(), unit))),
                Err(error) => return Ok(Err(error)),
            }
        }
        if spec.units != written {
            match Rule::new(&rule.name, spec) {
                Ok(completed) => *rule = completed,
                Err(error) => return Ok(Err(error)),
            }
        }
        if let Some(running) = self.app.rules.get_compiled(self.tenant, &rule.name) {
            rule.restore_first_units(&running.first_units());
        }
        Ok(Ok(()))
    }

    /// Finds the units of a rule to which its values cannot be converted.
    pub(super) async fn find_mismatches(&mut self, rule: &Rule) -> Result<Vec<Finding>, ApiError> {
        let running = self.app.rules.get_compiled(self.tenant, &rule.name);
        let mut findings = Vec::new();
        for (value, unit) in rule.known_units().filter(|(value, _)| rule.depends_on_unit(value)) {
            let found = self.find(value).await?;
            let is_impossible = |shown: &&String| Conversion::between(shown, unit) == Conversion::Impossible;
            let Some(shown) = found.shown.iter().find(is_impossible) else { continue };
            let place = if value.is_wildcard() { " on at least one device" } else { "" };
            let message = format!(
                "{value} is in {}{place}, which cannot be converted to the rule's {unit}; correct the rule's unit, or \
                 the value's with `tidegate device update`",
                shorten(shown, 32)
            );
            // A device that has begun to send another unit must not block edits. A rule with `*` still works for the
            // other devices, and a site file may also change what an input or another rule reports.
            let is_new = running.as_ref().and_then(|running| running.unit_of(value)) != Some(unit);
            let is_certain = is_new && !value.is_wildcard() && !self.is_site_file;
            findings.push(if is_certain { Finding::Error(message) } else { Finding::Warning(message) });
        }
        Ok(findings)
    }

    fn choose(&self, value: &ValueRef, found: FoundUnits) -> Result<Option<String>, InvalidInput> {
        let refusal = |reason: String, unit: &str| {
            let example = format!("units = {{ \"{value}\" = \"{unit}\" }}");
            InvalidInput::new(
                "units",
                format!("lacks {value}, which {reason}; name the unit of the rule's numbers, as in {example}"),
            )
        };
        let mut shown = found.shown.into_iter();
        let Some(unit) = shown.next() else { return Ok(None) };
        if let Some(other) = shown.next() {
            return Err(refusal(format!("is in {unit} on some devices and in {other} on others"), &unit));
        }
        if let Some(converted) = found.converted.filter(|_| self.is_site_file) {
            return Err(refusal(format!("is shown in {converted}, but may be reported in another unit"), &converted));
        }
        // A unit such as % would only clutter the rule, which keeps it from its first reading anyway.
        Ok(is_convertible(&unit).then_some(unit))
    }

    async fn find(&mut self, value: &ValueRef) -> Result<FoundUnits, ApiError> {
        if let Some(found) = self.found.get(value) {
            return Ok(found.clone());
        }
        let address = (!value.is_wildcard()).then_some(&*value.device);
        let (mut found, unreported) =
            FoundUnits::search(self.app, self.tenant, &self.settings, address, &value.value).await?;
        for (device, settings) in unreported {
            found.add(&settings, self.unit_of_command(device, &value.value).await?.as_deref());
        }
        self.found.insert(value.clone(), found.clone());
        Ok(found)
    }

    async fn unit_of_command(&self, device: u64, name: &str) -> Result<Option<String>, ApiError> {
        let route = self.app.inputs.command_route(self.tenant, device, name).await?;
        Ok(match route.map(|route| route.settable.kind) {
            Some(SettableKind::Number { unit, .. }) => unit,
            _ => None,
        })
    }
}
