//! What the tasks of one connection share. No borrow is held across an `await`.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::pin::Pin;
use std::rc::Rc;

use crate::binary::{DataType, DataValue, NodeId, Result};
use crate::connection::client::{Client, Timeout, until};
use crate::connection::operations::{Attribute, Operations, ValueSource};
use crate::connection::policy::SecurityChoice;
use crate::connection::security::Security;
use crate::settings::DriverSettings;
use crate::values::namespaces::Namespaces;
use crate::values::nodes::Nodes;
use crate::values::timeline::{Arrival, MAX_SKEW_MS};
use crate::wit::{Answer, CommandResult, Query};

/// Nothing depends on a cached value, so the driver soon goes on without it.
const MAX_CACHE_READ_MS: u64 = 5000;

pub(crate) type Task = Pin<Box<dyn Future<Output = Result<()>>>>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Connecting,
    /// There is a session, and a subscription if one is needed.
    Active,
    /// Every node has been looked for once.
    Ready,
}

#[derive(Clone, Copy)]
pub(super) struct Subscription {
    pub(super) id: u32,
    pub(super) interval_ms: u64,
    /// The longest time that the server may leave a Publish request unanswered.
    pub(super) keep_alive_ms: u64,
}

pub(crate) struct TaskContext {
    pub(crate) client: Client,
    pub(super) operations: Operations,
    pub(super) settings: Rc<DriverSettings>,
    pub(super) nodes: Rc<RefCell<Nodes>>,
    pub(super) namespaces: RefCell<Namespaces>,
    /// The built-in types of the server's own data types, by node id.
    pub(super) data_types: RefCell<HashMap<String, DataType>>,
    pub(crate) stage: Cell<Stage>,
    pub(super) subscription: Cell<Option<Subscription>>,
    /// The result of a connection that only asks for the endpoints.
    pub(crate) discovered: Cell<Option<Security>>,
    /// With their times of arrival, oldest first.
    pub(super) queries: RefCell<Vec<(Query, u64)>>,
    pub(crate) answers: RefCell<Vec<Answer>>,
    pub(crate) results: RefCell<Vec<CommandResult>>,
    /// Whether a recent write holds back all others.
    pub(super) blocks_next_write: Cell<bool>,
    /// The devices with a write that the server has not answered.
    pub(super) busy_devices: RefCell<Vec<usize>>,
    /// Tasks that another task has started. The driver takes them over at once.
    pub(crate) spawned: RefCell<Vec<Task>>,
}

impl TaskContext {
    pub(crate) fn new(client: Client, settings: Rc<DriverSettings>, nodes: Rc<RefCell<Nodes>>) -> Self {
        Self {
            client,
            operations: Operations::new(),
            settings,
            nodes,
            namespaces: RefCell::default(),
            data_types: RefCell::default(),
            stage: Cell::new(Stage::Connecting),
            subscription: Cell::new(None),
            discovered: Cell::new(None),
            queries: RefCell::default(),
            answers: RefCell::default(),
            results: RefCell::default(),
            blocks_next_write: Cell::new(false),
            busy_devices: RefCell::default(),
            spawned: RefCell::default(),
        }
    }

    /// Whether this connection only asks for the server's endpoints.
    pub(crate) fn is_discovery(&self) -> bool {
        self.client.security.is_none() && self.settings.session.security != SecurityChoice::None
    }

    pub(super) fn arrival(&self) -> Arrival {
        Arrival { unix_ms: self.client.host.now(), elapsed_ms: self.client.now() }
    }

    pub(super) async fn wait_for_capacity(&self) {
        until(&|| !self.nodes.borrow().is_congested()).await;
    }

    pub(super) fn do_clocks_agree(&self) -> bool {
        self.client.clock_offset.get().abs() <= MAX_SKEW_MS
    }

    pub(super) async fn read(&self, nodes: &[NodeId], attribute: Attribute) -> Result<Vec<DataValue>> {
        self.operations.read(&self.client, nodes, attribute).await
    }

    /// Reads values that the server may have to get from equipment. Those that it does not deliver in time are
    /// BadTimeout.
    pub(super) async fn read_values(&self, nodes: &[NodeId], source: ValueSource) -> Result<Vec<DataValue>> {
        let limit_ms = match source {
            ValueSource::Equipment => self.settings.timeout_ms,
            ValueSource::Cache => self.settings.timeout_ms.min(MAX_CACHE_READ_MS),
        };
        self.operations.read_with(&self.client, nodes, Attribute::Value, source, Timeout::Tolerated { limit_ms }).await
    }
}
