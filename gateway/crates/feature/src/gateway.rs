//! The running gateway.

use std::ops::Deref;
use std::sync::Arc;

use axum::extract::State;
use tidegate_base::locks::KeyedLocks;
use tidegate_base::message::Tenant;
use tidegate_base::process::supervisor::supervised;
use tidegate_broker::bridge::Bridges;
use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_engine::tables::TableRegistry;
use tidegate_input::Inputs;
use tidegate_input::command::Commands;
use tidegate_rules::runtime::Rules;
use tidegate_server::access::Roles;
use tidegate_server::http::caller::Caller;
use tidegate_server::http::routes::HttpRoute;
use tidegate_server::http::shared_state::{HandlerState, SharedState};
use tokio_util::sync::CancellationToken;

use crate::feature::Features;
use crate::sites::SiteRegistry;
use crate::startup::{BoundListeners, FeatureStates};

/// The model that all features share, and their states. It dereferences to [`App`].
pub struct Gateway {
    /// Devices, their data and subscriptions.
    pub core: Arc<App>,
    /// The inputs of all tenants.
    pub inputs: Arc<Inputs>,
    /// The bridges of all tenants.
    pub bridges: Arc<Bridges>,
    /// The commands that are pending.
    pub commands: Arc<Commands>,
    /// The rules and site settings of all tenants.
    pub rules: Arc<Rules>,
    /// The lookup tables of all tenants.
    pub tables: TableRegistry,
    /// Per-tenant locks for changes to users and settings. The default tenant's lock also guards the set of tenants.
    pub account_locks: KeyedLocks<Tenant>,
    /// Per-tenant locks for applying and exporting a site file, and for the changes that must not happen meanwhile. Take
    /// one before any other lock.
    pub setup_locks: KeyedLocks<Tenant>,
    /// Where clients connect.
    pub listeners: BoundListeners,
    /// Cancelled when the listeners stop, to end streaming responses.
    pub closing: CancellationToken,
    /// The list of features.
    pub features: Features,
    /// Their states.
    pub states: FeatureStates,
}

/// A route whose handlers get the [`Gateway`].
pub type GatewayRoute = HttpRoute<Arc<Gateway>>;
/// The axum extractor through which they get it.
pub type GatewayExtractor = State<Arc<Gateway>>;

impl Gateway {
    /// A state that a feature has added at its start.
    pub fn state<T: ?Sized + Send + Sync + 'static>(&self) -> &Arc<T> {
        self.states.get()
    }

    /// A state that an optional feature may have added, usually as a trait object.
    pub fn find_state<T: ?Sized + Send + Sync + 'static>(&self) -> Option<&T> {
        self.states.find::<T>().map(|state| &**state)
    }

    /// `None` if no feature lets this gateway have sites.
    pub fn sites(&self) -> Option<&(dyn SiteRegistry + 'static)> {
        self.find_state()
    }

    /// The prefix of links in what the gateway creates without a request.
    pub fn base_url(&self) -> &str {
        &self.inputs.context.base_url
    }

    /// The gateway itself as a caller, with all roles of the tenant.
    pub fn administrator(&self, tenant: &Tenant) -> Caller {
        let mut caller = Caller::internal(tenant, self.base_url());
        caller.principal.roles = Roles::all_for_tenant(tenant);
        caller
    }

    /// Spawns a background job. A panic in it ends the process.
    pub fn spawn(&self, name: &'static str, job: impl Future<Output: Send + 'static> + Send + 'static) {
        tokio::spawn(supervised(name, job));
    }

    /// Like [`Self::spawn`], for a job that the shutdown waits for. It must end when `stopping` is cancelled.
    pub fn spawn_awaited(&self, name: &'static str, job: impl Future<Output: Send + 'static> + Send + 'static) {
        self.tasks.spawn(supervised(name, job));
    }
}

impl Deref for Gateway {
    type Target = App;

    fn deref(&self) -> &App {
        &self.core
    }
}

impl HandlerState for Gateway {
    type Error = ApiError;

    fn shared(&self) -> &SharedState {
        &self.core.shared
    }
}
