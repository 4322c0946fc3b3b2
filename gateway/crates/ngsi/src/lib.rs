//! The NGSI-LD API: entities, and subscriptions to them.

mod context;
mod entities;
mod entity_model;
mod error;
mod feature;
mod middleware;
mod mirror;
mod names;
mod query;
mod request;
mod routes;
mod settings;
mod source_identity;
mod subscriptions;
pub mod tenants;
mod unknown_paths;
mod visibility;

use std::ops::Deref;
use std::sync::Arc;

use axum::extract::State;
use tidegate_base::json::TreeBudget;
use tidegate_server::http::shared_state::{HandlerState, SharedState};
use tokio::sync::Notify;

use self::context::registry::ContextRegistry;
use self::entities::EntityStore;
use self::error::Error;
pub use self::feature::NgsiFeature;
use self::settings::NgsiConfig;
use self::subscriptions::index::NgsiSubscriptionIndex;
use self::tenants::HeaderTenants;

/// The shared state of the NGSI-LD handlers.
pub(crate) struct NgsiApp {
    /// The state that all protocol families share.
    pub(crate) shared: Arc<SharedState>,
    pub(crate) contexts: ContextRegistry,
    pub(crate) tenants: HeaderTenants,
    pub(crate) entities: Arc<EntityStore>,
    /// The active subscriptions of all tenants, in memory.
    pub(crate) subscriptions: Arc<NgsiSubscriptionIndex>,
    /// Wakes the timer task when its next deadline may have moved earlier.
    pub(crate) timer_wakeup: Notify,
    /// Limits the document trees that requests build.
    pub(crate) json_trees: TreeBudget,
}

impl NgsiApp {
    /// Loads the stored state, and resumes subscriptions and the mirror.
    async fn load(shared: Arc<SharedState>, json_trees: TreeBudget) -> anyhow::Result<Arc<Self>> {
        let config = shared.config.section::<NgsiConfig>();
        let fetcher = config.fetch_contexts.then(|| shared.outputs.clone());
        let store = &shared.store;
        let writer = shared.writer.clone();
        let clock = shared.clock.clone();
        let app = Arc::new(Self {
            contexts: ContextRegistry::load(store, writer.clone(), clock, fetcher, config.contexts.as_deref()).await?,
            tenants: HeaderTenants::load(store, writer, config.tenants).await?,
            entities: Arc::new(EntityStore::new(store.clone())),
            subscriptions: Arc::default(),
            timer_wakeup: Notify::new(),
            json_trees,
            shared,
        });
        subscriptions::startup::resume(&app).await?;
        mirror::start(&app).await?;
        Ok(app)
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
