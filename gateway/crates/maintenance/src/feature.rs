//! The maintenance of the store as a feature of the gateway.

use std::future::ready;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_core::history::sealing::compaction::Compactions;
use tidegate_core::history::sealing::job::SealingJob;
use tidegate_feature::{Feature, Gateway, Startup};

use crate::backups::run_daily;
use crate::full_store_eviction::Eviction;
use crate::retention::expiry::RetentionTask;
use crate::store_growth::record_growth;
use crate::tenant_cleanup::TenantCleanup;

/// Runs the jobs of this crate. Its states [`Backups`](crate::backups::Backups) and
/// [`RestoreCheck`](crate::restore_check::RestoreCheck) are created earlier, when the store opens.
pub struct MaintenanceFeature;

impl Feature for MaintenanceFeature {
    fn start<'a>(&self, startup: &'a mut Startup<'_>) -> BoxFuture<'a, anyhow::Result<()>> {
        startup.states.insert(Arc::new(Compactions::default()));
        Box::pin(ready(Ok(())))
    }

    /// Inputs already run, and a full store must free space for the site file.
    fn connect(&self, app: &Arc<Gateway>) {
        app.spawn("eviction", Eviction::new(app.clone()).run(app.stopping.clone()));
    }

    fn spawn_jobs(&self, app: &Arc<Gateway>) {
        let sealing = SealingJob::new(app.history.clone(), app.store.clone(), &app.config.store, app.clock.clone());
        let sealing = sealing.run(Compactions::clone(app.state::<Compactions>()));
        app.spawn("sealing", app.stopping.clone().run_until_cancelled_owned(sealing));
        app.spawn("retention", RetentionTask::new(app).run(app.core.clone()));
        app.spawn("tenant removal", TenantCleanup::new(app).run(app.stopping.clone()));
        app.spawn("file cleanup", app.binaries.clone().run_cleanup(app.stopping.clone()));
        app.spawn("store growth", record_growth(app.core.clone()));
        app.spawn("backups", run_daily(app.clone()));
    }
}
