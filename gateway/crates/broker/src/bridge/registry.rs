//! Stores, starts and stops the bridges of all tenants.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidegate_base::json::InvalidInput;
use tidegate_base::message::Tenant;
use tidegate_base::process::supervisor::supervised;
use tidegate_client::mqtt::random_client_id;
use tidegate_engine::audit::{self, View};
use tidegate_engine::writer::WriteError;
use tidegate_server::http::shared_state::SharedState;
use tidegate_store::{Statement, StoreError, Value};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::definition::{BridgeDefinition, name_address};
use super::local_session::LocalSession;
use super::routes::MAX_FILTERS;
use super::status::{BridgeState, BridgeStatus, BridgeSummary};
use super::task::{BridgeServices, BridgeTask};
use crate::service::Broker;

const MAX_BRIDGES: usize = 64;

/// What is known about the session at the other broker. It is stored, so the names must never change.
/// `checkpoint.rs` adds a field of its own.
#[derive(Clone, Serialize, Deserialize)]
struct RemoteSessionRecord {
    /// Not part of the definition, so that a site file can be applied to many gateways.
    generated_client_id: String,
    /// The incoming filters that edits have removed, newest first.
    earlier_filters: Vec<String>,
}

impl RemoteSessionRecord {
    fn new() -> Self {
        Self { generated_client_id: random_client_id(), earlier_filters: Vec::new() }
    }

    fn after_edit(&self, before: &BridgeDefinition, after: &BridgeDefinition) -> Self {
        let is_removed = |filter: &&String| after.routes.incoming.iter().all(|route| route.from.filter != **filter);
        let known = before.routes.incoming.iter().map(|route| &route.from.filter).chain(&self.earlier_filters);
        let earlier_filters = known.filter(is_removed).take(MAX_FILTERS).cloned().collect();
        Self { generated_client_id: self.generated_client_id.clone(), earlier_filters }
    }
}

struct RunningBridge {
    definition: Arc<BridgeDefinition>,
    record: RemoteSessionRecord,
    local: LocalSession,
    status: Arc<Mutex<BridgeStatus>>,
    stop: CancellationToken,
    task: TaskTracker,
}

impl RunningBridge {
    async fn stop(&self) {
        self.stop.cancel();
        self.task.wait().await;
    }

    fn summary(&self) -> BridgeSummary {
        let mut status = self.status.lock().clone();
        self.local.add_queue_to(&mut status);
        BridgeSummary { tenant: self.local.tenant.clone(), definition: self.definition.clone(), status }
    }
}

/// Changes must run to completion, under the tenant's account lock.
pub struct Bridges {
    broker: Arc<Broker>,
    services: Arc<BridgeServices>,
    running: Mutex<BTreeMap<(Tenant, String), Arc<RunningBridge>>>,
    stopping: CancellationToken,
}

impl Bridges {
    /// Starts the stored bridges. Call it once the inputs have subscribed, and before anything is published.
    pub async fn load(shared: &SharedState, broker: &Arc<Broker>) -> Result<Arc<Self>, StoreError> {
        let services = Arc::new(BridgeServices {
            connector: shared.outputs.connector().clone(),
            clock: shared.clock.clone(),
            settings: shared.config.push.clone(),
            max_payload_bytes: shared.config.mqtt.payload_bytes,
        });
        let bridges =
            Self { broker: broker.clone(), services, running: Mutex::default(), stopping: CancellationToken::new() };
        let rows: Vec<(String, String, String, String)> =
            sqlx::query_as("SELECT tenant, name, definition, state FROM mqtt_bridge").fetch_all(&shared.store).await?;
        let mut sessions = Vec::new();
        for (tenant, name, fields, record) in rows {
            let local = LocalSession::find_or_create(broker, &tenant.as_str().into(), &name);
            sessions.push(local.id);
            let record = serde_json::from_str(&record).unwrap_or_else(|_| RemoteSessionRecord::new());
            match BridgeDefinition::parse(&name, serde_json::from_str(&fields).unwrap_or_default(), None) {
                Ok(definition) => bridges.start(local, Arc::new(definition), record, Arc::default()),
                Err(error) => {
                    tracing::error!(%error, tenant, name, "a bridge is damaged; create it again to send its queue");
                }
            }
        }
        LocalSession::remove_all_except(broker, &sessions);
        Ok(Arc::new(bridges))
    }

    fn start(
        &self,
        local: LocalSession,
        definition: Arc<BridgeDefinition>,
        record: RemoteSessionRecord,
        status: Arc<Mutex<BridgeStatus>>,
    ) {
        let error = local.configure(&definition).err().map(|reason| reason.to_string());
        let state = if definition.is_enabled { BridgeState::Connecting } else { BridgeState::Disabled };
        let client_id = definition.client_id().unwrap_or(&record.generated_client_id).to_owned();
        status.lock().set_state(state, error);
        status.lock().client_id.clone_from(&client_id);
        let stop = self.stopping.child_token();
        let task = TaskTracker::new();
        if definition.is_enabled {
            let bridge = BridgeTask {
                services: self.services.clone(),
                definition: definition.clone(),
                client_id,
                earlier_filters: record.earlier_filters.clone(),
                local: local.clone(),
                status: status.clone(),
                stop: stop.clone(),
            };
            task.spawn(supervised("MQTT bridge", bridge.run()));
        }
        task.close();
        let key = (local.tenant.clone(), definition.name.clone());
        self.running.lock().insert(key, Arc::new(RunningBridge { definition, record, local, status, stop, task }));
    }

