//! The limits on the memory of all catalogs. Inputs that grow at the same time can exceed them by one batch each.

use std::collections::HashMap;

use parking_lot::Mutex;
use tidegate_base::message::Tenant;

/// Enough for 30,000 entities of Zigbee2MQTT.
pub(super) const MAX_TENANT_BYTES: usize = 64 << 20;
pub(super) const MAX_TOTAL_BYTES: usize = 80 << 20;

/// The memory of each catalog, by the id of its input.
#[derive(Default)]
pub(crate) struct CatalogBudget(Mutex<HashMap<u64, (Tenant, usize)>>);

impl CatalogBudget {
    /// What the other catalogs leave to this one.
    pub(super) fn max_bytes(&self, input: u64, tenant: &Tenant) -> usize {
        let catalogs = self.0.lock();
        let others = || catalogs.iter().filter(|(id, _)| **id != input).map(|(_, usage)| usage);
        let total: usize = others().map(|(_, bytes)| bytes).sum();
        let of_tenant: usize = others().filter(|(owner, _)| owner == tenant).map(|(_, bytes)| bytes).sum();
        MAX_TOTAL_BYTES.saturating_sub(total).min(MAX_TENANT_BYTES.saturating_sub(of_tenant))
    }

    pub(super) fn set(&self, input: u64, tenant: &Tenant, bytes: usize) {
        self.0.lock().insert(input, (tenant.clone(), bytes));
    }

    pub(super) fn release(&self, input: u64) {
        self.0.lock().remove(&input);
    }
}
