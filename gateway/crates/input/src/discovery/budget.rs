//! The limits on the memory of all catalogs. Inputs that grow at the same time can exceed them by one batch each.

use std::collections::HashMap;

use parking_lot::Mutex;
use tidegate_base::message::Tenant;

/// Refused entries are only a report, so they get this fraction of the limit. It comes on top, because a full catalog
/// must still be able to list what it refuses.
const REFUSED_FRACTION: usize = 16;

/// The memory that a catalog uses, or may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CatalogBytes {
    /// For active and waiting entries.
    pub(super) stored: usize,
    pub(super) refused: usize,
}

/// The memory of each catalog.
pub(crate) struct CatalogBudget {
    max_tenant_bytes: usize,
    /// By the id of the input.
    catalogs: Mutex<HashMap<u64, (Tenant, CatalogBytes)>>,
}

impl CatalogBudget {
    pub(crate) fn new(max_tenant_bytes: usize) -> Self {
        Self { max_tenant_bytes, catalogs: Mutex::default() }
    }

    /// What the other catalogs leave to this one.
    pub(super) fn max_bytes(&self, input: u64, tenant: &Tenant) -> CatalogBytes {
        let catalogs = self.catalogs.lock();
        let others = || catalogs.iter().filter(|(id, _)| **id != input).map(|(_, usage)| usage);
        let remaining = |tenant_limit: usize, part: fn(&CatalogBytes) -> usize| {
            let total_limit = tenant_limit + tenant_limit / 4;
            let total: usize = others().map(|(_, bytes)| part(bytes)).sum();
            let of_tenant: usize = others().filter(|(owner, _)| owner == tenant).map(|(_, bytes)| part(bytes)).sum();
            total_limit.saturating_sub(total).min(tenant_limit.saturating_sub(of_tenant))
        };
        CatalogBytes {
            stored: remaining(self.max_tenant_bytes, |bytes| bytes.stored),
            refused: remaining(self.max_tenant_bytes / REFUSED_FRACTION, |bytes| bytes.refused),
        }
    }

    pub(super) fn set(&self, input: u64, tenant: &Tenant, bytes: CatalogBytes) {
        self.catalogs.lock().insert(input, (tenant.clone(), bytes));
    }

    pub(super) fn release(&self, input: u64) {
        self.catalogs.lock().remove(&input);
    }
}
