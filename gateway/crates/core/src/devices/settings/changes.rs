//! Stores and deletes settings. Callers make one change of a tenant's settings at a time.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_base::units::Conversion;
use tidegate_engine::audit::{self, View};
use tidegate_engine::writer::Change;
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;
use tidegate_store::{Statement, Value};

use super::index::SettingsUsage;
use super::spec::{DeviceSettings, ValueSettings};
use crate::App;
use crate::devices::address::{ambiguous_address, candidates, no_such_device, value_address};
use crate::devices::external_id::ExternalId;
use crate::devices::external_id_index::SERIAL_TYPE;
use crate::devices::rule_use::DeviceAddresses;
use crate::devices::update::apply_name_setting;
use crate::error::ApiError;
use crate::fields::parse_id_address;
use crate::gate::{self, Power};
use crate::prepared_change::{self, PreparedChange};

/// Where the settings of one device are stored.
pub struct SettingsTarget {
    /// The address to store them under.
    pub address: String,
    /// The id of the managed object, if the device has appeared.
    pub device: Option<u64>,
    /// The device's other addresses that have settings. Storing deletes those, so that a device's settings stand in one
    /// place.
    pub replaced: Vec<String>,
}

/// Accepts what can be an external id.
pub fn check_address(address: &str) -> Result<(), InvalidInput> {
    ExternalId::new(SERIAL_TYPE, address).map(drop)
}

impl SettingsTarget {
    /// Fails if the address means several devices, or is the number of a device that does not exist.
    pub async fn find(app: &App, tenant: &Tenant, address: &str) -> Result<Self, ApiError> {
        check_address(address)?;
        let ids = candidates(app, tenant, address).await?;
        let device = match ids[..] {
            [] if parse_id_address(address).is_some() => return Err(no_such_device()),
            [] => None,
            [id] => Some(id),
            _ => return Err(ambiguous_address(&ids)),
        };
        // `id:042` is `id:42`.
        let address = parse_id_address(address).map_or_else(|| address.to_owned(), |id| format!("id:{id}"));
        let mut replaced = device.map(|id| app.device_settings.addresses_of(tenant, id)).unwrap_or_default();
        replaced.retain(|other| *other != address);
        Ok(Self { address, device, replaced })
    }

    /// Changes `usage` as storing `settings` would. Fails if that exceeds a limit.
    pub fn count(
        &self,
        app: &App,
        tenant: &Tenant,
        settings: &DeviceSettings,
        usage: &mut SettingsUsage,
    ) -> Result<(), String> {
        for address in self.replaced.iter().chain([&self.address]) {
            if let Some(stored) = app.device_settings.get(tenant, address) {
                usage.subtract(address, &stored);
            }
        }
        usage.add(&self.address, settings);
        usage.check()
    }

    /// Checks that the user may give the device these settings. Ranges, corrections of units and `fromInflux` decide
    /// which readings rules get.
    pub async fn check_rights(&self, app: &App, user: &Principal, after: &DeviceSettings) -> Result<(), ApiError> {
        let tenant = &user.tenant;
        let stored =
            self.replaced.iter().chain([&self.address]).filter_map(|address| app.device_settings.get(tenant, address));
        let stored: Vec<_> = stored.collect();
        let defaults = [Arc::default()];
        let before = if stored.is_empty() { &defaults[..] } else { &stored };
        let addresses = DeviceAddresses::load(app, self.device, Some(&self.address)).await?;
        for before in before {
            for name in before.values.keys().chain(after.values.keys()).collect::<BTreeSet<_>>() {
                let (old_range, old_source) = origin_of(before, name);
                let (range, source) = origin_of(after, name);
                let value = value_address(&self.address, name);
                if source != old_source {
                    let effect = format!("writing readings of '{value}' with fromInflux");
                    gate::check_use(app, user, &[Power::of_role(effect, Role::MeasurementAdmin)])?;
                }
                if source != old_source || range != old_range || changes_units(before.value(name), after.value(name)) {
                    let action = format!("changing the readings of '{value}'");
                    gate::check_use(app, user, &addresses.powers_over_value(app, tenant, &action, name))?;
                }
            }
        }
        Ok(())
    }
}

/// Changes of the settings of a tenant's devices that take effect together.
#[derive(Default)]
pub struct SettingsEdit {
    /// The settings to store.
    pub puts: Vec<(SettingsTarget, DeviceSettings)>,
    /// The addresses whose settings are deleted. Their devices keep their current names.
    pub deletions: Vec<String>,
}

/// A [`SettingsEdit`] that has passed the gate.
pub struct PreparedSettings<'a> {
    app: &'a App,
    caller: &'a Caller,
    /// By address. `None` deletes the settings.
    changes: Vec<(String, Option<DeviceSettings>)>,
}

impl SettingsEdit {
    /// Stores the settings of one device.
    pub fn storing(target: SettingsTarget, settings: DeviceSettings) -> Self {
        Self { puts: vec![(target, settings)], deletions: Vec::new() }
    }

    /// Deletes the settings under these addresses.
    pub fn deleting(deletions: Vec<String>) -> Self {
        Self { puts: Vec::new(), deletions }
    }

