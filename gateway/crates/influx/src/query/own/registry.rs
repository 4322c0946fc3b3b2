//! The index of each tenant that has queried its own values.

use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::message::Tenant;

use super::indexer::OwnIndexer;

/// `None` until it has been loaded. Only the threads of queries take this lock.
type SharedIndexer = Arc<Mutex<Option<OwnIndexer>>>;

#[derive(Default)]
pub(crate) struct OwnIndexes(Mutex<FastHashMap<Tenant, SharedIndexer>>);

impl OwnIndexes {
    pub(super) fn get(&self, tenant: &Tenant) -> SharedIndexer {
        self.0.lock().entry(tenant.clone()).or_default().clone()
    }

    pub(crate) fn forget(&self, tenant: &Tenant) {
        self.0.lock().remove(tenant);
    }
}
