//! Sites and their central gateway as a feature.

use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_base::problems::Component;
use tidegate_feature::routes::{RouteGroup, Routes};
use tidegate_feature::sites::SiteRegistry;
use tidegate_feature::status::{StatusSection, Viewer};
use tidegate_feature::{Declarations, Feature, Gateway, Startup};
use tidegate_site_file::SetupSource;

use crate::link::{Centre, SiteLinks};
use crate::metrics::METRICS;
use crate::revisions::SiteRevisions;
use crate::rollouts::Rollouts;
use crate::sites::Sites;
use crate::status::check_sites;
use crate::{api, disk_shares, revisions, site_report};

/// Lets the gateway be a site, a central gateway, or both.
pub struct FleetFeature;

impl Feature for FleetFeature {
    fn declarations(&self) -> Declarations {
        Declarations { metrics: vec![METRICS], ..Declarations::default() }
    }

    fn routes(&self) -> Routes {
        let routes = [api::link::routes(), api::sites::routes(), api::rollouts::routes()];
        vec![RouteGroup::new(routes.into_iter().flatten())].into()
    }

    fn start<'a>(&self, startup: &'a mut Startup<'_>) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            let sites = Sites::load(&startup.app, &startup.inputs.base_url).await?;
            let rollouts = Rollouts::load(&sites).await?;
            let centre = Centre::new(sites.clone(), rollouts.clone(), startup.closing.clone());
            let revisions = Arc::new(SiteRevisions::new(startup.variables_file.map(Path::to_owned)));
            startup.inputs.sites = Some(centre.clone());
            let states = &mut startup.states;
            states.insert::<dyn SiteRegistry>(sites.clone());
            states.insert::<dyn SetupSource>(revisions.clone());
            states.insert(sites);
            states.insert(rollouts);
            states.insert(centre);
            states.insert(revisions);
            Ok(())
        })
    }

    fn connect(&self, app: &Arc<Gateway>) {
        let links = SiteLinks::new(app.state(), &app.inputs, &app.commands);
        app.outputs.set_link_factory(links.clone());
        app.state::<SiteRevisions>().links.get_or_init(|| links);
    }

    fn spawn_jobs(&self, app: &Arc<Gateway>) {
        let sites = app.state::<Sites>();
        app.spawn_awaited("sites", sites.clone().monitor());
        app.spawn("disk shares of sites", disk_shares::run(sites.clone()));
        app.spawn("updates for sites", app.state::<Centre>().clone().announce_updates());
        site_report::start(app);
        // The run that ends the degraded mode reads the revisions.
        if !app.writer.is_degraded() {
            app.spawn("revisions", revisions::run(app.clone()));
        }
    }

    fn problems(&self, app: &Gateway, viewer: Viewer<'_>) -> Vec<StatusSection> {
        Vec::from_iter(viewer.sees_shared.then(|| StatusSection::new(Component::Sites, check_sites(app))))
    }

    fn observe_metrics(&self, app: &Gateway) {
        app.state::<Sites>().observe_metrics();
    }
}
