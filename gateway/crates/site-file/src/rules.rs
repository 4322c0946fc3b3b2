//! `[rules.NAME]`.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use tidegate_api::rules::range_checks::ValueRanges;
use tidegate_api::rules::units::UnitResolver;
use tidegate_api::rules::validation::{Candidate, RuleValidator, parse_rule};
use tidegate_base::message::Tenant;
use tidegate_core::devices::settings::DeviceSettings;
use tidegate_core::error::ApiError;
use tidegate_engine::subscription_extension::PluginRef;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{DocumentPath, Fields, into_fields, to_text};
use tidegate_feature::site_file::{ItemKind, SiteFileItem};
use tidegate_plugin::World;
use tidegate_rules::spec::{Name, Rule, RuleSpec, check_name};
use tokio::task::coop::consume_budget;

use super::control::ControlPlan;
use super::plan::Planner;
use super::planned_plugin::PlannedPluginRef;
use super::plugin_refs::{PluginCatalog, PluginLabels};
use super::settings;

const KIND: ItemKind = ItemKind::Rule;

#[derive(Default)]
struct RulePlan {
    /// The stored rules that the site file neither describes nor prunes.
    remaining: BTreeMap<Name, Arc<RuleSpec>>,
    capacity: usize,
    candidates: Vec<Candidate>,
}

/// Call this after the inputs are planned, because their decoders say what can be set.
pub(super) async fn plan_and_prune(
    planner: &mut Planner<'_>,
    items: Vec<SiteFileItem>,
    settings_item: Option<SiteFileItem>,
    catalog: &PluginCatalog,
    ranges: &ValueRanges,
) -> Result<(), ApiError> {
    let (app, tenant) = (planner.app, planner.tenant);
    let remaining = app.rules.list(tenant).into_iter().collect();
    let capacity = app.rules.remaining_capacity(tenant);
    let mut plan = RulePlan { remaining, capacity, ..RulePlan::default() };
    let mut units = UnitResolver::for_site_file(app, tenant, planned_settings(planner));
    for item in items {
        plan.add(planner, item, catalog, &mut units).await?;
        consume_budget().await;
    }
    plan.prune(planner);
    check_size(planner);
    let running = app.rules.compiled(tenant);
    let kept: Vec<&Rule> =
        running.iter().map(Arc::as_ref).filter(|rule| plan.remaining.contains_key(&rule.name)).collect();
    let has_rules = !plan.candidates.is_empty() || !plan.remaining.is_empty();
    let calendar = settings::plan_and_prune(planner, settings_item, &kept, has_rules)?;
    if let Some(calendar) = calendar.as_ref().filter(|_| !planner.trusts_rules) {
        let Planner { caller, errors, warnings, commands, .. } = planner;
        let mut validator = RuleValidator { app, principal: &caller.principal, calendar, errors, warnings };
        validator.check_for_storing(&plan.candidates, &kept, commands, ranges, &mut units).await?;
    }
    Ok(())
}

/// The settings that devices will have, by address.
pub(super) fn planned_settings(planner: &Planner<'_>) -> BTreeMap<String, Arc<DeviceSettings>> {
    let edit = &planner.control.device_settings;
    let mut settings = planner.app.device_settings.list(planner.tenant);
    for address in edit.deletions.iter().chain(edit.puts.iter().flat_map(|(target, _)| &target.replaced)) {
        settings.remove(address);
    }
    settings.extend(edit.puts.iter().map(|(target, new)| (target.address.clone(), Arc::new(new.clone()))));
    settings
}

fn check_size(planner: &mut Planner<'_>) {
    let ControlPlan { rules, deleted_rules, .. } = &planner.control;
    let puts = rules.iter().map(|(name, spec, plugin)| {
        let mut spec = spec.clone();
        // The plugin gets its version when it is stored.
        spec.plugin = plugin.as_ref().map(|plugin| PluginRef { version: Some(u32::MAX), ..plugin.named.clone() });
        (name.as_str(), spec)
    });
    if let Err(max_bytes) = planner.app.rules.check_size(planner.tenant, puts, deleted_rules) {
        let message = format!("would exceed the limit of {max_bytes} bytes of rules (rules.max_rules)");
        planner.errors.add(&DocumentPath::default().join("rules"), message);
    }
}

