//! NGSI-LD as a feature of the gateway.

use std::sync::Arc;

use anyhow::anyhow;
use futures_util::future::BoxFuture;
use tidegate_base::config::{Config, ListenAddr};
use tidegate_base::message::Tenant;
use tidegate_engine::writer::BackgroundJobError;
use tidegate_feature::routes::{RouteGroup, Routes};
use tidegate_feature::{Declarations, Feature, Gateway, Startup};
use tidegate_server::access::accounts::RemovedTenant;

use crate::routes::stateful_routes;
use crate::settings::{NgsiAuth, NgsiConfig, SETTINGS};
use crate::subscriptions::site_file_section::SubscriptionSection;
use crate::subscriptions::throttling_and_intervals;
use crate::{NgsiApp, tenants, unknown_paths};

/// Serves entities, and the subscriptions to them.
pub struct NgsiFeature;

impl Feature for NgsiFeature {
    fn declarations(&self) -> Declarations {
        Declarations { settings: SETTINGS, sections: &[&SubscriptionSection], ..Declarations::default() }
    }

    fn check_settings(&self, config: &Config) -> Vec<anyhow::Error> {
        let settings = config.section::<NgsiConfig>();
        let mut errors = Vec::new();
        let mut addresses = [config.http.addr, config.http.https_addr].into_iter().filter_map(ListenAddr::socket_addr);
        let is_local = addresses.all(|addr| addr.ip().to_canonical().is_loopback());
        if settings.auth == NgsiAuth::None && !is_local && !settings.allow_open {
            errors.push(anyhow!(
                "with ngsi.auth = \"none\", anyone on the network could read and change entities: listen on loopback, use \
                 \"basic\", or set ngsi.allow_open = true"
            ));
        }
        if let Some(path) = settings.contexts.as_ref().filter(|path| !path.is_dir()) {
            errors.push(anyhow!("ngsi.contexts: {} is not a directory", path.display()));
        }
        errors
    }

    fn routes(&self) -> Routes {
        Routes {
            http: vec![RouteGroup::with_state(stateful_routes().collect(), |app| app.state::<NgsiApp>().clone())],
            unknown_path: Some(|uri, headers| unknown_paths::response(uri.path(), headers)),
            ..Routes::default()
        }
    }

    fn start<'a>(&self, startup: &'a mut Startup<'_>) -> BoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            let app = NgsiApp::load(startup.app.shared.clone(), startup.app.json_trees.clone()).await?;
            startup.states.insert(app);
            Ok(())
        })
    }

    fn spawn_jobs(&self, app: &Arc<Gateway>) {
        app.spawn_awaited("NGSI-LD timers", throttling_and_intervals::run(app.state::<NgsiApp>().clone()));
    }

    fn remove_tenant(&self, app: &Gateway, tenant: &Tenant) {
        app.state::<NgsiApp>().subscriptions.remove_all(tenant);
    }

    fn clean_up_tenant<'a>(
        &self,
        app: &'a Gateway,
        tenant: &'a RemovedTenant,
    ) -> BoxFuture<'a, Result<(), BackgroundJobError>> {
        Box::pin(tenants::clean_up(app.state::<NgsiApp>(), tenant))
    }

    fn flush<'a>(&self, app: &'a Gateway) -> BoxFuture<'a, ()> {
        Box::pin(throttling_and_intervals::flush(app.state::<NgsiApp>()))
    }
}
