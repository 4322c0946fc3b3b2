//! Cumulocity's APIs as a feature of the gateway.

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tidegate_feature::routes::{RouteGroup, Routes};
use tidegate_feature::{Feature, Startup};
use tidegate_server::http::routes::HttpRoute;

use crate::mqtt::{CumulocitySessionFactory, remove_temporary_consumers};
use crate::notifications::extended_subscriptions;
use crate::routes::{fast_routes, stateful_routes, stateless_routes};
use crate::uplink::CumulocityUplinks;
use crate::{device_registration, messaging_management};

/// Serves the REST and MQTT APIs, and provides the uplink. Its MQTT sessions take every login that no earlier feature has
/// recognised, including those of the broker's ordinary clients.
pub struct CumulocityFeature;

impl Feature for CumulocityFeature {
    fn routes(&self) -> Routes {
        let of_devices = stateless_routes().map(HttpRoute::stateless).chain(stateful_routes());
        let of_setup =
            [device_registration::routes(), messaging_management::routes(), extended_subscriptions::routes()];
        Routes {
            http: vec![
                RouteGroup::with_state(of_devices.collect(), |app| app.core.clone()),
                RouteGroup::new(of_setup.into_iter().flatten()),
            ],
            fast: Some(|app| fast_routes(&app.core).into()),
            mqtt: Some(|app, router| {
                let base_url = app.base_url().to_owned();
                Box::new(CumulocitySessionFactory::new(app.core.clone(), app.clone(), router.clone(), base_url))
            }),
            ..Routes::default()
        }
    }

    fn start<'a>(&self, startup: &'a mut Startup<'_>) -> BoxFuture<'a, anyhow::Result<()>> {
        let app = &startup.app;
        app.outputs.set_uplink_factory(Arc::new(CumulocityUplinks::new(app, &startup.inputs.base_url)));
        Box::pin(remove_temporary_consumers(app).map(Ok))
    }
}
