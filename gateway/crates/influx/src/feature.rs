//! InfluxDB's API as a feature of the gateway.

use std::future::ready;
use std::sync::Arc;

use axum::response::{IntoResponse as _, Response};
use futures_util::future::BoxFuture;
use hyper::{HeaderMap, Uri};
use tidegate_base::message::Tenant;
use tidegate_base::problems::{Component, Condition};
use tidegate_base::telemetry::escape_controls;
use tidegate_base::text::pluralize;
use tidegate_core::error::ApiError;
use tidegate_feature::routes::{OwnListeners, RouteGroup, Routes};
use tidegate_feature::status::{StatusProblem, StatusSection, Viewer, abbreviate_list, sees_values};
use tidegate_feature::{Declarations, Feature, Gateway, Startup};
use tidegate_server::access::Principal;

use crate::InfluxApp;
use crate::import::handlers;
use crate::routes::{PREFIX, own_router, routes, unknown_path};
use crate::settings::{InfluxConfig, SETTINGS};

/// Serves InfluxDB's API, and the import of its points.
pub struct InfluxFeature;

impl Feature for InfluxFeature {
    fn declarations(&self) -> Declarations {
        Declarations { settings: SETTINGS, ..Declarations::default() }
    }

    fn routes(&self) -> Routes {
        Routes {
            http: vec![
                RouteGroup::with_state(routes(PREFIX), |app| app.state::<InfluxApp>().clone()),
                RouteGroup::new([handlers::route()]),
            ],
            unknown_path: Some(respond_to_unknown_path),
            own_listeners: Some(OwnListeners {
                name: "influx",
                addresses: |config| {
                    let settings = config.section::<InfluxConfig>();
                    [settings.addr, settings.https_addr]
                },
                router: |app| own_router(app.state::<InfluxApp>().clone()),
            }),
            ..Routes::default()
        }
    }

    fn start<'a>(&self, startup: &'a mut Startup<'_>) -> BoxFuture<'a, anyhow::Result<()>> {
        startup.states.insert(Arc::new(InfluxApp::new(startup.app.clone())));
        Box::pin(ready(Ok(())))
    }

    fn problems(&self, app: &Gateway, Viewer { principal, .. }: Viewer<'_>) -> Vec<StatusSection> {
        let sites = app.state::<InfluxApp>().omitted_sites(&principal.tenant);
        vec![StatusSection::new(Component::Values, check_omitted_sites(&sites, principal))]
    }

    fn remove_tenant(&self, app: &Gateway, tenant: &Tenant) {
        app.state::<InfluxApp>().remove_tenant(tenant);
    }
}

fn respond_to_unknown_path(uri: &Uri, _headers: &HeaderMap) -> Option<Response> {
    if let Some(path) = uri.path().strip_prefix(PREFIX).filter(|path| path.starts_with('/')) {
        return Some(unknown_path(path));
    }
    let lacks_prefix = matches!(uri.path(), "/write" | "/api/v2/write" | "/query" | "/ping");
    let message = "There is nothing at this path. The InfluxDB API is below /influx.";
    lacks_prefix.then(|| ApiError::not_found("general", message).into_response())
}

/// Reports the sites that InfluxQL leaves out.
fn check_omitted_sites(sites: &[String], viewer: &Principal) -> (String, Vec<StatusProblem>) {
    if sites.is_empty() {
        return Default::default();
    }
    let mut text = format!("InfluxQL leaves out {} with too many names of values", pluralize(sites.len(), "site"));
    if sees_values(viewer) {
        text += &format!(": {}", escape_controls(&abbreviate_list(sites)));
    }
    text += "; delete unused devices, or raise influx.series_per_tenant";
    let sentence = "InfluxQL leaves out the values of a site".to_owned();
    (String::new(), vec![StatusProblem::saying(sentence, Condition::Full, text)])
}