impl RulePlan {
    async fn add(
        &mut self,
        planner: &mut Planner<'_>,
        mut item: SiteFileItem,
        catalog: &PluginCatalog,
        units: &mut UnitResolver<'_>,
    ) -> Result<(), ApiError> {
        let stored = self.remaining.remove(item.name.as_str());
        if stored.is_none() {
            match self.capacity.checked_sub(1) {
                Some(capacity) => self.capacity = capacity,
                None => planner.errors.add(&item.path, "would exceed the limit on rules (rules.max_rules)"),
            }
        }
        // The site file's form of a plugin reference has its own parser.
        let plugin =
            item.fields.get_mut("plugin").map(|plugin| std::mem::replace(plugin, json!({"plugin": "planned"})));
        let stored_ref = stored.as_ref().and_then(|stored| stored.plugin.as_ref());
        let plugin = plugin
            .and_then(|plugin| catalog.parse_ref(planner, item.path.join("plugin"), plugin, stored_ref.as_slice()));
        let stored_plugin = stored_ref.map(|named| catalog.canonical(named));
        if let Some(plugin) = plugin.as_ref().filter(|plugin| Some(plugin.canonical()) != stored_plugin) {
            catalog.check_ref(planner, World::Rule, plugin, stored_ref).await?;
        }
        let Some((mut spec, mut rule)) = parse(planner, &item) else { return Ok(()) };
        if let Err(error) = units.complete(&mut spec, &mut rule).await? {
            planner.errors.add_invalid(&item.path, error);
            return Ok(());
        }
        let mut current = stored.map(|stored| render(&stored, stored_plugin));
        let mut desired = render(&spec, plugin.as_ref().map(PlannedPluginRef::canonical));
        // A file that names the unit of a first reading, as an export does, changes nothing.
        if let Some((current, running)) =
            current.as_mut().zip(planner.app.rules.get_compiled(planner.tenant, &item.name))
        {
            write_first_units(&running, current);
            write_first_units(&rule, &mut desired);
        }
        let change = planner.compare(KIND, &item.name, current.as_ref(), &desired);
        if change.is_some() {
            planner.app.rules.check_rights(&planner.caller.principal, &item.name, Some(&rule))?;
        }
        let is_changed = change.as_ref().is_some_and(|change| spec.enabled || change.fields != ["enabled"]);
        self.candidates.push(Candidate { path: item.path, rule, is_changed });
        if let Some(change) = change {
            planner.add_to_control(change).rules.push((item.name, spec, plugin));
        }
        Ok(())
    }

    fn prune(&mut self, planner: &mut Planner<'_>) {
        for (name, spec) in std::mem::take(&mut self.remaining) {
            // Only the rule engine knows whether the plugin has stored a state.
            let has_data = spec.plugin.is_some() && !planner.deletes_data();
            let must_stay = has_data || planner.app.rules.check_rights(&planner.caller.principal, &name, None).is_err();
            if let Some(change) = planner.prune(KIND, &name, must_stay) {
                planner.add_to_control(change).deleted_rules.push(name.to_string());
                continue;
            }
            if has_data && spec.enabled && planner.prunes(KIND, &name) {
                let change = planner.disable(KIND, &name);
                let mut disabled = RuleSpec::clone(&spec);
                disabled.enabled = false;
                planner.add_to_control(change).rules.push((name.to_string(), disabled, None));
            }
            if let Some(named) = &spec.plugin {
                planner.used.insert((ItemKind::Plugin, named.plugin.clone()));
            }
            self.remaining.insert(name, spec);
        }
    }
}

fn parse(planner: &mut Planner<'_>, SiteFileItem { name, path, fields }: &SiteFileItem) -> Option<(RuleSpec, Rule)> {
    if let invalid @ Err(_) = check_name(name) {
        planner.errors.check_name(path, invalid);
        return None;
    }
    parse_rule(name, &to_text(fields)).map_err(|error| planner.errors.add_invalid(path, error)).ok()
}

/// Gives each rule of a site file this unit for the values that its `units` lack.
pub fn set_default_rule_unit(document: &mut Value, unit: &str) {
    let rules = document.get_mut("rules").and_then(Value::as_object_mut).into_iter().flatten();
    for fields in rules.filter_map(|(_, rule)| rule.as_object_mut()) {
        if let Some(units) = fields.entry("units").or_insert_with(|| json!({})).as_object_mut() {
            units.entry("*").or_insert_with(|| unit.into());
        }
    }
}

pub(super) fn export(app: &Gateway, tenant: &Tenant, labels: &PluginLabels) -> Vec<(String, Fields)> {
    let rules = app.rules.list(tenant);
    let label = |spec: &RuleSpec| spec.plugin.as_ref().map(|named| labels.render(named));
    rules.iter().map(|(name, spec)| (name.to_string(), render(spec, label(spec)))).collect()
}

/// Names the units that the rules of an export have taken from first readings, which can differ on another gateway.
pub(super) fn add_first_units(app: &Gateway, tenant: &Tenant, document: &mut Value) {
    for (name, fields) in document.get_mut("rules").and_then(Value::as_object_mut).into_iter().flatten() {
        if let Some((rule, fields)) = app.rules.get_compiled(tenant, name).zip(fields.as_object_mut()) {
            write_first_units(&rule, fields);
        }
    }
}

fn write_first_units(rule: &Rule, fields: &mut Fields) {
    // A device can send a unit that `units` would refuse.
    for (value, unit) in rule.first_units().into_iter().filter(|(_, unit)| !unit.contains(char::is_control)) {
        fields.entry("units").or_insert_with(|| json!({}))[value] = unit.into();
    }
}

fn render(spec: &RuleSpec, plugin: Option<Value>) -> Fields {
    // Not every number in a plugin's settings fits into a tree.
    let mut spec = spec.clone();
    spec.plugin = None;
    let mut fields = into_fields(json!(spec));
    if let Some(plugin) = plugin {
        fields.insert("plugin".to_owned(), plugin);
    }
    fields
}
