//! The index of each tenant that has queried its own values.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;

use super::indexer::OwnIndexer;

#[derive(Default)]
pub(super) struct SharedIndex {
    /// `None` until it has been loaded. Only the threads of queries take this lock.
    pub(super) indexer: Mutex<Option<OwnIndexer>>,
    /// A copy of the names in the index, so that the status does not wait for a query.
    pub(super) omitted_sites: Mutex<BTreeSet<String>>,
}

#[derive(Default)]
pub(crate) struct OwnIndexes(Mutex<FastHashMap<Tenant, Arc<SharedIndex>>>);

impl OwnIndexes {
    pub(super) fn get(&self, tenant: &Tenant) -> Arc<SharedIndex> {
        self.0.lock().entry(tenant.clone()).or_default().clone()
    }

    pub(crate) fn omitted_sites(&self, tenant: &Tenant) -> Vec<String> {
        let Some(shared) = self.0.lock().get(tenant).cloned() else { return Vec::new() };
        shared.omitted_sites.lock().iter().cloned().collect()
    }

    pub(crate) fn forget(&self, tenant: &Tenant) {
        self.0.lock().remove(tenant);
    }
}
