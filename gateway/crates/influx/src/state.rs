//! The state of the handlers.

use std::sync::Arc;

use axum::response::Response;
use axum::{Router, middleware};
use hyper::header::HeaderValue;
use hyper::http::request::Parts;
use tidegate_base::message::Tenant;
use tidegate_core::App;
use tidegate_server::access::Principal;
use tidegate_server::http::problem::Problem;
use tidegate_server::http::shared_state::{HandlerState, SharedState};

use crate::catalog::Catalogs;
use crate::error::InfluxError;
use crate::login;
use crate::query::shared::QueryState;
use crate::write::{PointStore, WriteAdmission};

/// Clients choose their dialect by the start of the version.
pub(crate) const VERSION: &str = "1.6.7-tidegate";

/// The state of the InfluxDB API.
pub struct InfluxApp {
    pub(crate) core: Arc<App>,
    pub(crate) catalogs: Catalogs,
    pub(crate) points: PointStore,
    /// One request of an import runs at a time, which limits the memory of all.
    pub(crate) import_lock: tokio::sync::Mutex<()>,
    pub(crate) queries: QueryState,
    pub(crate) write_admission: WriteAdmission,
}

impl InfluxApp {
    /// Reads nothing yet, so that a gateway without InfluxDB clients spends no memory on them.
    pub fn new(core: Arc<App>) -> Self {
        Self {
            catalogs: Catalogs::new(core.clone()),
            points: PointStore::new(core.clone()),
            queries: QueryState::new(&core),
            import_lock: tokio::sync::Mutex::default(),
            write_admission: WriteAdmission::new(&core.config),
            core,
        }
    }

    /// The sites that InfluxQL leaves out because of their many names, as of the tenant's last query.
    pub fn omitted_sites(&self, tenant: &Tenant) -> Vec<String> {
        self.queries.own_indexes.omitted_sites(tenant)
    }

    /// Frees the memory of a removed tenant.
    pub fn remove_tenant(&self, tenant: &Tenant) {
        self.catalogs.forget(tenant);
        self.queries.own_indexes.forget(tenant);
    }
}

impl HandlerState for InfluxApp {
    type Error = InfluxError;

    fn shared(&self) -> &SharedState {
        &self.core
    }

    fn add_middleware(router: Router) -> Router {
        router.route_layer(middleware::map_response(async |response| with_version(response)))
    }

    fn translate_credentials(request: &mut Parts) -> Result<(), Problem> {
        login::translate_credentials(request)
    }

    fn refuse(request: &Parts, user: Option<&Principal>, error: InfluxError) -> Response {
        login::refuse(request, user, error)
    }
}

pub(crate) fn with_version(mut response: Response) -> Response {
    response.headers_mut().insert("x-influxdb-version", HeaderValue::from_static(VERSION));
    response.headers_mut().insert("x-influxdb-build", HeaderValue::from_static("OSS"));
    response
}
