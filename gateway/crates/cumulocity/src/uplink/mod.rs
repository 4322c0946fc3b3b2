//! The Cumulocity uplink: forwards a topic to a cloud tenant over REST, and relays the tenant's operations.
//!
//! The delivery loop owns retries, dead letters and the position. This module translates messages into requests.
//!
//! Invariants:
//!
//! - A request names objects only by their ids in the cloud. A device's id is looked up by its external id once per
//!   start, and again when the cloud refuses its data.
//! - The mapping of an event or alarm is committed before its message counts as delivered. After a crash, the mappings
//!   therefore identify all repeated messages except the one that was in flight. Measurements have no mappings.
//! - A local operation and its mapping are created in one commit. A status is recorded only after the cloud has it.

mod agent;
mod alarms;
mod cloud_client;
mod device_links;
mod devices;
mod events;
mod forwarder;
mod item;
mod login_guard;
mod mappings;
mod operations;

use std::sync::{Arc, Weak};

use sqlx::SqlitePool;
use tidegate_base::clock::Clock;
use tidegate_base::locks::KeyedLocks;
use tidegate_core::App;
use tidegate_core::devices::hierarchy::InventoryIndex;
use tidegate_engine::output::formats::TransportFactory;
use tidegate_engine::output::formats::cumulocity::UplinkSpec;
use tidegate_engine::output::transport::BatchTransport;
use tidegate_engine::writer::Writer;
use tidegate_server::http::caller::Caller;

use self::agent::Agent;
use self::cloud_client::CloudClient;
use self::device_links::DeviceLinks;
use self::devices::DeviceDirectory;
use self::forwarder::Forwarder;
use self::mappings::MappingStore;
use self::operations::OperationRelay;

/// Creates the transports of outputs with `"format":"cumulocity"`.
pub(crate) struct CumulocityUplinks {
    /// Weak, because the application owns the output manager, which owns this factory.
    app: Weak<App>,
    /// The prefix of `self` links in the notifications about relayed operations.
    base_url: String,
    store: SqlitePool,
    writer: Writer,
    inventory: Arc<InventoryIndex>,
    clock: Clock,
    /// By output. They outlive a transport, which is replaced when the consumer is edited.
    operation_locks: Arc<KeyedLocks<u64>>,
}

impl CumulocityUplinks {
    /// Keeps only a weak reference to `app`. `base_url` is the gateway's own URL.
    pub(crate) fn new(app: &Arc<App>, base_url: &str) -> Self {
        Self {
            app: Arc::downgrade(app),
            base_url: base_url.to_owned(),
            store: app.store.clone(),
            writer: app.writer.clone(),
            inventory: app.inventory.clone(),
            clock: app.clock.clone(),
            operation_locks: Arc::new(KeyedLocks::new()),
        }
    }
}

impl TransportFactory<UplinkSpec> for CumulocityUplinks {
    fn create(&self, spec: UplinkSpec) -> Arc<dyn BatchTransport> {
        let UplinkSpec { output_id, tenant, base_url, options, client } = spec;
        let scope = mappings::scope(&base_url, &options.user, &options.gateway_id);
        let mappings = Arc::new(MappingStore::new(self.store.clone(), self.writer.clone(), output_id, scope));
        let cloud = CloudClient::new(client, base_url);
        let agent = Arc::new(Agent::new(cloud.clone(), options.gateway_id));
        let devices = Arc::new(DeviceDirectory {
            tenant: tenant.clone(),
            store: self.store.clone(),
            inventory: self.inventory.clone(),
            clock: self.clock.clone(),
            cloud: cloud.clone(),
            agent: agent.clone(),
            links: DeviceLinks::new(cloud.clone(), agent.clone()),
            mappings: mappings.clone(),
            cache: parking_lot::Mutex::default(),
        });
        let operations = OperationRelay {
            app: self.app.clone(),
            caller: Caller::internal(&tenant, &self.base_url),
            output_id,
            locks: self.operation_locks.clone(),
            poll_interval: options.operation_poll_interval,
            command_author: options.sets_values.then_some(options.user),
            cloud: cloud.clone(),
            agent: agent.clone(),
            devices: devices.clone(),
            mappings: mappings.clone(),
            error: parking_lot::Mutex::default(),
        };
        Arc::new(Forwarder { cloud, agent, devices, mappings, operations, send_lock: tokio::sync::Mutex::default() })
    }
}
