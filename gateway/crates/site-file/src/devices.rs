//! `[devices.ADDRESS]`: the settings of devices.
//!
//! What depends on the devices that exist is only a warning, so that a gateway always starts with the site file that it
//! last applied.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use serde_json::{Value, json};
use tidegate_api::devices::command_units::assume_units_of_commands;
use tidegate_api::devices::settings_checks::{inconvertible_units, rule_conflicts, unreported_values};
use tidegate_api::rules::range_checks::ValueRanges;
use tidegate_base::message::Tenant;
use tidegate_core::devices::settings::changes::{SettingsTarget, check_address};
use tidegate_core::devices::settings::unit_changes::UnchangedRange;
use tidegate_core::devices::settings::{DeviceSettings, SettingsUsage, changes};
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_feature::site_file::field_errors::{DocumentPath, FieldError, Fields, into_fields, to_text};
use tidegate_feature::site_file::{ItemKind, SiteFileItem};
use tidegate_server::access::Role;
use tokio::task::coop::consume_budget;

use super::plan::{Planner, is_refusal};
use super::toml_writer::format_key;

const KIND: ItemKind = ItemKind::DeviceSettings;

struct DevicePlan {
    /// The stored settings that the site file neither describes nor prunes.
    remaining: BTreeMap<String, Arc<DeviceSettings>>,
    described: BTreeMap<String, (DocumentPath, DeviceSettings)>,
    /// The address by which the site file describes each existing device.
    addresses: HashMap<u64, String>,
    usage: SettingsUsage,
}

/// Returns the ranges that values will have. Without the section, `items` is `None` and nothing is pruned, because
/// these settings are often made in the console. `rules` are those of the site file.
pub(super) async fn plan_and_prune(
    planner: &mut Planner<'_>,
    items: Option<Vec<SiteFileItem>>,
    rules: &[SiteFileItem],
) -> Result<ValueRanges, ApiError> {
    let (app, tenant) = (planner.app, planner.tenant);
    let mut plan = DevicePlan {
        remaining: app.device_settings.list(tenant),
        described: BTreeMap::new(),
        addresses: HashMap::new(),
        usage: app.device_settings.usage(tenant),
    };
    if let Some(items) = items {
        for item in items {
            plan.add(planner, item).await?;
            consume_budget().await;
        }
        plan.prune(planner).await?;
        plan.check_kept_rules(planner, rules).await?;
    }
    let remaining = plan.remaining.iter().map(|(address, settings)| (address.as_str(), &**settings));
    Ok(ValueRanges::new(remaining.chain(plan.described_settings())))
}

impl DevicePlan {
    async fn add(&mut self, planner: &mut Planner<'_>, item: SiteFileItem) -> Result<(), ApiError> {
        let app = planner.app;
        let caller = planner.caller;
        let tenant = planner.tenant;
        self.remaining.remove(&item.name);
        let Some(mut settings) = parse(planner, &item) else { return Ok(()) };
        let Some(target) = self.find_target(planner, &item).await? else { return Ok(()) };
        assume_units_of_commands(app, tenant, &target, &mut settings).await?;
        let inconvertible = target.carry_over_units(app, tenant, &mut settings, UnchangedRange::AsWritten).await?;
        for address in target.replaced.iter().chain([&target.address]) {
            self.remaining.remove(address);
        }
        self.described.insert(target.address.clone(), (item.path.clone(), settings.clone()));

        let current = current_fields(app, tenant, &target);
        let Some(mut change) = planner.compare(KIND, &target.address, current.as_ref(), &render(&settings)) else {
            return Ok(());
        };
        target.check_rights(app, &caller.principal, &settings).await?;
        if target.device.is_none() {
            change.add_note("the device has not appeared yet");
        }
        for other in &target.replaced {
            change.add_note(&format!("replaces the settings of '{other}', which is the same device"));
        }
        if let Err(reason) = target.count(app, tenant, &settings, &mut self.usage) {
            planner.errors.add(&item.path, reason);
        }
        let unreported = unreported_values(app, &caller.principal, target.device, &settings).await?;
        for warning in unreported.into_iter().chain(inconvertible_units(&caller.principal, &inconvertible)) {
            warn(planner, &item.path, warning);
        }
        planner.add_to_control(change).device_settings.puts.push((target, settings));
        Ok(())
    }

