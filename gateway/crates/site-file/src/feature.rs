//! The site file as a feature of the gateway.

use std::future::ready;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_base::problems::{Component, Condition};
use tidegate_feature::routes::{RouteGroup, Routes};
use tidegate_feature::status::{StatusSection, Viewer};
use tidegate_feature::{Feature, Gateway, Startup};

use super::handlers;
use super::state::SiteFiles;
use super::unfinished::retry_unfinished;

/// Applies and exports site files.
pub struct SiteFileFeature;

impl Feature for SiteFileFeature {
    fn routes(&self) -> Routes {
        vec![RouteGroup::new(handlers::routes())].into()
    }

    fn start<'a>(&self, startup: &'a mut Startup<'_>) -> BoxFuture<'a, anyhow::Result<()>> {
        startup.states.insert(Arc::new(SiteFiles::default()));
        Box::pin(ready(Ok(())))
    }

    fn spawn_jobs(&self, app: &Arc<Gateway>) {
        app.spawn("unfinished site files", retry_unfinished(app.clone()));
    }

    fn problems(&self, app: &Gateway, viewer: Viewer<'_>) -> Vec<StatusSection> {
        let files = app.state::<SiteFiles>();
        let unfinished = files.unfinished.describe(viewer.tenant_filter);
        let mut problems: Vec<_> = unfinished.into_iter().map(|details| (Condition::Unapplied, details)).collect();
        if viewer.sees_shared {
            problems.extend(files.startup_error.lock().clone().map(|error| (Condition::Unapplied, error)));
            problems.extend(files.leftovers.describe(app).map(|items| (Condition::Leftover, items)));
        }
        vec![StatusSection::new(Component::Gateway, (String::new(), problems))]
    }

    fn remove_tenant(&self, app: &Gateway, tenant: &Tenant) {
        app.state::<SiteFiles>().unfinished.forget(tenant);
    }
}
