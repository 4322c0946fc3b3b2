//! Stores and deletes settings. Callers make one change of a tenant's settings at a time.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_engine::audit::{self, View};
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;
use tidegate_store::{Statement, Value};

use super::index::SettingsUsage;
use super::spec::DeviceSettings;
use crate::App;
use crate::devices::address::{ambiguous_address, candidates, no_such_device, value_address};
use crate::devices::external_id::ExternalId;
use crate::devices::external_id_index::SERIAL_TYPE;
use crate::devices::rule_use::DeviceAddresses;
use crate::devices::update::apply_name_setting;
use crate::error::ApiError;
use crate::fields::parse_id_address;
use crate::gate::{self, Power};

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

    /// Checks that the user may give the device these settings. Ranges and `fromInflux` decide which readings rules get.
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
                if source != old_source || range != old_range {
                    let action = format!("changing the readings of '{value}'");
                    gate::check_use(app, user, &addresses.powers_over_value(app, tenant, &action, name))?;
                }
            }
        }
        Ok(())
    }

    /// Commits the settings, and then gives the device their name.
    pub fn store<'a>(
        self,
        app: &'a App,
        caller: &'a Caller,
        settings: DeviceSettings,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            let tenant = &caller.principal.tenant;
            self.check_rights(app, &caller.principal, &settings).await?;
            let counted = self.count(app, tenant, &settings, &mut app.device_settings.usage(tenant));
            counted.map_err(|reason| ApiError::unprocessable(format!("These settings {reason}.")))?;
            let mut statements: Vec<_> = self.replaced.iter().map(|other| delete_statement(tenant, other)).collect();
            statements.push(insert_statement(tenant, &self.address, &settings));
            for other in &self.replaced {
                audit_change(app, tenant, other, None);
            }
            audit_change(app, tenant, &self.address, Some(&settings));
            app.writer.commit_rows(statements).await?;
            app.device_settings.insert(tenant, &self.address, settings);
            for other in &self.replaced {
                app.device_settings.remove(tenant, other);
            }
            // An input may be creating the device without these settings. It holds this lock until it has finished.
            drop(app.external_id_locks.lock((tenant.clone(), ExternalId::new(SERIAL_TYPE, &self.address)?)).await);
            for device in candidates(app, tenant, &self.address).await? {
                apply_name_setting(app, caller, device).await?;
            }
            Ok(())
        })
    }
}

/// The range of a value, and its `fromInflux`.
fn origin_of<'a>(settings: &'a DeviceSettings, name: &str) -> ([Option<f64>; 2], Option<&'a str>) {
    settings.values.get(name).map(|value| ([value.min, value.max], value.from_influx.as_deref())).unwrap_or_default()
}

/// Checks that the user may delete the settings under this address.
pub async fn check_removal(app: &App, user: &Principal, address: &str) -> Result<(), ApiError> {
    let device = candidates(app, &user.tenant, address).await?.first().copied();
    let target = SettingsTarget { address: address.to_owned(), device, replaced: Vec::new() };
    target.check_rights(app, user, &DeviceSettings::default()).await
}

/// Deletes the settings under this address. The device keeps its current name.
pub async fn remove(app: &App, user: &Principal, address: String) -> Result<(), ApiError> {
    let tenant = &user.tenant;
    check_removal(app, user, &address).await?;
    audit_change(app, tenant, &address, None);
    app.writer.delete_rows(vec![delete_statement(tenant, &address)]).await?;
    app.device_settings.remove(tenant, &address);
    Ok(())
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
