//! The NGSI-LD API: entities, and subscriptions to them.

pub(crate) mod context;
pub(crate) mod entities;
pub(crate) mod entity;
pub mod error;
mod identity;
mod middleware;
mod mirror;
pub(crate) mod names;
pub(crate) mod query;
pub(crate) mod request;
pub mod routes;
pub(crate) mod subscriptions;
pub mod tenants;
pub(crate) mod unsupported;
mod visibility;

use std::ops::Deref;
use std::sync::Arc;

use axum::extract::State;
use tokio::sync::Notify;

use self::context::library::Library;
use self::entities::Entities;
use self::error::Error;
use self::subscriptions::index::Index;
use self::tenants::{OfTenants, Tenants};
use crate::base::supervisor::supervised;
use crate::http::shared_state::{HandlerState, SharedState};

/// The shared state of the NGSI-LD handlers.
pub struct App {
    /// The state that all protocol families share.
    pub core: Arc<SharedState>,
    pub(crate) contexts: Library,
    pub(crate) tenants: Tenants,
    pub(crate) entities: Arc<Entities>,
    pub(crate) subscriptions: Arc<Index>,
    /// Notified when a periodic or throttled notification may have become due earlier.
    pub(crate) timing: Notify,
}

impl App {
    /// Loads the stored state, and resumes subscriptions and the mirror. [`NgsiApp::start`] starts the timers.
    ///
    /// # Errors
    /// If the stored state or the preloaded contexts cannot be read.
    pub async fn load(core: Arc<SharedState>, of_tenants: &OfTenants) -> anyhow::Result<Arc<Self>> {
        let config = &core.config.ngsi;
        let fetcher = config.fetch_contexts.then(|| core.pushes.clone());
        let (store, writer, clock) = (&core.store, core.writer.clone(), core.clock.clone());
        let app = Self {
            contexts: Library::load(store, writer.clone(), clock, fetcher, config.contexts.as_deref()).await?,
            tenants: Tenants::load(store, writer, config.tenants).await?,
            entities: of_tenants.entities.clone(),
            subscriptions: of_tenants.subscriptions.clone(),
            timing: Notify::new(),
            core,
        };
        let app = Arc::new(app);
        subscriptions::requests::resume(&app).await?;
        mirror::begin(&app).await?;
        Ok(app)
    }

    /// Persists state that is only in memory. Call it at shutdown, after the last request.
    pub async fn settle(&self) {
        subscriptions::timing::settle(self).await;
    }

    /// Starts the task that sends periodic and throttled notifications.
    pub fn start(self: &Arc<Self>) {
        self.consumers.spawn(supervised("NGSI-LD timers", subscriptions::timing::run(self.clone())));
    }
}

pub(crate) type AppState = State<Arc<App>>;

impl Deref for App {
    type Target = SharedState;

    fn deref(&self) -> &SharedState {
        &self.core
    }
}

impl HandlerState for Arc<App> {
    type Error = Error;

    fn shared(&self) -> &SharedState {
        &self.core
    }

    fn add_middleware(router: axum::Router) -> axum::Router {
        router.route_layer(axum::middleware::from_fn(middleware::complete_response))
    }
}
