//! What operators see and do: `/tidegate/v1`, users, health and metrics, the whole HTTP surface, and the jobs in the background.

mod backup;
mod device_registration;
mod endpoints;
pub mod eviction;
pub(crate) mod full_topic_alarms;
mod health;
mod messaging_management;
mod metrics;
mod openapi;
pub mod plugins;
mod push_consumers;
pub mod removed_tenants;
pub(crate) mod reply;
pub mod retention;
pub mod routes;
mod status;
pub(crate) mod store_usage;
pub(crate) mod tenants;
mod topics;
mod users;

use std::ops::Deref;
use std::sync::Arc;

use axum::extract::State;

use crate::base::locks::{KeyedLocks, Permits};
use crate::base::message::Tenant;
use crate::base::telemetry::Metrics;
use crate::cumulocity;
use crate::cumulocity::error::ApiError;
use crate::http::shared_state::{Core, HandlerState};
use crate::store::DataLoss;
use crate::{dsh, ngsi};

/// The state of the operators' handlers: Cumulocity's, and what only they need.
pub struct App {
    /// Cumulocity's APIs, and through them the core.
    pub cumulocity: Arc<cumulocity::App>,
    /// Streams and the Messaging API.
    pub dsh: Arc<dsh::App>,
    /// The third one.
    pub ngsi: Arc<ngsi::App>,
    /// Locks on tenants whose users are being changed; the gateway's own stands for the set of all tenants as well.
    pub accounts: KeyedLocks<Tenant>,
    /// Places for plugins that are tried.
    pub trials: Permits<Tenant>,
    /// Renders `/metrics`.
    pub metrics: Metrics,
    /// What is spoken where, for the status.
    pub listeners: String,
    /// What the start found to be lost, for the status.
    pub data_loss: Option<DataLoss>,
}

pub(crate) type AppState = State<Arc<App>>;

impl Deref for App {
    type Target = cumulocity::App;

    fn deref(&self) -> &cumulocity::App {
        &self.cumulocity
    }
}

impl HandlerState for Arc<App> {
    type Error = ApiError;

    fn core(&self) -> &Core {
        &self.cumulocity.core
    }
}
