//! Administration: the `/tidegate/v1` API, users, health, metrics, the top-level router and background maintenance
//! jobs.

mod backup;
pub(crate) mod bridges;
mod compaction;
mod console;
mod dead_letters;
pub(crate) mod destinations;
mod device_registration;
pub(crate) mod devices;
mod endpoint_health;
pub(crate) mod full_store_eviction;
pub(crate) mod full_topic_alarms;
mod health;
mod held_messages;
pub(crate) mod history_query;
pub(crate) mod import;
pub(crate) mod inputs;
pub(crate) mod live;
mod login;
mod messaging_management;
mod metrics;
mod mqtt_broker;
mod mqtt_publish;
mod openapi;
pub(crate) mod output_queues;
pub(crate) mod overview;
pub(crate) mod pagination;
pub mod plugins;
mod push_consumers;
mod queue_policy;
mod read_only;
mod request_body;
pub(crate) mod restore_check;
pub(crate) mod retention;
pub mod routes;
pub(crate) mod rules;
pub(crate) mod site;
pub(crate) mod status;
mod store_forecast;
pub(crate) mod store_growth;
pub(crate) mod stream_limits;
pub mod tenant_cleanup;
pub(crate) mod tenants;
mod topics;
mod users;
mod webhooks;

use std::ops::Deref;
use std::sync::Arc;

use axum::extract::State;

use crate::base::locks::{KeyedLocks, KeyedSemaphore};
use crate::base::message::Tenant;
use crate::base::telemetry::MetricsExporter;
use crate::broker::bridge::Bridges;
use crate::core::App;
use crate::core::error::ApiError;
use crate::core::history::sealing::compaction::Compactions;
use crate::http::shared_state::{HandlerState, SharedState};
use crate::input::Inputs;
use crate::input::command::Commands;
use crate::rules::runtime::Rules;
use crate::rules::trial::TrialPermits;
use crate::store::DataLoss;
use crate::{dsh, ngsi};

/// Shared state of the admin handlers. Dereferences to [`App`].
pub struct AdminState {
    /// Devices, their data and subscriptions.
    pub core: Arc<App>,
    /// Streams and the Messaging API.
    pub dsh: Arc<dsh::DshState>,
    /// The NGSI-LD API.
    pub ngsi: Arc<ngsi::NgsiApp>,
    /// The inputs of all tenants.
    pub(crate) inputs: Arc<Inputs>,
    /// The bridges of all tenants.
    pub(crate) bridges: Arc<Bridges>,
    /// The commands that are pending.
    pub(crate) commands: Arc<Commands>,
    /// The rules and site settings of all tenants.
    pub(crate) rules: Arc<Rules>,
    /// Limits concurrent trials of rules.
    pub(crate) rule_trials: TrialPermits,
    /// Per-tenant locks for changes to users and settings. The default tenant's lock also guards the set of tenants.
    pub account_locks: KeyedLocks<Tenant>,
    /// Per-tenant locks for applying and exporting a site file, and for changing outputs. Take one before any other
    /// lock.
    pub site_locks: KeyedLocks<Tenant>,
    /// Limits concurrent plugin trials.
    pub trial_permits: KeyedSemaphore<Tenant>,
    /// Requests compactions from the sealing job.
    pub(crate) compactions: Compactions,
    /// The open live streams.
    pub(crate) live_streams: Arc<stream_limits::OpenStreams>,
    /// The running history queries.
    pub(crate) history_queries: Arc<stream_limits::OpenStreams>,
    /// The traffic of the last hour, and cached totals.
    pub(crate) overview: overview::OverviewState,
    /// Renders `/metrics`.
    pub metrics: MetricsExporter,
    /// A description of the listeners, for the status report.
    pub listeners: String,
    /// Data loss detected at startup, for the status report.
    pub data_loss: Option<DataLoss>,
    /// The settings that are missing after a restore, for the status report.
    pub(crate) restore_check: restore_check::RestoreCheck,
}

pub(crate) type AdminStateExtractor = State<Arc<AdminState>>;

impl Deref for AdminState {
    type Target = App;

    fn deref(&self) -> &App {
        &self.core
    }
}

impl HandlerState for AdminState {
    type Error = ApiError;

    fn shared(&self) -> &SharedState {
        &self.core.shared
    }
}
