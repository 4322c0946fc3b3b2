//! Whether the equipment is running. A stopped PLC keeps serving its last values with a good status, and accepts
//! writes.

use readings::text::excerpt;

use crate::binary::{DataValue, NodeId, Value};
use crate::settings::DriverSettings;

pub(crate) const SERVER_STATE: NodeId = NodeId::standard(2259);
/// The states from 1 on (Part 5, 12.6). CommunicationFault and Unknown follow them, and stop nothing: the server then
/// gives each affected value a bad status.
const STOPPED_SERVER_STATES: [&str; 5] = ["Failed", "NoConfiguration", "Suspended", "Shutdown", "Test"];

#[derive(Clone, PartialEq)]
pub(crate) enum RunState {
    Running,
    /// The node with `running` has had no value since the driver connected.
    Pending,
    /// With the explanation.
    Stopped(String),
}

impl RunState {
    /// A server that hides its state counts as running.
    pub(crate) fn of_server(settings: &DriverSettings, data: &DataValue) -> Self {
        let mut states = (1..).zip(STOPPED_SERVER_STATES);
        let found = states.find(|(number, _)| data.value == Value::Signed(*number));
        match found.filter(|_| !data.status.is_bad() && !settings.ignores_server_state) {
            Some((_, name)) => Self::Stopped(format!("the server is not running: its state is {name}")),
            None => Self::Running,
        }
    }

    /// Returns what a node's value says about its device, or `None` if the node has no setting `running`.
    pub(super) fn of_device(settings: &DriverSettings, index: usize, value: &Value) -> Option<Self> {
        let node = &settings.nodes[index];
        let expected = node.running.as_ref()?;
        let device = &settings.devices[node.device];
        let name = &node.name;
        let found = value.to_json();
        Some(match value {
            _ if expected.contains(&found) => Self::Running,
            Value::Null => Self::Stopped(format!("`{device}` may not be running: `{name}` is unavailable")),
            _ => Self::Stopped(format!("`{device}` is not running: `{name}` is {}", excerpt(&found))),
        })
    }
}

pub(super) struct RunStates {
    pub(super) server: RunState,
    pub(super) devices: Vec<RunState>,
}

impl RunStates {
    /// The states at the start of a session. The driver reads the server's state before any value.
    pub(super) fn new(settings: &DriverSettings) -> Self {
        let mut devices = vec![RunState::Running; settings.devices.len()];
        for node in settings.nodes.iter().filter(|node| node.running.is_some()) {
            devices[node.device] = RunState::Pending;
        }
        Self { server: RunState::Running, devices }
    }

    pub(super) fn problem(&self) -> Option<String> {
        if let RunState::Stopped(reason) = &self.server {
            return Some(format!(
                "{reason}, so all values are unavailable; start it, or set `ignoreServerState = true`"
            ));
        }
        let mut reasons = self
            .devices
            .iter()
            .filter_map(|state| if let RunState::Stopped(reason) = state { Some(reason) } else { None });
        let text = format!("{}, so its values are unavailable; start it, or check `running`", reasons.next()?);
        Some(match reasons.count() {
            0 => text,
            count => format!("{text} (further devices: {count})"),
        })
    }
}
