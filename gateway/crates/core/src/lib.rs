//! The gateway's own model, below the protocol families: devices, their data, and the subscriptions that select it.
//!
//! Measurements, events, alarms and operations are stored as their clients wrote them, and a notification has the same
//! JSON as a response of Cumulocity's API. So the code that validates and renders these bodies is here, while routes,
//! query parameters and media types of requests belong to the protocol family.
//!
//! # Exports
//!
//! - [`App`]: the state that handlers, inputs and rules work on. [`error`]: the errors that they return.
//! - [`gate`]: the rights that a change of the set-up needs. [`data_guard`]: who may read or discard data.
//! - [`devices`] and [`subscriptions`]: the registry, and the selection of messages.
//! - [`measurements`], [`events`], [`alarms`], [`operations`] and [`discrete`]: the kinds of device data.
//!   [`mixed_batch`] stores several kinds in one commit.
//! - [`current_values`]: what each device reports now, and what the time of a reading means.
//! - [`history`] and [`history_query`]: the sealing of old measurements, and queries over time.
//!   [`value_deletion`] deletes readings of one value.
//! - [`replay`]: runs history through the plugins of subscriptions, for one receiver.
//! - [`site`]: the site's time zone and location.
//! - [`reported`]: the hook through which commands and rules see new values.

use std::ops::Deref;
use std::sync::{Arc, OnceLock, Weak};

use axum::extract::State;
use tidegate_base::json::TreeBudget;
use tidegate_base::locks::KeyedLocks;
use tidegate_base::message::Tenant;
use tidegate_broker::Broker;
use tidegate_engine::routing_table::SubscriptionRoute;
use tidegate_engine::tables::LoadedTables;
use tidegate_server::access::ConsumerTokens;
use tidegate_server::http::shared_state::{HandlerState, SharedState};
use tokio::sync::{SetOnce, broadcast};

use self::blob_store::BlobStore;
use self::current_values::CurrentValues;
use self::devices::availability::AvailabilityMonitor;
use self::devices::connections::DeviceConnections;
use self::devices::deferred_data::DeferredData;
use self::devices::external_id::ExternalId;
use self::devices::hierarchy::InventoryIndex;
use self::devices::settings::SettingsIndex;
use self::error::ApiError;
use self::history::lock::History;
use self::operations::executor::CommandExecutor;
use self::range_counts::RangeCounts;
use self::replay::Replays;
use self::reported::ValueObserver;
use self::retention_period::RetentionSetting;
use self::subscriptions::subscription::Subscription;
use self::subscriptions::subscription_index::SubscriptionIndex;

pub mod alarms;
pub mod api;
pub mod blob_store;
pub mod current_values;
pub mod data_guard;
pub mod device_data;
pub mod devices;
pub mod discrete;
pub mod error;
pub mod events;
pub mod fields;
pub mod gate;
pub mod history;
pub mod history_query;
pub mod measurements;
pub mod metrics;
pub mod mixed_batch;
pub mod operations;
pub mod output_powers;
pub mod ownership;
pub mod paging;
pub mod parameters;
mod parsed_object;
pub mod prepared_change;
pub mod processing_mode;
pub mod range_counts;
mod ranges;
pub mod replay;
pub mod reported;
pub mod response;
pub mod retention_period;
pub mod site;
pub mod subscriptions;
pub mod value_deletion;
pub mod value_preview;

pub use self::metrics::METRICS;

/// The state of the application. It dereferences to [`SharedState`].
pub struct App {
    /// The state that all protocol families share.
    pub shared: Arc<SharedState>,
    /// The MQTT broker, which shares the connections of users.
    pub broker: Arc<Broker>,
    /// How long measurements are kept.
    pub retention: Arc<RetentionSetting>,
    /// The in-memory index of managed objects.
    pub inventory: Arc<InventoryIndex>,
    /// What users have set for devices and their values.
    pub device_settings: Arc<SettingsIndex>,
    /// The availability of monitored devices.
    pub availability: AvailabilityMonitor,
    /// The devices that are connected.
    pub device_connections: DeviceConnections,
    /// The current values of devices.
    pub current_values: CurrentValues,
    /// What the ranges of values have excluded.
    pub range_counts: RangeCounts,
    /// Serializes the sealing and the deletion of measurements.
    pub history: History,
    /// The replays of history to consumers and outputs.
    pub replays: Replays,
    /// Device data that waits in memory for a deferred commit.
    pub deferred_data: DeferredData,
    /// Shows reported values to commands and rules. Set at startup, before the listeners serve.
    pub value_observer: SetOnce<Weak<dyn ValueObserver>>,
    /// Executes the operations that set values. Set at startup.
    pub commands: OnceLock<Weak<dyn CommandExecutor>>,
    /// Locks on objects that are being changed. A device's lock also protects its alarms.
    pub object_locks: KeyedLocks<u64>,
    /// Locks on external ids that are being bound or unbound. Take them after the object locks.
    pub external_id_locks: KeyedLocks<(Tenant, ExternalId)>,
    /// The contents of files.
    pub binaries: Arc<BlobStore>,
    /// Finds the subscriptions that match a message.
    pub subscription_index: Arc<SubscriptionIndex>,
    /// The lookup tables, of which a subscription can keep earlier versions.
    pub loaded_tables: Arc<LoadedTables>,
    /// Announces devices that have a new operation.
    pub new_operations: broadcast::Sender<u64>,
    /// Announces devices whose alarms have changed.
    pub alarm_changes: broadcast::Sender<alarms::transaction::AlarmChange>,
    /// Limits the document trees that requests build.
    pub json_trees: TreeBudget,
    /// Issues and verifies consumer tokens.
    pub tokens: ConsumerTokens,
}

impl App {
    /// Returns `None` before startup has set the [`ValueObserver`], and after it is dropped.
    pub fn observer(&self) -> Option<Arc<dyn ValueObserver>> {
        self.value_observer.get()?.upgrade()
    }

    /// The names of the device's values that commands can set. Silence says nothing about such a setpoint.
    pub async fn settable_names(
        &self,
        tenant: &tidegate_base::message::Tenant,
        device: u64,
    ) -> Result<Vec<String>, error::ApiError> {
        let Some(observer) = self.observer() else { return Ok(Vec::new()) };
        observer.settable_names(tenant, device).await
    }

    /// Activates a subscription. The engine gets its route before any message can match it.
    pub(crate) fn activate_subscription(&self, subscription: Subscription, route: SubscriptionRoute) {
        let tenant = route.topic.tenant.clone();
        self.routes.insert(route);
        self.subscription_index.insert(&tenant, subscription);
    }

    /// Deactivates a subscription, if it is active.
    pub fn deactivate_subscription(&self, tenant: &Tenant, id: u64) {
        self.subscription_index.remove(tenant, id);
        self.routes.remove(tenant, id);
        self.loaded_tables.release(tenant, id);
    }
}

/// The axum extractor through which a handler gets the [`App`].
pub type AppState = State<Arc<App>>;

impl Deref for App {
    type Target = SharedState;

    fn deref(&self) -> &SharedState {
        &self.shared
    }
}

impl HandlerState for App {
    type Error = ApiError;

    fn shared(&self) -> &SharedState {
        &self.shared
    }
}
