//! The NGSI-LD API: entities, and subscriptions to them.
//!
//! # Exports
//!
//! - [`NgsiApp`]: the state of the handlers.
//! - [`routes`] and [`unknown_paths`]: the HTTP routes, and the errors for other paths below `/ngsi-ld`.
//! - [`subscriptions`]: the active subscriptions and their delivery status.
//! - [`tenants`]: which tenant a request addresses.

mod context;
mod entities;
mod entity_model;
mod error;
mod middleware;
mod mirror;
mod names;
mod query;
mod request;
pub mod routes;
mod source_identity;
pub mod subscriptions;
pub mod tenants;
pub mod unknown_paths;
mod visibility;

use std::ops::Deref;
use std::sync::Arc;

use axum::extract::State;
use futures_util::future::BoxFuture;
use tidegate_base::json::TreeBudget;
use tidegate_base::process::supervisor::supervised;
use tidegate_server::http::shared_state::{HandlerState, SharedState};
use tokio::sync::Notify;

use self::context::registry::ContextRegistry;
use self::entities::EntityStore;
use self::error::Error;
use self::subscriptions::index::NgsiSubscriptionIndex;
use self::tenants::{HeaderTenants, NgsiTenantData};

/// The shared state of the NGSI-LD handlers.
pub struct NgsiApp {
    /// The state that all protocol families share.
    pub(crate) shared: Arc<SharedState>,
    pub(crate) contexts: ContextRegistry,
    pub(crate) tenants: HeaderTenants,
    pub(crate) entities: Arc<EntityStore>,
    /// The active subscriptions of all tenants, in memory.
    pub subscriptions: Arc<NgsiSubscriptionIndex>,
    /// Wakes the timer task when its next deadline may have moved earlier.
    pub(crate) timer_wakeup: Notify,
    /// Limits the document trees that requests build.
    pub(crate) json_trees: TreeBudget,
}

impl NgsiApp {
    /// Loads the stored state, and resumes subscriptions and the mirror. [`NgsiApp::start`] starts the timers.
    ///
    /// # Errors
    /// If the stored state or the preloaded contexts cannot be read.
    pub fn load(
        shared: Arc<SharedState>,
        tenant_data: &NgsiTenantData,
        json_trees: TreeBudget,
    ) -> BoxFuture<'_, anyhow::Result<Arc<Self>>> {
        Box::pin(async move {
            let config = &shared.config.ngsi;
            let fetcher = config.fetch_contexts.then(|| shared.outputs.clone());
            let store = &shared.store;
            let writer = shared.writer.clone();
            let clock = shared.clock.clone();
            let app = Self {
                contexts: ContextRegistry::load(store, writer.clone(), clock, fetcher, config.contexts.as_deref())
                    .await?,
                tenants: HeaderTenants::load(store, writer, config.tenants).await?,
                entities: tenant_data.entities.clone(),
                subscriptions: tenant_data.subscriptions.clone(),
                timer_wakeup: Notify::new(),
                json_trees,
                shared,
            };
            let app = Arc::new(app);
            subscriptions::startup::resume(&app).await?;
            mirror::start(&app).await?;
            Ok(app)
        })
    }

    /// Persists state that is only in memory. Call it at shutdown, after the last request.
    pub async fn flush(&self) {
        subscriptions::throttling_and_intervals::flush(self).await;
    }

    /// Starts the task that sends periodic and throttled notifications.
    pub fn start(self: &Arc<Self>) {
        self.tasks.spawn(supervised("NGSI-LD timers", subscriptions::throttling_and_intervals::run(self.clone())));
    }
}

pub(crate) type NgsiAppExtractor = State<Arc<NgsiApp>>;

impl Deref for NgsiApp {
    type Target = SharedState;

    fn deref(&self) -> &SharedState {
        &self.shared
    }
}

impl HandlerState for NgsiApp {
    type Error = Error;

    fn shared(&self) -> &SharedState {
        &self.shared
    }

    fn add_middleware(router: axum::Router) -> axum::Router {
        router.route_layer(axum::middleware::from_fn(middleware::handle_options_and_echo_tenant))
    }
}
