//! Keeps an address that is in use from passing to another device.
//!
//! External ids of different types may have the same value, and binding one needs few rights. Without this, a new
//! device could become a rule's sensor or an output's device, or make the address ambiguous.

use tidegate_base::message::Tenant;
use tidegate_store::{Statement, Value};

use super::address::candidates;
use super::address_rights::is_selected;
use crate::App;

/// The addresses that new external ids would take from their devices.
#[derive(Default)]
pub(super) struct ContestedAddresses(Vec<(Box<str>, u64)>);

impl ContestedAddresses {
    /// Call this before an external id with the value `address` is bound.
    pub(super) async fn check(&mut self, app: &App, tenant: &Tenant, address: &str) -> sqlx::Result<()> {
        let is_in_use = app.device_settings.get(tenant, address).is_some()
            || app.observer().is_some_and(|rules| rules.uses_address(tenant, address))
            || is_selected(app, tenant, address);
        if is_in_use
            && !app.inventory.site_prefixes().covers(tenant, address)
            && let [device] = candidates(app, tenant, address).await?[..]
        {
            self.0.push((address.into(), device));
        }
        Ok(())
    }

    pub(super) fn contains(&self, address: &str) -> bool {
        self.0.iter().any(|(contested, _)| **contested == *address)
    }

    /// These belong in the commit that binds the new ids.
    pub(super) fn statements(&self, tenant: &Tenant) -> Vec<Statement> {
        self.0.iter().map(|(address, device)| keep_statement(tenant, address, *device)).collect()
    }

    /// Call this after the commit, and before the new ids enter the index.
    pub(super) fn keep(self, app: &App, tenant: &Tenant) {
        for (address, device) in self.0 {
            app.inventory.keep_address(tenant, &address, device);
        }
    }
}

/// It has no effect if the device has lost that external id before the commit.
pub(super) fn keep_statement(tenant: &Tenant, address: &str, device: u64) -> Statement {
    let sql = "INSERT OR IGNORE INTO kept_address(tenant, address, device)
               SELECT tenant, value, object FROM external_id WHERE object = ? AND tenant = ? AND value = ?";
    let values =
        vec![Value::Int(device.cast_signed()), Value::Text(tenant.to_string()), Value::Text(address.to_owned())];
    Statement { sql, values }
}
