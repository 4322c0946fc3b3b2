//! What the tasks of one connection share. No borrow is held across an `await`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use crate::binary::{DataValue, NodeId, Result};
use crate::connection::client::Client;
use crate::connection::operations::{Attribute, Operations};
use crate::connection::security::Security;
use crate::settings::DriverSettings;
use crate::values::namespaces::Namespaces;
use crate::values::nodes::Nodes;
use crate::values::timeline::{Arrival, MAX_SKEW_MS};
use crate::wit::{Answer, CommandResult, Query};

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
    pub(crate) stage: Cell<Stage>,
    pub(super) subscription: Cell<Option<Subscription>>,
    /// The result of a connection that only asks for the endpoints.
    pub(crate) discovered: Cell<Option<Security>>,
    /// With their times of arrival, oldest first.
    pub(super) queries: RefCell<Vec<(Query, u64)>>,
    pub(crate) answers: RefCell<Vec<Answer>>,
    pub(crate) results: RefCell<Vec<CommandResult>>,
    pub(super) is_writing: Cell<bool>,
}

impl TaskContext {
    pub(crate) fn new(client: Client, settings: Rc<DriverSettings>, nodes: Rc<RefCell<Nodes>>) -> Self {
        Self {
            client,
            operations: Operations::new(),
            settings,
            nodes,
            namespaces: RefCell::default(),
            stage: Cell::new(Stage::Connecting),
            subscription: Cell::new(None),
            discovered: Cell::new(None),
            queries: RefCell::default(),
            answers: RefCell::default(),
            results: RefCell::default(),
            is_writing: Cell::new(false),
        }
    }

    pub(super) fn arrival(&self) -> Arrival {
        Arrival { unix_ms: self.client.host.now(), elapsed_ms: self.client.now() }
    }

    pub(super) fn do_clocks_agree(&self) -> bool {
        self.client.clock_offset.get().abs() <= MAX_SKEW_MS
    }

    pub(super) async fn read(&self, nodes: &[NodeId], attribute: Attribute) -> Result<Vec<DataValue>> {
        self.operations.read(&self.client, nodes, attribute).await
    }
}