    /// Returns `None`, after a warning, if the item cannot be applied.
    async fn find_target(
        &mut self,
        planner: &mut Planner<'_>,
        item: &SiteFileItem,
    ) -> Result<Option<SettingsTarget>, ApiError> {
        let reason = match SettingsTarget::find(planner.app, planner.tenant, &item.name).await {
            Err(error) if error.is_temporary() => return Err(error),
            Err(error) => error.to_string(),
            Ok(target) => match target.device.map(|id| self.addresses.entry(id).or_insert_with(|| item.name.clone())) {
                Some(first) if *first != item.name => format!("'{first}' is the same device; merge the two tables"),
                _ => return Ok(Some(target)),
            },
        };
        planner.warnings.add(&item.path, format!("is not applied: {reason}"));
        Ok(None)
    }

    async fn prune(&mut self, planner: &mut Planner<'_>) -> Result<(), ApiError> {
        let app = planner.app;
        let user = &planner.caller.principal;
        for (address, settings) in std::mem::take(&mut self.remaining) {
            let must_stay = planner.prune && is_refusal(changes::check_removal(app, user, &address).await)?;
            if let Some(change) = planner.prune(KIND, &address, must_stay) {
                planner.add_to_control(change).device_settings.deletions.push(address);
            } else {
                self.remaining.insert(address, settings);
            }
        }
        Ok(())
    }

    /// Checks the rules that stay without being in the site file. The others are checked when they are planned.
    async fn check_kept_rules(&self, planner: &mut Planner<'_>, site_rules: &[SiteFileItem]) -> Result<(), ApiError> {
        let (app, principal) = (planner.app, &planner.caller.principal);
        let names: HashSet<&str> = site_rules.iter().map(|item| item.name.as_str()).collect();
        let mut kept = app.rules.compiled(planner.tenant);
        kept.retain(|rule| {
            let is_pruned = planner.prunes(ItemKind::Rule, &rule.name) && principal.allows(Role::TidegateRuleAdmin);
            !is_pruned && !names.contains(&*rule.name)
        });
        let ranges = ValueRanges::new(self.described_settings());
        for (address, warning) in rule_conflicts(app, principal, &kept, &ranges).await? {
            warn(planner, &self.described[&address].0, warning);
        }
        Ok(())
    }

    fn described_settings(&self) -> impl Iterator<Item = (&str, &DeviceSettings)> {
        self.described.iter().map(|(address, (_, settings))| (address.as_str(), settings))
    }
}

fn parse(planner: &mut Planner<'_>, SiteFileItem { name, path, fields }: &SiteFileItem) -> Option<DeviceSettings> {
    if let invalid @ Err(_) = check_address(name) {
        planner.errors.check_name(path, invalid);
        return None;
    }
    // TOML reads `values.ENERGY.Power` as nested tables.
    for (outer, value) in fields.get("values").and_then(Value::as_object).into_iter().flatten() {
        if let Some((inner, _)) = value.as_object().into_iter().flatten().find(|(_, field)| field.is_object()) {
            let quoted = format_key(&format!("{outer}.{inner}"));
            let reason = format!("must not be a table; if the value's name has a dot, write values.{quoted}");
            planner.errors.add(&path.join("values").join(outer).join(inner), reason);
            return None;
        }
    }
    planner.errors.parse(path, fields.clone(), |fields: &Fields| DeviceSettings::parse(&to_text(fields)))
}

/// The stored settings, with a difference for whatever storing them again would repair.
fn current_fields(app: &Gateway, tenant: &Tenant, target: &SettingsTarget) -> Option<Fields> {
    let stored = app.device_settings.get(tenant, &target.address)?;
    let mut fields = render(&stored);
    // The gateway can stop after it has stored the settings, and before it has renamed the device.
    if let Some(device) = target.device.filter(|_| stored.name.is_some()) {
        fields.insert("name".to_owned(), json!(app.inventory.name(device).as_deref()));
    }
    if !target.replaced.is_empty() {
        fields.insert("address".to_owned(), json!(target.replaced));
    }
    Some(fields)
}

fn warn(planner: &mut Planner<'_>, item: &DocumentPath, warning: FieldError) {
    let path = warning.path.iter().fold(item.clone(), |path, segment| path.join(segment));
    planner.warnings.add(&path, warning.message);
}

pub(super) fn export(app: &Gateway, tenant: &Tenant) -> Vec<(String, Fields)> {
    app.device_settings.list(tenant).into_iter().map(|(address, settings)| (address, render(&settings))).collect()
}

fn render(settings: &DeviceSettings) -> Fields {
    into_fields(json!(settings))
}
