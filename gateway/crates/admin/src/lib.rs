//! Administration: the `/tidegate/v1` API, users, health, metrics, the top-level router and background maintenance
//! jobs.
//!
//! # Exports
//!
//! - [`AdminState`] and [`routes`]: the state of the handlers, and the router that includes all protocol families.
//! - [`api`]: the handlers of `/tidegate/v1`. [`site`]: applies and exports the site file.
//! - [`revisions`]: at a site, applies and tries the revisions of its central gateway.
//! - [`monitoring`]: health probes, metrics and the status report.
//! - [`jobs`]: retention, eviction and other background work. [`login_sessions`]: "Keep me logged in".

pub mod api;
mod console;
mod cumulocity_api;
mod embedded;
pub mod jobs;
mod lock_outs;
pub mod login_sessions;
pub mod monitoring;
mod openapi;
pub mod revisions;
pub mod routes;
pub mod site_file;
mod unknown_paths;

use std::ops::Deref;
use std::sync::Arc;

use axum::extract::State;
use tidegate_base::locks::{KeyedLocks, KeyedSemaphore};
use tidegate_base::message::Tenant;
use tidegate_base::telemetry::MetricsExporter;
use tidegate_broker::bridge::Bridges;
use tidegate_core::App;
use tidegate_core::error::ApiError;
use tidegate_core::history::sealing::compaction::Compactions;
use tidegate_input::Inputs;
use tidegate_input::command::Commands;
use tidegate_rules::runtime::Rules;
use tidegate_rules::trial::TrialPermits;
use tidegate_server::http::routes::HttpRoute;
use tidegate_server::http::shared_state::{HandlerState, SharedState};
use tidegate_store::DataLoss;

/// Shared state of the admin handlers. Dereferences to [`App`].
pub struct AdminState {
    /// Devices, their data and subscriptions.
    pub core: Arc<App>,
    /// Streams and the Messaging API.
    pub dsh: Arc<tidegate_dsh::DshState>,
    /// The NGSI-LD API.
    pub ngsi: Arc<tidegate_ngsi::NgsiApp>,
    /// The InfluxDB API.
    pub influx: Arc<tidegate_influx::InfluxApp>,
    /// The inputs of all tenants.
    pub inputs: Arc<Inputs>,
    /// The bridges of all tenants.
    pub bridges: Arc<Bridges>,
    /// The sites for which this is the central gateway.
    pub sites: Arc<tidegate_fleet::sites::Sites>,
    /// The central end of their links.
    pub centre: Arc<tidegate_fleet::link::Centre>,
    /// The revisions that this gateway offers to its sites.
    pub rollouts: Arc<tidegate_fleet::rollouts::Rollouts>,
    /// The links of this gateway as a site.
    pub links: Arc<tidegate_fleet::link::SiteLinks>,
    /// The revisions that it takes as a site.
    pub revisions: revisions::SiteRevisions,
    /// The commands that are pending.
    pub commands: Arc<Commands>,
    /// The rules and site settings of all tenants.
    pub rules: Arc<Rules>,
    /// The lookup tables of all tenants.
    pub tables: tidegate_engine::tables::TableRegistry,
    /// Limits concurrent trials of rules.
    pub rule_trials: TrialPermits,
    /// Per-tenant locks for changes to users and settings. The default tenant's lock also guards the set of tenants.
    pub account_locks: KeyedLocks<Tenant>,
    /// Per-tenant locks for applying and exporting a site file, and for the changes that must not happen meanwhile. Take
    /// one before any other lock.
    pub setup_locks: KeyedLocks<Tenant>,
    /// Limits concurrent plugin trials.
    pub trial_permits: KeyedSemaphore<Tenant>,
    /// Requests compactions from the sealing job.
    pub compactions: Compactions,
    /// The open live streams.
    pub live_streams: Arc<tidegate_server::http::stream_limits::OpenStreams>,
    /// The running replays into a response.
    pub replay_streams: Arc<tidegate_server::http::stream_limits::OpenStreams>,
    /// The running history queries.
    pub history_queries: Arc<tidegate_server::http::stream_limits::OpenStreams>,
    /// The traffic of the last hour, and cached totals.
    pub overview: api::overview::OverviewState,
    /// Renders `/metrics`.
    pub metrics: MetricsExporter,
    /// A description of the listeners, for the status report.
    pub listeners: String,
    /// `None` without `network.tls`, or with the user's own certificate.
    pub local_ca: Option<Arc<tidegate_ca::LocalCa>>,
    /// Data loss detected at startup, for the status report.
    pub data_loss: Option<DataLoss>,
    /// The losses that nobody has acknowledged.
    pub losses: Arc<monitoring::losses::UnacknowledgedLosses>,
    /// Creates complete backups, and knows the state of the daily ones.
    pub backups: jobs::backups::Backups,
    /// The user's own certificate, and the CAs of client certificates.
    pub certificate_files: tidegate_base::tls::CertificateFiles,
    /// The settings that are missing after a restore, for the status report.
    pub restore_check: monitoring::restore_check::RestoreCheck,
    /// Why the site file was not applied at startup, until an operator applies one.
    pub site_file_error: parking_lot::Mutex<Option<String>>,
    /// The site files that are applied only in part.
    pub unfinished_site_files: site_file::UnfinishedSiteFiles,
    /// The items that have left the site file which is applied at startup.
    pub leftovers: site_file::Leftovers,
}

pub(crate) type AdminRoute = HttpRoute<Arc<AdminState>>;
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