    /// Checks the caller's rights and the limits.
    pub async fn prepare<'a>(self, app: &'a App, caller: &'a Caller) -> Result<PreparedSettings<'a>, ApiError> {
        let user = &caller.principal;
        let mut usage = app.device_settings.usage(&user.tenant);
        let mut changes = Vec::new();
        for address in self.deletions {
            check_removal(app, user, &address).await?;
            changes.push((address, None));
        }
        for (target, settings) in self.puts {
            target.check_rights(app, user, &settings).await?;
            let counted = target.count(app, &user.tenant, &settings, &mut usage);
            counted.map_err(|reason| ApiError::unprocessable(format!("These settings {reason}.")))?;
            changes.push((target.address, Some(settings)));
            changes.extend(target.replaced.into_iter().map(|other| (other, None)));
        }
        Ok(PreparedSettings { app, caller, changes })
    }

    /// Makes the changes in a commit of their own. The future must run to completion.
    pub fn commit<'a>(self, app: &'a App, caller: &'a Caller) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            let mut prepared = self.prepare(app, caller).await?;
            prepared_change::commit(app, &mut prepared).await?;
            prepared.rename_devices().await
        })
    }
}

impl PreparedSettings<'_> {
    /// Gives the devices the names of their committed settings.
    pub fn rename_devices(&self) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            let app = self.app;
            let tenant = &self.caller.principal.tenant;
            let has_name = |settings: &DeviceSettings| settings.name.is_some();
            for (address, _) in self.changes.iter().filter(|(_, settings)| settings.as_ref().is_some_and(has_name)) {
                // An input may be creating the device without these settings. It holds this lock until it has finished.
                drop(app.external_id_locks.lock((tenant.clone(), ExternalId::new(SERIAL_TYPE, address)?)).await);
                for device in candidates(app, tenant, address).await? {
                    apply_name_setting(app, self.caller, device).await?;
                }
            }
            Ok(())
        })
    }
}

impl PreparedChange for PreparedSettings<'_> {
    fn audit_and_build_rows(&self) -> Change {
        let tenant = &self.caller.principal.tenant;
        let mut rows = Change::default();
        for (address, settings) in &self.changes {
            audit_change(self.app, tenant, address, settings.as_ref());
            rows.join_rows(match settings {
                Some(settings) => Change::writing_rows(vec![insert_statement(tenant, address, settings)]),
                None => Change::deleting_rows(vec![delete_statement(tenant, address)]),
            });
        }
        rows
    }

    fn finish(&mut self, is_committed: bool) {
        if !is_committed {
            return;
        }
        let tenant = &self.caller.principal.tenant;
        for (address, settings) in &self.changes {
            match settings {
                Some(settings) => self.app.device_settings.insert(tenant, address, settings.clone()),
                None => self.app.device_settings.remove(tenant, address),
            }
        }
    }
}

/// The range of a value, and its `fromInflux`.
fn origin_of<'a>(settings: &'a DeviceSettings, name: &str) -> ([Option<f64>; 2], Option<&'a str>) {
    settings.values.get(name).map(|value| ([value.min, value.max], value.from_influx.as_deref())).unwrap_or_default()
}

/// Whether readings, or the range that they are checked against, come to mean other quantities.
fn changes_units(before: &ValueSettings, after: &ValueSettings) -> bool {
    let [assumed_before, assumed_after] = [before, after].map(|settings| settings.unit_of(""));
    // A rule compares a number without a unit as it is, and converts it once it has one.
    assumed_before.is_empty() != assumed_after.is_empty()
        || before.ignored_unit != after.ignored_unit
        || Conversion::between(assumed_before, assumed_after) != Conversion::Identity
        || (after.has_range() && before.unit != after.unit)
}

/// Checks that the user may delete the settings under this address.
pub async fn check_removal(app: &App, user: &Principal, address: &str) -> Result<(), ApiError> {
    let device = candidates(app, &user.tenant, address).await?.first().copied();
    let target = SettingsTarget { address: address.to_owned(), device, replaced: Vec::new() };
    target.check_rights(app, user, &DeviceSettings::default()).await
}

fn insert_statement(tenant: &Tenant, address: &str, settings: &DeviceSettings) -> Statement {
    let sql = "INSERT OR REPLACE INTO device_settings(tenant, address, body) VALUES (?, ?, ?)";
    Statement { sql, values: [tenant.to_string(), address.to_owned(), settings.to_json()].map(Value::Text).into() }
}

fn delete_statement(tenant: &Tenant, address: &str) -> Statement {
    let sql = "DELETE FROM device_settings WHERE tenant = ? AND address = ?";
    Statement { sql, values: [tenant.to_string(), address.to_owned()].map(Value::Text).into() }
}

fn audit_change(app: &App, tenant: &Tenant, address: &str, after: Option<&DeviceSettings>) {
    let view = |settings: &DeviceSettings| View::public(json!(settings));
    let before = app.device_settings.get(tenant, address);
    audit::change("deviceSettings", address, || (before.as_deref().map(view), after.map(view)));
}
