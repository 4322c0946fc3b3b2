//! Commits device data that is waiting for the next deferred commit, for work that must not overtake it. For example, a
//! reading that arrived before the deletion of its device would create the device again. The same components learn of
//! the deletion afterwards.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tidegate_base::message::Tenant;
use tokio::time::timeout;

use super::external_id::ExternalId;

/// A stuck plugin must not prevent a deletion.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// A component that keeps device data in memory while nobody waits for it.
pub trait DeferredDataSource: Send + Sync {
    /// Commits that data now. The future may be dropped.
    fn commit_deferred(&self) -> BoxFuture<'_, ()>;

    /// Starts deleting what the component keeps for the deleted devices that had these ids.
    fn forget_devices(&self, ids: &[ExternalId]);
}

/// The [`DeferredDataSource`]s of all tenants.
#[derive(Default)]
pub struct DeferredData(Mutex<Vec<(Tenant, Weak<dyn DeferredDataSource>)>>);

impl DeferredData {
    /// Adds a source until it is dropped.
    pub fn register(&self, tenant: &Tenant, source: &Arc<impl DeferredDataSource + 'static>) {
        let source = Arc::downgrade(source);
        let mut sources = self.0.lock();
        sources.retain(|(_, source)| source.strong_count() > 0);
        sources.push((tenant.clone(), source));
    }

    /// The caller must hold no object lock, because the commits may need it.
    pub async fn commit(&self, tenant: &Tenant) {
        let sources = self.sources_of(tenant);
        let commits: Vec<_> = sources.iter().map(|source| source.commit_deferred()).collect();
        let _ = timeout(COMMIT_TIMEOUT, join_all(commits)).await;
    }

    /// See [`DeferredDataSource::forget_devices`].
    pub(super) fn forget_devices(&self, tenant: &Tenant, ids: &[ExternalId]) {
        for source in self.sources_of(tenant) {
            source.forget_devices(ids);
        }
    }

    fn sources_of(&self, tenant: &Tenant) -> Vec<Arc<dyn DeferredDataSource>> {
        self.0.lock().iter().filter(|(owner, _)| owner == tenant).filter_map(|(_, source)| source.upgrade()).collect()
    }
}