    fn find(&self, tenant: &Tenant, name: &str) -> Option<Arc<RunningBridge>> {
        self.running.lock().get(&(tenant.clone(), name.to_owned())).cloned()
    }

    fn select(&self, tenant: Option<&Tenant>) -> Vec<Arc<RunningBridge>> {
        let running = self.running.lock();
        running.values().filter(|bridge| tenant.is_none_or(|tenant| bridge.local.tenant == *tenant)).cloned().collect()
    }

    /// The settings of one bridge, including its secrets.
    pub fn definition(&self, tenant: &Tenant, name: &str) -> Option<Arc<BridgeDefinition>> {
        self.find(tenant, name).map(|bridge| bridge.definition.clone())
    }

    /// The settings of all bridges of `tenant`, sorted by name.
    pub fn definitions(&self, tenant: &Tenant) -> Vec<Arc<BridgeDefinition>> {
        self.select(Some(tenant)).iter().map(|bridge| bridge.definition.clone()).collect()
    }

    /// The settings and the current status of one bridge.
    pub fn summary(&self, tenant: &Tenant, name: &str) -> Option<BridgeSummary> {
        self.find(tenant, name).map(|bridge| bridge.summary())
    }

    /// The bridges of one tenant or of all, sorted by tenant and name.
    pub fn summaries(&self, tenant: Option<&Tenant>) -> Vec<BridgeSummary> {
        self.select(tenant).iter().map(|bridge| bridge.summary()).collect()
    }

    /// Checks the limits, and conflicts with the tenant's other bridges.
    pub fn check(&self, tenant: &Tenant, definition: &BridgeDefinition) -> Result<(), InvalidInput> {
        definition.check_among(&self.definitions(tenant))?;
        if self.find(tenant, &definition.name).is_none() && self.running.lock().len() >= MAX_BRIDGES {
            let reason = format!("all tenants together can have at most {MAX_BRIDGES} bridges; delete one first");
            return Err(InvalidInput::new("name", reason));
        }
        Ok(())
    }

    /// An error for each broker or proxy that is certain to be forbidden. Each connection checks its address again.
    pub fn forbidden_addresses(&self, definition: &BridgeDefinition) -> Vec<InvalidInput> {
        let mut errors = Vec::new();
        for (index, login) in definition.logins.iter().enumerate() {
            if let Err(error) = login.connector(&self.services.connector).check(&login.endpoint) {
                errors.push(name_address(error, index));
            }
        }
        // All addresses have the same proxy.
        errors.dedup();
        errors
    }

    /// Creates or replaces a bridge that has passed [`Bridges::check`]. It keeps its queue, and reconnects.
    pub async fn put(&self, tenant: &Tenant, definition: Arc<BridgeDefinition>) -> Result<(), WriteError> {
        let previous = self.find(tenant, &definition.name);
        let record = match &previous {
            Some(previous) => previous.record.after_edit(&previous.definition, &definition),
            None => RemoteSessionRecord::new(),
        };
        let sql = "INSERT OR REPLACE INTO mqtt_bridge(tenant, name, definition, state) VALUES (?, ?, ?, ?)";
        let values =
            [tenant.to_string(), definition.name.clone(), definition.fields.to_string(), json!(record).to_string()];
        audit::change("bridge", &definition.name, || {
            (previous.as_ref().map(|previous| audit_view(&previous.definition)), Some(audit_view(&definition)))
        });
        self.broker.writer.commit_rows(vec![Statement { sql, values: values.map(Value::Text).into() }]).await?;
        if let Some(previous) = &previous {
            previous.stop().await;
        }
        let local = LocalSession::find_or_create(&self.broker, tenant, &definition.name);
        let status = previous.map(|previous| previous.status.clone()).unwrap_or_default();
        self.start(local.clone(), definition, record, status);
        local.flush().await;
        Ok(())
    }

    /// Deletes a bridge and its queue. Returns whether it existed.
    pub async fn delete(&self, tenant: &Tenant, name: &str) -> Result<bool, WriteError> {
        let Some(bridge) = self.find(tenant, name) else { return Ok(false) };
        let sql = "DELETE FROM mqtt_bridge WHERE tenant = ? AND name = ?";
        let values = vec![Value::Text(tenant.to_string()), Value::Text(name.to_owned())];
        audit::change("bridge", name, || (Some(audit_view(&bridge.definition)), None));
        self.broker.writer.delete_rows(vec![Statement { sql, values }]).await?;
        self.remove(&bridge).await;
        Ok(true)
    }

    /// Ends the bridges of a tenant whose rows have been deleted.
    pub async fn remove_tenant(&self, tenant: &Tenant) {
        let bridges = self.select(Some(tenant));
        let removals: Vec<_> = bridges.iter().map(|bridge| self.remove(bridge)).collect();
        join_all(removals).await;
    }

    async fn remove(&self, bridge: &RunningBridge) {
        bridge.stop().await;
        self.running.lock().remove(&(bridge.local.tenant.clone(), bridge.definition.name.clone()));
        // The broker repeats a deletion that fails.
        let _ = self.broker.remove_session(bridge.local.id).await;
    }

    /// Disconnects all bridges. Call it at shutdown, while the inputs and the broker still commit.
    pub async fn stop(&self) {
        self.stopping.cancel();
        for bridge in self.select(None) {
            bridge.stop().await;
        }
    }
}

fn audit_view(definition: &BridgeDefinition) -> View {
    View::connection(definition.fields.clone(), definition.redacted_fields())
}
